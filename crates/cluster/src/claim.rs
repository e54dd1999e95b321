//! Handles keys that were loaded at startup but belong to slots that this node does not own. As in Redis 7.0, the node
//! claims such a slot if it is unassigned. If another node owns the slot, this node marks it as importing. The keys are
//! then neither served nor lost, and `redis-cli --cluster fix` can find them.
//!
//! A new node with `cluster-seeds` may be a member that has lost its cluster file, so it first looks for its cluster. If
//! its data files show that it was a member, it never assigns the first slot, because that would create a second cluster.
//!
//! Must not know: the format of files.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base_threads::control;
use holdfast_cluster_state::state::{ClusterEntry, Dropped, Observed, Route, View};
use holdfast_cluster_state::{SLOTS, SlotSet};
use holdfast_engine::wait::WaitReason;

use super::{doubtful_keys, migration, react, slots};
use crate::plane::PlaneError;
use crate::{Cluster, history, obsolete};

/// Says why an import has to wait for [`is_checking_strays`].
pub(crate) const UNSAVED_STRAYS: &str =
    "the target may still have to save keys that it has loaded. See its log";
/// Interval between retries while the cluster cannot commit changes.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between attempts to save migrated keys.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Time between the first assignment of a slot and this node's claims. An operator assigns slots to one node at a time.
const ASSIGNMENT_GRACE_TIME: Duration = Duration::from_millis(500);

/// Runs after this node has loaded its data. If a loaded key belongs to a slot without an owner, the node claims that
/// slot. A replica claims no slots.
pub async fn loaded(cluster: &Arc<Cluster>) {
    let Some(counts) = count(cluster).await else {
        return;
    };
    let keys = counts.iter().sum();
    cluster.origin.loaded_keys.store(keys, Ordering::Relaxed);
    if cluster.is_converting() {
        return;
    }
    let is_new = cluster.view().state.assigned() == 0;
    let must_ask_seeds = is_new && obeys_seeds(cluster);
    if keys > 0 && is_new && was_member(cluster) {
        tracing::warn!(
            "This node has the keys of a cluster member, but its cluster-config-file knows no slots. It waits, because that \
             cluster may still exist. Restore the file, or let the node join through cluster-seeds or CLUSTER MEET. To create \
             a new cluster with these keys, use CLUSTER ADDSLOTSRANGE"
        );
    } else if keys > 0 && must_ask_seeds {
        tracing::warn!(
            "This node has keys but no slots, and looks for its cluster through cluster-seeds. If there is none, only the \
             first seed takes the slots of its keys. To create the cluster on another node, use CLUSTER ADDSLOTSRANGE"
        );
    }
    if keys > 0 && (must_ask_seeds || is_undecided(cluster)) {
        let cluster = Arc::clone(cluster);
        control::spawn(async move { wait_until_decided(&cluster).await });
    } else {
        claim(cluster, &counts).await;
    }
}

/// Returns `true` if this node has seeds. They do not matter to a removed node, whose keys are obsolete anyway.
fn obeys_seeds(cluster: &Cluster) -> bool {
    !cluster.engine.config.cluster_seeds().is_empty() && !cluster.plane().group().was_removed
}

/// Returns `true` if this node has started from the data files of a cluster member, and was not removed from its cluster.
pub(crate) fn was_member(cluster: &Cluster) -> bool {
    let is_from_cluster = cluster.persistence.loading.at_start.lock().is_from_cluster;
    is_from_cluster && !cluster.plane().group().was_removed
}

/// Returns `true` if no slot is assigned yet, and this node has not founded its cluster or still looks for it.
///
/// The assignment will come from an operator, from `cluster-initial-primaries` or from a Redis Cluster conversion. A
/// node must not claim slots before then. Otherwise the cluster would count as already formed, and the other nodes
/// would get no slots.
fn is_undecided(cluster: &Cluster) -> bool {
    let must_join = was_member(cluster) || obeys_seeds(cluster) && cluster.plane().group().must_join;
    let view = cluster.view();
    (must_join || !is_founder(cluster, &view)) && view.state.assigned() == 0
}

/// Returns `true` if this node is alone, or is the first seed. The others may join that one before it has claimed its slots.
fn is_founder(cluster: &Cluster, view: &View) -> bool {
    view.state.nodes.len() <= 1 || cluster.plane().group().is_first_seed
}

async fn wait_until_decided(cluster: &Arc<Cluster>) {
    let changes = cluster.engine.waits.notifier(WaitReason::Cluster);
    loop {
        changes.until(|| (!is_undecided(cluster)).then_some(())).await;
        tokio::time::sleep(ASSIGNMENT_GRACE_TIME).await;
        if !is_undecided(cluster) {
            return unclaimed(cluster).await;
        }
    }
}

/// Runs after a Redis Cluster has been converted. Handles the keys that are stored on this node although it does not
/// own their slot. Such keys exist if a slot was migrating when Redis was stopped.
pub async fn unclaimed(cluster: &Arc<Cluster>) {
    // Check before the count, because the flush may end right after it.
    cluster.view_owner.applied().await;
    if !cluster.is_discarding()
        && let Some(counts) = count(cluster).await
    {
        claim(cluster, &counts).await;
    }
}

/// Returns the number of keys in each slot.
async fn count(cluster: &Arc<Cluster>) -> Option<Box<[u64]>> {
    let cluster = Arc::clone(cluster);
    let counted = holdfast_base_threads::blocking(move || slots::count_all(&cluster.engine.keyspace));
    counted.await.ok()
}

async fn claim(cluster: &Arc<Cluster>, counts: &[u64]) {
    let view = cluster.view();
    if !view.is_primary() {
        return;
    }
    let (me, mut free, mut others) = (view.me, SlotSet::new(), 0);
    let migrated_slots = migrated_slots(&view);
    if counts.iter().any(|keys| *keys > 0) {
        // Applying the view may show that the keys are obsolete.
        cluster.view_owner.applied().await;
        start_discarding(cluster);
        obsolete::mark(cluster, &view);
        if cluster.is_discarding() && obsolete::is_unused(&view) {
            return;
        }
    }
    let mut changes = Vec::new();
    for slot in (0..SLOTS).filter(|slot| counts[usize::from(*slot)] > 0) {
        match view.route(slot) {
            Route::Mine { .. } | Route::Elsewhere { importing: true, .. } => {}
            // These keys belong to an incomplete import, or their slot has migrated to another node. This node does not
            // need them.
            Route::Elsewhere { importing: false, .. } if is_in_transit(&view, slot, &migrated_slots) => {}
            // The slot cannot be marked while it migrates. The import is refused because of these keys.
            Route::Elsewhere { importing: false, .. } if view.is_moving_atomically(slot) => {
                cluster.doubtful.slots.lock().insert(slot)
            }
            Route::Unassigned { .. } => free.insert(slot),
            Route::Elsewhere { importing: false, .. } => {
                others += 1;
                changes.push(ClusterEntry::MarkImporting { slot, importer: me });
            }
        }
    }
    if others > 0 {
        tracing::warn!(
            "I have keys for {others} slots that are assigned to other nodes. Setting them to importing state. {}",
            doubtful_keys::ADVICE
        );
    }
    // The keys come from a standalone server, whose clients may use any slot.
    let is_new = is_founder(cluster, &view) && view.state.assigned() == 0;
    if is_new && !free.is_empty() && cluster.engine.config.has_standalone_port() {
        free = (0..SLOTS).collect();
    }
    if !free.is_empty() {
        // Another node may take the slots first.
        cluster.doubtful.slots.lock().extend_from(&free);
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
    cluster.view_owner.applied().await;
}

/// Runs when this node is promoted. Its former primary may not have removed all keys of migrated slots, and this node may have
/// started or joined only after their migration.
pub(crate) fn promoted(cluster: &Arc<Cluster>, view: &View) {
    let slots = migrated_slots(view);
    if slots.is_empty() || cluster.engine.is_loading() {
        return;
    }
    match history::has_joined(cluster) {
        true => react::abandon(cluster, &slots),
        false => start_discarding(cluster),
    }
}

/// Returns `true` while the loaded keys of migrated slots may still have to be saved. Until then, no stray key may be removed,
/// and no slot may be imported.
pub(crate) fn is_checking_strays(cluster: &Cluster) -> bool {
    cluster.origin.is_checking_strays.load(Ordering::Acquire)
}

/// Waits until [`is_checking_strays`] is `false`.
///
/// # Errors
/// Returns [`PlaneError::TryAgain`] after `cluster-node-timeout`.
pub(crate) async fn wait_for_stray_check(cluster: &Cluster) -> Result<(), PlaneError> {
    let changes = cluster.engine.waits.notifier(WaitReason::Cluster);
    let checked = changes.until(|| (!is_checking_strays(cluster)).then_some(()));
    tokio::time::timeout(cluster.engine.config.cluster_node_timeout(), checked)
        .await
        .map_err(|_| PlaneError::TryAgain(UNSAVED_STRAYS))
}

/// Runs [`discard_migrated_keys`] in the background.
fn start_discarding(cluster: &Arc<Cluster>) {
    if !cluster.origin.is_checking_strays.swap(true, Ordering::AcqRel) {
        let cluster = Arc::clone(cluster);
        control::spawn(async move {
            discard_migrated_keys(&cluster).await;
            cluster.origin.is_checking_strays.store(false, Ordering::Release);
            cluster.engine.waits.wake(WaitReason::Cluster);
        });
    }
}

/// Schedules the removal of loaded keys that slot migrations left behind. This node's saved cluster state may be older than
/// those keys, so the function first waits for the latest committed state.
async fn discard_migrated_keys(cluster: &Arc<Cluster>) {
    while cluster.engine.is_loading()
        || cluster.routing.is_unconfirmed(&cluster.view())
        || cluster.plane().propose(ClusterEntry::Barrier).await.is_err()
    {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    loop {
        let own = Arc::clone(cluster);
        // Use a job, because `abandon` needs a lock that the removal of keys holds while it waits for a stripe.
        match holdfast_base_threads::blocking(move || save_and_abandon(&own)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => {
                tracing::warn!("This node keeps the keys of migrated slots, because {error}. Repair the disk")
            }
            Err(error) => return tracing::warn!("Failed to remove the keys of migrated slots: {error}"),
        }
        tokio::time::sleep(SAVE_RETRY_INTERVAL).await;
    }
}

/// Schedules the removal of the keys of migrated slots. Saves them first if they come from a snapshot, because their new owner
/// may have started from one that is older than the migration too.
fn save_and_abandon(cluster: &Cluster) -> Result<(), String> {
    let view = cluster.view();
    let slots = migrated_slots(&view);
    if slots.is_empty() || !view.is_primary() {
        return Ok(());
    }
    let is_from_aof = cluster.persistence.loading.at_start.lock().is_aof;
    if !is_from_aof && !slots::with_keys(&cluster.engine.keyspace, &slots).is_empty() {
        history::set_aside(
            cluster,
            "This node's snapshot has keys of slots that have moved since, which their new owner may lack",
        )?;
    }
    // The slots may have moved again during the save.
    react::abandon(cluster, &migrated_slots(&cluster.view()));
    Ok(())
}

/// Returns the slots of other node groups in which a finished migration may have left keys that can be deleted.
fn migrated_slots(view: &View) -> SlotSet {
    let Some(group) = view.my_node_group().map(|group| group.id) else {
        return SlotSet::new();
    };
    let may_drop = |slot: &u16| {
        let dropped = Dropped::Strays { group, slot: *slot };
        view.state.check_drop(dropped, Observed::NOTHING).is_ok()
    };
    (0..SLOTS)
        .filter(|slot| matches!(view.route(*slot), Route::Elsewhere { importing: false, .. }))
        .filter(may_drop)
        .collect()
}

fn is_in_transit(view: &View, slot: u16, migrated_slots: &SlotSet) -> bool {
    let mut running = view.state.migrations.values();
    migrated_slots.contains(slot)
        || running
            .any(|m| m.slots.contains(slot) && !m.unproven.contains(slot) && migration::is_incoming(view, m))
}
