//! Starts the small clusters of Holdfast nodes that many tests need, and adds and restarts their nodes.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Cluster, Formation, NodeLocation, Setup};
use crate::ports::free_port;
use crate::replication::wait_for_link;
use crate::reply::Reply;
use crate::server::{Binary, Role, Server};
use crate::wait::wait_until;

impl Cluster {
    /// Starts one node. Its ID is empty if `directives` make it refuse CLUSTER MYID, for example with a password.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn single(directives: &[(&str, &str)]) -> Result<Cluster> {
        let mut cluster = Cluster::without_nodes(Setup::nodes(1, Formation::Apart, &[]))?;
        let node = cluster.start_new_node(directives)?;
        let _refused = cluster.update_id(node);
        Ok(cluster)
    }

    /// Starts `count` nodes without slots, and waits until each knows all others.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn without_slots(count: usize, directives: &[(&str, &str)]) -> Result<Cluster> {
        let cluster = Cluster::start(Setup::nodes(count, Formation::Met, directives))?;
        cluster.wait_until_all_met().map(|()| cluster)
    }

    /// Starts `count` primaries, of which the first owns all slots.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn one_owner(count: usize, directives: &[(&str, &str)]) -> Result<Cluster> {
        let cluster = Cluster::without_slots(count, directives)?;
        cluster[0].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
        cluster.wait_until_ok().map(|()| cluster)
    }

    /// Starts a primary with all slots, its replica, and `spares` empty nodes. The key `a` has the value 1.
    ///
    /// # Errors
    /// Fails if the cluster does not form.
    pub fn one_shard(spares: usize) -> Result<Cluster> {
        let cluster = Cluster::start(Setup::one_shard(spares, &[]))?;
        cluster.client().run(&["SET", "a", "1"])?;
        wait_until("the replica has the data", || {
            Ok(cluster[1].call(&["DBSIZE"])? == Reply::Integer(1))
        })?;
        Ok(cluster)
    }

    /// Introduces a node from [`Cluster::add_node`] to the first node, and waits until all nodes know each other.
    ///
    /// # Errors
    /// Fails if the node does not join.
    pub fn join(&self, node: usize) -> Result<()> {
        self[0].meet(&self[node])?;
        self.wait_until_all_met()
    }

    /// Makes a member of the cluster a replica, and waits until its link is up.
    ///
    /// # Errors
    /// Fails if replication does not start.
    pub fn replicate_and_wait(&self, replica: usize, primary: usize) -> Result<()> {
        self.replicate(replica, primary)?;
        wait_for_link(self.server(replica)?)
    }

    /// Runs `holdfast fork-cluster` on the data directories of nodes that do not run.
    ///
    /// # Errors
    /// Fails if the tool fails. The error includes its output.
    pub fn fork(&self, name: &str, nodes: &[usize]) -> Result<()> {
        let mut directives = self.setup.directives.iter();
        let key_file = directives.rfind(|(name, _)| name == "encryption-key-file");
        let output = Command::new(Binary::find(Role::Subject)?.path())
            .args(["fork-cluster", "--name", name])
            .args(
                key_file
                    .into_iter()
                    .flat_map(|(_, file)| ["--key-file", file.as_str()]),
            )
            .args(nodes.iter().map(|node| self.data_dir(*node).join("nodes.conf")))
            .output()?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// Hands a node's process to the caller, which ends it. The node then counts as killed.
    ///
    /// # Errors
    /// Fails if the node was killed.
    pub fn take_server(&mut self, node: usize) -> Result<Server> {
        self.nodes[node].server.take().context("the node was killed")
    }

    /// Shuts a node down with SIGTERM, and waits until it has exited.
    ///
    /// # Errors
    /// Fails if the node was killed or does not exit.
    pub fn terminate(&mut self, node: usize) -> Result<()> {
        self.take_server(node)?.terminate()
    }

    /// Kills a node if it runs, and starts it with its files and bus port, but with a new port for clients.
    ///
    /// # Errors
    /// Fails if the node does not start.
    pub fn restart_on_new_port(&mut self, node: usize) -> Result<()> {
        self.kill(node);
        let port = free_port()?;
        self.start_at(
            node,
            NodeLocation {
                port,
                ..self.place(node)
            },
        )
    }

    fn wait_until_all_met(&self) -> Result<()> {
        self.wait_for_all("all nodes know each other", |client| {
            Ok(client.text(&["CLUSTER", "NODES"])?.lines().count() == self.count())
        })
    }
}
