//! Starts, signals and stops the demo's nodes. Each is an ordinary server process with a directory of its own.
//!
//! Must not know: the prompt, the balancer.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::client::{self, Info};
use super::sandbox::Sandbox;
use super::{Result, report};

pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A failover needs a majority of the nodes, so the smallest cluster that survives a loss has three.
const MIN_NODES_FOR_FAILOVER: u16 = 3;
/// Number of port sets that all demos on a machine share.
const PORT_SETS: u16 = 400;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after SIGTERM until a node is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Number of lines of a node's log that an error shows.
const LOG_TAIL_LINES: usize = 10;
const LOG_FILE: &str = "server.log";

/// The directives of every node.
const DIRECTIVES: &str = "\
    --bind 127.0.0.1 --cluster-enabled yes --appendonly yes --shutdown-on-sigterm failover --repl-diskless-sync-delay 0 \
    --backup-interval 3600 --backup-keep 2 --backup-log-interval 1";

pub struct Nodes {
    pub sandbox: Sandbox,
    pub replicas: u16,
    nodes: Vec<Node>,
    /// The directives with which the first nodes form the cluster, and with which a removed node joins it again.
    formation: String,
}

pub struct Node {
    pub name: String,
    pub ports: Ports,
    directory: PathBuf,
    /// `None` until the first start.
    process: Option<Child>,
    /// Keeps other demos away from the ports, even while the node is down.
    _reservation: UdpSocket,
}

/// The ports of a node on 127.0.0.1. The bus port is `client` plus 10000.
#[derive(Clone, Copy)]
pub struct Ports {
    pub client: u16,
    pub standalone: u16,
    pub admin: u16,
}

impl Nodes {
    /// Starts the processes of a new cluster.
    pub fn start(shards: u16, replicas: u16) -> Result<Self> {
        let count = match replicas {
            0 => shards,
            _ => (shards * (replicas + 1)).max(MIN_NODES_FOR_FAILOVER),
        };
        let mut nodes = Self {
            sandbox: Sandbox::create()?,
            replicas,
            nodes: Vec::new(),
            formation: String::new(),
        };
        for _ in 0..count {
            nodes.nodes.push(nodes.create()?);
        }
        let seeds = nodes
            .nodes
            .iter()
            .map(Node::address)
            .collect::<Vec<_>>()
            .join(",");
        nodes.formation = format!(
            "--cluster-seeds {seeds} --cluster-initial-primaries {shards} --cluster-replicas-per-primary {replicas} \
             --cluster-shards auto --cluster-rejoin-on-restart yes"
        );
        for node in &mut nodes.nodes {
            node.start(&nodes.sandbox, &nodes.formation)?;
        }
        Ok(nodes)
    }

    pub fn all(&self) -> &[Node] {
        &self.nodes
    }

    pub fn all_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    pub fn named(&mut self, name: &str) -> Result<&mut Node> {
        let index = self.index(name)?;
        Ok(&mut self.nodes[index])
    }

    /// Returns the nodes' `backup-destination`.
    pub fn backups(&self) -> PathBuf {
        backups(&self.sandbox)
    }

    /// Waits until every node is ready, and the first backup makes it possible to undo a FLUSHALL.
    pub async fn wait_until_ready(&mut self) -> Result<()> {
        let mut wait = Wait::new();
        for index in 0..self.nodes.len() {
            while !self.nodes[index].is_ready().await {
                // Any node's failure can keep this one from becoming ready.
                self.nodes.iter_mut().try_for_each(Node::check_started)?;
                wait.pause(&self.nodes[index]).await?;
            }
        }
        Ok(())
    }

    /// Starts an empty node that is not a member of the cluster.
    pub async fn add(&mut self) -> Result<&Node> {
        let mut node = self.create()?;
        node.start(&self.sandbox, "")?;
        node.wait_until_live().await?;
        self.nodes.push(node);
        Ok(self.nodes.last().expect("a node was just added"))
    }

    /// Stops a node with SIGTERM if it runs, and starts it again with its files.
    pub async fn restart(&mut self, name: &str) -> Result<()> {
        let index = self.index(name)?;
        let node = &mut self.nodes[index];
        node.stop().await;
        node.start(&self.sandbox, &self.formation)?;
        node.wait_until_live().await
    }

    fn index(&self, name: &str) -> Result<usize> {
        let index = self.nodes.iter().position(|node| node.name == name);
        let count = self.nodes.len();
        index.ok_or_else(|| format!("There is no node '{name}'. The nodes are node-1 to node-{count}."))
    }

    /// Returns the next node, which has not started yet.
    fn create(&self) -> Result<Node> {
        let name = format!("node-{}", self.nodes.len() + 1);
        let (ports, reservation) = reserve_ports()?;
        Ok(Node {
            directory: self.sandbox.directory().join(&name),
            name,
            ports,
            process: None,
            _reservation: reservation,
        })
    }
}

impl Node {
    /// Returns the address for cluster clients.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports.client)
    }

    /// Returns the process ID, or `None` if the process has ended.
    pub fn pid(&mut self) -> Option<u32> {
        let process = self.process.as_mut()?;
        matches!(process.try_wait(), Ok(None)).then(|| process.id())
    }

    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        let pid = self.pid();
        let pid = pid.ok_or_else(|| format!("{0} is not running. 'restart {0}' starts it.", self.name))?;
        kill(Pid::from_raw(pid.cast_signed()), signal).map_err(|error| error.to_string())
    }

    /// Sends SIGKILL, and waits for the process to end.
    pub fn kill(&mut self) -> Result<()> {
        self.signal(Signal::SIGKILL)?;
        let _status = self.process.as_mut().map(Child::wait);
        Ok(())
    }

    async fn stop(&mut self) {
        let _may_have_ended = self
            .signal(Signal::SIGTERM)
            .and_then(|()| self.signal(Signal::SIGCONT));
        let start = Instant::now();
        while self.pid().is_some() && start.elapsed() < STOP_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let _may_have_ended = self.kill();
    }

    fn start(&mut self, sandbox: &Sandbox, directives: &str) -> Result<()> {
        let process = self.spawn(sandbox, directives);
        self.process = Some(process.map_err(|error| format!("Cannot start {}: {error}", self.name))?);
        Ok(())
    }

    fn spawn(&self, sandbox: &Sandbox, directives: &str) -> io::Result<Child> {
        fs::create_dir_all(&self.directory)?;
        fs::create_dir_all(backups(sandbox))?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.directory.join(LOG_FILE))?;
        sandbox
            .holdfast()
            .args(DIRECTIVES.split_whitespace())
            .args(directives.split_whitespace())
            .args(["--dir", &self.name, "--cluster-host-id", &self.name])
            .args(["--cluster-announce-human-nodename", &self.name])
            .args(["--port", &self.ports.client.to_string()])
            .args(["--standalone-port", &self.ports.standalone.to_string()])
            .args(["--admin-port", &self.ports.admin.to_string()])
            .arg("--backup-destination")
            .arg(backups(sandbox))
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
    }

    async fn is_ready(&self) -> bool {
        let is_archiving = |info: Info| matches!(info.field("backup_log_status"), "ok" | "standby");
        client::probe(self.ports.admin, "/readyz").await.unwrap_or(false)
            && Info::read(self.ports.client, "persistence")
                .await
                .is_ok_and(is_archiving)
    }

    async fn wait_until_live(&mut self) -> Result<()> {
        let mut wait = Wait::new();
        let has_loaded = |info: Info| info.field("loading") == "0";
        while !Info::read(self.ports.client, "persistence")
            .await
            .is_ok_and(has_loaded)
        {
            self.check_started()?;
            wait.pause(self).await?;
        }
        self.check_started()
    }

    fn check_started(&mut self) -> Result<()> {
        match self.pid() {
            Some(_) => Ok(()),
            None => Err(self.failure("did not start")),
        }
    }

    /// Returns an error message with the end of the log, because the log is deleted with the demo.
    fn failure(&self, what: &str) -> String {
        format!(
            "{} {what}. Its log ends with:\n{}",
            self.name,
            log_tail(&self.directory.join(LOG_FILE))
        )
    }
}

/// A wait for starting nodes, with progress lines and a time limit.
struct Wait {
    start: Instant,
    reported_at: Instant,
}

impl Wait {
    fn new() -> Self {
        let start = Instant::now();
        Self {
            start,
            reported_at: start,
        }
    }

    async fn pause(&mut self, node: &Node) -> Result<()> {
        let seconds = self.start.elapsed().as_secs();
        if self.start.elapsed() > START_TIMEOUT {
            return Err(node.failure(&format!("is not ready after {seconds} s")));
        }
        if self.reported_at.elapsed() > PROGRESS_INTERVAL {
            self.reported_at = Instant::now();
            report(&format!("{seconds:4} s  Waiting for {}", node.name));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

fn backups(sandbox: &Sandbox) -> PathBuf {
    sandbox.directory().join("backups")
}

fn log_tail(path: &Path) -> String {
    let log = fs::read(path).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<_> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

/// Finds free ports below the range that the kernel gives to outgoing connections, so that a node can bind them again
/// after a restart. Demos that start at the same time take turns through a UDP socket with the client port's number.
fn reserve_ports() -> Result<(Ports, UdpSocket)> {
    let reserve = |ports: Ports| {
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, ports.client))?;
        for port in [ports.client, ports.client + 10_000, ports.standalone, ports.admin] {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        }
        io::Result::Ok((ports, reservation))
    };
    for number in 1..=PORT_SETS {
        let ports = Ports {
            client: 7100 + number,
            standalone: 7600 + number,
            admin: 9300 + number,
        };
        match reserve(ports) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            outcome => return outcome.map_err(|error| format!("Cannot use port {}: {error}", ports.client)),
        }
    }
    Err(format!(
        "The ports from 7101 to {} are in use. Stop other demos.",
        7100 + PORT_SETS
    ))
}
