//! The `# Replication` section of INFO: this server's role, replicas and replication history. A replica adds its own
//! fields after the `role` field.

use std::sync::atomic::Ordering;

use super::row::InfoUnit::{Bytes, Flag, Number, Seconds};
use super::row::{InfoLines, counter, gauge, text};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    let replica = s.server.engine.role.is_replica();
    let role = if replica { "slave" } else { "master" };
    out.extend([text("role", role).help("Replication role: master or slave.")]);
    super::replica::lines(s, out);
    let connected = s.server.replication.primary.count();
    out.extend([gauge("connected_slaves", Number, connected).help("Connected replicas.")]);
    replicas(s, out);
    history(s, out);
}

fn history(s: &Snapshot<'_>, out: &mut InfoLines) {
    out.extend([
        text(
            "master_failover_state",
            s.server.replication.failover.state().name(),
        )
        .help("State of the FAILOVER command."),
        text("master_replid", s.server.replication.history().id().to_string())
            .help("Current replication ID."),
        text("master_replid2", {
            let second = s.server.replication.history().second();
            second.map_or_else(|| "0".repeat(40), |second| second.id.to_string())
        })
        .help("Previous replication ID."),
        gauge("master_repl_offset", Bytes, s.server.engine.log.applied_offset())
            .help("Current replication offset."),
        gauge("second_repl_offset", Bytes, {
            let second = s.server.replication.history().second();
            second.map_or(-1, |second| i128::from(second.end + 1))
        })
        .help("Offset up to which the previous replication ID is accepted, or -1."),
        gauge("repl_backlog_active", Flag, s.server.engine.role.has_backlog())
            .help("Whether a replication backlog is kept."),
        gauge(
            "repl_backlog_size",
            Bytes,
            s.server.engine.config.repl_backlog_size(),
        )
        .help("Configured size of the backlog."),
        gauge("repl_backlog_first_byte_offset", Bytes, {
            let first = s.server.engine.log.extent().first + 1;
            if_active(s, first)
        })
        .help("Offset of the first byte in the backlog."),
        gauge("repl_backlog_histlen", Bytes, {
            let extent = s.server.engine.log.extent();
            if_active(s, extent.end - extent.first)
        })
        .help("Data in the backlog."),
    ]);
}

fn if_active(s: &Snapshot<'_>, value: u64) -> u64 {
    let active = s.server.engine.role.has_backlog();
    if active { value } else { 0 }
}

/// Writes one line per replica, plus the number of good replicas if `min-replicas-to-write` is active.
fn replicas(s: &Snapshot<'_>, out: &mut InfoLines) {
    let (primary, config) = (&s.server.replication.primary, &s.server.engine.config);
    if config.min_replicas_to_write() > 0 && config.min_replicas_max_lag_s() > 0 {
        out.extend([gauge("min_slaves_good_slaves", Number, primary.good())
            .help("Replicas within min-replicas-max-lag.")]);
    }
    for (number, replica) in primary.replicas().iter().enumerate() {
        let mut rows = vec![
            text("ip", replica.ip()).help("Address of the replica."),
            gauge("port", Number, replica.who.port).help("Port of the replica."),
            text("state", replica.stage().name()).help("Synchronization state of the replica."),
            gauge("offset", Bytes, replica.acked()).help("Offset that the replica has acknowledged."),
            gauge("lag", Seconds, replica.silent_ms(s.steady_ms) / 1000)
                .help("Time since the replica's last acknowledgment."),
        ];
        if let Some(id) = &replica.who.node {
            rows.push(text("node_id", id.clone()).help("ID of the replica in the cluster."));
        }
        if let Some(codec) = replica.codec {
            let compressed = replica.compressed_bytes.load(Ordering::Relaxed);
            let uncompressed = replica.uncompressed_bytes.load(Ordering::Relaxed);
            rows.extend([
                text("repl_compression", codec.name()).help("Codec of the link."),
                counter("repl_compressed_bytes", Bytes, compressed)
                    .help("Size of the stream after compression."),
                counter("repl_uncompressed_bytes", Bytes, uncompressed)
                    .help("Size of the stream before compression."),
            ]);
        }
        out.group("slave", number.to_string(), rows);
    }
}
