//! Commits batches of CLUSTER SETSLOT changes through Raft. The `committing` mutex is held for every proposal.
//!
//! Must not know: commands.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_engine::routing::plane::PlaneError;
use holdfast_topology::SlotSet;
use holdfast_topology::state::{ClusterEntry, Fence, NodeGroup, Rejected, ReshardBatch, ReshardPair, View};

use super::run::ReshardRun;
use super::{is_current, wait};
use crate::{Cluster, slots};

/// Interval at which the background task looks for SETSLOT changes to commit during a reshard.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Delay after a failed proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A reshard marks slots in advance, and may end without moving all of them. The target waits this long for the source
/// to clear the MIGRATING state of the unused slots. After that, the target reports them as IMPORTING.
const SOURCE_RELEASE_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs the background task that commits deferred SETSLOT NODE commands. The task also clears slots that were marked
/// MIGRATING or IMPORTING in advance but never migrated. Never returns.
pub(crate) async fn commit_in_background(cluster: Arc<Cluster>) {
    loop {
        while !has_work(&cluster) && !must_react(&cluster, &cluster.view()) {
            cluster.reshard.has_work.notified().await;
        }
        let delay = match commit_due(&cluster).await {
            Ok(()) => CHECK_INTERVAL,
            Err(error) => {
                tracing::debug!("Failed to commit CLUSTER SETSLOT changes: {error}");
                RETRY_INTERVAL
            }
        };
        tokio::time::sleep(delay).await;
    }
}

/// Returns `true` if this node has uncommitted SETSLOT NODE commands, or has marked slots as MIGRATING or IMPORTING in
/// advance.
pub(super) fn has_work(cluster: &Cluster) -> bool {
    let run = cluster.reshard.run.lock();
    run.as_ref().is_some_and(|run| {
        !run.finished.is_empty()
            || cluster
                .routing
                .reserved
                .update(run.pair.own, |reserved| !reserved.is_empty())
    })
}

/// Returns `true` if the background task must commit a Raft entry in response to this view.
pub(super) fn must_react(cluster: &Cluster, view: &View) -> bool {
    must_confirm(cluster, view) || !releasable_overdue(cluster, view).is_empty()
}

/// Returns `true` if this primary still has to confirm its MIGRATING slots. After a restart, its list of these slots
/// may be outdated. Committing a Raft entry brings the list up to date. Until then, the primary must not send ASK
/// redirections.
fn must_confirm(cluster: &Cluster, view: &View) -> bool {
    let mut open = view.state.open_slots.iter();
    cluster.routing.reserved.is_unconfirmed()
        && view.is_primary()
        && open.any(|(slot, marks)| marks.migrating_to.is_some() && view.group_owns(*slot))
}

async fn commit_due(cluster: &Cluster) -> Result<(), PlaneError> {
    let _committing = cluster.reshard.committing.lock().await;
    if must_confirm(cluster, &cluster.view()) {
        // A SETSLOT batch from before this node's restart may still be in flight. Commit an empty entry, so that the
        // cluster rejects any such batch as out of order.
        cluster.plane().propose(ClusterEntry::Barrier).await?;
        cluster.routing.reserved.set_unconfirmed(false);
    }
    reclaim_overdue(cluster);
    let is_stopped = wait::is_stopped(cluster);
    commit_run(cluster, |run| is_stopped || run.is_idle()).await
}

/// Ends the current series of slot migrations, and commits its remaining SETSLOT changes.
pub(super) async fn end_run(cluster: &Cluster) -> Result<(), PlaneError> {
    commit_run(cluster, |_| true).await
}

async fn commit_run(cluster: &Cluster, must_end: impl Fn(&ReshardRun) -> bool) -> Result<(), PlaneError> {
    let batch = cluster.reshard.run.lock().as_mut().and_then(|run| {
        if must_end(run) {
            run.end();
        }
        due_batch(cluster, run)
    });
    let Some(mut batch) = batch else { return Ok(()) };
    // Leave a slot in the IMPORTING state if it has received keys, so that `redis-cli --cluster fix` finds the keys.
    let used: SlotSet = batch
        .release
        .iter()
        .filter(|slot| has_imported_keys(cluster, *slot))
        .collect();
    for slot in used.iter() {
        batch.release.remove(slot);
        end_reservation(cluster, batch.pair.own, slot);
    }
    commit(cluster, &batch).await
}

/// Returns `true` if this node stores keys in `slot` although its node group does not own that slot.
fn has_imported_keys(cluster: &Cluster, slot: u16) -> bool {
    let keyspace = &cluster.engine.keyspace;
    !cluster.view().group_owns(slot)
        && slots::count(keyspace, &keyspace.lock_one(keyspace.shard_of(slot)), slot) > 0
}

/// Returns the SETSLOT changes that should be proposed to Raft now, if any.
fn due_batch(cluster: &Cluster, run: &mut ReshardRun) -> Option<ReshardBatch> {
    let (view, pair) = (cluster.view(), run.pair);
    let finish: SlotSet = run
        .finished
        .iter()
        .filter(|slot| !view.state.is_owner(pair.target(), *slot))
        .collect();
    if finish != run.finished && run.finish_at > Instant::now() {
        run.delay_finish(); // the partner is committing the same slots
    }
    run.finished.clone_from(&finish);
    let release: SlotSet = cluster.routing.reserved.update(pair.own, |reserved| {
        let is_releasable = |slot: &u16| !view.state.is_moving_to(pair.own.node_group, *slot);
        if !is_current(&view, pair) {
            *reserved = SlotSet::new();
        } else if run.active_at.elapsed() >= SOURCE_RELEASE_TIMEOUT {
            let overdue = reserved.iter().filter(|slot| !is_releasable(slot));
            cluster
                .reshard
                .overdue
                .lock()
                .extend(overdue.map(|slot| (slot, pair.own)));
            *reserved = reserved.iter().filter(is_releasable).collect();
        }
        reserved
            .iter()
            .filter(|slot| !run.ready.contains(*slot))
            .filter(is_releasable)
            .collect()
    });
    let is_due = !release.is_empty() || (!finish.is_empty() && run.finish_at <= Instant::now());
    is_due.then(|| ReshardBatch {
        pair,
        reserve: SlotSet::new(),
        release,
        finish,
    })
}

/// Marks `slot` as MIGRATING or IMPORTING. Also marks the slots in `next`, which are expected to migrate soon. Any
/// deferred SETSLOT NODE commands are committed in the same Raft entry.
pub(super) async fn reserve(
    cluster: &Cluster,
    pair: ReshardPair,
    slot: u16,
    next: &SlotSet,
) -> Result<(), PlaneError> {
    let finish = cluster.reshard.run.lock().as_mut().map(|run| {
        // Keep `run.ready` empty while the commit is in progress. This function overwrites `run.ready` when it
        // finishes. If a concurrent SETSLOT had taken a slot from the set meanwhile, that slot would wrongly reappear.
        run.ready = SlotSet::new();
        run.finished.clone()
    });
    let ready = cluster.routing.reserved.update(pair.own, |reserved| {
        // Skip slots that are already being migrated. The view must be read after locking `reserved`. A view read
        // earlier might not show a migration that has already started redirecting clients.
        let view = cluster.view();
        let is_unused = |slot: &u16| {
            let marks = view.state.marks(*slot);
            reserved.contains(*slot)
                || (marks.migrating_to.is_none() && (pair.is_source || marks.importing.is_none()))
        };
        let ready: SlotSet = next.iter().filter(is_unused).collect();
        reserved.extend_from(&ready);
        ready
    });
    cluster
        .reshard
        .overdue
        .lock()
        .retain(|slot, _| !ready.contains(*slot));
    cluster.reshard.has_work.notify_one();
    let reserve = ready.iter().chain([slot]).collect();
    commit(
        cluster,
        &ReshardBatch {
            pair,
            reserve,
            release: SlotSet::new(),
            finish: finish.unwrap_or_default(),
        },
    )
    .await?;
    if let Some(run) = &mut *cluster.reshard.run.lock() {
        run.ready = ready;
    }
    Ok(())
}

/// Commits a batch through Raft. Fails if the source still owns a slot in `batch.finish` afterwards.
async fn commit(cluster: &Cluster, batch: &ReshardBatch) -> Result<(), PlaneError> {
    let result = loop {
        match cluster
            .plane()
            .propose(ClusterEntry::Reshard(batch.clone()))
            .await
        {
            Err(PlaneError::Rejected(Rejected::Overtaken)) => {}
            result @ (Ok(_) | Err(PlaneError::Rejected(_))) => break result,
            Err(error) => return Err(error), // the background task retries
        }
    };
    if let Some(run) = &mut *cluster.reshard.run.lock() {
        batch.finish.iter().for_each(|slot| run.finished.remove(slot));
        run.delay_finish();
    }
    let view = cluster.view();
    if result.is_ok() {
        let own = batch.pair.own;
        let is_released = |slot: &u16| view.state.marks(*slot).importing != Some(own.node_group);
        batch
            .release
            .iter()
            .filter(is_released)
            .for_each(|slot| end_reservation(cluster, own, slot));
    }
    let left: SlotSet = batch
        .finish
        .iter()
        .filter(|slot| view.state.is_owner(batch.pair.source(), *slot))
        .collect();
    if left.is_empty() {
        return result.map(drop);
    }
    let text = format!(
        "The slot ranges {left:?} did not change their owner, because a failover or another command interrupted \
         CLUSTER SETSLOT NODE. Run `redis-cli --cluster fix`"
    );
    tracing::warn!("{text}");
    Err(PlaneError::Failed(text))
}

/// Ends the reservation of `slot`. A slot is *reserved* if it was marked MIGRATING or IMPORTING in advance, and routing
/// still ignores that mark. Waits for the commands that are running on the slot, because the mark now takes effect.
pub(super) fn end_reservation(cluster: &Cluster, own: Fence, slot: u16) {
    cluster.reshard.overdue.lock().remove(&slot);
    let keyspace = &cluster.engine.keyspace;
    let _shard = keyspace.lock_one(keyspace.shard_of(slot));
    cluster
        .routing
        .reserved
        .update(own, |reserved| reserved.remove(slot));
}

/// Returns the slots in `reshard.overdue` whose IMPORTING state this node may now clear. That is allowed once the
/// source node no longer marks the slot as MIGRATING.
fn releasable_overdue(cluster: &Cluster, view: &View) -> Vec<u16> {
    let overdue = cluster.reshard.overdue.lock();
    overdue
        .iter()
        .filter(|(slot, own)| !view.state.is_moving_to(own.node_group, **slot))
        .map(|(slot, _)| *slot)
        .collect()
}

/// Moves slots from `overdue` back to `reserved` if the source no longer marks them as MIGRATING. The next batch then
/// clears their IMPORTING state. The caller must hold the `committing` mutex.
fn reclaim_overdue(cluster: &Cluster) {
    let (view, keyspace) = (cluster.view(), &cluster.engine.keyspace);
    for slot in releasable_overdue(cluster, &view) {
        let own = cluster.reshard.overdue.lock().remove(&slot);
        if let Some(own) = own
            && view.my_node_group().map(NodeGroup::fence) == Some(own)
            && view.state.marks(slot).importing == Some(own.node_group)
        {
            // Lock the shard, because the routing of a slot must not change while a script uses it.
            let _shard = keyspace.lock_one(keyspace.shard_of(slot));
            cluster
                .routing
                .reserved
                .update(own, |reserved| reserved.insert(slot));
        }
    }
}
