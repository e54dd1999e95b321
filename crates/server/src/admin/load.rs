//! Fetches the samples for the console's charts from any node.
//!
//! Must not know: HTTP, what a sample contains.

use std::io;

use holdfast_acl::Account;
use holdfast_admin::LoadSample;
use holdfast_cluster::calls::{CallService, Request};
use holdfast_cluster::service::CALL_TIMEOUT;
use holdfast_cluster_state::NodeId;
use serde::{Deserialize, Serialize};

use crate::server::Server;

/// Asks a node for its latest samples.
#[derive(Serialize, Deserialize)]
pub(super) struct LoadRequest {
    count: usize,
    /// The name of the user, if it has logged in without a password.
    open_user: Option<Box<[u8]>>,
}

impl Request for LoadRequest {
    const SERVICE: CallService = CallService::Load;
    type Response = Option<Vec<LoadSample>>;
}

/// Returns the latest `count` samples of `node`, or else of this server.
pub(super) async fn samples(
    server: &Server,
    node: Option<&str>,
    count: usize,
    account: &Account,
) -> io::Result<Vec<LoadSample>> {
    let Some(node) = node else {
        return Ok(server.load.latest(count));
    };
    let member = server.cluster.get().zip(NodeId::parse(node));
    let (cluster, node) = member
        .filter(|(cluster, node)| cluster.view().state.nodes.contains_key(node))
        .ok_or_else(|| io::Error::other("No member of the cluster has this id."))?;
    let is_open = account.user().is_open() && node != cluster.view().me;
    let request = LoadRequest {
        count,
        open_user: is_open.then(|| account.name().into()),
    };
    let answer = cluster.calls.call(node, &request, CALL_TIMEOUT).await;
    answer
        .map_err(|error| io::Error::other(format!("The node {error}.")))?
        .ok_or_else(|| io::Error::other("The node requires a password for this user."))
}

/// Returns the samples, or `None` if this node requires a password that the user has not given.
pub(super) fn answer(server: &Server, request: &LoadRequest) -> Option<Vec<LoadSample>> {
    if let Some(user) = &request.open_user
        && server.engine.acl.configured.protected(user).is_some()
    {
        return None;
    }
    Some(server.load.latest(request.count))
}
