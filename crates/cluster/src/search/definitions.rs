//! Commits changes to the search definitions (indexes, aliases and dictionaries) through Raft, and installs the
//! committed definitions on this node.
//!
//! Until the cluster commits its first definition, a node keeps the definitions from its own files and proposes them.
//! A cluster that is restored from a backup gets its indexes this way.
//!
//! Must not know: the meaning of a definition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_cluster_state::ClusterId;
use holdfast_cluster_state::state::{ClusterEntry, ClusterState, Rejected, View};
use holdfast_engine::session::ServerError;
use holdfast_engine::wait::WaitReason;
use holdfast_search::{BuildReason, CatalogEdit, CatalogEntries, ChangeOutcome, without_idle_limits};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::SearchNode;
use super::messages::NodeRequest;
use crate::plane::PlaneError;

/// Maximum number of attempts to commit a change. An attempt fails if another node commits a change first.
const MAX_CONFLICTS: usize = 1000;
/// Time limit for the other nodes to install a committed change.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

type DefinitionChanges = BTreeMap<Bytes, Option<Bytes>>;

/// Tracks which version of the definitions is installed in this node's catalog.
#[derive(Debug, Default)]
pub(super) struct InstalledDefinitions {
    /// The cluster that the definitions came from. The lock is held during an installation.
    cluster: Mutex<Option<ClusterId>>,
    /// The [`ClusterState::definitions_index`] of the installed definitions.
    version: watch::Sender<u64>,
}

impl InstalledDefinitions {
    pub(super) fn version(&self) -> u64 {
        *self.version.borrow()
    }

    /// Waits until `version` or a later version is installed.
    pub(super) async fn reach(&self, version: u64) {
        let mut installed = self.version.subscribe();
        let _never_closed = installed
            .wait_for(|installed| *installed >= version)
            .await
            .is_ok();
    }
}

impl SearchNode {
    /// Installs the committed definitions from `view` in the local catalog. The caller must not hold a stripe lock.
    pub(crate) fn install(&self, view: &View) {
        let state = &view.state;
        let mut cluster = self.installed.cluster.lock();
        let is_same_cluster = cluster.replace(state.cluster) == Some(state.cluster);
        if is_same_cluster && state.definitions_index <= self.installed.version() {
            return;
        }
        if state.definitions_index > 0 {
            self.search
                .install(committed_entries(state), BuildReason::Created);
        }
        self.installed.version.send_replace(state.definitions_index);
        self.engine.waits.wake(WaitReason::Cluster);
    }

    /// Proposes the definitions from this node's files, if the cluster has never had any. Called once a second.
    pub(crate) fn adopt(self: &Arc<Self>) {
        let view = self.routing.view();
        if view.state.definitions_index > 0 || !view.is_primary() || self.engine.is_loading() {
            return;
        }
        let (this, changes) = (Arc::clone(self), self.own_definitions());
        if changes.is_empty() {
            return;
        }
        holdfast_base_threads::control::spawn(async move {
            if let Ok(_turn) = this.defining.try_lock()
                && let Err(error) = this.propose(&view.state, changes).await
            {
                tracing::debug!(
                    "Failed to publish the search definitions to the cluster: {}",
                    error.0
                );
            }
        });
    }

    /// Commits a change. Returns when this node and every other reachable node have installed it.
    pub(super) async fn commit(self: &Arc<Self>, edit: &CatalogEdit) -> Result<ChangeOutcome, ServerError> {
        let turn = self.defining.lock().await;
        for _ in 0..MAX_CONFLICTS {
            let state = Arc::clone(&self.routing.view().state);
            let committed = committed_entries(&state);
            let outcome = match state.definitions_index {
                0 => edit(&without_idle_limits(self.search.catalog().entries())),
                1.. => edit(&committed),
            };
            let edits = outcome.iter().flat_map(|outcome| outcome.edits(&committed));
            let changes = edits
                .map(|(name, value)| (name.into(), value.map(Bytes::from_owner)))
                .collect();
            if self.propose(&state, changes).await? {
                drop(turn);
                let definitions = self.routing.view().state.definitions_index;
                self.applied_everywhere().await;
                self.installed.reach(definitions).await;
                return outcome;
            }
        }
        Err(ServerError::new(
            "TRYAGAIN Other nodes keep changing the search definitions",
        ))
    }

    /// Commits `changes`. Returns `false` if the committed definitions are no longer those of `based_on`. If
    /// `changes` is empty, the version is still checked, so that an error such as "unknown index" is never based on a
    /// stale view.
    async fn propose(
        self: &Arc<Self>,
        based_on: &ClusterState,
        changes: DefinitionChanges,
    ) -> Result<bool, ServerError> {
        let plane = &self.plane;
        if changes.is_empty() {
            plane
                .propose(ClusterEntry::Barrier)
                .await
                .map_err(ServerError::new)?;
            return Ok(self.routing.view().state.definitions_index == based_on.definitions_index);
        }
        match plane.propose(based_on.definitions_entry(changes)).await {
            Ok(_) => Ok(true),
            Err(PlaneError::Rejected(Rejected::DefinitionsChanged, _)) => Ok(false),
            Err(error) => Err(ServerError::new(error)),
        }
    }

    /// Waits until this node's cluster state is in effect on all reachable nodes, because the client may send its next
    /// command to any node. Failures are ignored, because a slow node must not fail a committed change.
    pub(crate) async fn applied_everywhere(self: &Arc<Self>) {
        let (view, deadline) = (self.routing.view(), Instant::now() + CATCH_UP_TIMEOUT);
        let nodes = view
            .state
            .nodes
            .keys()
            .filter(|node| !self.plane.peer(**node).failed);
        let request = NodeRequest::CatchUp {
            index: view.state.index,
        };
        let calls: Vec<_> = nodes
            .map(|node| self.send(*node, request, &[], deadline))
            .collect();
        for call in calls {
            let _ignored = call.await;
        }
    }

    fn own_definitions(&self) -> DefinitionChanges {
        without_idle_limits(self.search.catalog().entries())
            .into_iter()
            .map(|(name, value)| (name.into(), Some(Bytes::from_owner(value))))
            .collect()
    }
}

fn committed_entries(state: &ClusterState) -> CatalogEntries {
    let definitions = state.definitions.iter();
    definitions
        .map(|(name, value)| (name.to_vec(), value[..].into()))
        .collect()
}
