//! The history that CLUSTER EVENTS shows. Each node derives it from the differences between its views, and keeps it in
//! memory.
//!
//! Must not know: why the view changed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use holdfast_cluster_state::state::{ClusterState, DepartureCause, MigrationPhase, Node};
use holdfast_cluster_state::{NodeGroupId, NodeId};
use serde::Serialize;

use crate::Cluster;

const MAX_EVENTS: usize = 1000;

/// The latest events, and the observations that the next ones are compared with.
#[derive(Debug, Default)]
pub struct EventLog {
    events: VecDeque<Event>,
    state: Option<Arc<ClusterState>>,
    down: BTreeSet<NodeId>,
}

#[derive(Debug, Serialize)]
struct Event {
    /// Unix time.
    time_ms: i64,
    description: String,
}

/// Returns the events as a JSON array, oldest first.
pub fn to_json(cluster: &Cluster) -> Vec<u8> {
    serde_json::to_vec(&cluster.events.lock().events).expect("an event has only text and a number")
}

/// Records what has changed since the last call.
pub(crate) fn observe(cluster: &Cluster) {
    let view = cluster.view();
    let now = &view.state;
    let mut down = BTreeSet::from_iter(cluster.plane().failed_nodes());
    down.retain(|id| *id != view.me && now.nodes.contains_key(id));
    let mut log = cluster.events.lock();
    let flipped = down
        .symmetric_difference(&log.down)
        .filter_map(|id| now.nodes.get(id));
    let mut found: Vec<_> = flipped
        .map(|node| {
            format!(
                "{} is {}",
                now.name_of(node.id),
                if down.contains(&node.id) { "down" } else { "up" }
            )
        })
        .collect();
    log.down = down;
    match log.state.replace(Arc::clone(now)) {
        None => found.push("This node has started".into()),
        Some(before) if Arc::ptr_eq(&before, now) => {}
        Some(before) if before.cluster != now.cluster => {
            let verb = if now.nodes.len() > 1 { "joined" } else { "left" };
            found.push(format!("This node has {verb} the cluster"));
        }
        Some(before) => {
            compare_settings(&before, now, &mut found);
            compare_migrations(&before, now, &mut found);
            compare_nodes(&before, now, &mut found);
        }
    }
    for description in found {
        if log.events.len() == MAX_EVENTS {
            log.events.pop_front();
        }
        log.events.push_back(Event {
            time_ms: cluster.engine.now_ms(),
            description,
        });
    }
}

fn compare_settings(before: &ClusterState, now: &ClusterState, found: &mut Vec<String>) {
    if before.intent.shape != now.intent.shape {
        found.push(
            now.intent
                .shape
                .map_or("The cluster keeps no shape".into(), |shape| {
                    let bound = if shape.max_shards.is_none() {
                        " or more"
                    } else {
                        ""
                    };
                    format!(
                        "New shape: shards {}{bound}, replicas {}",
                        shape.min_shards, shape.replicas
                    )
                }),
        );
    }
    let changes = [
        (
            !before.intent.is_paused && now.intent.is_paused,
            "Changes are paused",
        ),
        (
            before.intent.is_paused && !now.intent.is_paused,
            "Changes have resumed",
        ),
        (
            before.era != now.era,
            match before.is_forming_fork() {
                true => "The copies have formed a cluster of their own",
                false => "The cluster has recovered from a lost majority",
            },
        ),
        (
            before.feature_level < now.feature_level,
            "The feature level has risen",
        ),
        (
            before.lossy_failovers < now.lossy_failovers,
            "A failover may have lost acknowledged writes",
        ),
    ];
    found.extend(
        changes
            .iter()
            .filter(|change| change.0)
            .map(|change| change.1.to_owned()),
    );
}

fn compare_migrations(before: &ClusterState, now: &ClusterState, found: &mut Vec<String>) {
    let primary = |group: NodeGroupId| {
        let find = |state: &ClusterState| {
            state
                .nodes
                .get(&state.node_groups.get(&group)?.primary)
                .map(Node::name)
        };
        find(now)
            .or_else(|| find(before))
            .unwrap_or_else(|| "a removed shard".into())
    };
    for migration in &now.finished_migrations {
        if before
            .finished_migrations
            .iter()
            .any(|old| old.id == migration.id)
        {
            continue;
        }
        let (count, from, to) = (
            migration.slots.len(),
            primary(migration.from),
            primary(migration.to),
        );
        let slots = format!(
            "{count} slot{} from {from} to {to}",
            if count == 1 { "" } else { "s" }
        );
        found.push(match &migration.phase {
            MigrationPhase::Cancelled(reason) => format!("Failed to move {slots}: {reason}"),
            MigrationPhase::Running | MigrationPhase::Committed => format!("Moved {slots}"),
        });
    }
}

fn compare_nodes(before: &ClusterState, now: &ClusterState, found: &mut Vec<String>) {
    for id in now.nodes.keys() {
        let mut note = |text: &str| found.push(format!("{} {text}", now.name_of(*id)));
        let Some(group) = now.node_group_of(*id) else {
            continue;
        };
        let old_group = before.node_group_of(*id);
        if old_group.is_none() {
            note("has joined");
        }
        let cause = |state: &ClusterState| state.intent.departures.get(id).map(|departure| departure.cause);
        match cause(now).filter(|new| Some(*new) != cause(before)) {
            Some(DepartureCause::Drain | DepartureCause::Stop) => note("is being drained"),
            Some(DepartureCause::Lost) => note("is lost, and is being replaced"),
            Some(DepartureCause::Move) | None => {}
        }
        let same_group = old_group.filter(|old| old.id == group.id);
        match (same_group, group.primary == *id) {
            (Some(old), true) if old.primary != *id => {
                note(&format!(
                    "has taken over as primary from {}",
                    before.name_of(old.primary)
                ));
            }
            (None, true) if old_group.is_some() && !now.has_slots(group.id) => note("has left its shard"),
            (None, false) => note(&format!("is now a replica of {}", now.name_of(group.primary))),
            _ => {}
        }
        match (
            same_group.is_some_and(|old| old.in_sync.contains(id)),
            group.in_sync.contains(id),
        ) {
            (false, true) => note("is in sync"),
            (true, false) if group.primary != *id => note("is no longer in sync"),
            _ => {}
        }
    }
    let gone = before
        .nodes
        .values()
        .filter(|node| !now.nodes.contains_key(&node.id));
    found.extend(gone.map(|node| format!("{} has been removed", before.name_of(node.id))));
}
