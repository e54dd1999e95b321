//! Keeps the cluster spread across zones and hosts (ADR 0049): announces this node's placement, swaps replicas that
//! have no keys, hands over the voter's seat at shutdown, and warns about single points of failure.
//!
//! Must not know: how the placement is computed.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use holdfast_base_threads::control;
use holdfast_cluster_consensus::engine::can_hand_over_seat;
use holdfast_cluster_state::placement::{could_spread, single_points_of_failure, swaps};
use holdfast_cluster_state::state::{ClusterState, Node, View};
use holdfast_engine::routing::{endpoint, failover_time};

use crate::Cluster;

/// A warning is logged once it has held for this many seconds. A cluster that is being set up passes through poor
/// layouts.
const WARNING_DELAY_SECONDS: u32 = 5;

/// The state of the warning about single points of failure.
#[derive(Debug, Default)]
pub(crate) struct PlacementWarning {
    /// The state that `current` describes.
    state: Weak<ClusterState>,
    current: Vec<String>,
    /// Time for which `current` has been unchanged.
    seconds: u32,
    logged: Vec<String>,
}

/// Reports this node's addresses and placement to the control plane. Called once a second, and at shutdown.
pub fn announce(cluster: &Arc<Cluster>) {
    let mut own = endpoint::own(&cluster.engine.config);
    own.placement.is_stopping = cluster.engine.shutdown_elapsed().is_some();
    own.placement.is_movable = !own.placement.is_stopping && is_movable(cluster);
    cluster.plane().set_endpoint(own);
}

/// Returns `true` if this replica can move without taking a copy of any key from its shard. Each change of the answer
/// costs a Raft entry, so the answer is `false` in a cluster that no move could improve.
fn is_movable(cluster: &Cluster) -> bool {
    let (engine, view) = (&cluster.engine, cluster.view());
    engine.config.cluster_allow_replica_migration()
        && !engine.config.cluster_replica_no_failover()
        && !view.is_primary()
        && !engine.is_loading()
        && could_spread(&view.state)
        && engine.keyspace.is_empty()
}

/// Warns about single points of failure. On the leader, also proposes the swaps of replicas that spread the shards
/// better. Called once a second.
pub fn reconcile(cluster: &Arc<Cluster>) {
    let view = cluster.view();
    cluster.placement_warning.lock().update(&view.state);
    if cluster.plane().group().leader != Some(view.me)
        || view.state.intent.is_changing()
        || view.state.intent.is_paused
    {
        return;
    }
    let swaps = swaps(&view.state, |node| cluster.is_present(&view, node));
    if swaps.is_empty() || cluster.forming.swap(true, Ordering::AcqRel) {
        return;
    }
    let cluster = Arc::clone(cluster);
    control::spawn(async move {
        for swap in swaps {
            if cluster.plane().propose(swap).await.is_err() {
                break; // the next call plans again
            }
            tracing::info!(
                "Swapped two replicas without keys, to spread their shards across zones and hosts"
            );
        }
        cluster.forming.store(false, Ordering::Release);
    });
}

/// Returns `true` while this stopping node is a voter that the leader is about to replace.
pub(crate) fn awaits_replacement(cluster: &Cluster) -> bool {
    let (view, plane) = (cluster.view(), cluster.plane());
    let has_leader = u128::from(plane.silent_ms()) < failover_time(&cluster.engine.config).as_millis() / 2;
    // The view shows the new voters first. The role changes only when Raft no longer needs the old voters.
    has_leader
        && plane.group().role != "learner"
        && can_hand_over_seat(&view.state, view.me, |id| plane.peer(id).failed)
}

impl Cluster {
    /// Returns `true` if `node` is this node or is known to be alive.
    pub(crate) fn is_present(&self, view: &View, node: &Node) -> bool {
        let peer = self.plane().peer(node.id);
        node.id == view.me || (peer.linked && !peer.failed)
    }
}

impl PlacementWarning {
    fn update(&mut self, state: &Arc<ClusterState>) {
        self.seconds = self.seconds.saturating_add(1);
        if self.state.as_ptr() != Arc::as_ptr(state) {
            let points = single_points_of_failure(state);
            if points != self.current {
                self.seconds = 0;
            }
            (self.state, self.current) = (Arc::downgrade(state), points);
        }
        if self.seconds < WARNING_DELAY_SECONDS || self.current == self.logged {
            return;
        }
        self.logged.clone_from(&self.current);
        match self.logged.join("; ").as_str() {
            "" => tracing::info!("The cluster no longer has a single point of failure"),
            points => tracing::warn!(
                "The cluster has a single point of failure: {points}. See \"Zones and hosts\" in docs/guide/cluster.md"
            ),
        }
    }
}
