//! Runs clusters of real Holdfast or Redis processes, either on loopback or with one host per node. The tests kill,
//! freeze and partition nodes under write load, then check whether any acknowledged write was lost.
//!
//! ```text
//! cluster.rs    starts, kills and queries nodes; restarts them at the same or a new address
//! setup.rs      the description of a cluster
//! formation.rs  gives the nodes their roles
//! presets.rs    the small clusters that many tests start
//! queries.rs    questions to single nodes, with long timeouts
//! migration.rs  atomic slot migrations
//! machines.rs   faults of the nodes' processes and disks
//! redis_cli.rs  runs redis-cli, which forms the cluster
//! client.rs     a client that caches the slot map and follows redirections
//! traffic.rs    clients and checked writers for the whole cluster
//! partitions.rs partitions and frozen processes
//! moved.rs      all nodes restart with each other's addresses
//! odd.rs        clock skew and clock jumps; a full disk under the Raft log
//! ```

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::ask::info;
use crate::client::{Client, REPLY_TIMEOUT};
use crate::clocks::WallClock;
use crate::faults::SmallDisk;
use crate::namespaces::{Host, Network};
use crate::ports::{free_cluster_ports, free_port};
use crate::server::{Options, Role, Server};
use crate::tls::{ECDSA_P256, write_certificate};
use crate::wait::wait_until;

pub mod client;
mod formation;
pub(crate) mod machines;
pub mod migration;
pub mod moved;
pub mod odd;
pub mod partitions;
mod presets;
mod queries;
mod redis_cli;
mod setup;
pub(crate) mod timeline;
pub mod torture;
mod traffic;

pub use queries::have_settled;
pub use redis_cli::{redis_cli, run_redis_cli};
pub use setup::{Formation, Setup};
pub use traffic::FAULT_TIMEOUT;

/// Number of hash slots in a cluster.
pub const SLOTS: u16 = 16384;

/// Number of Raft voters in a cluster that has enough nodes.
const USUAL_VOTERS: usize = 5;
/// Number of Raft voters in the largest clusters.
const MAX_VOTERS: usize = 9;

/// Timeout for querying a node, which may be frozen or partitioned.
const NODE_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A function that opens connections from this machine or from a simulated host.
pub type Connect = Arc<dyn Fn(SocketAddr) -> Result<Client> + Send + Sync>;

/// The host and ports on which a node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLocation {
    /// Index of the node's host, if each node runs on its own host.
    host: usize,
    port: u16,
    bus: u16,
    /// The standalone port, or 0 if there is none.
    standalone: u16,
    /// The sentinel port, or 0 if there is none.
    sentinel: u16,
    /// The admin port, or 0 if there is none.
    admin: u16,
    /// The TLS port, or 0 if there is none.
    tls: u16,
    /// The standalone port with TLS, or 0 if there is none.
    standalone_tls: u16,
}

/// A node, whose address and directory survive restarts.
pub struct Node {
    /// The server's start options, except for its address and ports.
    options: Options,
    place: NodeLocation,
    address: SocketAddr,
    dir: PathBuf,
    /// Opens connections from the node's host, with the password of its last start.
    connect: Connect,
    id: String,
    server: Option<Server>,
    stopped: bool,
}

/// A cluster that has formed.
pub struct Cluster {
    setup: Setup,
    nodes: Vec<Node>,
    network: Option<Arc<Network>>,
    clocks: Vec<WallClock>,
    disk: Option<SmallDisk>,
    /// The locations of the first nodes, which are known before any node starts.
    first_places: Vec<NodeLocation>,
    dir: TempDir,
}

impl NodeLocation {
    fn new(host: usize, setup: &Setup) -> Result<NodeLocation> {
        // On a dedicated host, every port is free.
        let (port, bus) = match setup.hosts {
            true => (6379, 16379),
            false => free_cluster_ports()?,
        };
        let optional_port = |is_wanted: bool, usual: u16| match (is_wanted, setup.hosts) {
            (false, _) => Ok(0),
            (true, true) => Ok(usual),
            (true, false) => free_port(),
        };
        Ok(NodeLocation {
            host,
            port,
            bus,
            standalone: optional_port(setup.standalone, 6380)?,
            sentinel: optional_port(setup.sentinel, 26379)?,
            admin: optional_port(setup.admin, 9121)?,
            tls: optional_port(setup.tls, 6381)?,
            standalone_tls: optional_port(setup.tls && setup.standalone, 6382)?,
        })
    }
}

impl Cluster {
    /// Starts the nodes and gives them their roles. If they get slots, also waits until all replicas are in sync.
    ///
    /// # Errors
    /// Fails if a program is missing or the cluster does not form. The error includes the logs.
    pub fn start(setup: Setup) -> Result<Cluster> {
        let cluster = Cluster::start_without_waiting(setup)?;
        if matches!(cluster.setup.formation, Formation::Assigned | Formation::Seeds) {
            cluster.wait_until_healthy()?;
        }
        Ok(cluster)
    }

    /// Like [`Cluster::start`], but returns as soon as the last command of the formation has been sent.
    ///
    /// # Errors
    /// Fails if a program is missing or a command is refused. The error includes the logs.
    pub fn start_without_waiting(setup: Setup) -> Result<Cluster> {
        let mut cluster = Cluster::without_nodes(setup)?;
        for _ in 0..cluster.setup.node_count() {
            cluster.add_node(&[])?;
        }
        cluster.form().with_context(|| cluster.logs())?;
        Ok(cluster)
    }

    /// Prepares the hosts and ports, but starts no node. The caller starts each with [`Cluster::add_node`].
    ///
    /// # Errors
    /// Fails if a program is missing.
    pub fn without_nodes(setup: Setup) -> Result<Cluster> {
        let count = setup.node_count();
        let network = match setup.hosts {
            true => Some(Arc::new(Network::new(count + setup.free_hosts + 2)?)),
            false => None,
        };
        let clocks = setup.clocks.iter().map(|ahead| WallClock::new(*ahead));
        let cluster = Cluster {
            clocks: clocks.collect::<Result<_>>()?,
            disk: setup.small_disk.map(SmallDisk::new).transpose()?,
            first_places: (0..count)
                .map(|node| NodeLocation::new(node, &setup))
                .collect::<Result<_>>()?,
            setup,
            nodes: Vec::new(),
            network,
            dir: tempfile::Builder::new().prefix("holdfast-cluster-").tempdir()?,
        };
        if cluster.setup.tls {
            write_certificate(&cluster.certificate(), ECDSA_P256)?;
        }
        Ok(cluster)
    }

    /// Starts another node, and returns its index. `directives` override those of the setup. The node joins only if it
    /// has seeds; otherwise call [`Cluster::meet`].
    ///
    /// # Errors
    /// Fails if the node does not start, or no host is free.
    pub fn add_node(&mut self, directives: &[(&str, &str)]) -> Result<usize> {
        let node = self.start_new_node(directives)?;
        self.update_id(node)?;
        Ok(node)
    }

    fn start_new_node(&mut self, directives: &[(&str, &str)]) -> Result<usize> {
        let node = self.count();
        ensure!(!self.setup.hosts || node < self.clients(), "no host is free");
        let place = match self.first_places.get(node) {
            Some(place) => *place,
            None => NodeLocation::new(node, &self.setup)?,
        };
        std::fs::create_dir_all(self.data_dir(node))?;
        self.nodes.push(Node {
            options: self.options(node)?,
            place,
            address: self.address_at(place),
            dir: self.data_dir(node),
            connect: self.connect_from(place.host, REPLY_TIMEOUT),
            id: String::new(),
            server: None,
            stopped: false,
        });
        for (name, value) in directives {
            self.set_at_next_start(node, name, value);
        }
        self.restart_node(node)?;
        Ok(node)
    }

    /// Asks a node for its ID, which changes when the node loses its cluster file or is reset.
    ///
    /// # Errors
    /// Fails if the node does not reply.
    pub fn update_id(&mut self, node: usize) -> Result<()> {
        if self.setup.formation != Formation::Replication {
            self.nodes[node].id = self.ask(node, "CLUSTER MYID")?;
        }
        Ok(())
    }

    /// Adds a directive to a node's command line, where it overrides the earlier ones.
    pub fn set_at_next_start(&mut self, node: usize, name: &str, value: &str) {
        let options = &mut self.nodes[node].options;
        *options = std::mem::take(options).directive(name, value);
    }

    /// Gives all nodes a password from their next start on. The caller must have stopped them.
    pub fn set_password(&mut self, password: &str) {
        self.setup.password = Some(password.to_owned());
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        let own = self.setup.dirs.get(node).cloned();
        own.unwrap_or_else(|| self.dir.path().join(format!("node{node}")))
    }

    /// Returns the address of a node's own port.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node].address
    }

    /// Returns the address of a node's cluster bus.
    pub fn bus_address(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.address(node).ip(), self.nodes[node].place.bus)
    }

    /// Returns the address of a node's admin port.
    pub fn admin_address(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.address(node).ip(), self.nodes[node].place.admin)
    }

    /// Returns the address of a node's TLS port.
    pub fn tls_address(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.address(node).ip(), self.nodes[node].place.tls)
    }

    /// Returns the address of a node's standalone port with TLS.
    pub fn standalone_tls_address(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.address(node).ip(), self.nodes[node].place.standalone_tls)
    }

    /// Returns the address of a node's standalone port.
    pub fn standalone_address(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[node].address.ip(), self.nodes[node].place.standalone)
    }

    /// Returns the address of a node's sentinel port.
    pub fn sentinel_address(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.nodes[node].address.ip(), self.nodes[node].place.sentinel)
    }

    /// Connects to a node's standalone port.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn connect_standalone(&self, node: usize) -> Result<Client> {
        let mut client =
            self.connect_from(self.clients(), NODE_QUERY_TIMEOUT)(self.standalone_address(node))?;
        client.set_timeout(REPLY_TIMEOUT);
        Ok(client)
    }

    /// Returns the path of the certificate and its key, without the extension.
    fn certificate(&self) -> String {
        self.dir.path().join("tls").display().to_string()
    }

    fn address_at(&self, place: NodeLocation) -> SocketAddr {
        let host = self.network.as_ref().map(|network| network.host(place.host));
        SocketAddr::new(host.map_or(Ipv4Addr::LOCALHOST.into(), Host::address), place.port)
    }

    /// Returns a node's options, except for its ports and the password.
    fn options(&self, node: usize) -> Result<Options> {
        let setup = &self.setup;
        let disk = self.disk.as_ref().filter(|_| node == 0);
        let mut wrapper = setup.wrappers.get(node).cloned().unwrap_or_default();
        wrapper.extend(disk.map_or(Ok(Vec::new()), SmallDisk::wrapper)?);
        wrapper.extend(self.clocks.get(node).map(WallClock::wrapper).unwrap_or_default());
        let mut options = Options::new()
            .dir(disk.map_or(&self.data_dir(node), SmallDisk::path))
            .wrapper(&wrapper)
            .program(setup.program.clone())
            .directive("repl-diskless-sync-delay", "0");
        if let Some(logs) = &setup.logs {
            options = options.log_file(logs.join(format!("node{node}.log")));
        }
        if setup.tls {
            let stem = self.certificate();
            options = options
                .directive("tls-cert-file", &format!("{stem}.crt"))
                .directive("tls-key-file", &format!("{stem}.key"))
                .directive("tls-ca-cert-file", &format!("{stem}.crt"))
                .directive("tls-auth-clients", "optional")
                .directive("tls-replication", "yes")
                .directive("tls-cluster", "yes");
        }
        options = self.with_formation(node, options);
        for (name, value) in &setup.directives {
            options = options.directive(name, value);
        }
        if let Some(zone) = setup.zones.get(node) {
            options = options.directive("availability-zone", zone);
        }
        Ok(options)
    }

    fn launch(&self, place: NodeLocation, options: &Options) -> Result<Server> {
        let mut options = options.clone().port(place.port);
        for (name, port) in [
            ("cluster-port", place.bus),
            ("standalone-port", place.standalone),
            ("sentinel-port", place.sentinel),
            ("admin-port", place.admin),
            ("tls-port", place.tls),
            ("standalone-tls-port", place.standalone_tls),
        ] {
            if port != 0 {
                options = options.directive(name, &port.to_string());
            }
        }
        if self.setup.admin {
            options = options.directive("admin-bind", &self.address_at(place).ip().to_string());
        }
        if let Some(password) = &self.setup.password {
            options = options
                .directive("requirepass", password)
                .directive("masterauth", password);
        }
        match &self.network {
            Some(network) => network.host(place.host).start(self.setup.role, &options),
            None => Server::start(self.setup.role, &options),
        }
    }

    /// Runs [`redis_cli()`] on the first node's host.
    ///
    /// # Errors
    /// Fails if redis-cli fails. The error includes its output.
    pub fn redis_cli(&self, words: &[&str]) -> Result<String> {
        let login = self
            .setup
            .password
            .iter()
            .flat_map(|password| ["--no-auth-warning", "-a", password]);
        let words: Vec<&str> = login.chain(words.iter().copied()).collect();
        match &self.network {
            Some(network) => network.host(0).inside(|| redis_cli(&words)),
            None => redis_cli(&words),
        }
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the server implementation that the nodes run.
    pub fn role(&self) -> Role {
        self.setup.role
    }

    /// Returns the addresses of all nodes.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Returns a node's ID.
    pub fn id(&self, node: usize) -> &str {
        &self.nodes[node].id
    }

    /// Returns the network that connects the hosts.
    ///
    /// # Errors
    /// Fails if the cluster runs on loopback.
    pub fn network(&self) -> Result<&Network> {
        self.network
            .as_deref()
            .context("the nodes have no hosts of their own")
    }

    /// Returns a node's fake wall clock.
    ///
    /// # Errors
    /// Fails if the node uses the real clock.
    pub fn clock(&self, node: usize) -> Result<&WallClock> {
        self.clocks.get(node).context("the node has no clock of its own")
    }

    /// Returns the first node's small disk.
    ///
    /// # Errors
    /// Fails if the node has no dedicated disk.
    pub fn disk(&self) -> Result<&SmallDisk> {
        self.disk.as_ref().context("the node has no disk of its own")
    }

    /// Returns a function that opens connections from the given host. `wait` is the timeout. `host` is an index into a
    /// list that has the hosts of the nodes first, and then the two client hosts.
    pub fn connect_from(&self, host: usize, wait: Duration) -> Connect {
        let (network, password) = (self.network.clone(), self.setup.password.clone());
        Arc::new(move |address| {
            let connect = || Client::connect_within(address, wait);
            let mut client = match &network {
                Some(network) => network.host(host).inside(connect)?,
                None => connect()?,
            };
            if let Some(password) = &password {
                client.set_timeout(wait);
                // A server that has lost its password refuses AUTH, and the tests of that must still reach it.
                client.call(&["AUTH", password])?;
                client.set_timeout(REPLY_TIMEOUT);
            }
            Ok(client)
        })
    }

    /// Returns the index of the first client host. The second client host has the next index. During a partition, the
    /// first host can reach the majority, and the second can reach the isolated node.
    pub fn clients(&self) -> usize {
        self.setup.node_count() + self.setup.free_hosts
    }

    /// Connects to a node. The client runs on the same host as the node.
    ///
    /// # Errors
    /// Fails if the node is down or does not accept the connection.
    pub fn connect(&self, node: usize) -> Result<Client> {
        let mut client =
            self.connect_from(self.nodes[node].place.host, NODE_QUERY_TIMEOUT)(self.nodes[node].address)?;
        client.set_timeout(NODE_QUERY_TIMEOUT);
        Ok(client)
    }

    /// Sends a command to a node, and returns the reply as text. Spaces separate the command's words.
    ///
    /// # Errors
    /// Fails if the node does not reply, or replies with an error.
    pub fn ask(&self, node: usize, command: &str) -> Result<String> {
        let words: Vec<&str> = command.split(' ').collect();
        let ask = || self.connect(node)?.text(&words);
        // Retry once, because the whole machine may have stalled for longer than the timeout.
        ask().or_else(|_| ask())
    }

    /// Returns a field of a node's CLUSTER INFO, or an empty string if it is missing.
    ///
    /// # Errors
    /// Fails if the node does not reply.
    pub fn cluster_info(&self, node: usize, field: &str) -> Result<String> {
        let text = self.ask(node, "CLUSTER INFO")?;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        Ok(value.unwrap_or_default().trim().to_owned())
    }

    /// Returns the indices of the nodes that report themselves as primaries with slots. Skips nodes that do not
    /// respond.
    pub fn primaries(&self) -> Vec<usize> {
        (0..self.count())
            .filter(|node| self.is_primary(*node).unwrap_or(false))
            .collect()
    }

    fn is_primary(&self, node: usize) -> Result<bool> {
        if self.nodes[node].server.is_none() || self.nodes[node].stopped {
            return Ok(false);
        }
        let nodes = self.ask(node, "CLUSTER NODES")?;
        let myself = nodes
            .lines()
            .find(|line| line.contains("myself"))
            .context("no line of its own")?;
        let words: Vec<&str> = myself.split(' ').collect();
        Ok(words.len() > 8 && words[2].contains("master"))
    }

    /// Asks `node` which primary it replicates from, and returns that primary's index.
    ///
    /// # Errors
    /// Fails if the node does not reply.
    pub fn primary_of(&self, node: usize) -> Result<Option<usize>> {
        let nodes = self.ask(node, "CLUSTER NODES")?;
        let myself = nodes.lines().find(|line| line.contains("myself"));
        let primary = myself.and_then(|line| line.split(' ').nth(3)).unwrap_or_default();
        Ok(self.nodes.iter().position(|node| node.id == primary))
    }

    /// Returns the Raft leader, or `None` if the cluster has none.
    pub fn leader(&self) -> Option<usize> {
        let mut leaders = (0..self.count()).filter_map(|node| {
            let running = self.nodes[node].server.is_some() && !self.nodes[node].stopped;
            let leader = self
                .cluster_info(node, "cluster_raft_leader")
                .ok()
                .filter(|_| running)?;
            self.nodes.iter().position(|node| node.id == leader)
        });
        leaders.next()
    }

    /// Returns a node's server process.
    ///
    /// # Errors
    /// Fails if the node was killed.
    pub fn server(&self, node: usize) -> Result<&Server> {
        self.nodes[node].server()
    }

    /// Returns `true` unless the test has killed the node.
    pub fn runs(&self, node: usize) -> bool {
        self.nodes[node].server.is_some()
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: usize) {
        drop(self.nodes[node].server.take());
        self.nodes[node].stopped = false;
    }

    /// Freezes a node with SIGSTOP.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn stop(&mut self, node: usize) -> Result<()> {
        self.signal(node, Signal::SIGSTOP)?;
        self.nodes[node].stopped = true;
        Ok(())
    }

    /// Resumes a node with SIGCONT.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn resume(&mut self, node: usize) -> Result<()> {
        self.signal(node, Signal::SIGCONT)?;
        self.nodes[node].stopped = false;
        Ok(())
    }

    fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        self.server(node)?.signal(signal)
    }

    /// Restarts a killed node with the same address and data.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn restart_node(&mut self, node: usize) -> Result<()> {
        self.start_at(node, self.nodes[node].place)
    }

    /// Returns a node's current or most recent host and ports.
    pub fn place(&self, node: usize) -> NodeLocation {
        self.nodes[node].place
    }

    /// Restarts a killed node with its existing data, on the host and ports given by `place`.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn start_at(&mut self, node: usize, place: NodeLocation) -> Result<()> {
        ensure!(self.nodes[node].server.is_none(), "node {node} runs");
        let server = self.launch(place, &self.nodes[node].options)?;
        self.nodes[node].connect = self.connect_from(place.host, REPLY_TIMEOUT);
        let node = &mut self.nodes[node];
        (node.place, node.address, node.server) = (place, server.address(), Some(server));
        Ok(())
    }

    /// Waits for all nodes to exit, and selects `role` as the server implementation for their next start. The caller
    /// must already have told the nodes to shut down.
    ///
    /// # Errors
    /// Fails if a node does not exit.
    pub fn switch_implementation(&mut self, role: Role) -> Result<()> {
        for node in &mut self.nodes {
            node.server.take().map_or(Ok(()), Server::wait_for_end)?;
        }
        self.setup.role = role;
        Ok(())
    }

    /// Waits until all nodes report a healthy cluster and every replica is in sync.
    ///
    /// # Errors
    /// Fails if the wait times out. The error includes the last problem and the logs.
    pub fn wait_until_healthy(&self) -> Result<()> {
        let mut health_problem = String::new();
        let waited = wait_until("the cluster is healthy", || {
            // Retry on errors, because a node closes connections while it changes role.
            health_problem = match self.health_problem() {
                Ok(None) => return Ok(true),
                Ok(Some(what)) => what,
                Err(error) => format!("{error:#}"),
            };
            Ok(false)
        });
        waited.with_context(|| format!("{health_problem}\n{}", self.logs()))
    }

    /// Describes why the cluster is unhealthy, or returns `None` if it is healthy.
    fn health_problem(&self) -> Result<Option<String>> {
        let count = self.count().to_string();
        let mut primaries = 0;
        for node in 0..self.count() {
            for (field, wanted) in [("cluster_state", "ok"), ("cluster_known_nodes", &count)] {
                let found = self.cluster_info(node, field)?;
                if found != wanted {
                    return Ok(Some(format!("node {node}: {field} is {found}")));
                }
            }
            if self.setup.role == Role::Subject {
                // Initially, only the node that created the cluster is a Raft voter. Wait until all voters have been
                // added, because until then the loss of one voter could stop the cluster.
                let voters = self.cluster_info(node, "cluster_raft_voters")?;
                let seats = |candidates: usize| (candidates.min(MAX_VOTERS) - 1) / 2 * 2 + 1;
                // A spare votes only to make three voters, unless it is a witness or has got data.
                let fewest = seats(
                    (self.count() - self.setup.spares)
                        .max(self.count().min(3))
                        .min(USUAL_VOTERS),
                );
                if !(fewest..=seats(self.count())).contains(&voters.parse()?) {
                    return Ok(Some(format!("node {node} knows {voters} voters")));
                }
            }
            let view = self.ask(node, "CLUSTER NODES")?;
            if let Some(line) = view
                .lines()
                .find(|line| line.contains(",fail") || line.contains("handshake"))
            {
                return Ok(Some(format!("node {node} sees {line}")));
            }
            let mut client = self.connect(node)?;
            if self.is_primary(node)? {
                primaries += 1;
                let replicas = info(&mut client, "replication", "connected_slaves")?;
                if replicas != self.setup.replicas.to_string() {
                    return Ok(Some(format!("node {node} has {replicas} replicas")));
                }
                if self.setup.role == Role::Subject {
                    let in_sync = self.cluster_info(node, "cluster_in_sync_replicas")?;
                    // A replica that declines promotion is never in sync.
                    let declines = |line: &&str| line.contains("nofailover") && line.contains(self.id(node));
                    if in_sync != (self.setup.replicas - view.lines().filter(declines).count()).to_string() {
                        return Ok(Some(format!("node {node} has {in_sync} replicas in sync")));
                    }
                }
            } else if info(&mut client, "replication", "master_link_status")? == "down" {
                return Ok(Some(format!("node {node} does not follow")));
            }
        }
        if primaries != self.setup.primaries {
            return Ok(Some(format!("{primaries} primaries")));
        }
        Ok(None)
    }

    /// Returns the last lines of every node's log.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for (number, node) in self.nodes.iter().enumerate() {
            let log = node.server.as_ref().map_or("(killed)".to_owned(), Server::log);
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(25)..].join("\n");
            text.push_str(&format!(
                "--- node {number} {} {}\n{last}\n",
                node.address, node.id
            ));
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Dropping a server sends SIGKILL, so frozen nodes need not be resumed first.
        for node in &mut self.nodes {
            node.server = None;
        }
    }
}

/// Returns the slot of `key`, which is the CRC-16/XMODEM of its hash tag, or of the whole key, modulo 16384.
pub fn slot_of(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        let close = rest.iter().position(|byte| *byte == b'}')?;
        (close > 0).then(|| &rest[..close])
    });
    let mut crc = 0u16;
    for byte in tag.unwrap_or(key) {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
        }
    }
    crc % SLOTS
}

/// Returns a hash tag for each slot. The table is built once.
pub fn tags() -> &'static [String] {
    static TAGS: OnceLock<Vec<String>> = OnceLock::new();
    TAGS.get_or_init(|| {
        let mut tags = vec![String::new(); usize::from(SLOTS)];
        let mut left = tags.len();
        let mut numbers = 0u64..;
        while left > 0
            && let Some(number) = numbers.next()
        {
            let tag = format!("{number:x}");
            let place = &mut tags[usize::from(slot_of(tag.as_bytes()))];
            if place.is_empty() {
                *place = tag;
                left -= 1;
            }
        }
        tags
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_of_keys_and_tags_of_slots() {
        // The specification's example: CRC-16 of 123456789 is 0x31c3.
        assert_eq!(slot_of(b"123456789"), 0x31c3 % SLOTS);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"a{foo}{b}"), 12182);
        assert_ne!(slot_of(b"{}{foo}"), 12182);
        let tags = tags();
        assert_eq!(tags.len(), usize::from(SLOTS));
        for slot in [0, 5460, 16383] {
            assert_eq!(slot_of(tags[usize::from(slot)].as_bytes()), slot);
        }
    }
}
