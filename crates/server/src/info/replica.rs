//! The fields of `# Replication` that only a replica has.

use holdfast_replication::ConfiguredRole;
use holdfast_replication::replica::LinkState;

use super::row::InfoUnit::{Bytes, Flag, Number, Percent, Seconds};
use super::row::{InfoLines, fixed2, gauge, text};
use super::snapshot::{Snapshot, ratio};

/// Writes the replica fields if this server is a replica.
pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    let replication = &s.server.replication;
    let ConfiguredRole::Replica { host, port, .. } = replication.role() else {
        return;
    };
    let link = replication.follower.link();
    let state = link.as_ref().map_or(LinkState::Connect, |link| link.state());
    let up = state == LinkState::Connected;
    let ago = |at: Option<i64>| at.map_or(-1, |at| (s.steady_ms - at).max(0) / 1000);
    let last_io_at_ms = link.as_ref().and_then(|link| link.last_io_ms());
    // Report offset 0 if this replica needs a full sync. Its stale offset could mislead Sentinel, which promotes the
    // replica with the highest offset.
    let offset = match link.as_ref().is_some_and(|link| link.needs_full_sync()) {
        true => 0,
        false => s
            .server
            .engine
            .log
            .applied_offset()
            .min(replication.offset_to_report()),
    };
    let received = link
        .as_ref()
        .filter(|_| up)
        .map_or(0, |link| link.received_offset());
    let config = &s.server.engine.config;
    out.extend([
        text("master_host", host).help("Host of the primary."),
        gauge("master_port", Number, port).help("Port of the primary."),
        text("master_link_status", if up { "up" } else { "down" })
            .help("State of the link to the primary: up or down."),
        gauge(
            "master_last_io_seconds_ago",
            Seconds,
            ago(last_io_at_ms.filter(|_| up)),
        )
        .help("Time since the primary last sent data, or -1."),
        gauge("master_sync_in_progress", Flag, state == LinkState::Transfer)
            .help("Whether a snapshot is being received."),
        gauge("slave_read_repl_offset", Bytes, offset.max(received))
            .help("Replication offset received from the primary."),
        gauge("slave_repl_offset", Bytes, offset).help("Replication offset applied."),
    ]);
    if state == LinkState::Transfer {
        let (total, read) = link.as_ref().map_or((0, 0), |link| link.transfer());
        let percent = 100.0 * ratio(read, total);
        out.extend([
            gauge("master_sync_total_bytes", Bytes, total)
                .help("Size of the snapshot being received, or 0 if unknown."),
            gauge("master_sync_read_bytes", Bytes, read).help("Part of the snapshot received so far."),
            gauge("master_sync_left_bytes", Bytes, total as i64 - read as i64)
                .help("Rest of the snapshot; negative if its size is unknown."),
            gauge("master_sync_perc", Percent, fixed2(percent)).help("Progress of the snapshot transfer."),
            gauge("master_sync_last_io_seconds_ago", Seconds, ago(last_io_at_ms))
                .help("Time since snapshot data last arrived."),
        ]);
    }
    if !up {
        let down = link.as_ref().and_then(|link| link.down_since_ms());
        out.extend([gauge("master_link_down_since_seconds", Seconds, ago(down))
            .help("Time since the link to the primary went down, or -1.")]);
    }
    // Offset 0 is not enough, because Sentinel still promotes such a replica if it has no other.
    let priority = match replication.lacks_valid_data() {
        true => 0,
        false => config.replica_priority(),
    };
    out.extend([
        gauge("slave_priority", Number, priority).help("Priority of this replica in a Sentinel failover."),
        gauge("slave_read_only", Flag, config.replica_read_only())
            .help("Whether this replica refuses writes."),
        gauge("replica_announced", Flag, config.replica_announced())
            .help("Whether Sentinel announces this replica."),
    ]);
}
