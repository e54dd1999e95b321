//! The one way to connect to another node's client port. An address in the cluster state may belong to a stranger by
//! now, so the node must confirm it over the bus first ([ADR 0090](../../../docs/internals/adr/0090-confirmed-addresses.md)).
//!
//! Must not know: what the connection carries, how the bus authenticates.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_net::client::{ClientError, ClientLimits, RespClient};
use holdfast_cluster_state::NodeId;
use holdfast_engine::routing::endpoint;
use serde::{Deserialize, Serialize};

use crate::Cluster;
use crate::calls::{CallService, Request};

/// Asks a node for the client ports that it announces now.
#[derive(Serialize, Deserialize)]
struct PortsRequest;

#[derive(Serialize, Deserialize)]
struct OwnPorts {
    /// The ports without and with TLS.
    ports: [u16; 2],
    uptime: Duration,
}

impl Request for PortsRequest {
    const SERVICE: CallService = CallService::Ports;
    type Response = OwnPorts;
}

/// Connects to `node`, and returns the connection once the node has confirmed the address. `timeout` applies to each of
/// the two steps.
pub(crate) async fn connect(
    cluster: &Cluster,
    node: NodeId,
    (host, port): (&str, u16),
    timeout: Duration,
    limits: ClientLimits,
) -> Result<RespClient, ClientError> {
    let (engine, began) = (&cluster.engine, Instant::now());
    // Connect first. Otherwise the node could die after its answer, and a stranger could accept the connection.
    let tls = endpoint::needs_tls(engine, (host, port)).then_some(&engine.tls);
    let client = RespClient::connect_to_node(&engine.config, tls, (host, port), timeout, limits).await?;
    let answer = cluster.calls.call(node, &PortsRequest, timeout).await;
    let view = cluster.view();
    let was_asked_at_host = view
        .state
        .nodes
        .get(&node)
        .is_some_and(|node| node.endpoint.ip == host);
    let reason = match answer {
        Err(error) => error.to_string(),
        Ok(own) if !was_asked_at_host || !own.ports.contains(&port) => "has another address now".to_owned(),
        Ok(own) if own.uptime < began.elapsed() => "has only just started".to_owned(),
        Ok(_) => return Ok(client),
    };
    Err(ClientError::Connect(io::Error::other(format!(
        "nothing was sent to {host}:{port}, because node {} has not confirmed that address on the cluster bus. It {reason}",
        view.state.name_of(node)
    ))))
}

/// Starts to confirm this node's address to other nodes.
pub(crate) fn serve(cluster: &Arc<Cluster>) {
    let started = Instant::now();
    cluster.calls.serve(cluster, move |cluster, PortsRequest| {
        let own = endpoint::own(&cluster.engine.config);
        ready(OwnPorts {
            ports: [own.port, own.tls_port],
            uptime: started.elapsed(),
        })
    });
}
