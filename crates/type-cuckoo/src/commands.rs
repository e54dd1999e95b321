//! The CF commands.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Acl, Arg, CommandGroup, Spec};
use holdfast_sketch_support::chunks::{self, Chunk};
use holdfast_sketch_support::syntax::{self, ITEM, KEY};
use holdfast_sketch_support::{SizeLimit, Sketch, keys};

use crate::filter::{
    BUCKET_SIZES, CuckooFilter, CuckooShape, EXPANSIONS, Fingerprint, ITERATIONS, InsertBudget,
};

/// All cuckoo filter commands.
pub const COMMANDS: &[&Command] = &[
    &ADD, &ADDNX, &COUNT, &DEL, &EXISTS, &INFO, &INSERT, &INSERTNX, &LOADCHUNK, &MEXISTS, &RESERVE, &SCANDUMP,
];

const READ: Spec = Spec {
    since: "1.0.0",
    ..syntax::read_spec(CommandGroup::Cuckoo, Acl::CUCKOO)
};
const WRITE: Spec = syntax::write_spec(READ);

const INSERT_ARGS: &[Arg] = &[
    KEY,
    Arg::integer("capacity").token("CAPACITY").opt(),
    Arg::word("nocreate", "NOCREATE").opt(),
    Arg::block("items", &[ITEM.multi()]).token("ITEMS"),
];

const RESERVE: Command = Command {
    spec: &Spec {
        name: "cf.reserve",
        arity: -3,
        summary: "Creates an empty cuckoo filter.",
        args: &[
            KEY,
            Arg::integer("capacity"),
            Arg::integer("bucketsize").token("BUCKETSIZE").opt(),
            Arg::integer("maxiterations").token("MAXITERATIONS").opt(),
            Arg::integer("expansion").token("EXPANSION").opt(),
        ],
        ..WRITE
    },
    cost: Cost::Arguments,
    run: reserve,
};

const ADD: Command = Command {
    spec: &Spec {
        name: "cf.add",
        arity: 3,
        summary: "Adds an item to a cuckoo filter. Creates the filter if needed.",
        args: &[KEY, ITEM],
        ..WRITE
    },
    cost: Cost::Constant,
    run: |ctx, args| add(ctx, args, Duplicates::Add),
};

const ADDNX: Command = Command {
    spec: &Spec {
        name: "cf.addnx",
        arity: 3,
        summary: "Adds an item to a cuckoo filter unless it seems present. Creates the filter if needed.",
        args: &[KEY, ITEM],
        ..WRITE
    },
    cost: Cost::Constant,
    run: |ctx, args| add(ctx, args, Duplicates::Skip),
};

const INSERT: Command = Command {
    spec: &Spec {
        name: "cf.insert",
        arity: -4,
        summary: "Adds items to a cuckoo filter. Creates the filter if needed.",
        args: INSERT_ARGS,
        ..WRITE
    },
    cost: Cost::Arguments,
    run: |ctx, args| insert(ctx, args, Duplicates::Add),
};

const INSERTNX: Command = Command {
    spec: &Spec {
        name: "cf.insertnx",
        arity: -4,
        summary: "Adds the items that seem absent to a cuckoo filter. Creates the filter if needed.",
        args: INSERT_ARGS,
        ..WRITE
    },
    cost: Cost::Arguments,
    run: |ctx, args| insert(ctx, args, Duplicates::Skip),
};

const DEL: Command = Command {
    spec: &Spec {
        name: "cf.del",
        arity: 3,
        summary: "Removes one copy of an item from a cuckoo filter.",
        args: &[KEY, ITEM],
        flags: WRITE.flags.without(flags!(Flags: DENYOOM)),
        ..WRITE
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let remove = |filter: &mut CuckooFilter| Ok(filter.remove(Fingerprint::of(args.get(2))).into());
        let removed = keys::change(&mut ctx.data, args.get(1), "cf.del", remove)?;
        ctx.reply.bool(removed > 0);
        Ok(Outcome::Done)
    },
};

const EXISTS: Command = Command {
    spec: &Spec {
        name: "cf.exists",
        arity: 3,
        summary: "Tests whether a cuckoo filter may contain an item.",
        args: &[KEY, ITEM],
        ..READ
    },
    cost: Cost::Constant,
    run: exists,
};

const MEXISTS: Command = Command {
    spec: &Spec {
        name: "cf.mexists",
        arity: -3,
        summary: "Tests for each item whether a cuckoo filter may contain it.",
        args: &[KEY, ITEM.multi()],
        ..READ
    },
    cost: Cost::Arguments,
    run: |ctx, args| {
        ctx.reply.array(args.len() - 2);
        exists(ctx, args)
    },
};

const COUNT: Command = Command {
    spec: &Spec {
        name: "cf.count",
        arity: 3,
        summary: "Estimates how many copies of an item a cuckoo filter has.",
        args: &[KEY, ITEM],
        ..READ
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let filter = keys::find::<CuckooFilter>(&mut ctx.data, args.get(1))?;
        let count = filter.map_or(0, |filter| filter.count(Fingerprint::of(args.get(2))));
        ctx.done_int(count as i64)
    },
};

const INFO: Command = Command {
    spec: &Spec {
        name: "cf.info",
        arity: 2,
        summary: "Describes a cuckoo filter.",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: info,
};

const SCANDUMP: Command = Command {
    spec: &Spec {
        name: "cf.scandump",
        arity: 3,
        summary: "Returns the next chunk of a cuckoo filter, for CF.LOADCHUNK.",
        args: chunks::SCANDUMP_ARGS,
        ..READ
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let filter: &CuckooFilter = keys::get(&mut ctx.data, args.get(1))?;
        chunks::dump(
            ctx.reply,
            args,
            || filter.header_chunk(),
            filter.layers.iter().map(|layer| (layer, 0)),
        )?;
        Ok(Outcome::Done)
    },
};

const LOADCHUNK: Command = Command {
    spec: &Spec {
        name: "cf.loadchunk",
        arity: 4,
        summary: "Restores a chunk that CF.SCANDUMP returned.",
        args: chunks::LOADCHUNK_ARGS,
        ..WRITE
    },
    cost: Cost::Arguments,
    run: load_chunk,
};

/// What happens to an item that seems present.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duplicates {
    Add,
    Skip,
}

fn reserve(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (mut shape, mut cursor) = (CuckooShape::default(), args.cursor(3));
    while cursor.left() > 0 {
        if cursor.accept("BUCKETSIZE") {
            shape.bucket_size = syntax::integer(cursor.word()?, "BUCKETSIZE", BUCKET_SIZES)?;
        } else if cursor.accept("MAXITERATIONS") {
            shape.max_iterations = syntax::integer(cursor.word()?, "MAXITERATIONS", ITERATIONS)?;
        } else if cursor.accept("EXPANSION") {
            shape.expansion = match syntax::integer(cursor.word()?, "EXPANSION", EXPANSIONS)? {
                0 => 0,
                factor => factor.next_power_of_two(),
            };
        } else {
            return Err(CmdError::Syntax);
        }
    }
    let (shape, limit) = (with_capacity(shape, args.get(2))?, SizeLimit::of(ctx));
    keys::create(ctx, args.get(1), "cf.reserve", || {
        CuckooFilter::new(shape, 1, limit)
    })
}

fn with_capacity(shape: CuckooShape, text: &[u8]) -> Result<CuckooShape, CmdError> {
    Ok(shape.with_capacity(syntax::integer(text, "capacity", 1..=usize::MAX)?))
}

fn add(ctx: &mut Ctx<'_, '_>, args: Args<'_>, duplicates: Duplicates) -> CmdResult {
    let was_added = add_items(ctx, args, 2, Some(CuckooShape::default()), duplicates)?.remove(0)?;
    ctx.reply.bool(was_added);
    Ok(Outcome::Done)
}

fn insert(ctx: &mut Ctx<'_, '_>, args: Args<'_>, duplicates: Duplicates) -> CmdResult {
    let (mut shape, mut may_create, mut cursor) = (CuckooShape::default(), true, args.cursor(2));
    while !cursor.accept("ITEMS") {
        if cursor.accept("CAPACITY") {
            shape = with_capacity(shape, cursor.word()?)?;
        } else if cursor.accept("NOCREATE") {
            may_create = false;
        } else {
            return Err(CmdError::Syntax);
        }
    }
    cursor.peek().ok_or(CmdError::Syntax)?;
    let first = cursor.at();
    let results = add_items(ctx, args, first, may_create.then_some(shape), duplicates)?;
    // Leave refused items out of the log, because a replica might have room for them.
    if results.iter().any(Result::is_err) {
        let accepted = args
            .from(first)
            .zip(&results)
            .filter(|(_, result)| result.is_ok());
        let words: Vec<_> = args
            .from(0)
            .take(first)
            .chain(accepted.map(|(item, _)| item))
            .collect();
        ctx.log.rewrite(&words);
    }
    ctx.reply.array(results.len());
    for result in results {
        match (result, duplicates) {
            (Ok(was_added), Duplicates::Add) => ctx.reply.bool(was_added),
            (Ok(was_added), Duplicates::Skip) => ctx.reply.int(was_added.into()),
            (Err(_), _) => ctx.reply.int(-1),
        }
    }
    Ok(Outcome::Done)
}

/// Adds each argument from index `first` onward, and returns for each whether it was added. Creates a missing filter if
/// `shape` is given.
fn add_items(
    ctx: &mut Ctx<'_, '_>,
    args: Args<'_>,
    first: usize,
    shape: Option<CuckooShape>,
    duplicates: Duplicates,
) -> Result<Vec<Result<bool, CmdError>>, CmdError> {
    let (key, limit) = (args.get(1), SizeLimit::of(ctx));
    if let Some(shape) = shape
        && keys::find_for_write::<CuckooFilter>(&mut ctx.data, key)?.is_none()
    {
        keys::store(
            &mut ctx.data,
            key,
            "cf.reserve",
            CuckooFilter::new(shape, 1, limit)?,
        )?;
    }
    let (mut results, mut budget) = (Vec::new(), InsertBudget::new(limit));
    keys::change(&mut ctx.data, key, "cf.add", |filter: &mut CuckooFilter| {
        results.extend(args.from(first).map(Fingerprint::of).map(|item| {
            if duplicates == Duplicates::Skip && filter.may_contain(item) {
                return Ok(false);
            }
            filter.add(item, &mut budget).map(|()| true)
        }));
        Ok(results.iter().filter(|result| matches!(result, Ok(true))).count())
    })?;
    Ok(results)
}

fn exists(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let filter = keys::find::<CuckooFilter>(&mut ctx.data, args.get(1))?;
    for item in args.from(2) {
        ctx.reply
            .bool(filter.is_some_and(|filter| filter.may_contain(Fingerprint::of(item))));
    }
    Ok(Outcome::Done)
}

fn info(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let filter: &CuckooFilter = keys::get(&mut ctx.data, args.get(1))?;
    let properties = [
        ("Size", filter.memory_bytes() as i64),
        ("Number of buckets", filter.shape.buckets as i64),
        ("Number of filters", filter.layers.len() as i64),
        ("Number of items inserted", filter.items as i64),
        ("Number of items deleted", filter.deletions as i64),
        ("Bucket size", filter.shape.bucket_size as i64),
        ("Expansion rate", filter.shape.expansion as i64),
        ("Max iterations", filter.shape.max_iterations as i64),
    ];
    ctx.reply.map(properties.len());
    for (name, value) in properties {
        ctx.reply.simple(name);
        ctx.reply.int(value);
    }
    Ok(Outcome::Done)
}

fn load_chunk(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (key, event) = (args.get(1), "cf.loadchunk");
    match Chunk::parse(args)? {
        Chunk::Header(header) => {
            let filter = CuckooFilter::from_header_chunk(header, SizeLimit::of(ctx))?;
            keys::store(&mut ctx.data, key, event, filter)?;
        }
        Chunk::Piece(piece) => {
            keys::change(&mut ctx.data, key, event, |filter: &mut CuckooFilter| {
                let (layer, offset) = piece.locate(filter.layers.iter().map(|layer| layer.size()))?;
                filter.layers[layer].write(offset, piece.bytes);
                Ok(1)
            })?;
        }
    }
    ctx.done_ok()
}
