//! The `# Stats` section of INFO.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_commands::spec::Flags;
use holdfast_engine::observe::runs_script;
use holdfast_engine::registry::Registry;
use holdfast_engine::throttle::Cause;
use holdfast_replication::primary::SyncCounts;

use super::row::InfoUnit::{Bytes, KibibytesPerSecond, Microseconds, Milliseconds, Number, PerSecond};
use super::row::{InfoLines, InfoValue, counter, fixed2, gauge};
use super::snapshot::Snapshot;
use crate::commands::migrate;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    out.extend([
        counter("total_connections_received", Number, s.totals.connections).help("Connections accepted."),
        counter("total_commands_processed", Number, s.totals.commands).help("Commands processed."),
        gauge(
            "instantaneous_ops_per_sec",
            PerSecond,
            InfoValue::Decimal(s.rates.ops, 0),
        )
        .help("Recent command rate."),
        counter("total_net_input_bytes", Bytes, s.totals.net_in + from_primary(s))
            .help("Data read from the network."),
        counter("total_net_output_bytes", Bytes, s.totals.net_out).help("Data written to the network."),
        counter("total_net_repl_input_bytes", Bytes, from_primary(s)).help("Data received from primaries."),
        counter("total_net_repl_output_bytes", Bytes, count(s, |c| &c.sent)).help("Data sent to replicas."),
        gauge(
            "instantaneous_input_kbps",
            KibibytesPerSecond,
            fixed2(s.rates.net_in / 1024.0),
        )
        .help("Recent network read rate."),
        gauge(
            "instantaneous_output_kbps",
            KibibytesPerSecond,
            fixed2(s.rates.net_out / 1024.0),
        )
        .help("Recent network write rate."),
        gauge(
            "instantaneous_input_repl_kbps",
            KibibytesPerSecond,
            fixed2(s.rates.repl_in / 1024.0),
        )
        .help("Recent rate of data from the primary."),
        gauge(
            "instantaneous_output_repl_kbps",
            KibibytesPerSecond,
            fixed2(s.rates.repl_out / 1024.0),
        )
        .help("Recent rate of data to replicas."),
        counter("rejected_connections", Number, s.totals.rejected_connections).help("Connections rejected."),
        counter("sync_full", Number, count(s, |c| &c.full)).help("Full synchronizations of replicas."),
        counter("sync_partial_ok", Number, count(s, |c| &c.partial))
            .help("Partial resynchronizations accepted."),
        counter("sync_partial_err", Number, count(s, |c| &c.refused))
            .help("Partial resynchronizations refused."),
        counter(
            "sync_writers_slowed",
            Number,
            s.server.engine.throttle.times(Cause::FullSync),
        )
        .help("Times that a full synchronization throttled writers."),
        gauge(
            "sync_held_bytes",
            Bytes,
            s.server.replication.primary.held.load(Ordering::Relaxed),
        )
        .help("Memory held for full synchronizations."),
        counter("sync_put_off", Number, count(s, |c| &c.put_off)).help("Full synchronizations postponed."),
        counter("replicas_dropped_lag", Number, count(s, |c| &c.lagged))
            .help("Replicas disconnected because they lagged too far."),
        counter("replicas_dropped_timeout", Number, count(s, |c| &c.timed_out))
            .help("Replicas disconnected because they timed out."),
        counter("expired_keys", Number, s.totals.expired).help("Keys expired."),
        counter("expired_subkeys", Number, s.totals.expired_fields)
            .help("Hash fields expired (the name in Redis)."),
        counter("expired_fields", Number, s.totals.expired_fields)
            .help("Hash fields expired (the name in Valkey)."),
        counter(
            "expired_time_cap_reached_count",
            Number,
            s.server.engine.stats.expire_caps.load(Ordering::Relaxed),
        )
        .help("Active expiry cycles that hit their time limit."),
        counter(
            "expire_cycle_cpu_milliseconds",
            Milliseconds,
            s.server.engine.stats.expire_us.load(Ordering::Relaxed) / 1000,
        )
        .help("Time spent in active expiry."),
        counter("evicted_keys", Number, s.totals.evicted).help("Keys evicted because of maxmemory."),
        counter("evicted_clients", Number, s.server.engine.client_memory.evicted())
            .help("Clients evicted because of maxmemory-clients."),
        counter("evicted_scripts", Number, s.server.engine.scripts.cache.evicted())
            .help("EVAL scripts evicted from the cache."),
        counter(
            "total_eviction_exceeded_time",
            Milliseconds,
            s.server.engine.stats.exceeded_ms(s.steady_ms).0,
        )
        .help("Total time spent above maxmemory."),
        gauge(
            "current_eviction_exceeded_time",
            Milliseconds,
            s.server.engine.stats.exceeded_ms(s.steady_ms).1,
        )
        .help("Time since memory use rose above maxmemory."),
        counter("keyspace_hits", Number, s.totals.hits).help("Lookups that found the key."),
        counter("keyspace_misses", Number, s.totals.misses).help("Lookups that did not find the key."),
        gauge("pubsub_channels", Number, s.server.engine.pubsub.channel_count())
            .help("Channels with subscribers."),
        gauge("pubsub_patterns", Number, s.server.engine.pubsub.pattern_count())
            .help("Patterns with subscribers."),
        gauge(
            "pubsubshard_channels",
            Number,
            s.server.engine.pubsub.shard_channel_count(),
        )
        .help("Shard channels with subscribers."),
        gauge("latest_fork_usec", Microseconds, 0).help("Always 0: the server never forks."),
        counter("total_forks", Number, 0).help("Always 0: the server never forks."),
        gauge("migrate_cached_sockets", Number, migrate::open_connections())
            .help("Connections kept open for MIGRATE."),
        gauge("slave_expires_tracked_keys", Number, 0)
            .help("Always 0: a writable replica keeps no list of its own expiring keys."),
        counter(
            "active_defrag_hits",
            Number,
            s.server.engine.stats.defrag.hits.load(Ordering::Relaxed),
        )
        .help("Allocations moved by defragmentation."),
        counter(
            "active_defrag_misses",
            Number,
            s.server.engine.stats.defrag.misses.load(Ordering::Relaxed),
        )
        .help("Allocations that defragmentation left in place."),
        counter(
            "active_defrag_key_hits",
            Number,
            s.server.engine.stats.defrag.key_hits.load(Ordering::Relaxed),
        )
        .help("Keys that defragmentation moved at least in part."),
        counter(
            "active_defrag_key_misses",
            Number,
            s.server.engine.stats.defrag.key_misses.load(Ordering::Relaxed),
        )
        .help("Keys that defragmentation left in place."),
        counter(
            "total_active_defrag_time",
            Milliseconds,
            s.server.engine.stats.defrag.total_ms.load(Ordering::Relaxed),
        )
        .help("Elapsed time of all defragmentation passes."),
        gauge(
            "current_active_defrag_time",
            Milliseconds,
            s.server.engine.stats.defrag.current_ms.load(Ordering::Relaxed),
        )
        .help("Elapsed time of the running defragmentation pass."),
        gauge(
            "tracking_total_keys",
            Number,
            s.server.engine.tracking.figures().keys,
        )
        .help("Keys tracked for client-side caching."),
        gauge(
            "tracking_total_items",
            Number,
            s.server.engine.tracking.figures().items,
        )
        .help("Pairs of a tracked key and a client."),
        gauge(
            "tracking_total_prefixes",
            Number,
            s.server.engine.tracking.figures().prefixes,
        )
        .help("Prefixes tracked in broadcast mode."),
        counter(
            "unexpected_error_replies",
            Number,
            s.server
                .replication
                .follower
                .failed_commands
                .load(Ordering::Relaxed),
        )
        .help("Commands from the primary that this replica failed to apply."),
        counter("total_error_replies", Number, s.totals.errors).help("Error replies."),
        counter("total_reads_processed", Number, s.totals.reads).help("Reads from client sockets."),
        counter("total_writes_processed", Number, s.totals.writes).help("Writes to client sockets."),
        counter("io_threaded_reads_processed", Number, 0)
            .help("Always 0: there are no separate I/O threads."),
        counter("io_threaded_writes_processed", Number, 0)
            .help("Always 0: there are no separate I/O threads."),
        counter("reply_buffer_shrinks", Number, 0)
            .help("Always 0: reply buffers belong to threads and keep their size."),
        counter("reply_buffer_expands", Number, 0)
            .help("Always 0: reply buffers belong to threads and keep their size."),
        counter("eventloop_cycles", Number, s.totals.cycles)
            .help("Batches run by workers, each from its first command to sending its replies."),
        counter(
            "eventloop_duration_sum",
            Microseconds,
            s.totals.cycle_nanos / 1000,
        )
        .help("Time spent in batches."),
        counter(
            "eventloop_duration_cmd_sum",
            Microseconds,
            command_nanos(s) / 1000,
        )
        .help("Time spent in commands."),
        counter("eventloop_stalls", Number, s.server.engine.activity.stalls())
            .help("Batches that took longer than a second."),
        gauge(
            "instantaneous_eventloop_cycles_per_sec",
            PerSecond,
            InfoValue::Decimal(s.rates.cycles, 0),
        )
        .help("Recent batch rate."),
        gauge(
            "instantaneous_eventloop_duration_usec",
            Microseconds,
            InfoValue::Decimal(s.rates.cycle_us, 0),
        )
        .help("Recent mean duration of a batch."),
        counter(
            "client_query_buffer_limit_disconnections",
            Number,
            s.totals.query_limit_disconnections,
        )
        .help("Clients disconnected by the query buffer limit."),
        counter(
            "client_output_buffer_limit_disconnections",
            Number,
            s.totals.output_limit_disconnections,
        )
        .help("Clients disconnected by an output buffer limit."),
        counter("acl_access_denied_auth", Number, s.totals.auth_failures).help("Failed authentications."),
        counter("acl_access_denied_cmd", Number, s.totals.acl_denied_commands)
            .help("ACL denials of a command."),
        counter("acl_access_denied_key", Number, s.totals.acl_denied_keys).help("ACL denials of a key."),
        counter("acl_access_denied_db", Number, s.totals.acl_denied_databases)
            .help("ACL denials of a database."),
        counter("acl_access_denied_channel", Number, s.totals.acl_denied_channels)
            .help("ACL denials of a channel."),
    ]);
}

/// Returns the total command time in ns. Excludes commands that run other commands, to avoid double counting.
fn command_nanos(s: &Snapshot<'_>) -> u64 {
    let counted = Registry::get()
        .all()
        .filter(|entry| !entry.is(Flags::RUNS_QUEUE) && !runs_script(entry));
    counted
        .map(|entry| s.server.engine.stats.command_total(entry.id).nanos)
        .sum()
}

/// Returns the value of one of the primary's replication counters.
fn count(s: &Snapshot<'_>, which: fn(&SyncCounts) -> &AtomicU64) -> u64 {
    which(&s.server.replication.primary.counts).load(Ordering::Relaxed)
}

/// Returns the number of bytes received from primaries.
fn from_primary(s: &Snapshot<'_>) -> u64 {
    s.server.replication.follower.received.load(Ordering::Relaxed)
}
