//! A worker's cached view of the cluster.

use std::sync::Arc;

use holdfast_cluster_state::state::ViewReader;

use super::slot_pause::SlotPause;
use crate::Engine;

/// A thread's handle to the current cluster view.
#[derive(Debug)]
pub struct Router {
    pub(super) reader: ViewReader,
    pub(super) slot_pause: Arc<SlotPause>,
    /// True if the last routing decision depended on which keys exist.
    pub(super) open: bool,
    /// True if the running script is allowed to finish. It then continues even if the cluster goes down or its slot is
    /// paused for writes. See [`super::check::mark_admitted`].
    pub(super) is_admitted: bool,
}

impl Router {
    /// Creates a router for one thread. Returns `None` outside cluster mode.
    pub fn of(engine: &Engine) -> Option<Self> {
        let cluster = engine.routing.get()?;
        Some(Self {
            reader: cluster.plane().view().reader(),
            slot_pause: Arc::clone(&cluster.slot_pause),
            open: false,
            is_admitted: false,
        })
    }

    /// Returns `true` if the cluster state has not changed since the last routing decision.
    pub fn is_current(&self) -> bool {
        self.reader.is_current()
    }

    /// Returns `true` if the command must be routed again now that its keys are locked. That is the case if the
    /// decision depended on which keys exist, the view has changed, writes are paused, or the lease has expired. The
    /// lease can expire during a long wait for the locks.
    #[inline]
    pub fn needs_recheck(&self, engine: &Engine) -> bool {
        let is_sealed = || {
            let cluster = engine.routing.get();
            cluster.is_some_and(|cluster| cluster.is_sealed())
        };
        self.open
            || !self.reader.is_current()
            || is_sealed()
            || self.slot_pause.is_on()
            || !self.holds_lease(engine)
    }

    /// Returns `true` if this node's lease is still valid or the node is a replica, which needs no lease. The role is
    /// taken from the view that the last routing decision used.
    #[inline]
    pub(super) fn holds_lease(&self, engine: &Engine) -> bool {
        !self.reader.seen().is_primary()
            || engine
                .routing
                .get()
                .is_none_or(|cluster| cluster.plane().is_lease_valid())
    }
}
