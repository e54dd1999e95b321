//! Starts cluster nodes on the loopback interface. The nodes form one cluster, but own no slots until a test assigns
//! some. Tests use them for cluster-wide state that does not depend on slot ownership.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::client::Client;
use crate::ports::free_cluster_ports;
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::wait::wait_until;

/// A node whose files and bus port survive restarts.
pub struct Node {
    dir: TempDir,
    bus_port: u16,
    directives: Vec<(String, String)>,
    server: Option<Server>,
}

impl Node {
    /// Starts a node with the given directives, not yet joined to others.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn start(directives: &[(&str, &str)]) -> Result<Node> {
        let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let mut node = Node {
            dir: tempfile::Builder::new().prefix("holdfast-node-").tempdir()?,
            bus_port: free_cluster_ports()?.1,
            directives: directives.iter().map(own).collect(),
            server: None,
        };
        node.restart()?;
        Ok(node)
    }

    /// Adds a directive that takes effect at the next start.
    pub fn set(&mut self, name: &str, value: &str) {
        self.directives.push((name.to_owned(), value.to_owned()));
    }

    /// Restarts the node on a new client port.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn restart(&mut self) -> Result<()> {
        self.kill();
        let mut options = Options::new()
            .dir(self.dir.path())
            .directive("cluster-enabled", "yes")
            .directive("cluster-port", &self.bus_port.to_string());
        for (name, value) in &self.directives {
            options = options.directive(name, value);
        }
        self.server = Some(Server::start(Role::Subject, &options)?);
        Ok(())
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self) {
        self.server = None;
    }

    /// Shuts the node down gracefully.
    ///
    /// # Errors
    /// Fails if the node does not exit.
    pub fn end(&mut self) -> Result<()> {
        self.server.take().map_or(Ok(()), Server::terminate)
    }

    /// Returns the server process.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn server(&self) -> Result<&Server> {
        self.server.as_ref().context("the node is dead")
    }

    /// Returns the data directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the address for clients.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn address(&self) -> Result<SocketAddr> {
        Ok(self.server()?.address())
    }

    /// Returns the cluster bus port.
    pub fn bus_port(&self) -> u16 {
        self.bus_port
    }

    /// Opens a new connection.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn connect(&self) -> Result<Client> {
        self.server()?.connect()
    }

    /// Runs a command on a new connection.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn call(&self, words: &[&str]) -> Result<Reply> {
        self.connect()?
            .call(words)
            .with_context(|| format!("{words:?}: {}", self.log()))
    }

    /// Runs a command on a new connection and returns the reply as text.
    ///
    /// # Errors
    /// Fails if the reply is an error or is not text.
    pub fn text(&self, words: &[&str]) -> Result<String> {
        self.connect()?.text(words).with_context(|| self.log())
    }

    /// Returns the node's log so far.
    pub fn log(&self) -> String {
        self.server.as_ref().map(Server::log).unwrap_or_default()
    }
}

/// Starts `count` nodes and joins them with CLUSTER MEET.
///
/// # Errors
/// Fails if the nodes do not form one cluster.
pub fn start(count: usize, directives: &[(&str, &str)]) -> Result<Vec<Node>> {
    let nodes: Vec<Node> = (0..count)
        .map(|_| Node::start(directives))
        .collect::<Result<_>>()?;
    let (first, others) = nodes.split_first().context("no node")?;
    for node in others {
        meet(first, node)?;
    }
    wait_until("all nodes know each other", || {
        for node in &nodes {
            if node.text(&["CLUSTER", "NODES"])?.lines().count() != count {
                return Ok(false);
            }
        }
        Ok(true)
    })?;
    Ok(nodes)
}

/// Starts a cluster of `2 + more` nodes. The first node is a primary that owns all slots. The second is its replica,
/// already synchronized.
///
/// # Errors
/// Fails if the nodes do not form one cluster.
pub fn one_shard(more: usize) -> Result<Vec<Node>> {
    let nodes = start(2 + more, &[("repl-diskless-sync-delay", "0")])?;
    nodes[0].text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    let primary = nodes[0].text(&["CLUSTER", "MYID"])?;
    nodes[1].text(&["CLUSTER", "REPLICATE", &primary])?;
    wait_until("the cluster serves", || {
        Ok(nodes[0]
            .text(&["SET", "a", "1"])
            .is_ok_and(|response| response == "OK"))
    })?;
    wait_until("the replica has the data", || {
        Ok(nodes[1].call(&["DBSIZE"])? == Reply::Integer(1))
    })?;
    Ok(nodes)
}

/// Introduces `other` to `first` with CLUSTER MEET.
///
/// # Errors
/// Fails if the command is rejected.
pub fn meet(first: &Node, other: &Node) -> Result<()> {
    let address = other.address()?;
    let (ip, port) = (address.ip().to_string(), address.port().to_string());
    let bus_port = other.bus_port().to_string();
    let answer = first.text(&["CLUSTER", "MEET", &ip, &port, &bus_port])?;
    ensure!(answer == "OK", "CLUSTER MEET: {answer}");
    Ok(())
}

/// Returns `true` if all `nodes` have committed the same Raft log, and their CLUSTER INFO has each of `lines`.
///
/// # Errors
/// Fails if a node is down.
pub fn have_settled(nodes: &[Node], lines: &[&str]) -> Result<bool> {
    let mut indexes = Vec::new();
    for node in nodes {
        let info = node.text(&["CLUSTER", "INFO"])?;
        if !lines
            .iter()
            .all(|wanted| info.lines().any(|line| line == *wanted))
        {
            return Ok(false);
        }
        let fields = info.lines().filter_map(|line| line.split_once(':'));
        let fields =
            fields.filter(|(name, _)| matches!(*name, "cluster_raft_committed" | "cluster_raft_last_index"));
        indexes.extend(fields.map(|(_, index)| index.to_owned()));
    }
    Ok(indexes.windows(2).all(|pair| pair[0] == pair[1]))
}
