//! The commands that create a filter or add items to it.

use holdfast_commands::args::{self, ArgCursor, Args};
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome, Propagation};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_sketch_support::SizeLimit;
use holdfast_storage::effects::{Class, Event};
use rand::RngExt;

use super::{ITEM, KEY, NOT_FOUND, WRITE, max_bytes, write_flag};
use crate::codec;
use crate::filter::{BloomFilter, BloomGrowth, GrowthError, is_ratio};
use crate::layer::BloomSeed;

const ADDED: Event = Event(Class::Generic, "bloom.add");
const RESERVED: Event = Event(Class::Generic, "bloom.reserve");

const EXPANSION: Arg = Arg::integer("expansion").token("EXPANSION").opt();
const NONSCALING: Arg = Arg::word("nonscaling", "NONSCALING").opt();

pub(super) const ADD: Command = Command {
    spec: &Spec {
        name: "bf.add",
        arity: 3,
        summary: "Adds an item to a Bloom filter. Creates the filter if needed.",
        args: &[KEY, ITEM],
        ..WRITE
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let was_added = add_items(ctx, args, 2, &BloomOptions::default())?.remove(0)?;
        write_flag(ctx.reply, ctx.limits, was_added);
        Ok(Outcome::Done)
    },
};

pub(super) const MADD: Command = Command {
    spec: &Spec {
        name: "bf.madd",
        arity: -3,
        summary: "Adds items to a Bloom filter. Creates the filter if needed.",
        args: &[KEY, ITEM.multi()],
        ..WRITE
    },
    cost: Cost::Arguments,
    run: |ctx, args| add_items_as_array(ctx, args, 2, &BloomOptions::default()),
};

pub(super) const INSERT: Command = Command {
    spec: &Spec {
        name: "bf.insert",
        arity: -2,
        summary: "Adds items to a Bloom filter. Creates the filter with the given options if needed.",
        args: &[
            KEY,
            Arg::integer("capacity").token("CAPACITY").opt(),
            Arg::double("error").token("ERROR").opt(),
            EXPANSION,
            Arg::string("seed").token("SEED").opt(),
            Arg::double("tightening").token("TIGHTENING").opt(),
            Arg::integer("validatescaleto").token("VALIDATESCALETO").opt(),
            Arg::word("nocreate", "NOCREATE").opt(),
            NONSCALING,
            Arg::block("items", &[ITEM.multi()]).token("ITEMS").opt(),
        ],
        ..WRITE
    },
    cost: Cost::Arguments,
    run: insert,
};

pub(super) const RESERVE: Command = Command {
    spec: &Spec {
        name: "bf.reserve",
        arity: -4,
        summary: "Creates an empty Bloom filter.",
        args: &[
            KEY,
            Arg::double("error_rate"),
            Arg::integer("capacity"),
            EXPANSION,
            NONSCALING,
        ],
        ..WRITE
    },
    cost: Cost::Arguments,
    run: reserve,
};

pub(super) const LOAD: Command = Command {
    spec: &Spec {
        name: "bf.load",
        arity: 3,
        summary: "Creates a Bloom filter from the form that valkey-bloom writes to an AOF.",
        args: &[KEY, Arg::string("dump")],
        ..WRITE
    },
    cost: Cost::Arguments,
    run: load,
};

/// The options that apply if the command has to create the filter.
struct BloomOptions {
    growth: BloomGrowth,
    capacity: u64,
    seed: Option<BloomSeed>,
    may_create: bool,
}

fn insert(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (mut options, mut cursor, mut wanted_capacity) = (BloomOptions::default(), args.cursor(2), None);
    while cursor.left() > 0 {
        if cursor.accept("ITEMS") {
            cursor.peek().ok_or(CmdError::Arity("bf.insert"))?;
            break;
        } else if cursor.accept("VALIDATESCALETO") {
            wanted_capacity = Some(capacity(value(&mut cursor)?)?);
        } else {
            options.parse_option(&mut cursor)?;
        }
    }
    if let Some(wanted) = wanted_capacity {
        options.check_growth(wanted, max_bytes(ctx))?;
    }
    add_items_as_array(ctx, args, cursor.at(), &options)
}

fn reserve(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let mut options = BloomOptions::default();
    options.growth.error_rate = ratio(args.get(2), "error rate")?;
    options.capacity = capacity(args.get(3))?;
    match args.len() {
        4 => {}
        5 if args.is(4, "NONSCALING") => options.growth.expansion = 0,
        6 if args.is(4, "EXPANSION") => options.growth.expansion = expansion(args.get(5))?,
        _ => return Err(CmdError::Syntax),
    }
    if ctx.data.read::<BloomFilter>(args.get(1))?.is_some() {
        return Err(CmdError::msg("ERR item exists"));
    }
    add_items(ctx, args, args.len(), &options)?;
    ctx.done_ok()
}

fn load(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let loaded =
        codec::from_aof_form(args.get(2)).ok_or(CmdError::msg("ERR bloom object decoding failed"))?;
    let mut filter = ctx.data.edit_or_create::<BloomFilter>(args.get(1))?;
    if !filter.is_new() {
        filter.unchanged();
        return Err(CmdError::msg("BUSYKEY Target key name already exists."));
    }
    *filter = loaded;
    filter.finish(RESERVED, 1);
    ctx.done_ok()
}

fn add_items_as_array(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    first: usize,
    options: &BloomOptions,
) -> CmdResult {
    let results = add_items(ctx, args, first, options)?;
    ctx.reply.array(results.len());
    for result in results {
        match result {
            Ok(was_added) => write_flag(ctx.reply, ctx.limits, was_added),
            Err(error) => ctx.reply.error(&error.to_string()),
        }
    }
    Ok(Outcome::Done)
}

/// Adds each argument from index `first` onward to the filter, and returns one result per item. Stops at the first item
/// that does not fit, so only the last result can be an error.
fn add_items(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    first: usize,
    options: &BloomOptions,
) -> Result<Vec<Result<bool, CmdError>>, CmdError> {
    let (key, max_bytes) = (args.get(1), max_bytes(ctx));
    let is_limited_by_budget = SizeLimit::of(ctx).is_command_budget;
    let refusal = |error: GrowthError| match is_limited_by_budget && error == GrowthError::TooLarge {
        true => CmdError::MemoryLimit,
        false => CmdError::msg(error.to_string()),
    };
    let seed = options
        .seed
        .unwrap_or_else(|| options.growth.recorded_in(ctx.data.rng.random()));
    let mut filter = ctx.data.edit_or_create::<BloomFilter>(key)?;
    let is_new = filter.is_new();
    if is_new {
        let created = match options.may_create {
            true => {
                BloomFilter::new(options.layer_growth(), options.capacity, &seed, max_bytes).map_err(refusal)
            }
            false => Err(CmdError::msg(NOT_FOUND)),
        };
        match created {
            Ok(created) => *filter = created,
            Err(error) => {
                filter.unchanged();
                return Err(error);
            }
        }
        filter.note(RESERVED);
    }
    let (mut results, mut added) = (Vec::new(), Vec::new());
    for item in args.from(first) {
        let result = filter.add(item, max_bytes);
        results.push(result.map_err(refusal));
        match result {
            Ok(was_added) => added.extend(was_added.then_some(item)),
            Err(_) => break,
        }
    }
    match (added.len(), is_new) {
        (0, false) => filter.unchanged(),
        (0, true) => filter.finish_without_event(),
        (count, _) => filter.finish(ADDED, count as u64),
    }
    // Log only the items that were added, because a replica might have room for an item that was rejected here.
    if is_new {
        options.log_creation(ctx.log, key, &seed, &added);
    } else if !added.is_empty() && results.last().is_some_and(Result::is_err) {
        ctx.log.rewrite(&[&[b"BF.MADD", key], &added[..]].concat());
    }
    Ok(results)
}

impl BloomOptions {
    fn parse_option(&mut self, cursor: &mut ArgCursor<'_>) -> Result<(), CmdError> {
        if cursor.accept("CAPACITY") {
            self.capacity = capacity(value(cursor)?)?;
        } else if cursor.accept("ERROR") {
            self.growth.error_rate = ratio(value(cursor)?, "error rate")?;
        } else if cursor.accept("TIGHTENING") {
            self.growth.tightening = ratio(value(cursor)?, "tightening ratio")?;
        } else if cursor.accept("EXPANSION") {
            self.growth.expansion = expansion(value(cursor)?)?;
        } else if cursor.accept("NONSCALING") {
            self.growth.expansion = 0;
        } else if cursor.accept("SEED") {
            let seed = value(cursor)?.try_into();
            self.seed = Some(seed.map_err(|_| CmdError::msg("ERR invalid seed"))?);
        } else if cursor.accept("NOCREATE") {
            self.may_create = false;
        } else {
            return Err(CmdError::msg("ERR unknown argument received"));
        }
        Ok(())
    }

    /// Returns the growth of the new filter. With SEED, which replication sends, the error rate is that of the first
    /// layer, as in valkey-bloom. Otherwise it is the rate of the whole filter.
    fn layer_growth(&self) -> BloomGrowth {
        match self.seed {
            Some(_) => self.growth,
            None => self.growth.within_total_rate(self.capacity),
        }
    }

    /// Fails if the filter could never hold `wanted` items.
    fn check_growth(&self, wanted: u64, max_bytes: usize) -> Result<(), CmdError> {
        let (reachable, reason) = self.layer_growth().max_capacity(self.capacity, max_bytes);
        if reachable >= wanted && reason != GrowthError::Full {
            return Ok(());
        }
        Err(CmdError::msg(match reason {
            GrowthError::Full => "ERR cannot use NONSCALING and VALIDATESCALETO options together",
            GrowthError::TooLarge => {
                "ERR provided VALIDATESCALETO causes bloom object to exceed memory limit"
            }
            GrowthError::TooManyLayers | GrowthError::ZeroErrorRate => {
                "ERR provided VALIDATESCALETO causes false positive to degrade to 0"
            }
        }))
    }

    /// Logs a BF.INSERT with all options and the seed, so that replicas get exactly the same bits.
    fn log_creation(&self, log: &mut Propagation, key: &[u8], seed: &BloomSeed, items: &[&[u8]]) {
        let BloomGrowth {
            error_rate,
            tightening,
            expansion,
        } = self.layer_growth();
        let scaling = match expansion {
            0 => "NONSCALING".to_owned(),
            factor => format!("EXPANSION {factor}"),
        };
        let options = format!(
            "CAPACITY {} ERROR {error_rate:e} TIGHTENING {tightening:e} {scaling}",
            self.capacity
        );
        let mut words: Vec<&[u8]> = vec![b"BF.INSERT", key, b"SEED", seed];
        words.extend(options.split(' ').map(str::as_bytes));
        if !items.is_empty() {
            words.push(b"ITEMS");
            words.extend(items);
        }
        log.rewrite(&words);
    }
}

impl Default for BloomOptions {
    fn default() -> Self {
        Self {
            growth: BloomGrowth::default(),
            capacity: 100,
            seed: None,
            may_create: true,
        }
    }
}

fn value<'a>(cursor: &mut ArgCursor<'a>) -> Result<&'a [u8], CmdError> {
    cursor.next().ok_or(CmdError::Arity("bf.insert"))
}

fn ratio(text: &[u8], name: &str) -> Result<f64, CmdError> {
    match args::float(text) {
        Ok(number) if is_ratio(number) => Ok(number),
        Ok(_) => Err(CmdError::msg(format!("ERR (0 < {name} range < 1)"))),
        Err(_) => Err(CmdError::msg(format!("ERR bad {name}"))),
    }
}

fn capacity(text: &[u8]) -> Result<u64, CmdError> {
    match args::int(text) {
        Ok(number @ 1..) => Ok(number as u64),
        Ok(0) => Err(CmdError::msg("ERR (capacity should be larger than 0)")),
        _ => Err(CmdError::msg("ERR bad capacity")),
    }
}

fn expansion(text: &[u8]) -> Result<u32, CmdError> {
    let factor = args::int(text).ok().and_then(|number| u32::try_from(number).ok());
    factor
        .filter(|&factor| factor > 0)
        .ok_or(CmdError::msg("ERR bad expansion"))
}
