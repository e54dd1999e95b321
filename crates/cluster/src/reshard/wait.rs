//! Delays commands whose result depends on SETSLOT changes that are not committed yet.
//!
//! Must not know: what those commands do.

use std::time::{Duration, Instant};

use holdfast_topology::SlotSet;

use super::commit;
use super::run::MIN_IDLE_TIMEOUT;
use crate::Cluster;

/// Maximum time that a command waits for SETSLOT changes to be committed. It then runs anyway.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Polling interval of a waiting command.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A handle that lets a command wait until pending SETSLOT changes are committed.
#[derive(Debug)]
pub struct ReshardWait {
    /// The command waits as long as any of these slots is MIGRATING or IMPORTING.
    slots: SlotSet,
    stops_batching: bool,
}

impl ReshardWait {
    /// Returns a handle for waiting until all SETSLOT NODE commands are committed, or `None` if they already are.
    pub fn for_owners(cluster: &Cluster) -> Option<Self> {
        let slots = expected(cluster);
        (!slots.is_empty()).then_some(Self {
            slots,
            stops_batching: false,
        })
    }

    /// Returns a handle that waits for the commit of the pending SETSLOT NODE command for `slot`. Returns `None` if no
    /// such command is pending.
    pub fn for_owner(cluster: &Cluster, slot: u16) -> Option<Self> {
        let is_listed = cluster.reshard.expected.lock().contains_key(&slot);
        is_listed
            .then(|| Self::for_owners(cluster))?
            .filter(|wait| wait.slots.contains(slot))
    }

    /// Returns a handle for waiting until this node has stopped batching SETSLOT commands, or `None` if there is
    /// nothing to wait for. The wait ends when every SETSLOT NODE is committed and no slot is still reserved. A
    /// reserved slot is one that was marked as MIGRATING or IMPORTING in advance.
    pub fn for_everything(cluster: &Cluster) -> Option<Self> {
        let (view, mut slots) = (cluster.view(), expected(cluster));
        let open = view.state.open_slots.keys().copied();
        open.filter(|slot| cluster.routing.reserved.contains(&view, *slot))
            .for_each(|slot| slots.insert(slot));
        (!slots.is_empty()).then_some(Self {
            slots,
            stops_batching: true,
        })
    }

    /// Waits until this node has applied the pending SETSLOT changes. Stops waiting after `WAIT_TIMEOUT`, or when this
    /// node's lease expires.
    pub async fn finish(self, cluster: &Cluster) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline && cluster.plane().is_lease_valid() {
            let has_work = self.stops_batching && !stop_batching(cluster);
            if !has_work
                && !cluster
                    .view()
                    .state
                    .open_slots
                    .keys()
                    .any(|slot| self.slots.contains(*slot))
            {
                return;
            }
            if let Some(run) = &mut *cluster.reshard.run.lock() {
                run.finish_at = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until the slot is no longer moving to another node group, or until a timeout.
///
/// An earlier reshard may have left the slot marked as MIGRATING to a different target. This node must not import the
/// slot while that mark exists. Otherwise, if the source failed over, its new primary would redirect clients to the old
/// target. The old target would refuse their commands.
pub(super) async fn for_previous_target(cluster: &Cluster, slot: u16) {
    let is_moving_elsewhere = || {
        let view = cluster.view();
        let own = view.my_node_group().map(|node_group| node_group.id);
        let target = view.state.marks(slot).migrating_to;
        target != own && target.is_some_and(|target| view.state.is_moving_to(target, slot))
    };
    let is_catching_up = || cluster.plane().is_behind() && cluster.plane().is_lease_valid();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while (is_catching_up() || is_moving_elsewhere()) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the slots with a pending change of owner: SETSLOT NODE has recently replied OK, but the cluster state does
/// not show the change yet.
fn expected(cluster: &Cluster) -> SlotSet {
    let view = cluster.view();
    let mut expected = cluster.reshard.expected.lock();
    expected
        .retain(|slot, (target, at)| view.state.is_moving_to(*target, *slot) && at.elapsed() < WAIT_TIMEOUT);
    expected.keys().copied().collect()
}

/// Briefly suspends the batching of SETSLOT commands. Call this repeatedly until it returns `true`. At that point,
/// every SETSLOT NODE is committed, and the MIGRATING and IMPORTING marks that were set in advance are gone.
pub(crate) fn stop_batching(cluster: &Cluster) -> bool {
    *cluster.reshard.stopped_at.lock() = Some(Instant::now());
    !commit::has_work(cluster)
}

/// Returns `true` if [`stop_batching`] was called within the last `MIN_IDLE_TIMEOUT`.
pub(super) fn is_stopped(cluster: &Cluster) -> bool {
    cluster
        .reshard
        .stopped_at
        .lock()
        .is_some_and(|at| at.elapsed() < MIN_IDLE_TIMEOUT)
}
