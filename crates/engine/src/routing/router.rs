//! A worker's cached view of the cluster.

use std::sync::Arc;

use holdfast_consensus::state::ViewReader;

use super::handoff::Handoff;
use crate::Engine;

/// A thread's way to the current view.
#[derive(Debug)]
pub struct Router {
    pub(super) reader: ViewReader,
    pub(super) handoff: Arc<Handoff>,
    /// The last decision depended on which keys there are.
    pub(super) open: bool,
    /// See [`let_in`].
    pub(super) is_let_in: bool,
}

impl Router {
    /// For a thread of a server in cluster mode.
    pub fn of(engine: &Engine) -> Option<Self> {
        let cluster = engine.routing.get()?;
        Some(Self {
            reader: cluster.plane().view().reader(),
            handoff: Arc::clone(&cluster.handoff),
            open: false,
            is_let_in: false,
        })
    }

    /// Whether the view is still the one that the last decision was made by.
    pub fn is_current(&self) -> bool {
        self.reader.is_current()
    }

    /// Whether the last decision must be made again now that the keys are locked: it depended on which keys there are, the
    /// view is another, or the lease is over, as this thread may have waited for long.
    #[inline]
    pub fn must_look_again(&self, engine: &Engine) -> bool {
        let is_sealed = || {
            let cluster = engine.routing.get();
            cluster.is_some_and(|cluster| cluster.is_sealed())
        };
        self.open
            || !self.reader.is_current()
            || is_sealed()
            || self.handoff.is_on()
            || !self.holds_lease(engine)
    }

    /// Whether the lease under which the last decision was made still holds. Replicas need none.
    #[inline]
    pub(super) fn holds_lease(&self, engine: &Engine) -> bool {
        !self.reader.seen().is_primary()
            || engine
                .routing
                .get()
                .is_none_or(|cluster| cluster.plane().lease_holds())
    }
}
