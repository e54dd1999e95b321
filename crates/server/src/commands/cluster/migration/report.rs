//! Slot migration status: CLUSTER MIGRATION STATUS and CLUSTER GETSLOTMIGRATIONS.
//!
//! Must not know: how slots are transferred.

use std::sync::Arc;

use holdfast_cluster::migration::{CANCELLED_BY_OPERATOR, is_incoming, is_outgoing, table};
use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::MigrationPhase;
use holdfast_resp::Reply;

use super::{ClusterCall, ClusterReply, Outcome, named};

pub(super) fn status(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let migrations = named(ask)?;
    let rows: Vec<_> = migrations
        .iter()
        .map(|m| {
            (
                m,
                ask.cluster.migrations.table.get(m.id),
                primary(ask, m.from),
                primary(ask, m.to),
            )
        })
        .collect();
    let view = Arc::clone(&ask.view);
    let reply = &mut *ask.reply;
    reply.array(rows.len());
    for (m, stats, from, to) in rows {
        let operation = if is_outgoing(&view, m) {
            "migrate"
        } else {
            "import"
        };
        let (state, why) = match &m.phase {
            MigrationPhase::Running => ("in_progress", stats.last_error.as_str()),
            MigrationPhase::Committed => ("completed", ""),
            MigrationPhase::Cancelled(why) if why == CANCELLED_BY_OPERATOR => ("canceled", why.as_str()),
            MigrationPhase::Cancelled(why) => ("failed", why.as_str()),
        };
        reply.map(12);
        text(reply, "id", m.id.as_str());
        text(reply, "slots", &ranges(&m.slots));
        text(reply, "source", &from);
        text(reply, "dest", &to);
        text(reply, "operation", operation);
        text(reply, "state", state);
        text(reply, "last_error", why);
        int(reply, "retries", stats.retries as i64);
        int(reply, "create_time", stats.created_ms);
        int(reply, "start_time", stats.started_ms);
        int(reply, "end_time", stats.ended_ms);
        int(reply, "write_pause_ms", stats.pause_ms as i64);
    }
    Ok(ClusterReply::Answered)
}

/// CLUSTER GETSLOTMIGRATIONS
pub fn get_slot_migrations(ask: &mut ClusterCall<'_, '_>) -> Outcome {
    let state = &ask.view.state;
    // List the newest migration first.
    let all = state
        .migrations
        .values()
        .rev()
        .chain(state.finished_migrations.iter().rev());
    let rows: Vec<_> = all
        .filter(|m| is_outgoing(&ask.view, m) || is_incoming(&ask.view, m))
        .map(|m| {
            (
                m,
                ask.cluster.migrations.table.get(m.id),
                primary(ask, m.from),
                primary(ask, m.to),
            )
        })
        .collect();
    let reply = &mut *ask.reply;
    reply.array(rows.len());
    for (m, stats, from, to) in rows {
        let operation = if is_outgoing(&ask.view, m) {
            "EXPORT"
        } else {
            "IMPORT"
        };
        let (state, message) = table::ended(m).unwrap_or((stats.stage.name(), &stats.last_error));
        reply.map(11);
        text(reply, "name", m.id.as_str());
        text(reply, "operation", operation);
        text(reply, "slot_ranges", &ranges(&m.slots));
        text(reply, "target_node", &to);
        text(reply, "source_node", &from);
        int(reply, "create_time", stats.created_ms / 1000);
        int(reply, "last_update_time", stats.updated_ms / 1000);
        int(reply, "last_ack_time", stats.ack_ms / 1000);
        text(reply, "state", state);
        text(reply, "message", message);
        int(reply, "cow_size", stats.images as i64);
    }
    Ok(ClusterReply::Answered)
}

fn ranges(slots: &SlotSet) -> String {
    let ranges = slots.ranges().into_iter();
    let text: Vec<String> = ranges.map(|(first, last)| format!("{first}-{last}")).collect();
    text.join(" ")
}

fn primary(ask: &ClusterCall<'_, '_>, node_group: holdfast_cluster_state::NodeGroupId) -> String {
    let node_group = ask.view.state.node_groups.get(&node_group);
    node_group
        .map(|node_group| node_group.primary.to_string())
        .unwrap_or_default()
}

fn text(reply: &mut Reply, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn int(reply: &mut Reply, name: &str, value: i64) {
    reply.bulk(name.as_bytes());
    reply.int(value);
}
