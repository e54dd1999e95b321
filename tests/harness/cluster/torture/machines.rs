//! Manages the nodes' processes, disks and logs during a torture run.
//!
//! Must not know: the order of faults, the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::interruptions::{Condition, NODE_TIMEOUT, Period, Timeline};
use super::{FaultSchedule, PersistenceMode, TortureSettings};
use crate::ask::persistence;
use crate::cluster::{Cluster, Setup};
use crate::faults::{self, Failing};
use crate::power::{Disk, HungDisk};
use crate::server::{Role, copy_folder};
use crate::wait::{wait_for, wait_until};

const DISK_MEGABYTES: u64 = 32;
const ZONES: [&str; 3] = ["a", "b", "c"];
/// What a server logs after a panic that ends only a connection or a job.
const SURVIVED_PANIC: &str = "the connection or job that panicked has ended";
/// Interval between two polls of all nodes.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A cluster in which each node has its own disk. Field order matters: a process cannot end while its disk hangs, and
/// must end before its disk is unmounted.
pub(super) struct Machines {
    slow_disks: BTreeMap<usize, Failing>,
    hung_disks: BTreeMap<usize, HungDisk>,
    pub cluster: Cluster,
    disks: Vec<Disk>,
    /// An earlier copy of each node's directory. Empty if a node was replaced since then.
    old_copies: Vec<TempDir>,
    /// Each node's log file, and the last line written to that file.
    logs: Vec<(File, String)>,
    /// The nodes of each node group. No fault moves a node to another group.
    pub shards: Vec<Vec<usize>>,
    /// Number of processes that ended without being killed, plus the panics that a process survived.
    pub crashes: usize,
    /// The zone of each node. The nodes of a node group are in different zones.
    pub zones: Vec<&'static str>,
    /// A node that has lost all its files and has not joined the cluster again.
    pub new_node: Option<usize>,
    pub timeline: Timeline,
}

/// The files with which a node returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RemainingFiles {
    ClusterFile,
    OldCopy,
    Nothing,
}

impl Machines {
    pub fn start(settings: &TortureSettings) -> Result<Self> {
        let mut setup = setup(settings);
        let nodes = 0..setup.primaries * (1 + setup.replicas);
        let disks = nodes
            .clone()
            .map(|_| Disk::new(DISK_MEGABYTES))
            .collect::<Result<Vec<_>>>()?;
        setup.dirs = disks.iter().map(Disk::path).collect();
        let zones: Vec<_> = nodes.clone().map(|node| zone(node, &setup)).collect();
        if setup.role == Role::Subject {
            setup.zones.clone_from(&zones);
            setup.clocks = vec![0; nodes.len()];
        }
        let cluster = Cluster::start(setup)?;
        // Read all node groups from a single node, because its view is consistent even during a failover.
        let mut shards = BTreeMap::<String, Vec<usize>>::new();
        wait_until("one node knows all shards", || {
            shards.clear();
            let view = cluster.ask(0, "CLUSTER NODES").unwrap_or_default();
            for node in nodes.clone() {
                let line = view.lines().find(|line| line.starts_with(cluster.id(node)));
                let primary = line
                    .and_then(|line| line.split(' ').nth(3))
                    .filter(|id| *id != "-");
                shards
                    .entry(primary.unwrap_or(cluster.id(node)).to_owned())
                    .or_default()
                    .push(node);
            }
            Ok(shards.len() == cluster.setup.primaries)
        })?;
        let mut shards: Vec<_> = shards.into_values().collect();
        shards.sort();
        for nodes in &shards {
            let used: BTreeSet<_> = nodes.iter().map(|node| zones[*node]).collect();
            ensure!(
                used.len() == nodes.len(),
                "the node groups {shards:?} do not span the zones {zones:?}"
            );
        }
        let log = |node| {
            Ok((
                File::create(settings.output.join(format!("node{node}.log")))?,
                String::new(),
            ))
        };
        Ok(Self {
            logs: nodes.map(log).collect::<Result<_>>()?,
            slow_disks: BTreeMap::new(),
            hung_disks: BTreeMap::new(),
            cluster,
            disks,
            old_copies: Vec::new(),
            zones,
            new_node: None,
            timeline: Timeline::default(),
            shards,
            crashes: 0,
        })
    }

    /// Notes that a condition begins now.
    pub fn begin(&mut self, condition: Condition) {
        self.timeline.0.push((condition, Period(Instant::now(), None)));
    }

    /// Returns `true` if the node is neither killed nor stopped.
    pub fn is_active(&mut self, node: usize) -> bool {
        self.reap();
        self.cluster.runs(node) && !self.cluster.nodes[node].stopped
    }

    /// Returns the node that reports being the primary of the given node group.
    pub fn primary(&self, shard: usize) -> Option<usize> {
        let mut nodes = self.shards[shard].iter().copied();
        nodes.find(|node| self.cluster.is_primary(*node).unwrap_or(false))
    }

    /// Kills the nodes at the same moment. Returns `false` if none of them was running.
    pub fn kill(&mut self, nodes: &[usize]) -> Result<bool> {
        self.reap();
        let running: Vec<usize> = nodes
            .iter()
            .copied()
            .filter(|node| self.cluster.runs(*node))
            .collect();
        for &node in &running {
            self.begin(Condition::Killed(node));
            self.cluster.signal(node, Signal::SIGKILL)?;
        }
        running.iter().for_each(|node| self.remove_process(*node));
        Ok(!running.is_empty())
    }

    /// Shuts a node down with SIGTERM.
    pub fn shut_down(&mut self, node: usize) -> Result<()> {
        self.begin(Condition::Killed(node));
        self.cluster.signal(node, Signal::SIGTERM)?;
        let server = self.cluster.nodes[node]
            .server
            .as_mut()
            .context("the node was killed")?;
        wait_until("the node has shut down", || Ok(!server.is_running()?))?;
        self.remove_process(node);
        Ok(())
    }

    /// Returns `true` if the node is active, and its disk is neither slow nor hung. Only then can it be stopped or traced.
    fn is_unimpaired(&mut self, node: usize) -> bool {
        self.is_active(node) && !self.slow_disks.contains_key(&node) && !self.hung_disks.contains_key(&node)
    }

    /// Freezes a node with SIGSTOP. Returns `false` if the node is impaired already.
    pub fn stop(&mut self, node: usize) -> Result<bool> {
        let is_possible = self.is_unimpaired(node);
        if is_possible {
            self.begin(Condition::Impaired(node));
            self.cluster.stop(node)?;
        }
        Ok(is_possible)
    }

    /// Delays each fsync of a node. Returns `false` if the node is impaired already.
    pub fn slow_disk(&mut self, node: usize, delay: Duration) -> Result<bool> {
        let is_possible = self.is_unimpaired(node);
        if is_possible {
            let fault = format!("delay_enter={}", delay.as_micros());
            let tracer = Failing::begin(self.cluster.server(node)?, "fsync,fdatasync", None, &fault)?;
            self.slow_disks.insert(node, tracer);
        }
        Ok(is_possible)
    }

    /// Blocks all writes to a node's disk. Returns `false` if the node is impaired already.
    pub fn hang_disk(&mut self, node: usize) -> Result<bool> {
        let is_possible = self.is_unimpaired(node);
        if is_possible {
            self.begin(Condition::Impaired(node));
            self.hung_disks.insert(node, self.disks[node].hang()?);
        }
        Ok(is_possible)
    }

    /// Fills a disk. Returns `false` if it hangs or is full already.
    pub fn fill_disk(&mut self, node: usize) -> Result<bool> {
        let dir = self.disks[node].path();
        let has_space = !self.hung_disks.contains_key(&node) && !dir.join(faults::BALLAST).exists();
        if has_space {
            self.begin(Condition::FullDisk);
            faults::fill(&dir)?;
        }
        Ok(has_space)
    }

    fn free_disk(&self, node: usize) -> Result<()> {
        let ballast = self.disks[node].path().join(faults::BALLAST);
        if ballast.exists() {
            std::fs::remove_file(ballast)?;
            // Sync the directory, because the file system reuses the freed blocks only after it has committed the
            // removal.
            File::open(self.disks[node].path())?.sync_all()?;
        }
        Ok(())
    }

    pub fn lose_power(&mut self, nodes: &[usize]) -> Result<()> {
        self.kill(nodes)?;
        nodes
            .iter()
            .try_for_each(|node| self.disks[*node].discard_unsynced())
    }

    pub fn has_old_copies(&self) -> bool {
        !self.old_copies.is_empty()
    }

    /// Copies the directory of each node. The node is stopped meanwhile, so the copy is like a snapshot of its volume.
    pub fn copy_disks(&mut self) -> Result<()> {
        self.old_copies.clear();
        for node in 0..self.cluster.count() {
            self.cluster.stop(node)?;
            // Try again if a file disappears, because the child process of a redis-server is not stopped.
            self.old_copies.push(wait_for("the directory is copied", || {
                let copy = tempfile::tempdir()?;
                Ok(copy_folder(&self.disks[node].path(), copy.path())
                    .ok()
                    .map(|()| copy))
            })?);
            self.cluster.resume(node)?;
        }
        Ok(())
    }

    /// Kills a node and replaces its files.
    pub fn replace_files(&mut self, node: usize, files: RemainingFiles) -> Result<()> {
        self.kill(&[node])?;
        let dir = self.disks[node].path();
        // Try again if the directory changes, because the child process of a killed redis-server may still write.
        wait_until("the files are removed", || {
            let mut is_clean = true;
            for entry in std::fs::read_dir(&dir)? {
                let path = entry?.path();
                if files != RemainingFiles::ClusterFile || !path.ends_with("nodes.conf") {
                    is_clean &= std::fs::remove_dir_all(&path)
                        .or_else(|_| std::fs::remove_file(&path))
                        .is_ok();
                }
            }
            Ok(is_clean)
        })?;
        match files {
            RemainingFiles::ClusterFile => {}
            RemainingFiles::OldCopy => copy_folder(self.old_copies[node].path(), &dir)?,
            RemainingFiles::Nothing => {
                self.new_node = Some(node);
                self.old_copies.clear();
            }
        }
        // Sync the disk, so that a later power loss does not undo a part of this change.
        Ok(nix::unistd::syncfs(File::open(dir)?)?)
    }

    /// Simulates a torn write: kills a node and writes an incomplete transaction after the last command in its AOF.
    ///
    /// Returns `false` if the node was not running or its disk is full. A full disk already causes torn writes.
    pub fn tear_file(&mut self, node: usize, fraction: f64) -> Result<bool> {
        const WRITE: &[u8] = b"*1\r\n$5\r\nMULTI\r\n*1\r\n$8\r\nFLUSHALL\r\n*1\r\n$4\r\nEX";
        if self.disks[node].path().join(faults::BALLAST).exists() || !self.kill(&[node])? {
            return Ok(false);
        }
        let dir = self.disks[node].path().join("appendonlydir");
        let manifest = std::fs::read_to_string(dir.join("appendonly.aof.manifest"))?;
        let increment = manifest.lines().rfind(|line| line.contains("type i"));
        let Some(name) = increment.and_then(|line| line.split(' ').nth(1)) else {
            return Ok(false);
        };
        let bytes = std::fs::read(dir.join(name))?;
        // Holdfast preallocates space in the AOF by filling it with lines of `#` (ADR 0024). The server's next write
        // would go to the start of that padding.
        let preallocated = bytes
            .windows(WRITE.len())
            .position(|part| part.iter().all(|byte| b"#\r\n".contains(byte)) && part[0] == b'#');
        let torn = &WRITE[..=(fraction * (WRITE.len() - 1) as f64) as usize];
        let is_between_commands = bytes.is_empty() || bytes.ends_with(b"\r\n");
        let Some(at) = preallocated.or(is_between_commands.then_some(bytes.len())) else {
            return Ok(true);
        };
        File::options()
            .write(true)
            .open(dir.join(name))?
            .write_all_at(torn, at as u64)?;
        Ok(true)
    }

    /// Clears a node's disk faults, and restarts or resumes its process if needed.
    pub fn heal(&mut self, node: usize) -> Result<()> {
        self.slow_disks.remove(&node);
        self.hung_disks.remove(&node);
        self.free_disk(node)?;
        self.reap();
        self.save_log(node);
        if !self.cluster.runs(node) {
            self.cluster
                .restart_node(node)
                .with_context(|| format!("restarting node {node}"))
        } else if self.cluster.nodes[node].stopped {
            self.cluster.resume(node)
        } else {
            Ok(())
        }
    }

    /// Waits until every slot is served and every replica is in sync. Restarts processes that have crashed.
    pub fn recover(&mut self) -> Result<()> {
        let mut problem = None;
        let waited = wait_until("the cluster recovers", || {
            std::thread::sleep(POLL_INTERVAL);
            (0..self.cluster.count()).try_for_each(|node| self.heal(node))?;
            problem = self
                .health_problem()
                .unwrap_or_else(|error| Some(format!("{error:#}")));
            Ok(problem.is_none())
        });
        self.timeline.heal(true);
        waited.with_context(|| problem.unwrap_or_default())
    }

    fn health_problem(&self) -> Result<Option<String>> {
        if let Some(problem) = self.cluster.health_problem()? {
            return Ok(Some(problem));
        }
        for node in 0..self.cluster.count() {
            if self.cluster.cluster_info(node, "cluster_placement_at_risk")? == "1" {
                return Ok(Some(
                    self.cluster.cluster_info(node, "cluster_placement_warning")?,
                ));
            }
            // After a full sync, a replica has no durable copy until it has rewritten its AOF.
            let mut client = self.cluster.connect(node)?;
            for field in ["aof_rewrite_scheduled", "aof_rewrite_in_progress"] {
                if persistence(&mut client, field)? != "0" {
                    return Ok(Some(format!("node {node}: {field}")));
                }
            }
        }
        Ok(None)
    }

    /// Counts and removes the processes that have ended on their own.
    fn reap(&mut self) {
        for node in 0..self.cluster.count() {
            let server = self.cluster.nodes[node].server.as_mut();
            if server.is_some_and(|server| !server.is_running().unwrap_or(false)) {
                self.crashes += 1;
                self.remove_process(node);
                let _best_effort = writeln!(self.logs[node].0, "--- crashed");
            }
        }
    }

    fn remove_process(&mut self, node: usize) {
        self.save_log(node);
        self.hung_disks.remove(&node);
        self.cluster.kill(node);
        self.slow_disks.remove(&node);
    }

    /// Appends a node's new log lines to its log file. This is needed because `Server` keeps only the most recent
    /// lines.
    fn save_log(&mut self, node: usize) {
        let Ok(server) = self.cluster.server(node) else {
            return;
        };
        let (text, (file, last)) = (server.log(), &mut self.logs[node]);
        let new: Vec<&str> = text.lines().rev().take_while(|line| line != last).collect();
        for line in new.into_iter().rev() {
            let _best_effort = writeln!(file, "{line}");
            self.crashes += usize::from(line.contains(SURVIVED_PANIC));
            line.clone_into(last);
        }
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        (0..self.cluster.count()).for_each(|node| self.save_log(node));
    }
}

/// Returns a node's zone. `redis-cli --cluster create` makes the first nodes primaries. It assigns the other nodes to
/// them in order, but moves the first of those to the end.
fn zone(node: usize, setup: &Setup) -> &'static str {
    let Some(replica) = node.checked_sub(setup.primaries) else {
        return ZONES[node];
    };
    let position = replica
        .checked_sub(1)
        .unwrap_or(setup.primaries * setup.replicas - 1);
    ZONES[(position / setup.replicas + 1 + position % setup.replicas) % ZONES.len()]
}

fn setup(settings: &TortureSettings) -> Setup {
    let failover_ms = settings.failover_time.as_millis().to_string();
    let required_replicas = u8::from(settings.requires_replica).to_string();
    let mut setup = match settings.other_server {
        None => Setup::new(Role::Subject)
            .directive("cluster-failover-time", &failover_ms)
            .directive("min-in-sync-replicas", &required_replicas)
            .directive("threads", "2"),
        Some(_) => Setup::new(Role::Oracle)
            .directive("cluster-node-timeout", &failover_ms)
            .directive("min-replicas-to-write", &required_replicas)
            .directive("cluster-allow-replica-migration", "no"),
    };
    if setup.role == Role::Subject
        && settings.schedule == FaultSchedule::Overlapping
        && !settings.requires_replica
    {
        // By default, a replica that lacks writes is promoted if a second fault keeps its primary away for long.
        setup = setup.directive("cluster-primary-wait-time", "forever");
    }
    let setup = match settings.persistence {
        PersistenceMode::None => setup,
        PersistenceMode::SavePoints => setup.directive("save", "2 1"),
        PersistenceMode::Everysec => setup
            .directive("appendonly", "yes")
            .directive("appendfsync", "everysec"),
        PersistenceMode::Always => setup
            .directive("appendonly", "yes")
            .directive("appendfsync", "always"),
    };
    let mut setup = setup
        .on_hosts()
        .directive("auto-aof-rewrite-min-size", "128kb")
        .directive("cluster-require-full-coverage", "no");
    if settings.is_standalone {
        setup = setup.directive("cluster-node-timeout", &NODE_TIMEOUT.as_millis().to_string());
    }
    setup.directives.extend(settings.directives.iter().cloned());
    (setup.primaries, setup.replicas) = (settings.primaries, settings.replicas);
    setup.standalone = settings.is_standalone;
    setup.program.clone_from(&settings.other_server);
    setup
}
