//! MEMORY, except for MEMORY USAGE: <https://redis.io/commands/memory-stats>.
//! Allocator statistics come from [`holdfast_engine::memory`].

mod diagnosis;

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Merge, Scope, Spec};
use holdfast_engine::memory;
use holdfast_engine::session::Flow;
use holdfast_resp::Reply;

use super::{Call, ServerCommand, ServerError, ServerResult, help};
use crate::commands::Action;
use crate::info::Snapshot;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &MEMORY,
    &MEMORY_DOCTOR,
    &MEMORY_HELP,
    &MEMORY_MALLOC_STATS,
    &MEMORY_PURGE,
    &MEMORY_STATS,
];

const MEMORY: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "memory",
        arity: -2,
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Groups the subcommands for memory.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const MEMORY_DOCTOR: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "memory|doctor",
        arity: 2,
        scope: Scope::OneNode,
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Returns a report on the use of memory.",
        complexity: "O(1)",
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(doctor),
};

const MEMORY_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "memory|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Lists the subcommands of MEMORY.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        help(
            call,
            "MEMORY",
            &[
                ("DOCTOR", "Report memory problems."),
                ("MALLOC-STATS", "The allocator's report."),
                ("PURGE", "Give memory that is not in use back to the system."),
                ("STATS", "A breakdown of memory use."),
                (
                    "USAGE <key> [SAMPLES <count>]",
                    "Bytes used by a key and its value; samples <count> elements of a collection (default 5; 0 means all).",
                ),
            ],
        )
    }),
};

const MEMORY_MALLOC_STATS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "memory|malloc-stats",
        arity: 2,
        scope: Scope::OneNode,
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Returns the statistics of the allocator.",
        complexity: "Depends on the memory in use; may be slow",
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(malloc_stats),
};

const MEMORY_PURGE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "memory|purge",
        arity: 2,
        scope: Scope::Primaries(Merge::AllSucceeded),
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Gives memory that is not in use back to the system.",
        complexity: "Depends on the memory in use; may be slow",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, _| {
        if memory::purge() {
            call.ok()
        } else {
            Err(ServerError::new("ERR Error purging dirty pages"))
        }
    }),
};

const MEMORY_STATS: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "memory|stats",
        arity: 2,
        scope: Scope::OneNode,
        group: CommandGroup::Server,
        since: "4.0.0",
        summary: "Returns a breakdown of memory use.",
        complexity: "O(1)",
        tips: &[
            "nondeterministic_output",
            "request_policy:all_shards",
            "response_policy:special",
        ],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(stats),
};

fn malloc_stats(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    call.w.reply.verbatim("txt", memory::report().as_bytes());
    Ok(Flow::Continue)
}

fn doctor(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if let Some(flow) = call.defer_while_congested() {
        return Ok(flow);
    }
    let server = Arc::clone(call.server);
    let s = Snapshot::take(&server, call.w, call.locked.as_deref_mut());
    let state = diagnosis::MemoryState {
        used: s.used,
        peak: s.peak,
        rss: s.rss,
        allocated: s.figures.allocated,
        active: s.figures.active,
        resident: s.figures.resident,
        clients: s.connections.count as u64,
        client_memory: s.connections.memory as u64,
    };
    call.w.reply.verbatim("txt", diagnosis::report(&state).as_bytes());
    Ok(Flow::Continue)
}

/// Handles MEMORY STATS. `aof.buffer` is always 0, because the AOF is written from the replication log.
fn stats(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if let Some(flow) = call.defer_while_congested() {
        return Ok(flow);
    }
    let server = Arc::clone(call.server);
    let s = Snapshot::take(&server, call.w, call.locked.as_deref_mut());
    let f = s.figures;
    let keys: usize = s.databases.iter().map(|db| db.keys).sum();
    let grown = s.used.saturating_sub(server.startup_memory);
    let reply = &mut call.w.reply;
    let map = reply.defer();
    let mut pairs = 0;
    let mut int = |reply: &mut Reply, name: &str, value: u64| {
        reply.bulk(name.as_bytes());
        reply.int(value as i64);
        pairs += 1;
    };
    int(reply, "peak.allocated", s.peak);
    int(reply, "total.allocated", s.used);
    int(reply, "startup.allocated", server.startup_memory);
    let log = server.engine.log.extent();
    int(reply, "replication.backlog", log.stored() - log.held);
    int(reply, "clients.slaves", log.held);
    int(reply, "clients.normal", s.connections.memory as u64);
    int(reply, "cluster.links", s.cluster_link_bytes());
    int(reply, "aof.buffer", 0);
    int(reply, "lua.caches", server.engine.scripts.cache.size().1 as u64);
    int(
        reply,
        "functions.caches",
        server.engine.scripts.libraries.get().source_bytes() as u64,
    );
    let mut databases = 0;
    for (index, db) in s.databases.iter().enumerate().filter(|(_, db)| db.keys > 0) {
        reply.bulk(format!("db.{index}").as_bytes());
        reply.map(3);
        reply.bulk(b"overhead.hashtable.main");
        reply.int(db.overhead as i64);
        // There is no expires table, because expiry times are stored in the key entries.
        reply.bulk(b"overhead.hashtable.expires");
        reply.int(0);
        reply.bulk(b"overhead.hashtable.slot-to-keys");
        reply.int(0);
        databases += 1;
    }
    int(reply, "overhead.total", s.overhead());
    int(reply, "keys.count", keys as u64);
    int(
        reply,
        "keys.bytes-per-key",
        grown.checked_div(keys as u64).unwrap_or(0),
    );
    int(reply, "dataset.bytes", s.dataset());
    let float = |reply: &mut Reply, name: &str, value: f64| {
        reply.bulk(name.as_bytes());
        reply.double(value);
    };
    float(reply, "dataset.percentage", s.dataset_percent());
    float(reply, "peak.percentage", ratio(s.used * 100, s.peak));
    int(reply, "allocator.allocated", f.allocated);
    int(reply, "allocator.active", f.active);
    int(reply, "allocator.resident", f.resident);
    let share = |reply: &mut Reply, name: &str, bytes: &str, whole: u64, part: u64| {
        reply.bulk(name.as_bytes());
        reply.double(ratio(whole, part));
        reply.bulk(bytes.as_bytes());
        reply.int(whole as i64 - part as i64);
    };
    share(
        reply,
        "allocator-fragmentation.ratio",
        "allocator-fragmentation.bytes",
        f.active,
        f.allocated,
    );
    share(
        reply,
        "allocator-rss.ratio",
        "allocator-rss.bytes",
        f.resident,
        f.active,
    );
    share(
        reply,
        "rss-overhead.ratio",
        "rss-overhead.bytes",
        s.rss,
        f.resident,
    );
    share(reply, "fragmentation", "fragmentation.bytes", s.rss, s.used);
    // The map also has 2 float fields and 8 fields written by `share` (two per call). `pairs` does not include them.
    reply.finish_map(map, pairs + databases + 2 + 8);
    Ok(Flow::Continue)
}

fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}
