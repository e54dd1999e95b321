//! Chooses which of a node's addresses and ports to advertise to clients.
//!
//! Must not know: slots.

use std::net::IpAddr;

use holdfast_cluster_state::state::{Endpoint, MAX_ADDRESS_BYTES, Node, Placement, Voting};
use holdfast_config::{ClusterVoting, Config, EndpointType};
use holdfast_resp::Reply;

use crate::Engine;
use crate::client::{Client, flag};

/// How a client is connected. This determines which node addresses are advertised to the client.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientNetwork {
    /// True if the connection uses TLS.
    pub tls: bool,
    /// True if the connection uses IPv6.
    pub ipv6: bool,
    /// True if `cluster-announce-client-*` does not apply to this client.
    pub local_subnet: bool,
}

impl ClientNetwork {
    /// Describes how `client` is connected: whether it uses TLS, uses IPv6, and is on the local subnet.
    #[inline]
    pub fn of(client: &Client) -> Self {
        Self {
            tls: client.has_flag(flag::TLS),
            ipv6: client.addr.starts_with('['),
            local_subnet: client.has_flag(flag::LOCAL_SUBNET),
        }
    }

    /// Returns a node's addresses as the client sees them, with `cluster-announce-client-*` applied.
    pub fn endpoint_of(self, node: &Node) -> Endpoint {
        let mut endpoint = node.endpoint.clone();
        if self.local_subnet {
            return endpoint;
        }
        let ip = match self.ipv6 {
            true => endpoint.client_ipv6.map(IpAddr::V6),
            false => endpoint.client_ipv4.map(IpAddr::V4),
        };
        if let Some(ip) = ip {
            endpoint.ip = ip.to_string();
        }
        if endpoint.port != 0 && endpoint.client_port != 0 {
            endpoint.port = endpoint.client_port;
        }
        if endpoint.tls_port != 0 && endpoint.client_tls_port != 0 {
            endpoint.tls_port = endpoint.client_tls_port;
        }
        endpoint
    }
}

/// Returns this node's configured addresses. The IP address comes from `cluster-announce-ip` or `bind`. It is empty if
/// neither gives an address that other hosts can use. A peer then learns the address when it first meets this node.
pub fn own(config: &Config) -> Endpoint {
    let port = |announced: u16, real: u16| if announced == 0 { real } else { announced };
    let optional_port = |announced: u16, real: u16| if real == 0 { 0 } else { port(announced, real) };
    // A character takes up to four bytes.
    let name = |text: &str| {
        text.chars()
            .filter(|c| !c.is_control())
            .take(MAX_ADDRESS_BYTES / 4)
            .collect()
    };
    let announced = config.cluster_announce_ip();
    Endpoint {
        ip: if announced.is_empty() {
            bound(&config.bind())
        } else {
            announced
        },
        port: port(config.cluster_announce_port(), config.port()),
        tls_port: port(config.cluster_announce_tls_port(), config.tls_port()),
        bus_port: match config.cluster_announce_bus_port() {
            0 => config.cluster_bus_port().unwrap_or_default(),
            port => port,
        },
        hostname: config.cluster_announce_hostname(),
        chosen_name: config.cluster_announce_human_nodename(),
        client_ipv4: config.cluster_announce_client_ipv4().parse().ok(),
        client_ipv6: config.cluster_announce_client_ipv6().parse().ok(),
        client_port: config.cluster_announce_client_port(),
        client_tls_port: config.cluster_announce_client_tls_port(),
        standalone_port: optional_port(
            config.cluster_announce_standalone_port(),
            config.standalone_port(),
        ),
        standalone_tls_port: optional_port(
            config.cluster_announce_standalone_tls_port(),
            config.standalone_tls_port(),
        ),
        sentinel_port: optional_port(config.cluster_announce_sentinel_port(), config.sentinel_port()),
        sentinel_tls_port: optional_port(
            config.cluster_announce_sentinel_tls_port(),
            config.sentinel_tls_port(),
        ),
        placement: Placement {
            zone: name(&String::from_utf8_lossy(&config.availability_zone())),
            host_id: name(&config.cluster_host_id()),
            voting: match config.cluster_voting() {
                ClusterVoting::Auto => Voting::Auto,
                ClusterVoting::AsPrimary => Voting::AsPrimary,
                ClusterVoting::Witness => Voting::Witness,
            },
            ..Placement::default()
        },
    }
}

/// Returns the first bind address that other hosts can reach, falling back to a loopback address. Returns an empty
/// string if the server listens on all interfaces.
fn bound(bind: &[(String, bool)]) -> String {
    let addresses = || bind.iter().filter_map(|(host, _)| host.parse::<IpAddr>().ok());
    if addresses().any(|ip| ip.is_unspecified()) || bind.iter().any(|(host, _)| host == "*" || host == "::*")
    {
        return String::new();
    }
    let of_others = addresses().find(|ip| !ip.is_loopback());
    of_others
        .or_else(|| addresses().next())
        .map(|ip| ip.to_string())
        .unwrap_or_default()
}

/// Returns the value of `cluster-preferred-endpoint-type`.
pub fn preferred(config: &Config) -> EndpointType {
    config.cluster_preferred_endpoint_type()
}

/// Returns the TLS port if `tls` is true, otherwise the plaintext port. If only one of the two is configured, returns
/// it regardless of `tls`.
pub fn port(endpoint: &Endpoint, tls: bool) -> u16 {
    let (first, second) = if tls {
        (endpoint.tls_port, endpoint.port)
    } else {
        (endpoint.port, endpoint.tls_port)
    };
    if first == 0 { second } else { first }
}

/// Returns `true` if replication or a slot migration to this address must use TLS. Without `tls-replication`, that
/// applies to a member that has only a TLS port, so that nodes can close their plaintext ports one at a time (ADR 0091).
pub fn needs_tls(engine: &Engine, (host, port): (&str, u16)) -> bool {
    let is_tls_only = |node: &Node| {
        let at = &node.endpoint;
        at.ip == host && at.tls_port == port && at.port == 0
    };
    let view = engine.routing.get().map(|routing| routing.view());
    engine.config.tls_replication() || view.is_some_and(|view| view.state.nodes.values().any(is_tls_only))
}

/// Returns the host for MOVED and ASK. An empty host tells the client to use the same host as for its current
/// connection.
pub fn host(endpoint: &Endpoint, preferred: EndpointType) -> &str {
    match preferred {
        EndpointType::Ip => &endpoint.ip,
        EndpointType::Hostname if endpoint.hostname.is_empty() => "?",
        EndpointType::Hostname => &endpoint.hostname,
        EndpointType::Unknown => "",
    }
}

/// Returns `host:port` for MOVED and ASK.
pub fn address(node: &Node, preferred: EndpointType, network: ClientNetwork) -> String {
    let endpoint = &network.endpoint_of(node);
    format!("{}:{}", host(endpoint, preferred), port(endpoint, network.tls))
}

/// Writes one node of a CLUSTER SLOTS reply: preferred endpoint, port, node id and the remaining addresses.
pub fn show(reply: &mut Reply, node: &Node, preferred: EndpointType, network: ClientNetwork) {
    let endpoint = &network.endpoint_of(node);
    reply.array(4);
    match preferred {
        EndpointType::Ip | EndpointType::Hostname => reply.bulk(host(endpoint, preferred).as_bytes()),
        EndpointType::Unknown => reply.null(),
    }
    reply.int(i64::from(port(endpoint, network.tls)));
    reply.bulk(node.id.as_str().as_bytes());
    let more: Vec<(&str, &str)> = [
        ("ip", &endpoint.ip, EndpointType::Ip),
        ("hostname", &endpoint.hostname, EndpointType::Hostname),
    ]
    .into_iter()
    .filter(|(_, text, kind)| !text.is_empty() && *kind != preferred)
    .map(|(name, text, _)| (name, text.as_str()))
    .collect();
    reply.map(more.len());
    for (name, text) in more {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::bound;

    #[test]
    fn single_bind_address_is_announced() {
        let bind = |hosts: &[&str]| {
            let hosts: Vec<_> = hosts.iter().map(|host| ((*host).to_owned(), false)).collect();
            bound(&hosts)
        };
        assert_eq!(bind(&["127.0.0.1", "10.0.0.7", "10.0.0.8"]), "10.0.0.7");
        assert_eq!(bind(&["127.0.0.1", "::1"]), "127.0.0.1");
        for all in [&["*", "-::*"][..], &["0.0.0.0"], &["10.0.0.7", "::"], &[]] {
            assert_eq!(bind(all), "", "{all:?}");
        }
    }
}
