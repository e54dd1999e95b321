//! A worker's cached view of the cluster.

use crate::write_stop::WriteStops;
use std::sync::Arc;

use holdfast_cluster_state::state::{View, ViewReader};

use super::SlotRouting;

/// A thread's handle to the current cluster view.
#[derive(Debug)]
pub struct Router {
    pub(crate) reader: ViewReader,
    pub(crate) routing: Arc<SlotRouting>,
    /// True if the last routing decision depended on which keys exist.
    pub(crate) open: bool,
    /// True if the running script is allowed to finish. It then continues even if the cluster goes down or its slot is
    /// paused for writes. See [`crate::admission::slots::mark_admitted`].
    pub(crate) is_admitted: bool,
}

impl Router {
    /// Creates a router for one thread.
    pub fn new(routing: &Arc<SlotRouting>) -> Self {
        Self {
            reader: routing.plane().view().reader(),
            routing: Arc::clone(routing),
            open: false,
            is_admitted: false,
        }
    }

    /// Returns the current view.
    #[inline]
    pub fn view(&mut self) -> &Arc<View> {
        self.reader.view()
    }

    /// Returns `true` if the cluster state has not changed since the last routing decision.
    pub fn is_current(&self) -> bool {
        self.reader.is_current()
    }

    /// Returns `true` if the command must be routed again now that its keys are locked. That is the case if the
    /// decision depended on which keys exist, the view has changed, writes are paused, or the lease has expired. The
    /// lease can expire during a long wait for the locks.
    #[inline]
    pub fn needs_recheck(&self, stops: &WriteStops) -> bool {
        self.open || !self.reader.is_current() || stops.may_lose_writes() || !self.holds_lease()
    }

    /// Returns `true` if this node's lease is still valid or the node is a replica, which needs no lease. The role is
    /// taken from the view that the last routing decision used.
    #[inline]
    fn holds_lease(&self) -> bool {
        !self.reader.seen().is_primary() || self.routing.plane().is_lease_valid()
    }
}
