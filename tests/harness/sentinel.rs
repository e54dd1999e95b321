//! A production-like deployment in which three real `redis-sentinel` processes monitor a primary and two replicas. A
//! test run repeatedly kills or freezes the primary under write load, then checks that no acknowledged write was lost.
//!
//! Each write is followed by WAIT 1 and counts as acknowledged once a replica has it.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;

use crate::ask::{info, text};
use crate::client::Client;
use crate::ports::free_port;
use crate::reply::Reply;
use crate::server::{self, Binary, Role, tool};
use crate::wait::wait_until;
use crate::writer::{Ledger, Writer, direct};

/// Name under which the sentinels know the primary.
const NAME: &str = "mymaster";

/// A server or sentinel process with its own configuration file. Its port stays the same across restarts.
pub struct Node {
    program: PathBuf,
    extra: Vec<String>,
    port: u16,
    dir: PathBuf,
    child: Option<Child>,
}

impl Node {
    fn new(program: &Path, extra: &[&str], dir: PathBuf, config: &str) -> Result<Node> {
        fs::create_dir_all(&dir)?;
        let port = free_port()?;
        let text = format!("port {port}\nbind 127.0.0.1\ndir {}\n{config}", dir.display());
        fs::write(dir.join("node.conf"), text)?;
        Ok(Node {
            program: program.to_owned(),
            extra: extra.iter().map(|&word| word.to_owned()).collect(),
            port,
            dir,
            child: None,
        })
    }

    /// Starts the process and waits until it replies.
    ///
    /// # Errors
    /// Fails if the process does not reply in time.
    pub fn start(&mut self) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"))?;
        let mut command = Command::new(&self.program);
        command.arg(self.dir.join("node.conf")).args(&self.extra);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn()?);
        wait_until("it answers", || {
            let Ok(mut client) = Client::connect(self.address()) else {
                return Ok(false);
            };
            Ok(!text(&mut client, "PING")?.starts_with("-LOADING"))
        })
        .with_context(|| self.log())
    }

    /// Returns the listening address.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    /// Returns the process's log.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        server::signal(self.child.as_ref().context("it runs")?.id(), signal)
    }

    fn end(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.end();
    }
}

/// How the primary fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The process is killed, then restarted after the failover.
    Kill,
    /// The process is frozen, then resumed after the failover.
    Stop,
}

/// Servers and sentinels.
pub struct Deployment {
    nodes: Vec<Node>,
    sentinels: Vec<Node>,
    _dir: tempfile::TempDir,
}

impl Deployment {
    /// Starts one primary, two replicas and three sentinels, and waits until the sentinels agree on the topology.
    ///
    /// # Errors
    /// Fails if a program is missing or the processes do not discover each other.
    pub fn start(role: Role) -> Result<Deployment> {
        let dir = tempfile::Builder::new().prefix("holdfast-sentinel-").tempdir()?;
        let binary = Binary::find(role)?;
        let mut nodes = Vec::new();
        for n in 0..3 {
            let own = dir.path().join(format!("node{n}"));
            let mut config = "save \"\"\nappendonly no\nrepl-diskless-sync-delay 0\n".to_owned();
            if let Some(primary) = nodes.first().map(Node::address) {
                config += &format!("replicaof 127.0.0.1 {}\n", primary.port());
            }
            let mut node = Node::new(binary.path(), &[], own, &config)?;
            node.start()?;
            nodes.push(node);
        }
        let program = tool("redis-sentinel", "apt-get install redis-sentinel")?;
        let mut sentinels = Vec::new();
        for n in 0..3 {
            let config = format!(
                "sentinel monitor {NAME} 127.0.0.1 {} 2\nsentinel down-after-milliseconds {NAME} 1000\n\
                 sentinel failover-timeout {NAME} 6000\nsentinel parallel-syncs {NAME} 1\n",
                nodes[0].port
            );
            let own = dir.path().join(format!("sentinel{n}"));
            let mut sentinel = Node::new(&program, &["--sentinel"], own, &config)?;
            sentinel.start()?;
            // Shorten Sentinel's polling intervals, because the defaults are meant for wide-area networks.
            Client::connect(sentinel.address())?
                .command("SENTINEL DEBUG INFO-PERIOD 500 PUBLISH-PERIOD 200 ASK-PERIOD 200")?;
            sentinels.push(sentinel);
        }
        let deployment = Deployment {
            nodes,
            sentinels,
            _dir: dir,
        };
        deployment.wait_until_healthy()?;
        Ok(deployment)
    }

    /// Returns the sentinels' addresses.
    pub fn sentinels(&self) -> Vec<SocketAddr> {
        self.sentinels.iter().map(Node::address).collect()
    }

    /// Returns the primary's address according to the sentinels.
    ///
    /// # Errors
    /// Fails if no sentinel reports a primary.
    pub fn primary(&self) -> Result<SocketAddr> {
        ask(&self.sentinels()).context("no sentinel knows a primary")
    }

    /// Waits until every sentinel knows the other sentinels and both replicas, and both replicas replicate from the
    /// primary.
    ///
    /// # Errors
    /// Fails if the wait times out. The error includes the logs.
    pub fn wait_until_healthy(&self) -> Result<()> {
        // Retry on errors. When a sentinel changes a server's role, it closes all of that server's client connections,
        // including the test's.
        wait_until("the deployment is healthy", || {
            Ok(self.is_whole().unwrap_or(false))
        })
        .with_context(|| self.logs())
    }

    fn is_whole(&self) -> Result<bool> {
        let Ok(primary) = self.primary() else {
            return Ok(false);
        };
        for sentinel in self.sentinels() {
            let reply = Client::connect(sentinel)?.command(&format!("SENTINEL MASTER {NAME}"))?;
            let Reply::Array(fields) = reply else {
                return Ok(false);
            };
            let texts: Vec<&str> = fields.iter().map(|f| f.text().unwrap_or_default()).collect();
            let field = |name: &str| texts.chunks(2).find(|pair| pair[0] == name).map(|pair| pair[1]);
            let whole = [
                ("num-slaves", "2"),
                ("num-other-sentinels", "2"),
                ("flags", "master"),
            ];
            if !whole.iter().all(|(name, value)| field(name) == Some(value)) {
                return Ok(false);
            }
        }
        let mut online = 0;
        for node in &self.nodes {
            let Ok(mut client) = Client::connect(node.address()) else {
                return Ok(false);
            };
            if node.address() == primary {
                continue;
            }
            let follows = info(&mut client, "replication", "master_port")? == primary.port().to_string();
            let up = info(&mut client, "replication", "master_link_status")? == "up";
            online += u32::from(follows && up);
        }
        Ok(online == 2)
    }

    /// Kills or freezes the primary, then waits until a new primary accepts writes and the deployment has recovered.
    /// Returns the duration of the write outage.
    ///
    /// # Errors
    /// Fails if no replica takes over or the old primary does not rejoin as a replica.
    pub fn fail_over(&mut self, failure: Failure, writer: &Writer) -> Result<Duration> {
        let old = self.primary()?;
        let failed = self
            .nodes
            .iter()
            .position(|n| n.address() == old)
            .context("it is one of ours")?;
        match failure {
            Failure::Kill => self.nodes[failed].end(),
            Failure::Stop => self.nodes[failed].signal(Signal::SIGSTOP)?,
        }
        let began = Instant::now();
        let sentinels = self.sentinels();
        wait_until("another primary", || {
            Ok(ask(&sentinels).is_some_and(|new| new != old))
        })
        .with_context(|| self.logs())?;
        writer.wait_for(1).with_context(|| self.logs())?;
        let outage = began.elapsed();
        match failure {
            Failure::Kill => self.nodes[failed].start()?,
            Failure::Stop => self.nodes[failed].signal(Signal::SIGCONT)?,
        }
        self.wait_until_healthy()?;
        Ok(outage)
    }

    /// Simulates the loss of the primary's volume. Kills the primary and immediately restarts it with `appendonly yes`
    /// and no data files.
    ///
    /// # Errors
    /// Fails if the primary does not start or the sentinels never contact the replicas.
    pub fn restart_primary_empty(&mut self) -> Result<()> {
        for node in &self.nodes {
            let mut client = Client::connect(node.address())?;
            client.command("SUBSCRIBE __sentinel__:hello")?;
            client.receive().context("a sentinel's hello message")?;
        }
        let address = self.primary()?;
        let primary = self.nodes.iter_mut().find(|node| node.address() == address);
        let primary = primary.context("the primary is one of the nodes")?;
        primary.end();
        primary.extra = vec!["--appendonly".into(), "yes".into()];
        primary.start()
    }

    fn logs(&self) -> String {
        let all = self.nodes.iter().chain(&self.sentinels);
        let last = |text: String| text.lines().rev().take(40).map(str::to_owned).collect::<Vec<_>>();
        all.map(|n| {
            let mut lines = last(n.log());
            lines.reverse();
            format!("--- {}\n{}\n", n.address(), lines.join("\n"))
        })
        .collect()
    }
}

/// Asks the sentinels for the primary, as a client does.
pub fn ask(sentinels: &[SocketAddr]) -> Option<SocketAddr> {
    sentinels.iter().find_map(|sentinel| {
        let mut client = Client::connect(*sentinel).ok()?;
        client.set_timeout(Duration::from_millis(500));
        let reply = client
            .command(&format!("SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"))
            .ok()?;
        let Reply::Array(words) = reply else { return None };
        let text = format!("{}:{}", words.first()?.text()?, words.get(1)?.text()?);
        text.parse().ok()
    })
}

/// The results of a series of failovers.
#[derive(Debug)]
pub struct Report {
    /// For each failover, how the primary failed and how long writes were unavailable.
    pub outages: Vec<(Failure, Duration)>,
    /// Number of acknowledged writes.
    pub acked: usize,
    /// Descriptions of the writes that were lost or applied twice.
    pub lost: Vec<String>,
}

/// Triggers the given number of failovers by alternately killing and freezing the primary.
///
/// # Errors
/// Fails if a failover does not complete.
pub fn campaign(role: Role, failovers: usize) -> Result<Report> {
    let mut deployment = Deployment::start(role)?;
    let sentinels = deployment.sentinels();
    let connect = move || {
        let mut client = Client::connect(ask(&sentinels).context("no sentinel knows a primary")?)?;
        client.set_timeout(Duration::from_millis(800));
        Ok(client)
    };
    let writer = Writer::start(Ledger::new("n:").with_wait(), direct(connect));
    writer.wait_for(21)?;
    let mut outages = Vec::new();
    for n in 0..failovers {
        let failure = if n % 2 == 0 { Failure::Kill } else { Failure::Stop };
        let outage = deployment.fail_over(failure, &writer)?;
        outages.push((failure, outage));
    }
    let ledger = writer.finish()?.ledger;
    let mut client = Client::connect(deployment.primary()?)?;
    Ok(Report {
        outages,
        acked: ledger.acknowledged(),
        lost: ledger.verify(|reads| client.pipeline(reads))?,
    })
}
