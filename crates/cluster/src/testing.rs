//! An in-memory control plane for tests that need no Raft group. It commits every proposal immediately. Must not know:
//! clients, commands, replies.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_cluster_state::election::DataPlaneReport;
use holdfast_cluster_state::state::{
    Applied, ClusterEntry, ClusterState, Endpoint, FailoverProfile, Newcomer, View, ViewCell,
};
use holdfast_cluster_state::{ClusterId, NodeGroupId, NodeId, Seeds, SlotSet};
use holdfast_engine::routing::ControlPlane;
use holdfast_replication::Replication;
use parking_lot::Mutex;
use rand::RngExt;

use crate::calls::Neighbors;
use crate::plane::{BusLink, ClusterControl, GroupStatus, PeerStatus, Pending, PlaneError};
use crate::start::{attach, reconciler};
use crate::view_owner::ViewHandle;
use crate::{Cluster, ViewOwner};

/// A lease that never expires.
pub const ENDLESS_LEASE: u64 = u64::MAX;

/// A test control plane that commits every proposal immediately.
#[derive(Debug)]
pub struct InMemoryControlPlane {
    view: Arc<ViewCell>,
    /// The nodes that share this plane's state. The lock serializes changes, so that each builds on the previous one.
    group: InMemoryGroup,
    /// Number of lease checks that will still succeed, or [`ENDLESS_LEASE`] for no limit.
    lease: Arc<AtomicU64>,
    /// Lets tests simulate a stale view. If the value is n, the next n checks report that this node has not yet applied
    /// all committed entries.
    pub behind: Arc<AtomicU64>,
    is_flush_pending: AtomicBool,
}

/// The control planes of several servers in one process. Each sees an entry as soon as any of them has proposed it.
#[derive(Clone, Debug, Default)]
pub struct InMemoryGroup(Arc<Mutex<HashMap<NodeId, Member>>>, Neighbors);

type Member = (Arc<ViewCell>, ViewHandle);

impl InMemoryGroup {
    /// Starts cluster mode on a server, as the node `me`. It replaces an earlier server with that ID. The group's first server
    /// starts with the state `first`. `lease` is the number of lease checks that will succeed.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn start_node(
        &self,
        replication: &Arc<Replication>,
        me: NodeId,
        first: &ClusterState,
        lease: Arc<AtomicU64>,
    ) -> std::io::Result<Arc<Cluster>> {
        let (mut owner, mut members) = (ViewOwner::default(), self.0.lock());
        let latest = members.values().next().map(|(cell, _)| cell.get());
        let plane = InMemoryControlPlane {
            group: self.clone(),
            ..InMemoryControlPlane::new(
                me,
                latest.as_ref().map_or(first, |view| &view.state).clone(),
                lease,
            )
        };
        members.insert(me, (Arc::clone(&plane.view), owner.handle()));
        drop(members);
        let cluster = attach(replication, Box::new(plane), Arc::default(), &mut owner);
        self.1.write().insert(me, Arc::downgrade(&cluster.calls));
        cluster.calls.neighbors.get_or_init(|| Arc::clone(&self.1));
        owner.spawn(&cluster, reconciler(&cluster))?;
        Ok(cluster)
    }
}

impl InMemoryControlPlane {
    /// Creates the control plane of node `me`. `lease` is the number of lease checks that will succeed.
    pub fn new(me: NodeId, state: ClusterState, lease: Arc<AtomicU64>) -> Self {
        Self {
            view: ViewCell::new(View::new(me, Arc::new(state), SlotSet::new())),
            group: InMemoryGroup::default(),
            is_flush_pending: AtomicBool::new(false),
            lease,
            behind: Arc::default(),
        }
    }

    /// Creates a single-node cluster with a valid lease.
    pub fn alone() -> Self {
        let (me, state) = found(None);
        Self::new(me, state, Arc::new(AtomicU64::new(ENDLESS_LEASE)))
    }

    fn change(&self, entry: &ClusterEntry) -> Result<Applied, PlaneError> {
        let members = self.group.0.lock();
        let view = self.view.get();
        let mut state = (*view.state).clone();
        let applied = state
            .apply(state.index + 1, entry)
            .map_err(|why| PlaneError::rejected(why, &view.state))?;
        if !members.is_empty() {
            let state = Arc::new(state);
            for (node, (cell, owner)) in &*members {
                cell.set(View::new(*node, Arc::clone(&state), SlotSet::new()));
                owner.wake();
            }
        } else if !applied.changes.is_empty() || state.open_slots != view.state.open_slots {
            self.view.set(View::new(view.me, Arc::new(state), SlotSet::new()));
        }
        Ok(applied)
    }
}

/// Returns the only node of a cluster, with its files in memory.
#[cfg(test)]
pub(crate) fn single_node() -> Arc<Cluster> {
    let fs = Arc::new(holdfast_persistence_files::fs::MemoryFs::new());
    let persistence = holdfast_persistence::testing::persistence(fs, &["--cluster-enabled", "yes"]);
    attach(
        &Replication::new(&persistence),
        Box::new(InMemoryControlPlane::alone()),
        Arc::default(),
        &mut ViewOwner::default(),
    )
}

/// Creates the state of a single-node cluster, reusing `id` if given.
fn found(id: Option<NodeId>) -> (NodeId, ClusterState) {
    let mut rng = rand::rng();
    let me = id.unwrap_or_else(|| NodeId::from_bytes(rng.random()));
    let founder = Newcomer {
        id: me,
        raft_id: rng.random_range(1..=u64::MAX),
        endpoint: Endpoint::default(),
        node_group: NodeGroupId::from_bytes(rng.random()),
        slots: SlotSet::new(),
    };
    let state = ClusterState::founded(ClusterId::from_bytes(rng.random()), founder)
        .expect("a first node without slots and addresses collides with nothing");
    (me, state)
}

fn now<T: Send + 'static>(result: Result<T, PlaneError>) -> Pending<T> {
    Box::pin(std::future::ready(result))
}

impl ControlPlane for InMemoryControlPlane {
    fn view(&self) -> &Arc<ViewCell> {
        &self.view
    }

    fn is_lease_valid(&self) -> bool {
        let left = self.lease.load(Ordering::SeqCst);
        if left != ENDLESS_LEASE {
            self.lease.store(left.saturating_sub(1), Ordering::SeqCst);
        }
        left > 0
    }

    fn has_slot_lease(&self) -> bool {
        self.is_lease_valid()
    }

    fn silent_ms(&self) -> u64 {
        0
    }

    fn is_behind(&self) -> bool {
        let less = |left: u64| left.checked_sub(1);
        self.behind
            .try_update(Ordering::SeqCst, Ordering::SeqCst, less)
            .is_ok()
    }

    fn failover_ms(&self) -> u64 {
        0
    }
}

impl ClusterControl for InMemoryControlPlane {
    fn propose(&self, entry: ClusterEntry) -> Pending<Applied> {
        now(self.change(&entry))
    }

    fn recover(&self) -> Pending<Applied> {
        self.propose(ClusterEntry::Barrier)
    }

    fn meet(&self, ip: IpAddr, port: u16, _: u16) -> Pending<()> {
        now(Err(PlaneError::Failed(format!("{ip}:{port} is not there"))))
    }

    fn seek(&self, _: Seeds) {}

    fn reset(&self, hard: bool) -> Pending<()> {
        let view = self.view.get();
        let (me, state) = found((!hard).then_some(view.me));
        self.view.set(View::new(me, Arc::new(state), SlotSet::new()));
        now(Ok(()))
    }

    fn peer(&self, _: NodeId) -> PeerStatus {
        PeerStatus::default()
    }

    fn failed_nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn links(&self) -> Vec<BusLink> {
        Vec::new()
    }

    fn has_unsaved_settings(&self) -> bool {
        false
    }

    fn group(&self) -> GroupStatus {
        let view = self.view.get();
        GroupStatus {
            role: "leader",
            leader: Some(view.me),
            term: 1,
            committed: view.state.index,
            last: (1, view.state.index),
            is_log_failing: false,
            is_joint: false,
            feature_level: view.state.feature_level,
            is_confirmed: true,
            was_removed: false,
            must_join: false,
            is_first_seed: false,
            fault: None,
            complete_as_of_ms: None,
            queued_bytes: 0,
            dropped: 0,
            sent: 0,
            received: 0,
        }
    }

    fn report(&self, _: DataPlaneReport, _: FailoverProfile) {}

    fn set_flush_pending(&self, is_pending: bool) {
        self.is_flush_pending.store(is_pending, Ordering::SeqCst);
    }

    fn is_flush_pending(&self) -> bool {
        self.is_flush_pending.load(Ordering::SeqCst)
    }

    fn set_stalled(&self, _: bool) {}

    fn manual_failover(&self, _: u64, _: u64, _: bool) {}

    fn set_limits(&self, _: u64, _: u64) {}

    fn publish(&self, _: &[u8], _: &[u8], _: bool) {}

    fn is_congested(&self) -> bool {
        false
    }

    fn offer(&self, _: NodeId) {}

    fn step_down(&self) {}

    fn set_endpoint(&self, _: Endpoint) {}

    fn stop(&self) {}
}
