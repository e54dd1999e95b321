//! Routes commands by hash slot in cluster mode. The `cluster` crate keeps this state up to date.
//!
//! Must not know: failovers, migrations, replicas.

pub mod endpoint;
pub mod import;
pub mod route;
pub mod router;
pub mod waiters;

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::state::{View, ViewCell};
use holdfast_cluster_state::{MIN_FAILOVER_MS, SLOTS, SlotSet};
use holdfast_config::Config;
use holdfast_storage::keyspace::Hidden;
use parking_lot::{Mutex, RwLock};

use route::RoutingRules;

/// Offset added to the client port to get the default bus port.
pub const BUS_PORT_OFFSET: u16 = 10_000;

/// What routing reads from the cluster's control plane. The `cluster` crate implements this trait.
pub trait ControlPlane: Send + Sync + Debug {
    /// Returns the cell that holds this node's copy of the cluster state.
    fn view(&self) -> &Arc<ViewCell>;

    /// Returns `true` if this primary has its slot lease and its role lease, and may serve (ADR 0019). Its view can
    /// still be as old as `cluster-node-timeout`.
    fn is_lease_valid(&self) -> bool;

    /// Returns `true` if this primary has its slot lease. Only an in-sync replica can then have replaced it.
    fn has_slot_lease(&self) -> bool;

    /// Returns the time since the last contact with the Raft group, in ms.
    fn silent_ms(&self) -> u64;

    /// Returns `true` if there may be committed cluster changes that this node has not applied yet.
    fn is_behind(&self) -> bool;

    /// Returns the failover time in use, in ms. It is above `cluster-failover-time` while the network or the nodes are
    /// slow.
    fn failover_ms(&self) -> u64;
}

/// The cluster state that decides whether this node may run a command.
pub struct SlotRouting {
    plane: Arc<dyn ControlPlane>,
    /// True if every slot has an owner.
    covered: AtomicBool,
    /// True if a slot owner has been dead for `cluster-node-timeout` without being replaced.
    has_dead_owner: AtomicBool,
    /// True once this node has served or replicated its node group's data since it started.
    pub has_joined: AtomicBool,
    /// The time at which this primary noticed that its lease had expired, in monotonic ms. 0 if no expiry is recorded.
    down_since_ms: AtomicI64,
    /// True if a brief write pause prevented a blocked client from being served. The client's command must be retried
    /// after the pause.
    pub has_deferred_waiters: AtomicBool,
    /// The slots that are migrating to this node or its primary.
    incoming_slots: RwLock<Arc<SlotSet>>,
    has_incoming_slots: AtomicBool,
    /// The view from which the hidden slots were last computed.
    hidden_as_of: Mutex<Weak<View>>,
    is_bus_full: Box<dyn Fn() -> bool + Send + Sync>,
    /// The queue of [`crate::wait::WaitReason::Cluster`].
    waiting: Arc<Notifier>,
}

impl Debug for SlotRouting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SlotRouting").finish_non_exhaustive()
    }
}

impl SlotRouting {
    /// Creates the state of a node that serves no slot yet. The hook `is_bus_full` answers [`Self::is_bus_full`].
    /// `waiting` is notified whenever the state changes.
    pub fn new(
        plane: Arc<dyn ControlPlane>,
        is_bus_full: impl Fn() -> bool + Send + Sync + 'static,
        waiting: &Arc<Notifier>,
    ) -> Self {
        Self {
            is_bus_full: Box::new(is_bus_full),
            plane,
            covered: AtomicBool::new(false),
            has_dead_owner: AtomicBool::new(false),
            has_joined: AtomicBool::new(false),
            down_since_ms: AtomicI64::new(0),
            has_deferred_waiters: AtomicBool::new(false),
            waiting: Arc::clone(waiting),
            incoming_slots: RwLock::default(),
            has_incoming_slots: AtomicBool::new(false),
            hidden_as_of: Mutex::default(),
        }
    }

    /// Returns the control plane.
    pub fn plane(&self) -> &dyn ControlPlane {
        &*self.plane
    }

    /// Returns this node's current copy of the cluster state.
    pub fn view(&self) -> Arc<View> {
        self.plane.view().get()
    }

    /// Returns `true` if the cluster is up as far as this node can tell (cluster_state).
    pub fn is_ok(&self, config: &Config, view: &View) -> bool {
        self.is_up(config, view) && self.has_required_coverage(config)
    }

    #[inline]
    fn has_required_coverage(&self, config: &Config) -> bool {
        self.is_covered() || !config.cluster_require_full_coverage()
    }

    /// Returns `true` if every slot has an owner, and no owner has been dead for `cluster-node-timeout`.
    #[inline]
    fn is_covered(&self) -> bool {
        self.covered.load(Ordering::Relaxed) && !self.has_dead_owner.load(Ordering::Relaxed)
    }

    /// Returns `true` if this node is still in contact with the cluster.
    ///
    /// For a primary, this means that its lease is valid. For a replica, it means that a Raft leader was known within
    /// the last `cluster-node-timeout`. A replica that has lost contact stops serving READONLY clients.
    #[inline]
    pub fn is_up(&self, config: &Config, view: &View) -> bool {
        if view.is_primary() {
            return self.plane.is_lease_valid();
        }
        self.plane.silent_ms() <= config.cluster_node_timeout_ms()
    }

    /// Returns `true` if this node is a primary that has restarted, and no leader has confirmed yet that none of its replicas
    /// has newer data (ADR 0048). Until then, it must log nothing, and its keys say nothing about those of its node group.
    pub fn is_unconfirmed(&self, view: &View) -> bool {
        !self.has_joined.load(Ordering::Acquire)
            && view.is_primary()
            && view
                .my_node_group()
                .is_some_and(|group| !group.replicas.is_empty())
            && !self.plane.is_lease_valid()
    }

    /// Returns the current routing rules.
    #[inline]
    pub fn rules(&self, config: &Config, view: &View) -> RoutingRules {
        // Read the lease only once. If it arrived between two reads, the command would neither run nor wait.
        let is_up = self.is_up(config, view);
        RoutingRules {
            down: !is_up || !self.has_required_coverage(config),
            wait: self.note_lease(config, view, is_up),
            reads_when_down: config.cluster_allow_reads_when_down(),
            pubsub_when_down: config.cluster_allow_pubsubshard_when_down(),
            endpoint: endpoint::preferred(config),
        }
    }

    /// Returns `true` if this primary's lease is late, and commands wait for it instead of failing.
    fn note_lease(&self, config: &Config, view: &View, is_up: bool) -> bool {
        if is_up {
            if self.down_since_ms.load(Ordering::Relaxed) != 0 {
                self.down_since_ms.store(0, Ordering::Relaxed);
            }
            return false;
        }
        if !view.is_primary() {
            return false;
        }
        let now = i64::try_from(holdfast_cluster_state::monotonic_ms()).unwrap_or(i64::MAX);
        let since = match self
            .down_since_ms
            .compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed)
        {
            Ok(_) => now,
            Err(since) => since,
        };
        now.abs_diff(since) < self.lease_wait_ms(config)
    }

    /// Returns how long commands wait for a late lease, in ms. A node that has had no leader for `cluster-node-timeout`,
    /// or none since its start, is cut off and not just slow.
    #[cold]
    fn lease_wait_ms(&self, config: &Config) -> u64 {
        let node_timeout_ms = config.cluster_node_timeout_ms();
        let failover_ms = self.failover_time(config).as_millis() as u64;
        match self.plane.silent_ms() <= node_timeout_ms {
            true => node_timeout_ms.max(failover_ms),
            false => failover_ms,
        }
    }

    /// Returns the time after which a command that waits for the lease must check again, in ms.
    pub(crate) fn time_until_down_ms(&self, config: &Config) -> u64 {
        let failover_ms = self.failover_time(config).as_millis() as u64;
        let down_ms = match self.down_since_ms.load(Ordering::Relaxed) {
            0 => 0,
            since => holdfast_cluster_state::monotonic_ms().saturating_sub(since.unsigned_abs()),
        };
        // The time can have passed since the caller decided to wait. The result is then small, but it grows, so that a
        // command that waits for longer does not spin.
        self.lease_wait_ms(config).abs_diff(down_ms).min(failover_ms)
    }

    /// Returns the failover time in use. It is above the configured one while the network or the nodes are slow.
    #[cold]
    pub fn failover_time(&self, config: &Config) -> Duration {
        failover_time(config).max(Duration::from_millis(self.plane.failover_ms()))
    }

    /// Updates the cached flag that says whether every slot has an owner in `view`.
    pub fn note_coverage(&self, view: &View) {
        let covered = view.state.assigned() == usize::from(SLOTS);
        self.covered.store(covered, Ordering::Relaxed);
        self.waiting.notify();
    }

    /// Returns the slots migrating to this node or its primary, or `None` if there are none.
    pub fn incoming_slots(&self) -> Option<Arc<SlotSet>> {
        self.has_incoming_slots
            .load(Ordering::Acquire)
            .then(|| Arc::clone(&self.incoming_slots.read()))
    }

    /// Returns `true` if publishers must wait, because too many messages for other nodes are queued.
    pub fn is_bus_full(&self) -> bool {
        (self.is_bus_full)()
    }

    /// Records the slots that are migrating to this node.
    pub fn set_incoming_slots(&self, slots: SlotSet) {
        self.has_incoming_slots
            .store(!slots.is_empty(), Ordering::Release);
        *self.incoming_slots.write() = Arc::new(slots);
        self.waiting.notify();
    }

    /// Hides the slots that are migrating to this node group in the current view, and shows all others.
    pub fn update_hidden(&self, hidden: &Hidden) {
        // Read the view with the lock held, so that a delayed caller cannot apply an older one.
        let mut as_of = self.hidden_as_of.lock();
        let view = self.view();
        if as_of.as_ptr() != Arc::as_ptr(&view) {
            hidden.set(view.incoming_slots().iter());
            *as_of = Arc::downgrade(&view);
        }
    }

    /// Records whether any primary that owns slots has been down for `cluster-node-timeout`.
    pub fn set_dead_owner(&self, on: bool) {
        if self.has_dead_owner.swap(on, Ordering::Relaxed) != on {
            self.waiting.notify();
        }
    }
}

/// Returns the configured time from a primary's failure until its slots are writable again.
pub fn failover_time(config: &Config) -> Duration {
    let wanted = config.cluster_failover_time();
    // Administrators of Redis expect a lower `cluster-node-timeout` to make failovers faster, so use that
    // directive as an upper limit.
    wanted
        .min(config.cluster_node_timeout())
        .max(Duration::from_millis(MIN_FAILOVER_MS))
}
