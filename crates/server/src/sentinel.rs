//! The sentinel port, which tells applications that are configured for Sentinel where the standalone port is. This file
//! chooses the node to name and sends `+switch-master`. The port's commands are in `commands/sentinel.rs`.
//!
//! Subscribers are not in the Pub/Sub tables. PUBLISH therefore cannot reach them, and each gets the addresses for its
//! own network.
//!
//! Must not know: keys, how a failover works.

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Context;

use holdfast_cluster::Cluster;
use holdfast_cluster_state::state::{Endpoint, Node, NodeGroup, View};
use holdfast_config::{Config, EndpointType};
use holdfast_engine::blocking::Waiter;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::routing::endpoint::{self, ClientNetwork};
use holdfast_engine::session::relay::{Relay, RelayProgress};
use holdfast_engine::session::{Interruption, Plan, Session};
use holdfast_engine::worker::Worker;
use holdfast_resp::Reply;
use holdfast_storage::glob;

use crate::server::Server;

const SWITCH_CHANNEL: &[u8] = b"+switch-master";

/// An address as one client sees it.
#[derive(Debug, PartialEq, Eq)]
pub struct Address {
    /// An IP address or a host name.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Address {
    /// Returns the address of a node's standalone port, if it has one.
    pub fn standalone(config: &Config, client: &Client, node: &Node) -> Option<Self> {
        let at = &node.endpoint;
        Self::new(config, client, node, (at.standalone_port, at.standalone_tls_port))
    }

    /// Returns the address of a node's sentinel port, if it has one.
    pub fn sentinel(config: &Config, client: &Client, node: &Node) -> Option<Self> {
        let at = &node.endpoint;
        Self::new(config, client, node, (at.sentinel_port, at.sentinel_tls_port))
    }

    fn new(config: &Config, client: &Client, node: &Node, (port, tls_port): (u16, u16)) -> Option<Self> {
        let network = ClientNetwork::of(client);
        let at = Endpoint {
            port,
            tls_port,
            ..network.endpoint_of(node)
        };
        let port = Some(endpoint::port(&at, network.tls)).filter(|port| *port != 0)?;
        // The protocol has no way to say that a host is unknown. Only the sole node of a cluster lacks an IP address.
        let host = match endpoint::preferred(config) {
            EndpointType::Hostname if !at.hostname.is_empty() => at.hostname,
            _ if at.ip.is_empty() => client.laddr.parse::<SocketAddr>().ok()?.ip().to_string(),
            EndpointType::Ip | EndpointType::Hostname | EndpointType::Unknown => at.ip,
        };
        Some(Self { host, port })
    }
}

/// Returns `true` if this node has heard from a Raft leader so recently that it cannot have missed an automatic failover.
pub fn is_in_contact(cluster: &Cluster) -> bool {
    let failover_time = cluster.routing.failover_time(&cluster.engine.config);
    u128::from(cluster.plane().silent_ms()) <= failover_time.as_millis()
}

/// Returns the node that clients should use, and its group: the owner of slot 0 or, while that is down, another primary
/// with slots. Returns `None` if there is no such node. Without a leader, `view` may be stale, so this node can only name
/// itself, while it has its leases.
pub fn primary<'v>(cluster: &Cluster, view: &'v View) -> Option<(&'v Node, &'v NodeGroup)> {
    let (state, plane, is_in_contact) = (&view.state, cluster.plane(), is_in_contact(cluster));
    let others = state
        .node_groups
        .values()
        .filter(|group| state.has_slots(group.id));
    state.owner(0).into_iter().chain(others).find_map(|group| {
        let node = state.nodes.get(&group.primary)?;
        let is_up = match node.id == view.me {
            true => plane.is_lease_valid(),
            false => is_in_contact && !plane.peer(node.id).failed,
        };
        let has_port = node.endpoint.standalone_port != 0 || node.endpoint.standalone_tls_port != 0;
        (is_up && has_port).then_some((node, group))
    })
}

/// Wakes the subscribers if the primary or its address has changed. Called in every cron tick.
pub fn watch(server: &Server) {
    let Some(cluster) = server
        .cluster
        .get()
        .filter(|_| server.engine.config.has_sentinel_port())
    else {
        return;
    };
    let view = cluster.view();
    let Some((node, _)) = primary(cluster, &view) else {
        return disconnect_if_cut_off(server, cluster);
    };
    let before = server.announced_primary.lock().replace(node.clone());
    if before.is_none_or(|before| before.endpoint != node.endpoint) {
        let subscribers = server
            .engine
            .clients
            .open()
            .filter(|client| client.has_flag(flag::PUBSUB));
        subscribers.for_each(|client| client.waker.wake());
    }
}

/// Closes the connections of the standalone port, once per outage, after `cluster-node-timeout` without a majority.
/// Most Sentinel clients ask for the primary only when they connect.
fn disconnect_if_cut_off(server: &Server, cluster: &Cluster) {
    let timeout = server.engine.config.cluster_node_timeout();
    let is_cut_off = !is_in_contact(cluster) && u128::from(cluster.plane().silent_ms()) > timeout.as_millis();
    if is_cut_off && server.announced_primary.lock().take().is_some() {
        tracing::warn!(
            "No majority is reachable. Disconnecting the standalone port's clients, so that they find another node"
        );
        let clients = server.engine.clients.open();
        clients
            .filter(|client| client.has_flag(flag::STANDALONE))
            .for_each(|client| client.kill());
    }
}

/// Makes `session` a client of the sentinel port.
pub fn enter(server: &Arc<Server>, session: &mut Session) {
    let server = Arc::clone(server);
    session.is_sentinel = true;
    session.relay = Some(Box::new(SentinelClient { server, known: None }));
}

/// Takes over the commands of a connection to the sentinel port, and writes its events.
#[derive(Debug)]
struct SentinelClient {
    server: Arc<Server>,
    /// The primary's address at the previous poll.
    known: Option<Address>,
}

impl Relay for SentinelClient {
    fn execute(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        session.run_as_sentinel(plan, w)
    }

    fn reroute(&mut self, _: &mut Session, _: &Waiter, _: &mut Worker) {} // no command of this port blocks

    fn poll(
        &mut self,
        session: &mut Session,
        _: &mut Worker,
        _: &mut Context<'_>,
        out: &mut Vec<u8>,
        _: usize,
    ) -> RelayProgress {
        let config = &self.server.engine.config;
        let node = self.server.announced_primary.lock().clone();
        if let Some(new) = node.and_then(|node| Address::standalone(config, &session.client, &node)) {
            if let Some(old) = self.known.as_ref().filter(|old| **old != new) {
                let name = config.sentinel_master_name();
                let text = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port);
                out.extend(switch_messages(session, text.as_bytes()));
            }
            self.known = Some(new);
        }
        RelayProgress::Idle
    }
}

/// Returns one message for each subscription that covers `+switch-master`.
fn switch_messages(session: &Session, text: &[u8]) -> Vec<u8> {
    let mut reply = Reply::new(Vec::new(), session.proto);
    let mut write = |words: &[&[u8]]| {
        reply.push(words.len());
        words.iter().for_each(|word| reply.bulk(word));
    };
    if session.channels.contains(SWITCH_CHANNEL) {
        write(&[b"message", SWITCH_CHANNEL, text]);
    }
    for pattern in &session.patterns {
        if glob::matches(pattern, SWITCH_CHANNEL, false) {
            write(&[b"pmessage", pattern, SWITCH_CHANNEL, text]);
        }
    }
    reply.into_inner()
}
