//! The keys of a node that has left its node group, while that group may lack them. They are outdated, so the node must
//! never claim their slots. It saves them to a file and deletes them, which makes it usable as a spare.
//!
//! A flush, a full sync and an import all wait until [`set_aside`] has succeeded.
//!
//! Must not know: why the node was removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use holdfast_base_threads::{blocking, control};
use holdfast_cluster_state::state::{Dropped, Observed, View};
use holdfast_cluster_state::{NodeId, SLOTS, SlotSet};
use holdfast_storage::keyspace::StripeSet;
use parking_lot::Mutex;

use crate::{Cluster, claim, convert, history, slots};

/// Interval between attempts to save the keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node's failure is remembered. That only has to bridge the time until a new view is applied.
const FAILURE_MEMORY: Duration = Duration::from_secs(5);

/// Whether this node has such keys.
#[derive(Debug, Default)]
pub(crate) struct ObsoleteKeys {
    /// Set when the node leaves. Only [`set_aside`] and [`note_resumed`] clear it, whatever role or slots the node gets meanwhile.
    pub exist: AtomicBool,
    /// Set if the node has left as a primary. Its keys then need no save if they turn out to be elsewhere.
    former_primary: Mutex<Option<FormerPrimary>>,
    /// Held while the keys are saved.
    saving: Mutex<()>,
    /// True while a task saves the keys, or waits after a failed attempt.
    has_task: AtomicBool,
    /// When each node last counted as failed. The control plane forgets that as soon as this node leaves its cluster.
    last_failed: Mutex<BTreeMap<NodeId, Instant>>,
}

/// What may show that other nodes have the keys of a primary that has left its node group.
#[derive(Clone, Debug)]
enum FormerPrimary {
    /// Migrations have copied the keys of all slots except these.
    Unmigrated(SlotSet),
    /// The node was a replica in a Redis Cluster, and has been a primary only during the conversion.
    RedisReplica,
}

/// Remembers which nodes have failed. Call this on each cron tick.
pub(crate) fn note_failures(cluster: &Cluster) {
    let (failed, now) = (cluster.plane().failed_nodes(), Instant::now());
    let mut last_failed = cluster.obsolete.last_failed.lock();
    last_failed.extend(failed.into_iter().map(|node| (node, now)));
    last_failed.retain(|_, last| now - *last < FAILURE_MEMORY);
}

/// Has this node's keys saved before they are replaced, if it has left a node group that may need its copy.
pub(crate) fn on_view_change(cluster: &Cluster, before: &View, view: &View) {
    let group_of = |view: &View| view.my_node_group().map(|group| group.id);
    let has_left_cluster = before.state.cluster != view.state.cluster;
    let has_left_group = group_of(before) != group_of(view);
    // A node that restarts while it joins a cluster begins without a group.
    if group_of(before).is_none() {
        return;
    }
    // A primary that moves to another cluster takes its keys along, unless it becomes a replica there.
    if before.is_primary() && has_left_group && !(has_left_cluster && view.is_primary()) {
        return mark_former_primary(cluster, before, view);
    }
    if has_left_cluster && has_found_running_cluster(cluster, before, view) && may_have_data(cluster) {
        return cluster.obsolete.exist.store(true, Ordering::Release);
    }
    if !has_left_cluster && !has_left_group {
        return;
    }
    // Only its link shows a replica that its primary is alive, and that its keys are this group's. The planner has just
    // asked all copies, and may release a former primary before it has a link.
    let is_planned = !has_left_cluster
        && before.state.intent.departures.contains_key(&before.me)
        && history::has_joined(cluster);
    let is_cut_off = !before.is_primary() && !is_planned && !cluster.replication.follower.is_up();
    // A node that was down knows nothing about the other copies. With a shape, a live replica leaves its group first.
    let was_down = before.is_primary()
        || cluster.engine.is_loading()
        || has_left_cluster && before.state.intent.shape.is_some();
    let is_up = |node: NodeId| {
        let was_dead = has_left_cluster && cluster.obsolete.last_failed.lock().contains_key(&node);
        !was_down && !was_dead && cluster.is_up(before, node)
    };
    let observed = Observed {
        has_data: &is_up,
        needed_bytes: cluster.used_bytes(),
    };
    let is_copied = before
        .state
        .check_drop(Dropped::Copy(before.me), observed)
        .is_ok();
    if is_copied && !is_cut_off {
        return;
    }
    if before.is_primary() {
        mark(cluster, view);
    } else if view.is_primary() || has_left_group {
        cluster.obsolete.exist.store(true, Ordering::Release);
    }
}

/// Returns `true` if a new node with seeds has joined a cluster in which all slots have other owners. Its files are then
/// probably those of a member that has lost its cluster file.
fn has_found_running_cluster(cluster: &Cluster, before: &View, view: &View) -> bool {
    let is_new = before.state.assigned() == 0 && !cluster.is_converting();
    let has_seeds = !cluster.engine.config.cluster_seeds().is_empty();
    is_new && has_seeds && view.state.assigned() == usize::from(SLOTS) && is_unused(view)
}

/// Marks the keys of a primary that has lost its node group. The cluster state cannot tell whether it has any, because they may
/// come from its files, or from changes that a recovery has undone.
fn mark_former_primary(cluster: &Cluster, before: &View, view: &View) {
    let Some(group) = before.my_node_group().map(|group| group.id) else {
        return;
    };
    // A write to one of the group's slots may still be running. Keys that wait for a flush were judged before.
    let may_have_keys = may_have_data(cluster) || before.state.may_have_keys(group);
    if !may_have_keys || cluster.is_flush_pending() {
        return;
    }
    // Keys from a snapshot may be older than the migration of their slot, and its target may have lost them.
    let is_checked = before.state.cluster == view.state.cluster
        && !cluster.engine.is_loading()
        && !claim::is_checking_strays(cluster);
    let is_stray = |slot| {
        let dropped = Dropped::Strays { group, slot };
        is_checked && view.state.check_drop(dropped, Observed::NOTHING).is_ok()
    };
    let is_converted =
        before.state.assigned() == 0 && cluster.origin.was_redis_replica.load(Ordering::Relaxed);
    let former = match is_converted {
        true => FormerPrimary::RedisReplica,
        false => FormerPrimary::Unmigrated((0..SLOTS).filter(|slot| !is_stray(*slot)).collect()),
    };
    let mut former_primary = cluster.obsolete.former_primary.lock();
    if !cluster.obsolete.exist.swap(true, Ordering::AcqRel) {
        *former_primary = Some(former);
    }
}

/// Marks this node's data as obsolete if it was once removed and has no use for keys now.
pub(crate) fn mark(cluster: &Cluster, view: &View) {
    let is_obsolete = may_have_data(cluster) && cluster.plane().group().was_removed && is_unused(view);
    cluster.obsolete.exist.fetch_or(is_obsolete, Ordering::AcqRel);
}

/// Clears the mark of a former primary after a partial resync, which shows that its new primary has all its data.
pub(crate) fn note_resumed(cluster: &Cluster) {
    let mut former_primary = cluster.obsolete.former_primary.lock();
    if former_primary.take().is_some() {
        cluster.obsolete.exist.store(false, Ordering::Release);
    }
}

/// Starts to discard a primary's obsolete keys when that is safe. Returns `true` while nothing else may delete them.
pub(crate) fn reconcile(cluster: &Arc<Cluster>) -> bool {
    let keys = &cluster.obsolete;
    if !keys.exist.load(Ordering::Acquire) || cluster.engine.role.is_replica() {
        return false;
    }
    if cluster.engine.is_loading() {
        return true;
    }
    // The lease proves that the view, which is read after it, is not older than the keys.
    let (has_lease, view) = (cluster.plane().is_lease_valid(), cluster.view());
    let is_replaced = has_lease && view.state.assigned() == usize::from(SLOTS) && is_unused(&view);
    if is_replaced && !cluster.is_flush_pending() {
        request_flush(cluster);
    }
    // A node that was put to use before a flush was due keeps its keys, but an import may delete some.
    let is_due = cluster.is_flush_pending() || has_lease && !is_unused(&view);
    if is_due && !keys.has_task.swap(true, Ordering::AcqRel) {
        let (cluster, own) = (Arc::clone(cluster), Arc::clone(cluster));
        control::spawn(async move {
            let saved = blocking(move || set_aside(&own)).await;
            if let Ok(Err(error)) = &saved {
                tracing::warn!(
                    "This node keeps its outdated keys, because {error}. Repair the disk, or send FLUSHALL to discard them"
                );
            }
            if !matches!(saved, Ok(Ok(_))) {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            cluster.obsolete.has_task.store(false, Ordering::Release);
        });
    }
    true
}

/// Requests a flush, unless this node has just been put to use and may have accepted writes.
fn request_flush(cluster: &Cluster) {
    // The view thread cancels a flush while it has these locks, so the request cannot outlive a change of role.
    let _all = cluster.engine.keyspace.lock(&StripeSet::All);
    // Stop serving before the view is read, so that no write is admitted in between.
    cluster.plane().set_flush_pending(true);
    cluster.plane().set_flush_pending(is_unused(&cluster.view()));
}

/// Saves the obsolete keys, and returns `true` if that was needed. They may include writes that a lossy failover has dropped.
/// Blocks.
///
/// # Errors
/// Returns a clause for the log. The keys must then be kept.
pub(crate) fn set_aside(cluster: &Cluster) -> Result<bool, String> {
    let keys = &cluster.obsolete;
    let _saving = keys.saving.lock();
    if !keys.exist.load(Ordering::Acquire) {
        return Ok(false);
    }
    let must_save = !cluster.engine.keyspace.is_empty() && !are_elsewhere(cluster);
    if must_save {
        history::set_aside(cluster, "This node has left a shard that may lack its keys")?;
    }
    let mut former_primary = keys.former_primary.lock();
    *former_primary = None;
    keys.exist.store(false, Ordering::Release);
    Ok(must_save)
}

/// Returns `true` if this node has left as a primary, and other nodes have its keys. Blocks.
fn are_elsewhere(cluster: &Cluster) -> bool {
    let former_primary = cluster.obsolete.former_primary.lock().clone();
    former_primary.is_some_and(|former| match former {
        FormerPrimary::Unmigrated(slots) => slots::with_keys(&cluster.engine.keyspace, &slots).is_empty(),
        FormerPrimary::RedisReplica => control::block_on(convert::primary_has_loaded_as_much(cluster)),
    })
}

fn may_have_data(cluster: &Cluster) -> bool {
    let engine = &cluster.engine;
    engine.is_loading() || !engine.keyspace.is_empty() || engine.transactions.open_record_count() > 0
}

/// Returns `true` if this node has no replicas, and neither owns nor imports a slot.
pub(crate) fn is_unused(view: &View) -> bool {
    view.my_node_group().is_none_or(|group| {
        group.replicas.is_empty() && !view.state.may_have_keys(group.id) && view.incoming_slots().is_empty()
    })
}

#[cfg(test)]
mod tests {
    use holdfast_cluster_state::SlotSet;
    use holdfast_cluster_state::state::ClusterState;

    use super::*;
    use crate::testing::single_node;

    #[test]
    fn a_node_that_gets_its_first_group_has_no_obsolete_keys() {
        let cluster = single_node();
        let view = cluster.view();
        let empty = Arc::new(ClusterState::empty(view.state.cluster));
        on_view_change(&cluster, &View::new(view.me, empty, SlotSet::new()), &view);
        assert!(!cluster.obsolete.exist.load(Ordering::Acquire));
    }
}
