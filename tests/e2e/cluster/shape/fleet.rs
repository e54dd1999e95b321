//! Nodes with a password that find each other through seeds, and a client that writes to all slots meanwhile.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::client::Routed;
use holdfast_tests::cluster::slot_of;
use holdfast_tests::ports::free_cluster_ports;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_until};
use serde_json::Value;
use tempfile::TempDir;

pub const PASSWORD: &str = "shape-secret";
const INITIAL_KEYS: usize = 3000;
/// Time between two writes, which leaves the CPU to the servers.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

pub struct Fleet {
    pub servers: Vec<Option<Server>>,
    pub ids: Vec<String>,
    pub options: Options,
    ports: Vec<(u16, u16)>,
    dir: TempDir,
}

impl Fleet {
    /// Forms shards with one replica each. Node `n` is in zone `n % 3`.
    pub fn start(shards: usize, directives: &[(&str, &str)]) -> Result<Self> {
        let ports: Vec<_> = (0..12).map(|_| free_cluster_ports()).collect::<Result<_>>()?;
        let seeds: Vec<_> = ports[..3]
            .iter()
            .map(|(_, bus)| format!("127.0.0.1:{}", bus - 10_000))
            .collect();
        let mut options = Options::new()
            .threads(1)
            .directive("cluster-enabled", "yes")
            .directive("cluster-seeds", &seeds.join(","))
            .directive("cluster-initial-primaries", &shards.to_string())
            .directive("cluster-replicas-per-primary", "1")
            .directive("cluster-failover-time", "3000")
            .directive("cluster-heal-delay", "3600000")
            .directive("repl-diskless-sync-delay", "0")
            .directive("requirepass", PASSWORD)
            .directive("masterauth", PASSWORD);
        for (name, value) in directives {
            options = options.directive(name, value);
        }
        let mut fleet = Self {
            servers: ports.iter().map(|_| None).collect(),
            ids: vec![String::new(); ports.len()],
            options,
            ports,
            dir: tempfile::tempdir()?,
        };
        fleet.launch(0..2 * shards)?;
        fleet.wait_for_shape(shards, 2 * shards)?;
        Ok(fleet)
    }

    /// Starts nodes with the files that they have.
    pub fn launch(&mut self, nodes: impl IntoIterator<Item = usize>) -> Result<()> {
        for node in nodes {
            let ((port, bus), dir) = (self.ports[node], self.dir.path().join(node.to_string()));
            std::fs::create_dir_all(&dir)?;
            let options = self
                .options
                .clone()
                .dir(&dir)
                .port(port)
                .directive("cluster-port", &bus.to_string())
                .directive("availability-zone", &format!("zone-{}", node % 3))
                .directive("cluster-host-id", &format!("host-{}", node % 3));
            self.servers[node] = Some(Server::start(Role::Subject, &options)?);
            self.ids[node] = self.text(node, "CLUSTER MYID")?;
        }
        Ok(())
    }

    pub fn erase(&self, node: usize) -> Result<()> {
        Ok(std::fs::remove_dir_all(self.dir.path().join(node.to_string()))?)
    }

    pub fn meet(&self, from: usize, node: usize) -> Result<String> {
        let (port, bus) = self.ports[node];
        self.text(from, &format!("CLUSTER MEET 127.0.0.1 {port} {bus}"))
    }

    pub fn server(&self, node: usize) -> Result<&Server> {
        self.servers[node].as_ref().context("the node is down")
    }

    /// Returns the text of a reply or of an error.
    pub fn text(&self, node: usize, line: &str) -> Result<String> {
        let (Reply::Simple(bytes) | Reply::Bulk(bytes) | Reply::Error(bytes)) =
            connect(self.server(node)?.address())?.command(line)?
        else {
            anyhow::bail!("{line} did not return text");
        };
        Ok(String::from_utf8(bytes)?)
    }

    /// Sends a command to the first running node until the reply contains `expected`. On a busy machine, a node can miss
    /// a survey, which causes another reply.
    pub fn expect(&self, line: &str, expected: &str) -> Result<String> {
        let node = self
            .servers
            .iter()
            .position(Option::is_some)
            .context("all nodes are down")?;
        let mut reply = String::new();
        let waited = wait_until(line, || {
            reply = self.text(node, line)?;
            Ok(reply.contains(expected))
        });
        waited
            .with_context(|| format!("expected {expected} in {reply}"))
            .map(|()| reply)
    }

    pub fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.expect(line, "\"steps\"")?)?)
    }

    pub fn wait_for_status(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut status = Value::Null;
        let waited = wait_until(what, || {
            status = self.json("CLUSTER STATUS")?;
            Ok(holds(&status))
        });
        waited
            .with_context(|| format!("{status}\n{}", self.steps()))
            .map(|()| status)
    }

    /// Waits until nothing remains to do, and each shard has one replica in sync.
    pub fn wait_for_shape(&self, shards: usize, nodes: usize) -> Result<Value> {
        let first = self
            .servers
            .iter()
            .position(Option::is_some)
            .context("all nodes are down")?;
        let lines = [
            format!("cluster_size:{shards}\r"),
            format!("cluster_known_nodes:{nodes}\r"),
        ];
        wait_until("the cluster has its size", || {
            let info = self.text(first, "CLUSTER INFO")?;
            Ok(lines.iter().all(|line| info.contains(line)))
        })
        .with_context(|| format!("{:?}\n{}", self.text(first, "CLUSTER STATUS"), self.steps()))?;
        self.wait_for_status("the cluster has its shape", |status| {
            (status["state"] == "steady" || status["state"] == "off")
                && list(&status["shards"])
                    .iter()
                    .map(|shard| list(&shard["replicas"]).len())
                    .eq(vec![1; shards])
                && list(&status["nodes"])
                    .iter()
                    .map(|node| node["in_sync"] == true)
                    .eq(vec![true; nodes])
        })
    }

    /// Returns the steps that the running nodes have logged.
    pub fn steps(&self) -> String {
        let logs: String = self
            .servers
            .iter()
            .flatten()
            .map(|server| server.log() + "\n")
            .collect();
        logs.split_inclusive('\n')
            .filter(|line| line.contains("Cluster shape:"))
            .collect()
    }

    pub fn node_of(&self, id: &Value) -> Result<usize> {
        self.ids
            .iter()
            .position(|known| id == known)
            .context("unknown ID")
    }

    fn client(&self) -> Routed {
        Routed::new(
            Arc::new(connect),
            self.servers.iter().flatten().map(Server::address).collect(),
            WAIT_TIMEOUT,
        )
    }

    /// Offers a command for each number to one node after another, in pipelines, until a node accepts it.
    fn send_to_owners(
        &self,
        mut numbers: Vec<usize>,
        command: fn(usize) -> Vec<String>,
    ) -> Result<Vec<(usize, Reply)>> {
        let (mut accepted, mut servers) = (Vec::new(), self.servers.iter().flatten().cycle());
        wait_until("all commands are accepted", || {
            let commands: Vec<_> = numbers.iter().copied().map(command).collect();
            let replies =
                connect(servers.next().context("all nodes are down")?.address())?.pipeline(&commands)?;
            for (number, reply) in std::mem::take(&mut numbers).into_iter().zip(replies) {
                match reply.is_error() {
                    true => numbers.push(number),
                    false => accepted.push((number, reply)),
                }
            }
            Ok(numbers.is_empty())
        })?;
        Ok(accepted)
    }

    /// Fills the cluster, and keeps writing until [`Writes::verify`].
    pub fn write(&self) -> Result<Writes> {
        let mut client = self.client();
        let mut set = move |number: usize| {
            let key = number.to_string();
            client
                .call(slot_of(key.as_bytes()), &["SET", &key, &value(number)])
                .is_ok_and(|reply| reply == Reply::ok())
        };
        self.send_to_owners((0..INITIAL_KEYS).collect(), |number| {
            vec!["SET".to_owned(), number.to_string(), value(number)]
        })?;
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let numbers = (INITIAL_KEYS..)
                .take_while(|_| stopped.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Timeout));
            numbers.filter(|number| set(*number)).collect()
        });
        Ok(Writes { stop, thread })
    }
}

pub struct Writes {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Vec<usize>>,
}

impl Writes {
    /// Stops writing, and checks that the cluster has every acknowledged write.
    pub fn verify(self, fleet: &Fleet) -> Result<()> {
        drop(self.stop);
        let acknowledged = self.thread.join().ok().context("the writer panicked")?;
        ensure!(!acknowledged.is_empty(), "no write was acknowledged");
        let numbers = (0..INITIAL_KEYS).chain(acknowledged).collect();
        for (number, reply) in
            fleet.send_to_owners(numbers, |number| vec!["GET".to_owned(), number.to_string()])?
        {
            ensure!(
                reply.text() == Some(&value(number)),
                "write {number} is lost\n{}",
                fleet.steps()
            );
        }
        Ok(())
    }
}

/// The later values are small, so that they do not unbalance the shards.
fn value(number: usize) -> String {
    let width = if number < INITIAL_KEYS { 1000 } else { 1 };
    format!("{number:width$}")
}

pub fn connect(address: SocketAddr) -> Result<Client> {
    let mut client = Client::connect(address)?;
    client.call(&["AUTH", PASSWORD])?;
    Ok(client)
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
