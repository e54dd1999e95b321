//! The `# Cluster` section of INFO, and the fields of CLUSTER INFO.

use holdfast_cluster::{Cluster, in_sync, shape, stall};
use holdfast_cluster_state::placement::single_points_of_failure;
use holdfast_cluster_state::state::View;
use holdfast_config::Config;

use super::row::InfoUnit::{Bytes, Flag, Microseconds, Milliseconds, Number};
use super::row::{InfoLine, InfoLines, counter, gauge, text};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    out.extend([gauge("cluster_enabled", Flag, s.is_clustered).help("Whether cluster mode is enabled.")]);
    if let Some(cluster) = s.server.cluster.get() {
        placement(&cluster.view(), out);
        intent(cluster, &cluster.view(), out);
    }
    if let Some(forwarding) = s
        .server
        .forwarding
        .get()
        .filter(|_| s.server.engine.config.has_standalone_port())
    {
        let (stats, transactions) = (forwarding.stats(), forwarding.transaction_stats());
        out.extend([
            counter("forwarded_requests", Number, stats.requests)
                .help("Requests that this node has forwarded and got a reply to."),
            counter("forwarded_requests_usec", Microseconds, stats.micros)
                .help("Time that those requests took."),
            counter("forwarded_requests_interrupted", Number, stats.interrupted)
                .help("Forwarded requests whose owner was lost before it replied."),
            counter("forwarded_requests_failed", Number, stats.failed)
                .help("Requests that this node could not get a reply to."),
            gauge(
                "forwarded_receipts_memory",
                Bytes,
                s.server.engine.receipts.bytes(),
            )
            .help("Memory for the replies to recent forwarded writes."),
            counter("transactions_committed", Number, transactions.committed)
                .help("Requests over several shards that this node has coordinated and committed."),
            counter("transactions_read_only", Number, transactions.read_only).help(
                "Requests over several shards that this node has coordinated, and that changed nothing.",
            ),
            counter("transactions_merged", Number, transactions.merged)
                .help("Requests that shared the transaction of an earlier one with the same first key."),
            counter("transactions_retried", Number, transactions.retried)
                .help("Transactions that started again after a conflict, a failover or a slot migration."),
            counter("transactions_failed", Number, transactions.failed)
                .help("Requests over several shards that ended with an error and without effect."),
            counter("transactions_waited_ms", Milliseconds, transactions.waited_ms)
                .help("Time that requests have waited for keys that transactions hold on this node."),
            gauge(
                "transactions_open",
                Number,
                s.server.engine.transactions.open_record_count() as u64,
            )
            .help("Transactions that this shard has prepared or decided, and that have not ended."),
        ]);
    }
}

/// Returns the lines of CLUSTER INFO.
pub fn cluster_info(cluster: &Cluster, config: &Config, view: &View) -> Vec<InfoLine> {
    let mut out = InfoLines::default();
    let reason = cluster.down_reason(config, view);
    let state = if reason.is_none() { "ok" } else { "fail" };
    out.extend([text("cluster_state", state).help("State of the cluster: ok or fail.")]);
    out.extend(
        reason.map(|why| text("cluster_fail_reason", as_value(&why)).help("Why the cluster is down.")),
    );
    topology(cluster, view, &mut out);
    consensus(cluster, view, &mut out);
    durability(cluster, view, &mut out);
    placement(view, &mut out);
    intent(cluster, view, &mut out);
    out.0
}

/// Makes free text safe as a value. Clients split a line at every colon, and a value at every equals sign.
fn as_value(text: &str) -> String {
    text.replace(": ", " - ").replace([':', '='], "_")
}

fn placement(view: &View, out: &mut InfoLines) {
    let points = single_points_of_failure(&view.state);
    let warning = as_value(&points.join("; "));
    out.extend([gauge("cluster_placement_at_risk", Flag, !points.is_empty())
        .help("Whether the loss of one node, host or zone would stop the cluster or a shard.")]);
    if !points.is_empty() {
        out.extend([text("cluster_placement_warning", warning).help("The single points of failure.")]);
    }
}

fn intent(cluster: &Cluster, view: &View, out: &mut InfoLines) {
    let intent = &view.state.intent;
    let draining = intent.departures.keys().filter(|id| intent.is_draining(**id));
    out.extend([
        gauge("cluster_shape_managed", Flag, intent.shape.is_some())
            .help("Whether the cluster keeps a stated shape."),
        gauge("cluster_shape_paused", Flag, intent.is_paused)
            .help("Whether CLUSTER SHAPE PAUSE is in effect."),
        gauge("cluster_shape_rebalancing", Flag, intent.is_rebalancing)
            .help("Whether the shards are being evened out."),
        gauge("cluster_shape_draining_nodes", Number, draining.count()).help("Nodes that are being drained."),
        gauge(
            "cluster_shape_missing_replicas",
            Number,
            shape::missing_replicas(cluster, view),
        )
        .help("Live nodes that the shards lack for the stated shape."),
    ]);
}

fn topology(cluster: &Cluster, view: &View, out: &mut InfoLines) {
    let state = &view.state;
    let assigned = state.assigned();
    let (mut failed, mut suspected) = (0, 0);
    for (id, slots) in state.slots_by_node_group() {
        let group = state
            .node_groups
            .get(&id)
            .filter(|group| group.primary != view.me);
        match group.map(|group| cluster.plane().peer(group.primary)) {
            Some(primary) if primary.failed => failed += slots.len(),
            Some(primary) if primary.suspected => suspected += slots.len(),
            Some(_) | None => {}
        }
    }
    let serving = state.node_groups.keys().filter(|id| state.has_slots(**id));
    let my_epoch = view.my_node_group().map_or(0, |group| group.epoch);
    out.extend([
        gauge("cluster_slots_assigned", Number, assigned).help("Slots that have an owner."),
        gauge("cluster_slots_ok", Number, assigned - failed - suspected).help("Slots whose primary is up."),
        gauge("cluster_slots_pfail", Number, suspected).help("Slots whose primary may be down."),
        gauge("cluster_slots_fail", Number, failed).help("Slots whose primary is down."),
        gauge("cluster_known_nodes", Number, state.nodes.len()).help("Nodes in the cluster."),
        gauge("cluster_size", Number, serving.count()).help("Primaries that own slots."),
        gauge("cluster_current_epoch", Number, state.epoch).help("Highest epoch in the cluster."),
        gauge("cluster_my_epoch", Number, my_epoch).help("Epoch of this node's group."),
    ]);
}

fn consensus(cluster: &Cluster, view: &View, out: &mut InfoLines) {
    let (raft, applied) = (cluster.plane().group(), view.state.index);
    let leader = raft.leader.map(|id| id.to_string()).unwrap_or_default();
    let log_status = if raft.is_log_failing { "err" } else { "ok" };
    let voters: Vec<String> = view.state.voters().map(|node| node.id.to_string()).collect();
    out.extend([
        counter("cluster_stats_messages_sent", Number, raft.sent).help("Bus messages sent."),
        counter("cluster_stats_messages_received", Number, raft.received).help("Bus messages received."),
        counter("cluster_stats_messages_dropped", Number, raft.dropped)
            .help("Bus messages dropped because they were too large, or their peer was slow or unreachable."),
        counter("total_cluster_links_buffer_limit_exceeded", Number, 0)
            .help("Always 0: a full queue never closes a link."),
        text("cluster_raft_role", raft.role).help("Role of this node in the Raft group."),
        text("cluster_raft_leader", leader).help("ID of the Raft leader, if one is known."),
        gauge("cluster_raft_term", Number, raft.term).help("Current Raft term."),
        // The commit index may be stale. Report at least the applied index, because every applied entry is committed.
        gauge("cluster_raft_committed", Number, raft.committed.max(applied)).help("Raft commit index."),
        gauge("cluster_raft_applied", Number, applied).help("Index of the last applied Raft entry."),
        gauge("cluster_raft_last_term", Number, raft.last.0).help("Term of the last Raft log entry."),
        gauge("cluster_raft_last_index", Number, raft.last.1).help("Index of the last Raft log entry."),
        text("cluster_raft_last_write_status", log_status).help("Result of the last Raft log write."),
        gauge("cluster_raft_era", Number, view.state.era)
            .help("Rises with each recovery from a lost majority."),
        gauge(
            "cluster_failover_time_ms",
            Milliseconds,
            cluster.plane().failover_ms(),
        )
        .help("Failover time in use."),
        gauge("cluster_feature_level", Number, view.state.feature_level).help("Feature level in use."),
        gauge("cluster_my_feature_level", Number, raft.feature_level).help("Feature level of this node."),
        gauge("cluster_raft_voters", Number, voters.len()).help("Nodes that vote in the Raft group."),
        text("cluster_raft_voter_ids", voters.join(",")).help("IDs of the voters."),
    ]);
}

fn durability(cluster: &Cluster, view: &View, out: &mut InfoLines) {
    let live_members = in_sync::live_members(cluster, view);
    let is_catching_up = in_sync::is_catching_up(cluster, view) || shape::is_awaited(cluster, view);
    let stall = stall::reason(cluster);
    let in_sync = view.state.node_groups.values().flat_map(|group| &group.in_sync);
    let in_sync: Vec<String> = in_sync.map(ToString::to_string).collect();
    out.extend([
        text("cluster_in_sync_ids", in_sync.join(",")).help("IDs of the in-sync replicas of all shards."),
        gauge("cluster_in_sync_replicas", Number, live_members)
            .help("Live in-sync replicas in this node's group."),
        gauge("cluster_slow_replicas", Number, cluster.in_sync.slow())
            .help("Replicas of this node that are always slow."),
        gauge("cluster_catching_up", Flag, is_catching_up)
            .help("Whether this replica has yet to get in sync."),
        counter("cluster_lossy_failovers", Number, view.state.lossy_failovers)
            .help("Failovers in this cluster that may have lost acknowledged writes."),
        gauge("cluster_stalled", Flag, stall.is_some())
            .help("Whether this node is unable to answer clients."),
    ]);
    out.extend(
        stall.map(|why| text("cluster_stall_reason", why).help("Why this node is unable to answer clients.")),
    );
    let blocked = cluster.in_sync.blocked_reason();
    out.extend(blocked.map(|why| text("cluster_write_wait_reason", why).help("Why writes get no replies.")));
}
