//! Routes commands by hash slot in cluster mode. The `cluster` crate keeps this state up to date.
//!
//! Must not know: failovers, migrations, replicas.

pub mod check;
pub mod endpoint;
pub mod handoff;
pub mod import;
pub mod plane;
pub mod route;
pub mod router;
pub mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use holdfast_config::{Config, Param};
use holdfast_consensus::state::View;
use holdfast_consensus::{SLOTS, SlotSet, engine};
use parking_lot::RwLock;

use handoff::Handoff;
use plane::ControlPlane;
use route::Rules;

/// The port of the bus is the clients' port and this, where nothing else is said.
pub const BUS_OFFSET: u16 = 10_000;

/// The cluster state that decides whether this node may run a command.
#[derive(Debug)]
pub struct SlotRouting {
    plane: Box<dyn ControlPlane>,
    /// Every slot has an owner.
    covered: AtomicBool,
    /// One of them has for `cluster-node-timeout`: nobody has taken its place.
    deserted: AtomicBool,
    /// Since when this primary has no lease, in ms of the clock of leases; 0: it has one, or nobody has asked since.
    down_since_ms: AtomicI64,
    /// Clients that wait for keys were not served, as nothing could be written for a moment.
    pub passed_over: AtomicBool,
    /// The pause of writers at the end, as the source.
    pub handoff: Arc<Handoff>,
    /// Slots that come to this node's shard.
    coming: RwLock<Arc<SlotSet>>,
    has_coming: AtomicBool,
    sealed: AtomicBool,
}

impl SlotRouting {
    /// Creates the state of a node that serves no slot yet.
    pub fn new(plane: Box<dyn ControlPlane>) -> Self {
        Self {
            plane,
            covered: AtomicBool::new(false),
            deserted: AtomicBool::new(false),
            down_since_ms: AtomicI64::new(0),
            passed_over: AtomicBool::new(false),
            handoff: Arc::default(),
            coming: RwLock::default(),
            has_coming: AtomicBool::new(false),
            sealed: AtomicBool::new(false),
        }
    }

    /// Where changes are agreed on.
    pub fn plane(&self) -> &dyn ControlPlane {
        &*self.plane
    }

    /// The current view.
    pub fn view(&self) -> Arc<View> {
        self.plane.view().get()
    }

    /// Whether the cluster serves, as far as this node can tell (cluster_state).
    pub fn is_ok(&self, config: &Config, view: &View) -> bool {
        self.is_up(config, view) && (self.is_covered() || !config.flag(Param::ClusterRequireFullCoverage))
    }

    /// Whether every slot has an owner that is alive, or was not long ago.
    #[inline]
    fn is_covered(&self) -> bool {
        self.covered.load(Ordering::Relaxed) && !self.deserted.load(Ordering::Relaxed)
    }

    /// Whether this node, in the role that this view gives it, is not cut off: a primary serves under its lease; a
    /// replica serves those who read from it (READONLY) until nobody has led for `cluster-node-timeout`.
    #[inline]
    pub fn is_up(&self, config: &Config, view: &View) -> bool {
        if view.is_primary() {
            return self.plane.lease_holds();
        }
        self.plane.silent_ms() <= config.int(Param::ClusterNodeTimeout) as u64
    }

    /// What routing goes by.
    #[inline]
    pub fn rules(&self, config: &Config, view: &View) -> Rules {
        let down = !self.is_ok(config, view);
        Rules {
            down,
            wait: self.note_lease(config, view, down),
            reads_when_down: config.flag(Param::ClusterAllowReadsWhenDown),
            pubsub_when_down: config.flag(Param::ClusterAllowPubsubshardWhenDown),
            endpoint: endpoint::preferred(config),
        }
    }

    /// Whether a command that finds no lease waits for one: the leader may have changed, or this node may be the primary since
    /// a moment ago. It does so for no longer than a failover takes.
    fn note_lease(&self, config: &Config, view: &View, down: bool) -> bool {
        if !down || self.is_up(config, view) {
            if self.down_since_ms.load(Ordering::Relaxed) != 0 {
                self.down_since_ms.store(0, Ordering::Relaxed);
            }
            return false;
        }
        if !view.is_primary() {
            return false;
        }
        let now = i64::try_from(holdfast_consensus::runtime::monotonic_ms()).unwrap_or(i64::MAX);
        let since = match self
            .down_since_ms
            .compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed)
        {
            Ok(_) => now,
            Err(since) => since,
        };
        now - since < failover_time(config).as_millis() as i64
    }

    /// Records whether `view` assigns every slot.
    pub fn note_coverage(&self, view: &View) {
        let covered = view.state.assigned() == usize::from(SLOTS);
        self.covered.store(covered, Ordering::Relaxed);
    }

    /// The slots that come to this node's shard; None: there are none.
    pub fn coming(&self) -> Option<Arc<SlotSet>> {
        self.has_coming
            .load(Ordering::Acquire)
            .then(|| Arc::clone(&self.coming.read()))
    }

    /// Whether nothing may be written any more, though this node is the primary. It is set while every shard is locked.
    #[inline]
    pub fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire)
    }

    /// Stops or resumes writes for the last step of a manual failover.
    pub fn set_sealed(&self, on: bool) {
        self.sealed.store(on, Ordering::Release);
    }

    /// Records the slots that are migrating to this node.
    pub fn set_coming(&self, slots: SlotSet) {
        self.has_coming.store(!slots.is_empty(), Ordering::Release);
        *self.coming.write() = Arc::new(slots);
    }

    /// Records whether a slot's primary has been down for `cluster-node-timeout`.
    pub fn set_deserted(&self, on: bool) {
        self.deserted.store(on, Ordering::Relaxed);
    }
}

/// The time from a primary's death until its slots are writable.
pub fn failover_time(config: &Config) -> Duration {
    let wanted = config.int(Param::ClusterFailoverTime);
    // A node timeout that was set lower for Redis means what it meant there.
    let ms = wanted.min(config.int(Param::ClusterNodeTimeout)) as u64;
    Duration::from_millis(ms.max(engine::MIN_FAILOVER_MS))
}
