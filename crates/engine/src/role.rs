//! The replication role. Commands read it, and the `replication` crate updates it.
//!
//! Must not know: replicas, links, sockets.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use holdfast_replication_log::ReplId;
use rand::RngExt;

/// Whether this server is a primary or a replica.
#[derive(Debug, Default)]
pub struct Role {
    is_replica: AtomicBool,
    has_backlog: AtomicBool,
    /// Number of times that a full sync has replaced the data.
    pub replacements: AtomicU32,
    owner: OnceLock<Weak<dyn RoleOwner>>,
}

/// Gives the engine access to the `replication` crate. These methods take locks, so they are not used on hot paths such
/// as GET and SET on a primary.
pub trait RoleOwner: Send + Sync {
    /// Returns `true` if the link to the primary is up.
    fn is_link_up(&self) -> bool;
    /// Appends commands that change no data, such as PUBLISH, to the replication log. Returns the new end offset, or
    /// `None` if appending is currently not allowed.
    fn append_message(&self, commands: &[u8]) -> Option<u64>;
    /// Returns the replication id to save in a data file that contains all writes up to the log offset `end`.
    fn id_at(&self, end: u64) -> ReplId;
    /// Called when the data has been loaded.
    fn load_finished(&self);
}

impl Role {
    /// Returns `true` on a replica. The role cannot change while the caller holds a shard lock.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Acquire)
    }

    /// Changes the role. The caller must hold all shard locks.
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

    /// Returns the replication layer, or `None` if the engine runs without one.
    pub fn owner(&self) -> Option<Arc<dyn RoleOwner>> {
        self.owner.get()?.upgrade()
    }

    /// Registers the replication layer.
    ///
    /// # Panics
    /// Panics on a second call.
    pub fn set_owner(&self, owner: Weak<dyn RoleOwner>) {
        assert!(
            self.owner.set(owner).is_ok(),
            "an engine has one replication layer"
        );
    }
}

/// Returns a random replication id.
pub fn new_id() -> ReplId {
    ReplId::new(rand::rng().random())
}
