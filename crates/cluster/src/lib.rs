//! Cluster mode (`cluster-enabled yes`).
//!
//! ```text
//! start         node startup                                  group         the control plane: a Raft group
//! in_sync       replicas that have all acknowledged writes    stall         detects that replies are stuck
//! seeds         the `cluster-seeds` directive                 react         applies a new view
//! failover      manual failover                               history       the position of this node's data
//! spread        placement across zones and hosts              slots         the keys of a slot
//! claim         claims slots for loaded keys                  form          automatic cluster formation
//! convert       conversion from a Redis Cluster               cluster_wide  cluster-wide users, functions, settings
//! search        queries and search definitions                migration     moves slots with their keys
//! stray_keys    removes keys of lost slots                    down_reason   why this node is not serving
//! bus_access    which peers may use the bus                   view_owner    the thread that applies views
//! plane         the interface to the control plane            shape         keeps the stated shape
//! obsolete      sets aside the data of a node that leaves     events        the history for CLUSTER EVENTS
//! slot_owner    gives an empty slot to another node           requests      asks another node to do its part
//! doubtful_keys keeps keys that no migration has moved        calls         typed requests between nodes
//! round_pace    how often an idle node reports                dial          connects to a node's client port
//! service       whether clients are being served
//! ```
//!
//! Command routing is in [`holdfast_engine::routing`].
//!
//! Must not know: how nodes agree.

#![forbid(unsafe_code)]

pub mod calls;
pub mod claim;
pub mod convert;
pub mod doubtful_keys;
pub mod events;
pub mod failover;
pub mod form;
mod group;
mod history;
pub mod in_sync;
pub mod migration;
pub mod plane;
pub mod react;
mod search;
pub mod service;
pub mod shape;
pub mod slot_owner;
pub mod slots;
pub mod spread;
pub mod stall;
pub mod stray_keys;

mod bus_access;
pub mod cluster_wide;
mod dial;
mod down_reason;
mod obsolete;
mod requests;
mod round_pace;
pub mod seeds;
mod start;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod view_owner;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::state::View;
use holdfast_cluster_state::{NodeId, SlotSet};
use holdfast_config::Config;
use holdfast_engine::Engine;
use holdfast_engine::routing::SlotRouting;
use holdfast_engine::wait::WaitReason;
use holdfast_persistence::Persistence;
use holdfast_replication::Replication;
use parking_lot::Mutex;

use failover::ManualFailover;
use in_sync::messages::OutgoingMessage;
use plane::ClusterControl;

pub use search::{KeyMove, KeyMoves};
pub use start::{attach, start};
pub use view_owner::{ViewHandle, ViewOwner};

/// This node's cluster state.
pub struct Cluster {
    /// The engine, which holds the keyspace and the clients.
    pub engine: Arc<Engine>,
    /// The persistence layer (snapshots and AOF).
    pub persistence: Arc<Persistence>,
    /// The links to the primary and to the replicas.
    pub replication: Arc<Replication>,
    /// The state used to route commands by slot.
    pub routing: Arc<SlotRouting>,
    plane: Arc<dyn ClusterControl>,
    /// The requests to and from other nodes.
    pub calls: Arc<calls::Calls>,
    /// For each failed primary that owns slots, the time when it was first considered dead, in monotonic ms.
    dead_owners: Mutex<BTreeMap<NodeId, i64>>,
    /// The last logged `cluster_state`: `Some(None)` for `ok`, and `Some(Some(reason))` for `fail`.
    logged_state: Mutex<Option<Option<String>>>,
    /// The handle for waiting until the current view is in effect.
    pub view_owner: ViewHandle,
    /// Notified after a new view has been applied.
    pub view_changed: Arc<Notifier>,
    /// True if keys may remain in slots that this node no longer owns.
    has_strays: AtomicBool,
    /// Slots in which a migration may have left keys that can be deleted.
    lost: Mutex<SlotSet>,
    doubtful: doubtful_keys::DoubtfulKeys,
    /// Progress of the job that deletes the keys in slots that this node no longer owns.
    stray_keys: Mutex<stray_keys::Search>,
    /// Atomic slot migrations.
    pub migrations: migration::Migrations,
    /// The scan position at which CLUSTER GETKEYSINSLOT last found keys. The next call for that slot starts there.
    pub slot_cursor: slots::SlotCursor,
    /// Maps each node that recently left the cluster to the time when it will be forgotten, in monotonic ms.
    departed: Mutex<BTreeMap<NodeId, i64>>,
    /// The replicas that must acknowledge a write before the client gets its reply.
    pub in_sync: in_sync::watch::Watch,
    /// Set before a primary answers a write with `replication-acks none`: this node, or one that it has heard of. Never reset.
    pub has_skipped_acks: Arc<AtomicBool>,
    /// The history for CLUSTER EVENTS.
    events: Mutex<events::EventLog>,
    /// The origin of this node's data.
    origin: history::DataOrigin,
    /// The state of stall detection.
    stall: Mutex<stall::StallDetector>,
    /// Manual failover state.
    pub manual_failover: Arc<ManualFailover>,
    /// True while a Raft proposal for forming the cluster is in flight. The proposal contains the initial slot layout,
    /// a swap of replicas, or the role that this node had in Redis Cluster.
    forming: AtomicBool,
    obsolete: obsolete::ObsoleteKeys,
    seed_lookup: seeds::SeedLookup,
    shape: shape::ShapeKeeper,
    placement_warning: Mutex<spread::PlacementWarning>,
    /// This node's old Redis Cluster configuration, during a conversion to Holdfast. It is cleared once the node has
    /// its previous role and slots again.
    conversion: Mutex<Option<Arc<convert::Conversion>>>,
    /// Cluster-wide users, functions and settings.
    pub cluster_wide: cluster_wide::ClusterWideState,
    /// Keeps this node's MIGRATE commands from running during a search query.
    pub key_moves: Arc<KeyMoves>,
    /// The connection between this node's search indexes and the other nodes. Unset in tests without a bus.
    search: OnceLock<Arc<search::SearchNode>>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").finish_non_exhaustive()
    }
}

impl Cluster {
    /// Returns the control plane.
    pub fn plane(&self) -> &dyn ClusterControl {
        &*self.plane
    }

    /// Returns the newest committed state that this node knows.
    pub fn view(&self) -> Arc<View> {
        self.routing.view()
    }

    /// Sends a message to the subscribers on this node and on the others.
    pub fn publish(&self, message: OutgoingMessage) {
        match message.is_sharded {
            true => self.engine.pubsub.spublish(&message.channel, &message.payload),
            false => self.engine.pubsub.publish(&message.channel, &message.payload),
        };
        self.in_sync.send_message(self, message);
    }

    /// Returns the memory that counts toward this node's limit, in bytes.
    fn used_bytes(&self) -> u64 {
        holdfast_base_memory::data::total()
    }

    /// Returns `false` if the node is considered dead.
    fn is_up(&self, view: &View, node: NodeId) -> bool {
        node == view.me || !self.plane().peer(node).failed
    }

    /// Creates the cluster state with the given control plane.
    fn new(
        this: &Weak<Self>,
        replication: &Arc<Replication>,
        plane: Box<dyn ClusterControl>,
        manual_failover: Arc<ManualFailover>,
        view_owner: ViewHandle,
    ) -> Self {
        let plane: Arc<dyn ClusterControl> = plane.into();
        let this = Weak::clone(this);
        let is_bus_full = move || {
            this.upgrade()
                .is_some_and(|this| this.plane.is_congested() || this.in_sync.is_congested())
        };
        Self {
            engine: Arc::clone(&replication.engine),
            persistence: Arc::clone(&replication.persistence),
            replication: Arc::clone(replication),
            routing: Arc::new(SlotRouting::new(
                plane.clone(),
                is_bus_full,
                replication.engine.waits.notifier(WaitReason::Cluster),
            )),
            calls: calls::Calls::new(Arc::clone(&plane)),
            plane,
            dead_owners: Mutex::default(),
            logged_state: Mutex::default(),
            view_owner,
            view_changed: Arc::default(),
            has_strays: AtomicBool::new(false),
            lost: Mutex::default(),
            doubtful: doubtful_keys::DoubtfulKeys::default(),
            stray_keys: Mutex::default(),
            migrations: migration::Migrations::default(),
            slot_cursor: slots::SlotCursor::default(),
            departed: Mutex::default(),
            in_sync: in_sync::watch::Watch::default(),
            has_skipped_acks: Arc::default(),
            events: Mutex::default(),
            origin: history::DataOrigin::default(),
            stall: Mutex::default(),
            manual_failover,
            forming: AtomicBool::new(false),
            obsolete: obsolete::ObsoleteKeys::default(),
            seed_lookup: seeds::SeedLookup::default(),
            shape: shape::ShapeKeeper::default(),
            placement_warning: Mutex::default(),
            conversion: Mutex::default(),
            cluster_wide: cluster_wide::ClusterWideState::default(),
            key_moves: Arc::default(),
            search: OnceLock::new(),
        }
    }

    /// Returns `true` if this node is about to flush data that it no longer owns.
    pub fn is_flush_pending(&self) -> bool {
        self.plane.is_flush_pending()
    }

    /// Returns `true` if all keys of this node are about to be set aside or flushed.
    fn is_discarding(&self) -> bool {
        self.obsolete.exist.load(Ordering::Acquire) || self.is_flush_pending()
    }

    /// Returns `true` if the node left the cluster recently.
    pub fn has_departed(&self, node: NodeId, now_ms: i64) -> bool {
        self.departed
            .lock()
            .get(&node)
            .is_some_and(|until| *until > now_ms)
    }

    /// Records which failed primaries still own slots, and since when. Usually a failover reassigns the slots
    /// immediately. If a failed primary still owns slots after `cluster-node-timeout`, those slots are considered
    /// uncovered.
    fn note_owners(&self, config: &Config, now_ms: i64) {
        let view = self.view();
        let mut dead = self.dead_owners.lock();
        let failed = self.plane().failed_nodes().into_iter();
        *dead = failed
            .filter(|node| *node != view.me && view.state.is_primary(*node))
            .filter_map(|node| view.state.node_group_of(node))
            .filter(|node_group| view.state.has_slots(node_group.id))
            .map(|node_group| {
                let since = dead.get(&node_group.primary).copied().unwrap_or(now_ms);
                (node_group.primary, since)
            })
            .collect();
        let timeout_ms = config.cluster_node_timeout_ms();
        let has_dead_owner = dead.values().any(|since| now_ms.abs_diff(*since) >= timeout_ms);
        self.routing.set_dead_owner(has_dead_owner);
        self.log_state_change(config, &view);
    }

    /// Logs a change of the cluster state to `ok` or `fail`, and wakes the waiting commands. For `fail`, also logs the
    /// reason. The state does not depend only on the view: it also changes when this node loses contact with the majority.
    fn log_state_change(&self, config: &Config, view: &View) {
        let down_reason = self.down_reason(config, view);
        let mut logged_state = self.logged_state.lock();
        if logged_state.as_ref() != Some(&down_reason) {
            match &down_reason {
                None => tracing::warn!("Cluster state changed: ok"),
                Some(why) => tracing::warn!("Cluster state changed: fail: {why}"),
            }
            *logged_state = Some(down_reason);
            self.engine.waits.wake_all();
        }
    }
}
