//! Cluster-wide state other than slots and roles: users, function libraries and some directives.
//!
//! When a client changes this state, `commands::cluster_wide` in the `server` crate first commits the change through Raft.
//! This module then applies the committed state to this node. It also applies changes that were made through other
//! nodes or while this node was offline. See docs/internals/adr/0021-cluster-wide-settings.md for the rationale.
//!
//! ```text
//! users      accounts, their connections      functions   the set of libraries      settings   directives
//! rights     when a change of the users is in effect on all nodes          stored_user   the text of a user
//! ```
//!
//! Must not know: how nodes agree, client replies.

pub mod functions;
pub mod rights;
pub(crate) mod settings;
pub mod stored_user;
mod sync;
mod users;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use holdfast_engine::Engine;
use holdfast_engine::wait::WaitReason;
use parking_lot::Mutex;

use crate::plane::ClusterControl;

pub(crate) use sync::merge_libraries;
pub use sync::{adopt, announce, on_view_change};

/// Waits until this node's cluster state is in effect on all nodes that have not failed, but at most for two seconds.
pub async fn applied_everywhere(cluster: &crate::Cluster) {
    if let Some(node) = cluster.search.get() {
        node.applied_everywhere().await;
    }
}

/// Waits until the users and settings in this node's view survive a restart. A node must do this before it confirms them.
pub(crate) async fn saved(engine: &Engine, plane: &dyn ClusterControl) {
    let is_saved = || (!plane.has_unsaved_settings()).then_some(());
    engine.waits.notifier(WaitReason::Cluster).until(is_saved).await;
}

/// A node's local bookkeeping for cluster-wide state.
#[derive(Debug, Default)]
pub struct ClusterWideState {
    /// Lets one local client at a time change cluster-wide state. The lock is held until the change is committed, so
    /// the next client sees the result.
    pub turn: tokio::sync::Mutex<()>,
    /// The id of the client that is changing cluster-wide state, or 0 if there is none. The change may require closing
    /// this client's own connection. That is recorded in `disconnects_requester`, and done after the reply is sent.
    requester: AtomicU64,
    disconnects_requester: AtomicBool,
    /// The names of the users that an earlier cluster has set on this node. They are examined when it is no longer alone.
    leftover_users: Mutex<BTreeSet<Bytes>>,
    /// The state that keeps this node's function libraries in sync with the cluster's.
    functions: functions::LibrarySync,
    /// The time at which this node last learned that a node has left.
    last_departure: Mutex<Option<Instant>>,
}

impl ClusterWideState {
    /// Records that `client` is starting to change a cluster-wide user, library or setting.
    pub fn begin(&self, client: u64) {
        self.disconnects_requester.store(false, Ordering::Release);
        self.requester.store(client, Ordering::Release);
    }

    /// Marks the current client's change as finished. Returns `true` if the client's connection must be closed.
    pub fn end(&self) -> bool {
        self.requester.store(0, Ordering::Release);
        self.disconnects_requester.load(Ordering::Acquire)
    }

    /// Returns the sync state of the function libraries.
    pub fn functions(&self) -> &functions::LibrarySync {
        &self.functions
    }
}
