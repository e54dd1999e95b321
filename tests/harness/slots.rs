//! Small clusters for slot migration tests. Provides nodes that restart at the same address, a client that follows
//! redirects, writers that verify each key, and a relay that can disconnect a node.

pub mod relay;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::client::Client;
use crate::ports::free_cluster_ports;
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::wait::{wait_until, wait_within};

/// How long a client retries before it gives up.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// A node and the settings needed to restart it.
pub struct Node {
    /// The server process, or `None` while the node is down.
    pub server: Option<Server>,
    options: Options,
    /// The address for clients.
    pub address: SocketAddr,
    bus: u16,
    /// The node ID.
    pub id: String,
}

impl Node {
    /// Returns the server process.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn server(&self) -> Result<&Server> {
        self.server.as_ref().context("the node is down")
    }

    /// Opens a connection to the node.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn connect(&self) -> Result<Client> {
        self.server()?.connect()
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        self.server = None;
    }

    /// Restarts the node with the same files and address.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn restart(&mut self) -> Result<()> {
        self.server = Some(Server::start(Role::Subject, &self.options)?);
        Ok(())
    }
}

/// Nodes of one cluster.
pub struct Nodes {
    /// The nodes. Initially, the first node owns all slots.
    pub nodes: Vec<Node>,
    dirs: TempDir,
}

impl Nodes {
    /// Starts a cluster of `primaries` nodes, each with `directives`. The first node owns all slots.
    ///
    /// # Errors
    /// Fails if the cluster does not form. The error includes a log.
    pub fn start(primaries: usize, directives: &[(&str, &str)]) -> Result<Self> {
        let dirs = tempfile::tempdir()?;
        let mut nodes = Vec::new();
        for n in 0..primaries {
            let own: Vec<(String, String)> = Vec::new();
            nodes.push(node(dirs.path().join(n.to_string()), directives, &own)?);
        }
        let cluster = Self { nodes, dirs };
        cluster.meet()?;
        let reply = cluster.nodes[0]
            .connect()?
            .command("CLUSTER ADDSLOTSRANGE 0 16383")?;
        ensure!(reply.text() == Some("OK"), "ADDSLOTSRANGE: {reply:?}");
        cluster.wait_until_ok()?;
        Ok(cluster)
    }

    /// Starts a new node and joins it to the cluster. `own` holds directives for this node only.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn add(&mut self, directives: &[(&str, &str)], own: &[(String, String)]) -> Result<usize> {
        let dir = self.dirs.path().join(self.nodes.len().to_string());
        self.nodes.push(node(dir, directives, own)?);
        self.meet()?;
        Ok(self.nodes.len() - 1)
    }

    /// Adds a node that the other nodes reach through `relay`.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn add_behind_relay(&mut self, relay: &relay::Relay, own: &[(String, String)]) -> Result<usize> {
        let dir = self.dirs.path().join(self.nodes.len().to_string());
        let node = node(dir, &[], own)?;
        relay.set_target(node.server()?.address());
        self.nodes.push(node);
        self.meet()?;
        Ok(self.nodes.len() - 1)
    }

    fn meet(&self) -> Result<()> {
        let mut first = self.nodes[0].connect()?;
        for node in &self.nodes[1..] {
            let (ip, port, bus) = (
                node.server()?.address().ip(),
                node.server()?.address().port(),
                node.bus,
            );
            let known = first.text(&["CLUSTER", "NODES"])?;
            if known.contains(&node.id) {
                continue;
            }
            let reply = first.command(&format!("CLUSTER MEET {ip} {port} {bus}"))?;
            ensure!(
                reply.text() == Some("OK"),
                "MEET: {reply:?}\n{}",
                node.server()?.log()
            );
        }
        self.wait_for_all(&format!("all know {} nodes", self.nodes.len()), |client| {
            Ok(client.text(&["CLUSTER", "NODES"])?.lines().count() == self.nodes.len())
        })
    }

    /// Waits until `condition` returns `true` for every running node.
    ///
    /// # Errors
    /// Fails if the wait times out.
    pub fn wait_for_all(
        &self,
        what: &str,
        mut condition: impl FnMut(&mut Client) -> Result<bool>,
    ) -> Result<()> {
        for node in self.nodes.iter().filter(|node| node.server.is_some()) {
            let mut client = node.connect()?;
            wait_until(what, || condition(&mut client))
                .with_context(|| node.server().map_or(String::new(), Server::log))?;
        }
        Ok(())
    }

    /// Waits until all nodes report `cluster_state:ok`.
    ///
    /// # Errors
    /// Fails if the wait times out.
    pub fn wait_until_ok(&self) -> Result<()> {
        self.wait_for_all("the cluster is healthy", |client| {
            Ok(client.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok"))
        })
    }

    /// Makes one node a replica of another and waits until it can be promoted.
    ///
    /// # Errors
    /// Fails if replication does not start.
    pub fn replicate(&self, replica: usize, primary: usize) -> Result<()> {
        let mut client = self.nodes[replica].connect()?;
        let reply = client.call(&["CLUSTER", "REPLICATE", &self.nodes[primary].id])?;
        ensure!(reply.text() == Some("OK"), "REPLICATE: {reply:?}");
        crate::replication::wait_for_link(self.nodes[replica].server()?)
    }

    /// Starts migrating slots `first..=last` and returns the migration's name.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn migrate(&self, from: usize, to: usize, first: u16, last: u16) -> Result<String> {
        let mut client = self.nodes[from].connect()?;
        let (first, last) = (first.to_string(), last.to_string());
        let words = [
            "CLUSTER",
            "MIGRATESLOTS",
            "SLOTSRANGE",
            &first,
            &last,
            "NODE",
            &self.nodes[to].id,
        ];
        let mut asked_before = false;
        wait_until("the slot migration starts", || {
            let reply = client.call(&words)?;
            let says = |end: &[u8]| matches!(&reply, Reply::Error(text) if text.ends_with(end));
            // Retry on this error, because the source may not have learned yet that it owns the slots.
            let too_early = says(b"is not owned by the source of the migration");
            // The request may have been committed even if the node timed out waiting for the Raft majority.
            let open = says(b"the cluster's majority did not answer");
            let begun = asked_before && says(b"being migrated already");
            asked_before |= open;
            ensure!(
                too_early || open || begun || reply.text() == Some("OK"),
                "MIGRATESLOTS: {reply:?}"
            );
            Ok(!too_early && !open)
        })?;
        let newest = rows(&mut client)?
            .into_iter()
            .next()
            .context("no migration is listed")?;
        Ok(newest["name"].clone())
    }

    /// Returns a node's status for a migration, or `None` if the node does not list it.
    ///
    /// # Errors
    /// Fails if the node does not reply.
    pub fn migration(&self, node: usize, name: &str) -> Result<Option<BTreeMap<String, String>>> {
        migration(&mut self.nodes[node].connect()?, name)
    }

    /// Waits until a migration ends and returns its final state.
    ///
    /// # Errors
    /// Fails if the wait times out.
    pub fn wait_for_end(&self, node: usize, name: &str) -> Result<String> {
        let server = self.nodes[node].server()?;
        let mut client = server.connect()?;
        let mut last = String::new();
        wait_within(RETRY_TIMEOUT * 2, "the migration ends", || {
            let row = migration(&mut client, name)?.context("it is forgotten")?;
            last = format!("{row:?}");
            Ok(has_ended(&row).then(|| row["state"].clone()))
        })
        .with_context(|| format!("{last}\n{}", server.log()))
    }

    /// Waits until a node that gave up its slots has deleted all their keys.
    ///
    /// # Errors
    /// Fails if keys remain after the timeout.
    pub fn wait_until_empty(&self, node: usize) -> Result<()> {
        let mut client = self.nodes[node].connect()?;
        wait_until("the keys are gone", || {
            Ok(client.command("DBSIZE")? == Reply::Integer(0))
        })
        .with_context(|| self.nodes[node].server().map_or(String::new(), Server::log))
    }

    /// Creates a cluster client.
    pub fn client(&self) -> crate::cluster::client::Routed {
        let seeds = self.nodes.iter().map(|node| node.address).collect();
        crate::cluster::client::Routed::new(std::sync::Arc::new(Client::connect), seeds, RETRY_TIMEOUT)
    }
}

fn node(dir: PathBuf, directives: &[(&str, &str)], own: &[(String, String)]) -> Result<Node> {
    std::fs::create_dir_all(&dir)?;
    let (port, bus) = free_cluster_ports()?;
    let mut options = Options::new()
        .dir(&dir)
        .port(port)
        .directive("cluster-enabled", "yes")
        .directive("cluster-announce-ip", "127.0.0.1")
        .directive("cluster-port", &bus.to_string());
    for (name, value) in directives {
        options = options.directive(name, value);
    }
    let mut announced = port;
    for (name, value) in own {
        options = options.directive(name, value);
        if name == "cluster-announce-port" {
            announced = value.parse()?;
        }
    }
    let server = Server::start(Role::Subject, &options)?;
    let id = server.connect()?.text(&["CLUSTER", "MYID"])?;
    Ok(Node {
        server: Some(server),
        options,
        address: SocketAddr::from((Ipv4Addr::LOCALHOST, announced)),
        bus,
        id,
    })
}

/// Returns the rows of CLUSTER GETSLOTMIGRATIONS.
///
/// # Errors
/// Fails if the reply is missing or malformed.
pub fn rows(client: &mut Client) -> Result<Vec<BTreeMap<String, String>>> {
    let reply = client.command("CLUSTER GETSLOTMIGRATIONS")?;
    fields(&reply)
}

/// Returns a node's status for a migration, or `None` if the node does not list it.
fn migration(client: &mut Client, name: &str) -> Result<Option<BTreeMap<String, String>>> {
    Ok(rows(client)?.into_iter().find(|row| row["name"] == name))
}

/// Returns `true` if an entry of CLUSTER GETSLOTMIGRATIONS describes a migration that has ended.
fn has_ended(row: &BTreeMap<String, String>) -> bool {
    matches!(row["state"].as_str(), "success" | "failed" | "cancelled")
}

/// Parses a reply as rows of name-value pairs.
///
/// # Errors
/// Fails if the reply has another format.
pub fn fields(reply: &Reply) -> Result<Vec<BTreeMap<String, String>>> {
    let rows = reply.elements().with_context(|| format!("{reply:?}"))?;
    rows.iter()
        .map(|row| {
            let words = row.elements().context("a row")?;
            ensure!(words.len() % 2 == 0, "{row:?}");
            Ok(words
                .chunks_exact(2)
                .map(|pair| {
                    let value = match pair[1] {
                        Reply::Integer(n) => n.to_string(),
                        other => other.text().unwrap_or_default().to_owned(),
                    };
                    (pair[0].text().unwrap_or_default().to_owned(), value)
                })
                .collect())
        })
        .collect()
}
