//! Questions to single nodes, and waits for all nodes.
//!
//! A cluster derefs to the slice of its nodes, so `cluster[0].text(&["PING"])` asks the first node. Unlike
//! [`Cluster::ask`], a node's methods wait long for a reply and never repeat a command.

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::{Cluster, Node};
use crate::client::Client;
use crate::reply::Reply;
use crate::server::Server;
use crate::wait::wait_until;

impl Deref for Cluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl Cluster {
    /// Waits until `condition` returns `true` for every running node.
    ///
    /// # Errors
    /// Fails if the wait times out. The error includes the node's log.
    pub fn wait_for_all(
        &self,
        what: &str,
        mut condition: impl FnMut(&mut Client) -> Result<bool>,
    ) -> Result<()> {
        for node in self.iter().filter(|node| node.server.is_some()) {
            let mut client = node.connect()?;
            wait_until(what, || condition(&mut client)).with_context(|| node.log())?;
        }
        Ok(())
    }

    /// Waits until all running nodes report `cluster_state:ok`.
    ///
    /// # Errors
    /// Fails if the wait times out.
    pub fn wait_until_ok(&self) -> Result<()> {
        self.wait_for_all("the cluster serves", |client| {
            Ok(client.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok"))
        })
    }
}

impl Node {
    /// Returns the node's ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the cluster bus port.
    pub fn bus_port(&self) -> u16 {
        self.place.bus
    }

    /// Returns the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the last lines of the log, or nothing if the node was killed.
    pub fn log(&self) -> String {
        self.server.as_ref().map(Server::log).unwrap_or_default()
    }

    /// Returns the server process.
    ///
    /// # Errors
    /// Fails if the node was killed.
    pub fn server(&self) -> Result<&Server> {
        self.server.as_ref().context("the node was killed")
    }

    /// Opens a connection from the node's host.
    ///
    /// # Errors
    /// Fails if the node is down.
    pub fn connect(&self) -> Result<Client> {
        (self.connect)(self.server()?.address()).with_context(|| self.log())
    }

    /// Runs a command on a new connection. An error reply is returned as `Ok`.
    ///
    /// # Errors
    /// Fails if the node does not reply.
    pub fn call(&self, words: &[&str]) -> Result<Reply> {
        let reply = self.connect()?.call(words);
        reply.with_context(|| format!("{words:?}: {}", self.log()))
    }

    /// Runs a command on a new connection, and returns the reply as text.
    ///
    /// # Errors
    /// Fails if the reply is an error or is not text.
    pub fn text(&self, words: &[&str]) -> Result<String> {
        self.connect()?.text(words).with_context(|| self.log())
    }

    /// Runs a command line on a new connection.
    ///
    /// # Errors
    /// Fails unless the reply is OK.
    pub fn ok(&self, line: &str) -> Result<()> {
        let reply = self.connect()?.command(line)?;
        ensure!(reply.text() == Some("OK"), "{line}: {reply:?}\n{}", self.log());
        Ok(())
    }

    /// Returns a field of CLUSTER INFO, or an empty string if it is missing.
    ///
    /// # Errors
    /// Fails if the node does not reply.
    pub fn field(&self, name: &str) -> Result<String> {
        let text = self.text(&["CLUSTER", "INFO"])?;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        Ok(value.unwrap_or_default().to_owned())
    }

    /// Returns the command that introduces this node to another.
    pub fn meet_command(&self) -> String {
        format!(
            "CLUSTER MEET {} {} {}",
            self.address.ip(),
            self.address.port(),
            self.place.bus
        )
    }

    /// Sends one CLUSTER MEET for `other`, which may belong to another [`Cluster`].
    ///
    /// # Errors
    /// Fails if the command is refused.
    pub fn meet(&self, other: &Node) -> Result<()> {
        self.ok(&other.meet_command())
    }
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
