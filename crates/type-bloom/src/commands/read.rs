//! The commands that read a filter.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, Spec};
use holdfast_resp::Reply;
use holdfast_storage::types::extension::ExtensionValue;

use super::{ITEM, KEY, NOT_FOUND, READ, max_bytes, write_flag};
use crate::filter::BloomFilter;

pub(super) const CARD: Command = Command {
    spec: &Spec {
        name: "bf.card",
        arity: 2,
        summary: "Returns the number of items that were added to a Bloom filter.",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let items = ctx.data.read(args.get(1))?.map_or(0, BloomFilter::items);
        ctx.done_int(items as i64)
    },
};

pub(super) const DEBUG: Command = Command {
    spec: &Spec {
        name: "bf.debug",
        arity: 2,
        summary: "Describes each layer of a Bloom filter.",
        args: &[KEY],
        ..READ
    },
    cost: Cost::Constant,
    run: |ctx, args| {
        let filter: &BloomFilter = ctx.data.read(args.get(1))?.ok_or(CmdError::msg(NOT_FOUND))?;
        ctx.reply.array(1 + filter.layers.len());
        ctx.reply.bulk(format!("size:{}", filter.items()).as_bytes());
        for layer in &filter.layers {
            let (bytes, hashes) = (layer.bit_bytes(), layer.hash_functions);
            let (bits, capacity, items) = (8 * bytes, layer.capacity, layer.items);
            let line = format!("bytes:{bytes} bits:{bits} hashes:{hashes} capacity:{capacity} size:{items}");
            ctx.reply.bulk(line.as_bytes());
        }
        Ok(Outcome::Done)
    },
};

pub(super) const EXISTS: Command = Command {
    spec: &Spec {
        name: "bf.exists",
        arity: 3,
        summary: "Tests whether a Bloom filter may contain an item.",
        args: &[KEY, ITEM],
        ..READ
    },
    cost: Cost::Constant,
    run: exists,
};

pub(super) const MEXISTS: Command = Command {
    spec: &Spec {
        name: "bf.mexists",
        arity: -3,
        summary: "Tests for each item whether a Bloom filter may contain it.",
        args: &[KEY, ITEM.multi()],
        ..READ
    },
    cost: Cost::Arguments,
    run: |ctx, args| {
        ctx.reply.array(args.len() - 2);
        exists(ctx, args)
    },
};

pub(super) const INFO: Command = Command {
    spec: &Spec {
        name: "bf.info",
        arity: -2,
        summary: "Describes a Bloom filter.",
        args: &[
            KEY,
            Arg::one_of(
                "property",
                &[
                    Arg::word("capacity", "CAPACITY"),
                    Arg::word("size", "SIZE"),
                    Arg::word("filters", "FILTERS"),
                    Arg::word("items", "ITEMS"),
                    Arg::word("expansion", "EXPANSION"),
                    Arg::word("error", "ERROR"),
                    Arg::word("tightening", "TIGHTENING"),
                    Arg::word("maxscaledcapacity", "MAXSCALEDCAPACITY"),
                ],
            )
            .opt(),
        ],
        ..READ
    },
    cost: Cost::Constant,
    run: info,
};

fn exists(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let filter = ctx.data.read::<BloomFilter>(args.get(1))?;
    for item in args.from(2) {
        write_flag(
            ctx.reply,
            ctx.limits,
            filter.is_some_and(|filter| filter.may_contain(item)),
        );
    }
    Ok(Outcome::Done)
}

fn info(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    if args.len() > 3 {
        return Err(CmdError::Arity("bf.info"));
    }
    let (max_bytes, is_resp3, is_valkey) = (max_bytes(ctx), ctx.resp3(), ctx.expects_valkey_modules());
    let filter: &BloomFilter = ctx.data.read(args.get(1))?.ok_or(CmdError::msg(NOT_FOUND))?;
    let (growth, reply) = (filter.growth, &mut *ctx.reply);
    let is_scaling = growth.expansion > 0;
    let properties = [
        ("CAPACITY", "Capacity", Some(filter.capacity())),
        ("SIZE", "Size", Some(filter.memory_usage() as u64)),
        ("FILTERS", "Number of filters", Some(filter.layers.len() as u64)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        (
            "EXPANSION",
            "Expansion rate",
            is_scaling.then_some(growth.expansion.into()),
        ),
    ];
    if args.len() == 2 {
        match is_valkey {
            true => reply.array(2 * properties.len()),
            false => reply.map(properties.len()),
        }
        for (_, label, value) in properties {
            reply.simple(label);
            write_number(reply, value);
        }
    } else if let Some((_, label, value)) = properties.into_iter().find(|(name, ..)| args.is(2, name)) {
        // Redis Stack wraps the value, and valkey-bloom does not.
        if is_resp3 && !is_valkey {
            reply.map(1);
            reply.simple(label);
        } else if !is_valkey {
            reply.array(1);
        }
        write_number(reply, value);
    } else if args.is(2, "ERROR") {
        reply.double(filter.requested_rate());
    } else if is_scaling && args.is(2, "TIGHTENING") {
        reply.double(growth.tightening);
    } else if is_scaling && args.is(2, "MAXSCALEDCAPACITY") {
        let (capacity, _) = growth.max_capacity(filter.layers[0].capacity, max_bytes);
        reply.int(capacity.max(filter.capacity()) as i64);
    } else {
        return Err(CmdError::msg("ERR invalid information value"));
    }
    Ok(Outcome::Done)
}

fn write_number(reply: &mut Reply, number: Option<u64>) {
    match number {
        Some(number) => reply.int(number as i64),
        None => reply.null(),
    }
}
