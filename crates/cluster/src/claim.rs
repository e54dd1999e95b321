//! Handles keys loaded at startup whose slots this node does not own, as Redis 7.0 does. The node claims unassigned
//! slots. Slots owned by another node are marked as importing, so that the keys are neither served nor lost and
//! `redis-cli --cluster fix` finds them. Must not know: files.

use std::sync::Arc;
use std::time::Duration;

use holdfast_consensus::state::{ClusterEntry, Route, View};
use holdfast_consensus::{SLOTS, SlotSet};

use super::{migration, react, slots};
use crate::Cluster;

/// Interval between retries while the cluster cannot commit changes.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Claims slots for the keys just loaded. A replica claims none, because its primary determines its data.
pub async fn loaded(cluster: &Arc<Cluster>) {
    let Some(counts) = count(cluster).await else {
        return;
    };
    cluster.plane().loaded(counts.iter().any(|keys| *keys > 0));
    if cluster.is_converting() {
        return;
    }
    if is_undecided(cluster) {
        let cluster = Arc::clone(cluster);
        tokio::spawn(async move { when_decided(&cluster).await });
    } else {
        claim(cluster, &counts).await;
    }
}

/// Returns `true` if a multi-node cluster is still waiting for its slot assignment, whether from an operator,
/// `cluster-initial-primaries` or a Redis Cluster conversion. If one node claimed slots for its keys now, the other
/// nodes' slots would stay unassigned.
fn is_undecided(cluster: &Cluster) -> bool {
    let state = &cluster.view().state;
    state.nodes.len() > 1 && state.assigned() == 0
}

async fn when_decided(cluster: &Arc<Cluster>) {
    while is_undecided(cluster) {
        tokio::select! {
            () = cluster.engine.shutdown.cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
    unclaimed(cluster).await;
}

/// Claims slots for the existing keys once this node has regained its Redis Cluster role. If a slot was being migrated
/// at the time of the conversion, this node may have keys in a slot that it does not own.
pub async fn unclaimed(cluster: &Arc<Cluster>) {
    if let Some(counts) = count(cluster).await {
        claim(cluster, &counts).await;
    }
}

/// Returns the number of keys in each slot.
async fn count(cluster: &Arc<Cluster>) -> Option<Box<[u64]>> {
    let cluster = Arc::clone(cluster);
    let counted = holdfast_threads::blocking(move || slots::count_all(&cluster.engine.keyspace));
    counted.await.ok()
}

async fn claim(cluster: &Arc<Cluster>, counts: &[u64]) {
    let view = cluster.view();
    if !view.is_primary() {
        return;
    }
    let (me, mut free, mut others) = (view.me, SlotSet::new(), 0);
    let travelled = travelled(&view);
    tokio::spawn(abandon_travelled(Arc::clone(cluster)));
    let mut changes = Vec::new();
    for slot in (0..SLOTS).filter(|slot| counts[usize::from(*slot)] > 0) {
        match view.route(slot) {
            Route::Mine { .. } | Route::Elsewhere { importing: true, .. } => {}
            // These keys were partly imported or have migrated away, so they are not needed here.
            Route::Elsewhere { importing: false, .. } if is_in_transit(&view, slot, &travelled) => {}
            Route::Unassigned { .. } => free.insert(slot),
            Route::Elsewhere { importing: false, .. } => {
                others += 1;
                let importer = Some(me);
                changes.push(ClusterEntry::MarkImporting { slot, importer });
            }
        }
    }
    if others > 0 {
        tracing::warn!(
            "I have keys for {others} slots that are assigned to other nodes. Setting them to importing state."
        );
    }
    if !free.is_empty() {
        tracing::warn!(
            "I have keys for {} unassigned slots. Taking responsibility for them.",
            free.len()
        );
        changes.push(ClusterEntry::AssignSlots {
            node: me,
            slots: free,
        });
    }
    for change in changes {
        if let Err(error) = cluster.plane().propose(change).await {
            tracing::warn!("Failed to claim the slots of the loaded keys: {error}");
        }
    }
    let following = Arc::clone(cluster);
    let _shown_by_cron_too = holdfast_threads::blocking(move || react::to_view(&following)).await;
}

/// Schedules the removal of keys left over from migrations. First waits for the latest committed cluster state, because
/// the state saved at shutdown may be older than the loaded keys.
async fn abandon_travelled(cluster: Arc<Cluster>) {
    loop {
        tokio::select! {
            () = cluster.engine.shutdown.cancelled() => return,
            known = cluster.plane().propose(ClusterEntry::Barrier) => {
                if known.is_ok() {
                    let slots = travelled(&cluster.view());
                    if !slots.is_empty() {
                        react::abandon(&cluster, &slots);
                    }
                    return;
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the slots that were part of a finished migration to or from this node group and now have another owner. Any
/// local keys in these slots are leftovers.
fn travelled(view: &View) -> SlotSet {
    let mut slots = SlotSet::new();
    for migration in &view.state.finished_migrations {
        if migration::goes_from_here(view, migration) || migration::comes_here(view, migration) {
            slots.extend_from(&migration.slots);
        }
    }
    slots
        .iter()
        .filter(|slot| matches!(view.route(*slot), Route::Elsewhere { importing: false, .. }))
        .collect()
}

fn is_in_transit(view: &View, slot: u16, travelled: &SlotSet) -> bool {
    let mut running = view.state.migrations.values();
    travelled.contains(slot) || running.any(|m| m.slots.contains(slot) && migration::comes_here(view, m))
}
