//! TS.INFO.

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::ctx::{CmdResult, Command, Ctx, Outcome};
use holdfast_commands::spec::{Arg, LinkUse, Spec};
use holdfast_resp::{Proto, Reply};
use holdfast_storage::types::extension::ExtensionValue;

use super::{KEY, READ};
use crate::chunk::Chunk;
use crate::query::write_labels;
use crate::rules::{Rule, active_rules, active_source};
use crate::series::TimeSeries;
use crate::syntax::missing_key;

pub(super) const INFO: Command = Command {
    spec: &Spec {
        name: "ts.info",
        arity: -2,
        links: LinkUse::Always,
        summary: "Describes a time series.",
        args: &[KEY, Arg::word("debug", "DEBUG").opt()],
        ..READ
    },
    cost: Cost::Constant,
    run: info,
};

fn info(ctx: &mut Ctx<'_, '_>, args: Args<'_>) -> CmdResult {
    let (key, mut cursor) = (args.get(1), args.cursor(2));
    let lists_chunks = cursor.accept("DEBUG");
    cursor.end()?;
    let (rules, source) = (active_rules(ctx, key), active_source(ctx, key));
    let series = ctx.data.read::<TimeSeries>(key)?.ok_or_else(missing_key)?;
    let (samples, from, reply) = (&series.samples, series.visible_from(), &mut *ctx.reply);
    let numbers = [
        ("totalSamples", samples.count(from, i64::MAX) as i64),
        ("memoryUsage", series.memory_usage() as i64),
        (
            "firstTimestamp",
            samples.iter(from, i64::MAX).next().unwrap_or_default().timestamp,
        ),
        ("lastTimestamp", samples.last().unwrap_or_default().timestamp),
        ("retentionTime", series.retention_ms),
        ("chunkCount", samples.chunks().len() as i64),
        ("chunkSize", samples.chunk_bytes.into()),
    ];
    reply.map(numbers.len() + if lists_chunks { 9 } else { 7 });
    numbers
        .into_iter()
        .for_each(|(name, number)| field(reply, name).int(number));
    field(reply, "chunkType").simple(if samples.is_compressed {
        "compressed"
    } else {
        "uncompressed"
    });
    field(reply, "duplicatePolicy").simple(series.duplicate_policy.name());
    write_labels(
        field(reply, "labels"),
        series.labels.iter().map(|(name, value)| (name, Some(value))),
    );
    match source {
        Some(source) => field(reply, "sourceKey").bulk(&source),
        None => field(reply, "sourceKey").null(),
    }
    write_rules(field(reply, "rules"), &rules);
    field(reply, "ignoreMaxTimeDiff").int(series.ignore.time_ms);
    field(reply, "ignoreMaxValDiff").double(series.ignore.value);
    if lists_chunks {
        field(reply, "keySelfName").bulk(key);
        field(reply, "Chunks").array(samples.chunks().len());
        samples.chunks().for_each(|chunk| write_chunk(reply, chunk));
    }
    Ok(Outcome::Done)
}

fn field<'r>(reply: &'r mut Reply, name: &str) -> &'r mut Reply {
    reply.simple(name);
    reply
}

fn write_rules(reply: &mut Reply, rules: &[Rule]) {
    let is_map = reply.proto() == Proto::Resp3;
    match is_map {
        true => reply.map(rules.len()),
        false => reply.array(rules.len()),
    }
    for rule in rules {
        if is_map {
            reply.bulk(&rule.destination);
            reply.array(3);
        } else {
            reply.array(4);
            reply.bulk(&rule.destination);
        }
        reply.int(rule.buckets.duration_ms);
        reply.simple(&rule.aggregator.name().to_ascii_uppercase());
        reply.int(rule.buckets.alignment);
    }
}

fn write_chunk(reply: &mut Reply, chunk: &Chunk) {
    reply.map(5);
    field(reply, "startTimestamp").int(chunk.first_timestamp());
    field(reply, "endTimestamp").int(chunk.last().timestamp);
    field(reply, "samples").int(chunk.len() as i64);
    field(reply, "size").int(chunk.encoded_bytes() as i64);
    field(reply, "bytesPerSample").double(chunk.encoded_bytes() as f64 / chunk.len() as f64);
}
