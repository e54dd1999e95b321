//! The replication role. Commands read it, and the `replication` crate updates it.
//!
//! Must not know: replicas, links, sockets.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use holdfast_replication_log::ReplId;
use rand::RngExt;

/// Whether this server is a primary or a replica.
#[derive(Default)]
pub struct Role {
    is_replica: AtomicBool,
    has_backlog: AtomicBool,
    has_local_writes: AtomicBool,
    /// Number of times that a full sync has replaced the data.
    pub replacements: AtomicU32,
    is_link_up: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl std::fmt::Debug for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Role").finish_non_exhaustive()
    }
}

impl Role {
    /// Returns `true` on a replica. The role cannot change while the caller holds a stripe lock.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Acquire)
    }

    /// Changes the role. The caller must hold all stripe locks.
    pub fn set_replica(&self, on: bool) {
        self.is_replica.store(on, Ordering::Release);
    }

    /// Returns `true` if the log keeps a backlog for replicas.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Relaxed)
    }

    /// Records whether the log keeps a backlog for replicas.
    pub fn set_backlog(&self, on: bool) {
        self.has_backlog.store(on, Ordering::Relaxed);
    }

    /// Returns `true` if this replica's data has changes that its log lacks, such as writes of its own clients. Always
    /// `false` in a cluster.
    pub fn has_local_writes(&self) -> bool {
        self.has_local_writes.load(Ordering::Acquire)
    }

    /// Sets [`Self::has_local_writes`].
    pub fn set_local_writes(&self, on: bool) {
        self.has_local_writes.store(on, Ordering::Release);
    }

    /// Returns `true` if this replica's link to its primary is up. Takes a lock.
    pub fn is_link_up(&self) -> bool {
        self.is_link_up.get().is_some_and(|is_up| is_up())
    }

    /// Sets the hook that answers [`Self::is_link_up`]. It must not own the engine.
    ///
    /// # Panics
    /// Panics on a second call.
    pub fn set_link_hook(&self, is_up: impl Fn() -> bool + Send + Sync + 'static) {
        let is_first = self.is_link_up.set(Box::new(is_up)).is_ok();
        assert!(is_first, "an engine has one replication layer");
    }
}

/// Returns a random replication id.
pub fn new_id() -> ReplId {
    ReplId::new(rand::rng().random())
}
