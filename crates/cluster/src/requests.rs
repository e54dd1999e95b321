//! Asks another node to finish its part of a command. The other node first applies the cluster state that this
//! node has.
//!
//! Must not know: the syntax of commands.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::{blocking, control};
use holdfast_cluster_state::NodeId;
use serde::{Deserialize, Serialize};

use crate::calls::{CallService, Request};
use crate::cluster_wide::{self, rights};
use crate::convert::LoadedData;
use crate::plane::PlaneError;
use crate::{Cluster, slot_owner};

/// A node without the rights lease tries to catch up for this long before it answers [`NodeRequest::ApplyUsers`].
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// What the other node is asked to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    /// Gives one of its slots to the primary with the ID `to`.
    GiveSlot { slot: u16, to: String },
    /// Only applies the cluster state.
    ApplyState,
    /// Applies and saves the cluster state, or else does not trust its users before it has.
    ApplyUsers,
    /// Fails if a client without a password must not change users, because the node's configuration protects `user`.
    /// `password` is the hash of one that the client knows, in hex.
    CheckOpenUser { user: Vec<u8>, password: Option<String> },
    /// Fails if the node has loaded less data than its replica, which sends this after a conversion.
    CheckLoaded(LoadedData),
}

/// A request, and the revision of the cluster state that the node must apply first.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AtRevision(u64, NodeRequest);

impl Request for AtRevision {
    const SERVICE: CallService = CallService::Command;
    /// The revision of the cluster state after the request, or the error reply without its code.
    type Response = Result<u64, String>;
}

/// Sends `request` to `node`. After a success, this node has applied the state that resulted from it.
///
/// # Errors
/// Returns [`PlaneError::Unknown`] if the node does not answer within `timeout`, and otherwise the node's error.
pub(crate) async fn send(
    cluster: &Cluster,
    node: NodeId,
    request: NodeRequest,
    timeout: Duration,
) -> Result<(), PlaneError> {
    let (message, deadline) = (
        AtRevision(cluster.view().state.revision, request),
        Instant::now() + timeout,
    );
    let response = cluster.calls.call(node, &message, timeout).await;
    let name = || cluster.view().state.name_of(node);
    let response = response.map_err(|error| PlaneError::Unknown(format!("node {} {error}", name())))?;
    let revision =
        response.map_err(|error| PlaneError::Failed(format!("Node {} replied: {error}", name())))?;
    // The request has succeeded even if this node is cut off before it learns of the change.
    let _timed_out = tokio::time::timeout_at(deadline.into(), apply_up_to(cluster, revision)).await;
    Ok(())
}

/// Answers a request from the bus.
pub(crate) async fn respond(
    cluster: Arc<Cluster>,
    AtRevision(revision, request): AtRevision,
) -> Result<u64, String> {
    match request {
        NodeRequest::GiveSlot { .. } | NodeRequest::ApplyState => apply_up_to(&cluster, revision).await,
        NodeRequest::ApplyUsers => {
            let applied = tokio::time::timeout(CATCH_UP_TIME, apply_and_save(&cluster, revision)).await;
            if applied.is_err() && !rights::stays_without_lease(&cluster.engine) {
                apply_and_save(&cluster, revision).await;
            }
        }
        // A node that is behind must be able to object too.
        NodeRequest::CheckOpenUser { .. } | NodeRequest::CheckLoaded(_) => {}
    }
    match perform(Arc::clone(&cluster), request).await {
        Ok(()) => Ok(cluster.view().state.revision),
        Err(error) => Err(error.to_string().trim_start_matches("ERR ").to_owned()),
    }
}

async fn perform(cluster: Arc<Cluster>, request: NodeRequest) -> Result<(), PlaneError> {
    match request {
        NodeRequest::GiveSlot { slot, to } => {
            let to = NodeId::parse(&to).ok_or_else(|| PlaneError::Failed(format!("Unknown node {to}")))?;
            // Use a job, because this locks stripes, and because writes must stay paused if the caller disconnects.
            let job = blocking(move || control::block_on(slot_owner::give(&cluster, slot, to)));
            job.await
                .map_err(|error| PlaneError::Unknown(error.to_string()))?
        }
        NodeRequest::CheckOpenUser { user, password } => {
            rights::allow_open_user(&cluster, &user, password.as_deref())
        }
        NodeRequest::CheckLoaded(replica) => match LoadedData::of(&cluster).covers(&replica) {
            true => Ok(()),
            false => Err(PlaneError::Failed("The replica has loaded more data".to_owned())),
        },
        NodeRequest::ApplyState | NodeRequest::ApplyUsers => Ok(()),
    }
}

async fn apply_and_save(cluster: &Cluster, revision: u64) {
    apply_up_to(cluster, revision).await;
    cluster_wide::saved(&cluster.engine, &*cluster.plane).await;
}

async fn apply_up_to(cluster: &Cluster, revision: u64) {
    let has_arrived = || (cluster.view().state.revision >= revision).then_some(());
    cluster.view_changed.until(has_arrived).await;
    cluster.view_owner.applied().await;
}
