//! Manual failover (CLUSTER FAILOVER without FORCE): a fully caught-up replica replaces its primary with no data loss.
//! A primary that is shutting down asks a replica to start a manual failover.
//!
//! ```text
//! replica                                      primary
//!                                              (at shutdown: asks an in-sync replica to start)
//! sends a request with its log offset     ->   pauses writes, like CLIENT PAUSE WRITE
//! repeats it until the outcome is known   ->   waits until the in-sync replicas have caught up or are removed
//!                                              waits for running MIGRATE commands
//!                                              once the requester has caught up: blocks all writes
//!                                              gets the failover committed
//! becomes the primary                          becomes a replica; redirects paused clients to the new primary
//! ```
//!
//! The primary ignores the requests, and keeps serving, while the replica is rebuilding search indexes.
//!
//! If the requests stop, the primary assumes that the replica has given up and resumes writes. If the failover proposal
//! gets no answer, it may still be committed. The primary therefore keeps all writes blocked until a later proposal is
//! answered. Must not know: how nodes agree, how replicas are fed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use holdfast_base_threads::control;
use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::{ClusterEntry, FailoverKind, Fence, View};
use holdfast_engine::gate::GateSource;
use holdfast_engine::write_stop::{StopCause, WriteStop};
use holdfast_replication::primary::ReplicaStage;
use holdfast_storage::keyspace::{Locked, StripeSet};
use parking_lot::Mutex;

use super::{in_sync, react};
use crate::plane::{Pending, PlaneError};
use crate::{Cluster, spread};

/// Interval between failover requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// If no request arrives for this long, the primary assumes that the replica has given up.
const REQUEST_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between attempts to learn the outcome of a proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A replica's request for a manual failover.
#[derive(Clone, Copy, Debug)]
pub struct FailoverRequest {
    /// The replica that asks to become the primary.
    pub to: NodeId,
    /// The epoch of the replica's node group.
    pub epoch: u64,
    /// The replica's replication offset.
    pub offset: u64,
    /// True while the replica is rebuilding search indexes.
    pub is_indexing: bool,
}

/// The state of a manual failover. See the module's documentation.
#[derive(Debug, Default)]
pub struct ManualFailover {
    came: Mutex<Option<FailoverRequest>>,
    /// The running failover. The lock may be held while waiting for a stripe, so a task must not take it.
    running: Mutex<Option<ActiveFailover>>,
    /// The epochs of the failovers that are known not to be committed, until [`reconcile`] ends them.
    failed: Mutex<Vec<u64>>,
    /// Set when the primary asks this replica to take over. Holds the node group's epoch from that request.
    offer: Mutex<Option<u64>>,
    /// True while this replica is taking over at the request of its primary.
    accepts: AtomicBool,
    /// True if a failover was deferred for the replica's search indexes, or for a MIGRATE during a shutdown.
    has_deferred: AtomicBool,
    /// True if this primary is shutting down and can no longer defer the failover.
    is_urgent: AtomicBool,
}

#[derive(Debug)]
struct ActiveFailover {
    to: NodeId,
    epoch: u64,
    started_at: Instant,
    last_request_at: Instant,
    /// True while the failover is being committed.
    is_committing: bool,
    stop: WriteStop,
}

impl ManualFailover {
    /// Records a replica's failover request. Overwriting an earlier request is harmless, because replicas repeat them.
    pub fn asked(&self, request: FailoverRequest) {
        if request.is_indexing && !self.is_urgent.load(Ordering::Relaxed) {
            return self.has_deferred.store(true, Ordering::Relaxed);
        }
        *self.came.lock() = Some(request);
    }

    /// Records that this node's primary is shutting down and wants this node to take over.
    pub fn offered(&self, epoch: u64) {
        *self.offer.lock() = Some(epoch);
    }
}

/// Runs the replica's side of a manual failover. Completes when this node is the primary.
pub fn take_over(cluster: &Arc<Cluster>, fence: Fence) -> Pending<()> {
    let cluster = Arc::clone(cluster);
    Box::pin(async move {
        let deadline = Instant::now() + cluster.engine.config.cluster_manual_failover_timeout();
        loop {
            let view = cluster.view();
            let node_group = view
                .my_node_group()
                .filter(|node_group| node_group.id == fence.node_group);
            let Some(node_group) = node_group else {
                return Err(failed("this node has left its node group"));
            };
            if node_group.primary == view.me {
                return Ok(());
            }
            if node_group.epoch != fence.epoch {
                return Err(failed("another node has already taken over"));
            }
            let is_indexing = cluster.search.get().is_some_and(|search| search.is_indexing());
            if Instant::now() >= deadline {
                return Err(failed(match is_indexing {
                    true => {
                        "Manual failover timed out: this replica is still rebuilding its search indexes. Try again \
                             when FT.INFO shows that they are complete"
                    }
                    false => "Manual failover timed out: the primary keeps its role",
                }));
            }
            cluster.plane().manual_failover(
                fence.epoch,
                cluster.replication.offset_to_take_over(),
                is_indexing,
            );
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
    })
}

/// Accepts the primary's request to take over before its shutdown. Does nothing if this node cannot be promoted or is
/// shutting down too.
fn accept(cluster: &Arc<Cluster>, view: &View, epoch: u64) {
    let node_group = view
        .my_node_group()
        .filter(|node_group| node_group.epoch == epoch && node_group.primary != view.me);
    let Some(node_group) = node_group else {
        return;
    };
    let is_fit = react::priority(cluster) > 0
        && cluster.replication.follower.is_up()
        && cluster.engine.shutdown_elapsed().is_none();
    if !is_fit || cluster.manual_failover.accepts.swap(true, Ordering::AcqRel) {
        return;
    }
    tracing::info!("The primary is shutting down: this replica is taking over");
    let fence = Fence {
        node_group: node_group.id,
        epoch,
    };
    let (taken, manual_failover) = (take_over(cluster, fence), Arc::clone(&cluster.manual_failover));
    control::spawn(async move {
        if let Err(error) = taken.await {
            tracing::info!("Failed to take over from the primary: {error}");
        }
        manual_failover.accepts.store(false, Ordering::Release);
    });
}

/// Prepares for shutdown by transferring the slots to an in-sync replica and the Raft leadership and vote to other
/// nodes. Blocks until all are transferred or `time` has passed. First waits up to `patience` for a replica that is
/// rebuilding search indexes or still needs the only copy of the data, and for a running MIGRATE. If no node can take
/// over, the cluster replaces this node after it exits. Returns early if the shutdown is aborted.
///
/// Returns `true` if a replica took over. That replica then has all the data.
pub fn before_shutdown(cluster: &Arc<Cluster>, time: Duration, patience: Duration) -> bool {
    let begin = Instant::now();
    cluster.view_owner.wake(); // reports that this node now declines promotion
    let (halfway, mut until) = (begin + time / 2, begin + time);
    // A replica keeps acknowledging until it has left the in-sync set, so that no client of the primary has to wait.
    while in_sync::is_awaited(cluster, &cluster.view()) && Instant::now() < halfway {
        std::thread::sleep(REQUEST_INTERVAL);
    }
    if awaits_second_copy(cluster) {
        tracing::warn!(
            "This node has the only copy of its data. Waiting up to shutdown-timeout for a replica to sync"
        );
        while awaits_second_copy(cluster) && begin.elapsed() < patience && !is_aborted(cluster) {
            std::thread::sleep(REQUEST_INTERVAL);
        }
        until = Instant::now() + time;
    }
    let view = cluster.view();
    let node_group = view
        .my_node_group()
        .filter(|node_group| view.state.may_have_keys(node_group.id));
    let hand_over = |until| {
        node_group.is_some_and(|node_group| {
            let mut replicas = in_sync::nearest(cluster, &view);
            replicas.sort_by_key(|replica| react::is_too_small(cluster, &view, *replica));
            replicas
                .into_iter()
                .any(|replica| has_taken_over(cluster, replica, node_group.epoch, until))
        })
    };
    let manual_failover = &cluster.manual_failover;
    let mut is_replaced = hand_over(until);
    if !is_replaced && manual_failover.has_deferred.load(Ordering::Relaxed) {
        tracing::info!(
            "Waiting for a replica to rebuild its search indexes, or for a running MIGRATE, before shutting down"
        );
    }
    while !is_replaced && manual_failover.has_deferred.swap(false, Ordering::Relaxed) && !is_aborted(cluster)
    {
        // In the end, a replica without indexes is better than an automatic failover to the same replica.
        let is_urgent = begin.elapsed() >= patience;
        manual_failover.is_urgent.store(is_urgent, Ordering::Relaxed);
        until = Instant::now() + time;
        is_replaced = hand_over(until);
    }
    manual_failover.is_urgent.store(false, Ordering::Relaxed);
    spread::announce(cluster);
    let has_other_voters = || cluster.view().state.voters().any(|voter| voter.id != view.me);
    let leads = || has_other_voters() && cluster.plane().group().role == "leader";
    while (leads() || spread::awaits_replacement(cluster)) && Instant::now() < until && !is_aborted(cluster) {
        cluster.plane().step_down();
        std::thread::sleep(REQUEST_INTERVAL);
    }
    if !is_replaced
        && view.is_primary()
        && node_group.is_some()
        && has_no_files(cluster)
        && !is_aborted(cluster)
    {
        tracing::warn!(
            "No replica took over, and this node has no append-only file and no save points: writes that no replica has \
             are lost"
        );
    }
    is_replaced
}

fn is_aborted(cluster: &Cluster) -> bool {
    cluster.engine.shutdown_elapsed().is_none()
}

fn has_no_files(cluster: &Cluster) -> bool {
    let config = &cluster.engine.config;
    !config.appendonly() && config.save_points().is_empty()
}

/// Returns `true` on a serving primary whose data would be lost by an exit, while a replica is about to get a copy.
fn awaits_second_copy(cluster: &Cluster) -> bool {
    let view = cluster.view();
    let Some(group) = view
        .my_node_group()
        .filter(|group| view.state.may_have_keys(group.id))
    else {
        return false;
    };
    let synced = in_sync::connected(cluster, &group.replicas);
    let is_syncing = |id: &NodeId| {
        let is_willing = view
            .state
            .nodes
            .get(id)
            .is_some_and(|node| !node.profile.declines_promotion);
        !cluster.plane().peer(*id).failed && (is_willing || synced.iter().all(|(node, _)| node != id))
    };
    has_no_files(cluster)
        && cluster.plane().is_lease_valid()
        && in_sync::nearest(cluster, &view).is_empty()
        && group.replicas.iter().any(is_syncing)
}

/// Asks a replica to take over, and waits for the failover. Returns `false` if the replica does not start the failover
/// within half of the failover time, or does not finish it by `until`.
fn has_taken_over(cluster: &Cluster, replica: NodeId, epoch: u64, until: Instant) -> bool {
    let start_by = Instant::now() + cluster.routing.failover_time(&cluster.engine.config) / 2;
    while Instant::now() < until {
        if !is_primary_in_epoch(&cluster.view(), epoch) {
            return true;
        }
        // Stop waiting for `running` at the deadline. This lock can stay held for a long time: its holder may itself be
        // waiting for a stripe that a slow script has locked.
        let Some(running) = cluster.manual_failover.running.try_lock_until(until) else {
            return false;
        };
        let has_begun = running.is_some();
        drop(running);
        if !has_begun && (Instant::now() >= start_by || is_aborted(cluster)) {
            return false;
        }
        if !has_begun {
            cluster.plane().offer(replica);
        }
        std::thread::sleep(REQUEST_INTERVAL);
    }
    false
}

fn failed(why: &str) -> PlaneError {
    PlaneError::Failed(why.to_owned())
}

/// Advances the primary's side of a manual failover. Called on every request or new view, and several times a second.
/// The caller must hold no locks.
pub fn reconcile(cluster: &Arc<Cluster>) {
    let manual_failover = &cluster.manual_failover;
    let view = cluster.view();
    let offer = manual_failover.offer.lock().take();
    if let Some(epoch) = offer {
        accept(cluster, &view, epoch);
    }
    let failed = std::mem::take(&mut *manual_failover.failed.lock());
    failed.into_iter().for_each(|epoch| end(cluster, epoch));
    let request = manual_failover.came.lock().take();
    let mut running = manual_failover.running.lock();
    if let Some(now) = &*running {
        let is_decided = !is_primary_in_epoch(&view, now.epoch);
        let has_given_up = !now.is_committing && now.last_request_at.elapsed() > REQUEST_SILENCE_TIMEOUT;
        if is_decided || has_given_up {
            if has_given_up {
                tracing::warn!(
                    "Manual failover: the replica stopped requesting it, so this node remains primary. The replica \
                     may be behind, or a MIGRATE may be running here"
                );
            }
            resume_writes(cluster, &mut running);
        }
    }
    let Some(request) = request.filter(|request| {
        is_primary_in_epoch(&view, request.epoch) && !cluster.engine.shutdown.is_cancelled()
    }) else {
        return;
    };
    let now = running.get_or_insert_with(|| {
        tracing::warn!(
            "Manual failover requested by replica {}.",
            view.state.name_of(request.to)
        );
        ActiveFailover {
            to: request.to,
            epoch: request.epoch,
            started_at: Instant::now(),
            last_request_at: Instant::now(),
            is_committing: false,
            stop: WriteStop::paused(&cluster.engine, StopCause::ClusterFailover),
        }
    });
    if now.to != request.to || now.is_committing {
        return;
    }
    now.last_request_at = Instant::now();
    if close_log_if_received(cluster, request, now) {
        now.is_committing = true;
        propose_failover(cluster, &view, request);
    }
}

/// Returns `true` if this node is the primary of its node group in this epoch.
fn is_primary_in_epoch(view: &View, epoch: u64) -> bool {
    view.is_primary()
        && view
            .my_node_group()
            .is_some_and(|node_group| node_group.epoch == epoch)
}

/// Blocks all further writes and returns `true` if the replica has the whole log. Returns `false` for a replica that is
/// not replicating from this node, because its offset may refer to another primary's log, and while
/// the failover waits for replies or for MIGRATE.
fn close_log_if_received(cluster: &Cluster, request: FailoverRequest, failover: &ActiveFailover) -> bool {
    let mut all = cluster.engine.keyspace.lock(&StripeSet::All);
    // Changes to function libraries are logged without taking a stripe lock, so they must be blocked separately.
    let _functions = cluster.engine.scripts.libraries.change();
    let replica = cluster.replication.primary.replica(request.to);
    let follows =
        replica.is_some_and(|replica| replica.stage() == ReplicaStage::Online && !replica.client.is_killed());
    let has_all = follows && cluster.engine.log.end_offset() == request.offset;
    let is_ready = has_all
        && !should_wait_for_replies(cluster, failover)
        && !defer_for_migrate(cluster, failover, &mut all);
    if is_ready {
        failover.stop.close_log();
    }
    is_ready
}

/// Returns `true` if the failover should wait, because replies still wait for replicas. The role change would close
/// their connections. The wait leaves the failover half of its time. A shutdown does not wait: it has far less time,
/// and closes those connections anyway.
fn should_wait_for_replies(cluster: &Cluster, failover: &ActiveFailover) -> bool {
    let engine = &cluster.engine;
    let log_end = engine.gate.depends_on(engine.log.last_change_offset());
    let confirmed = engine.gate.confirmed_by(GateSource::InSyncReplicas);
    confirmed.is_some_and(|confirmed| confirmed < log_end)
        && engine.shutdown_elapsed().is_none()
        && is_in_first_half(cluster, failover)
}

/// Returns `true` if the failover must wait for a running MIGRATE. Its target would otherwise keep a copy, which returns
/// when the key is deleted. The failover rather times out. Only a shutdown goes ahead in the end, because its exit would
/// leave the same copy.
fn defer_for_migrate(cluster: &Cluster, failover: &ActiveFailover, all: &mut Locked<'_>) -> bool {
    if !all.each().any(|(_, stripe)| stripe.has_keys_in_transit()) {
        return false;
    }
    if cluster.engine.shutdown_elapsed().is_none() {
        return true;
    }
    let manual_failover = &cluster.manual_failover;
    let has_time = is_in_first_half(cluster, failover) && !manual_failover.is_urgent.load(Ordering::Relaxed);
    manual_failover.has_deferred.fetch_or(has_time, Ordering::Relaxed);
    has_time
}

fn is_in_first_half(cluster: &Cluster, failover: &ActiveFailover) -> bool {
    failover.started_at.elapsed() < cluster.engine.config.cluster_manual_failover_timeout() / 2
}

fn resume_writes(cluster: &Cluster, running: &mut Option<ActiveFailover>) {
    // The failover attempt may have added a replica to the in-sync set. Reload the set before writes resume.
    in_sync::watch::refresh(cluster);
    *running = None;
}

/// Proposes the failover to the Raft group. If the proposal is committed, the role change arrives in a new view. If the
/// proposal fails, this node resumes serving as primary.
fn propose_failover(cluster: &Arc<Cluster>, view: &View, request: FailoverRequest) {
    let Some(node_group) = view.my_node_group() else {
        return;
    };
    let fence = Fence {
        node_group: node_group.id,
        epoch: node_group.epoch,
    };
    tracing::info!(
        "Manual failover: replica {} has caught up and is taking over",
        view.state.name_of(request.to)
    );
    // Only an in-sync replica can be promoted. The requesting replica has caught up, so add it to the in-sync set
    // unless it is already a member.
    let in_sync = (!node_group.in_sync.contains(&request.to)).then(|| {
        let (add, remove) = (vec![request.to], Vec::new());
        cluster
            .plane()
            .propose(ClusterEntry::InSync { fence, add, remove })
    });
    let cluster = Arc::clone(cluster);
    control::spawn(async move {
        let agreed = async {
            if let Some(in_sync) = in_sync {
                in_sync.await?;
            }
            let (to, kind, incarnation) = (request.to, FailoverKind::Manual, 0);
            cluster
                .plane()
                .propose(ClusterEntry::Failover {
                    fence,
                    to,
                    kind,
                    incarnation,
                })
                .await
        };
        let Err(error) = agreed.await else { return };
        tracing::warn!("Manual failover: {error}");
        if matches!(error, PlaneError::Unknown(_)) {
            while is_primary_in_epoch(&cluster.view(), request.epoch)
                && !cluster.engine.shutdown.is_cancelled()
            {
                if cluster.plane().propose(ClusterEntry::Barrier).await.is_ok() {
                    break;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        cluster.manual_failover.failed.lock().push(request.epoch);
        cluster.view_owner.wake();
    });
}

/// Cleans up after the manual failover in `epoch` has failed. Does not affect a failover that has since started in a
/// newer epoch.
fn end(cluster: &Cluster, epoch: u64) {
    let mut running = cluster.manual_failover.running.lock();
    if running.as_ref().is_some_and(|now| now.epoch == epoch) {
        resume_writes(cluster, &mut running);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::single_node;

    #[test]
    fn stale_commit_does_not_end_a_newer_failover() {
        let cluster = &single_node();
        let manual_failover = &cluster.manual_failover;
        let stop = WriteStop::new(&cluster.engine, StopCause::ClusterFailover);
        stop.close_log();
        *manual_failover.running.lock() = Some(ActiveFailover {
            to: cluster.view().me,
            epoch: 6,
            started_at: Instant::now(),
            last_request_at: Instant::now(),
            is_committing: true,
            stop,
        });
        end(cluster, 5);
        assert!(cluster.engine.write_stops.is_log_closed(), "writes would be lost");
        end(cluster, 6);
        assert!(!cluster.engine.write_stops.is_log_closed());
    }

    #[test]
    fn shutdown_times_out_on_stripes_locked_by_a_script() {
        let cluster = &single_node();
        let view = cluster.view();
        let epoch = view.my_node_group().expect("a shard").epoch;
        let _closing_the_log = cluster.manual_failover.running.lock();
        let until = Instant::now() + REQUEST_INTERVAL;
        assert!(!has_taken_over(cluster, view.me, epoch, until));
    }
}
