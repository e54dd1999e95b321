//! Faults of the nodes' processes and disks.
//!
//! Must not know: the order of faults, the clients.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::timeline::{Condition, Period, Timeline};
use super::{Cluster, Setup};
use crate::faults::{self, Failing};
use crate::power::{Disk, HungDisk};
use crate::server::copy_folder;
use crate::wait::{Pauses, wait_for, wait_until};

/// A part of what a server logs after a panic, also if that ends only a connection or a job.
const PANIC: &str = "Panic: ";

/// A cluster whose nodes can fail. Field order matters: a process cannot end while its disk hangs, and must end before
/// its disk is unmounted.
pub(crate) struct Machines {
    slow_disks: BTreeMap<usize, Failing>,
    hung_disks: BTreeMap<usize, HungDisk>,
    pub cluster: Cluster,
    /// Each node's file system. Without them, no disk can hang, fill up or lose power.
    disks: Vec<Disk>,
    /// An earlier copy of each node's directory. Empty if a node was replaced since then.
    old_copies: Vec<TempDir>,
    /// The nodes whose processes ended without being killed.
    pub crashes: Vec<(usize, ExitStatus)>,
    pub timeline: Timeline,
}

/// The files with which a node returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemainingFiles {
    ClusterFile,
    OldCopy,
    Nothing,
}

/// Runs `work` on a thread of its own. With root, that thread has its own mount namespace, so that no disk stays mounted
/// after the processes have ended.
pub(crate) fn with_private_mounts<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let isolated = || {
        if unshare(CloneFlags::CLONE_NEWNS).is_ok() {
            crate::docker::run(Command::new("mount").args(["--make-rprivate", "/"]))?;
        }
        work()
    };
    let joined = std::thread::scope(|scope| scope.spawn(isolated).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Machines {
    /// Starts a cluster, without waiting until it is healthy. With `disk_megabytes`, each node gets a file system of that
    /// size, which needs root.
    pub fn start(mut setup: Setup, disk_megabytes: Option<u64>) -> Result<Self> {
        let nodes = 0..setup.node_count() + setup.free_hosts;
        let disks = nodes.filter_map(|_| disk_megabytes.map(Disk::new));
        let disks = disks.collect::<Result<Vec<_>>>()?;
        setup.dirs = disks.iter().map(Disk::path).collect();
        Ok(Self {
            slow_disks: BTreeMap::new(),
            hung_disks: BTreeMap::new(),
            cluster: Cluster::start_without_waiting(setup)?,
            disks,
            old_copies: Vec::new(),
            crashes: Vec::new(),
            timeline: Timeline::default(),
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

    /// Sends SIGTERM to the nodes at the same moment, and waits until they have ended. Kills those that still run when
    /// it `is_late`. Returns how each has ended, or `None` if it had to be killed.
    pub fn shut_down(
        &mut self,
        nodes: &[usize],
        is_late: impl Fn() -> bool,
    ) -> Result<Vec<Option<ExitStatus>>> {
        for &node in nodes {
            self.begin(Condition::Killed(node));
            self.cluster.signal(node, Signal::SIGTERM)?;
        }
        let mut statuses = Vec::new();
        for &node in nodes {
            let server = self.cluster.nodes[node].server.as_mut();
            let server = server.context("the node was killed")?;
            let mut pauses = Pauses::default();
            while server.is_running()? && !is_late() {
                pauses.rest();
            }
            statuses.push(server.exit_status()?);
            self.remove_process(node);
        }
        Ok(statuses)
    }

    /// Returns `true` if the node is active, and its disk is neither slow nor hung. Only then can it be stopped or traced.
    pub fn is_unimpaired(&mut self, node: usize) -> bool {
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

    /// Delays some system calls of a node, such as `fsync,fdatasync`. Returns `false` if the node is impaired already.
    pub fn slow_disk(&mut self, node: usize, calls: &str, delay: Duration) -> Result<bool> {
        let is_possible = self.is_unimpaired(node);
        if is_possible {
            let fault = format!("delay_enter={}", delay.as_micros());
            let tracer = Failing::begin(self.cluster.server(node)?, calls, None, &fault)?;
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
        let dir = self.cluster.data_dir(node);
        let has_space = !self.hung_disks.contains_key(&node) && !dir.join(faults::BALLAST).exists();
        if has_space {
            self.begin(Condition::FullDisk);
            faults::fill(&dir)?;
        }
        Ok(has_space)
    }

    fn free_disk(&self, node: usize) -> Result<()> {
        let ballast = self.cluster.data_dir(node).join(faults::BALLAST);
        if ballast.exists() {
            std::fs::remove_file(ballast)?;
            // Sync the directory, because the file system reuses the freed blocks only after it has committed the
            // removal.
            File::open(self.cluster.data_dir(node))?.sync_all()?;
        }
        Ok(())
    }

    pub fn lose_power(&mut self, nodes: &[usize]) -> Result<()> {
        self.kill(nodes)?;
        nodes
            .iter()
            .try_for_each(|node| self.disks[*node].discard_unsynced())
    }

    /// Returns the copy of a node's directory that [`Machines::copy_disks`] has made.
    pub fn old_copy(&self, node: usize) -> Option<&Path> {
        self.old_copies.get(node).map(TempDir::path)
    }

    /// Copies the directory of each node. The node is stopped meanwhile, so the copy is like a snapshot of its volume.
    pub fn copy_disks(&mut self) -> Result<()> {
        self.old_copies.clear();
        for node in 0..self.cluster.count() {
            let runs = self.cluster.runs(node);
            if runs {
                self.cluster.stop(node)?;
            }
            // Try again if a file disappears, because the child process of a redis-server is not stopped.
            self.old_copies.push(wait_for("the directory is copied", || {
                let copy = tempfile::tempdir()?;
                Ok(copy_folder(&self.cluster.data_dir(node), copy.path())
                    .ok()
                    .map(|()| copy))
            })?);
            if runs {
                self.cluster.resume(node)?;
            }
        }
        Ok(())
    }

    /// Kills a node and replaces its files.
    pub fn replace_files(&mut self, node: usize, files: RemainingFiles) -> Result<()> {
        self.kill(&[node])?;
        let dir = self.cluster.data_dir(node);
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
            RemainingFiles::Nothing => self.old_copies.clear(),
        }
        // Sync the disk, so that a later power loss does not undo a part of this change.
        Ok(nix::unistd::syncfs(File::open(dir)?)?)
    }

    /// Simulates a torn write: kills a node and writes an incomplete transaction after the last command in its AOF.
    ///
    /// Returns `false` if the node was not running or its disk is full. A full disk already causes torn writes.
    pub fn tear_file(&mut self, node: usize, fraction: f64) -> Result<bool> {
        const WRITE: &[u8] = b"*1\r\n$5\r\nMULTI\r\n*1\r\n$8\r\nFLUSHALL\r\n*1\r\n$4\r\nEX";
        if self.cluster.data_dir(node).join(faults::BALLAST).exists() || !self.kill(&[node])? {
            return Ok(false);
        }
        let dir = self.cluster.data_dir(node).join("appendonlydir");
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

    /// Notes and removes the processes that have ended on their own.
    pub fn reap(&mut self) {
        for node in 0..self.cluster.count() {
            let server = self.cluster.nodes[node].server.as_mut();
            if let Some(status) = server.and_then(|server| server.exit_status().ok()?) {
                self.crashes.push((node, status));
                self.remove_process(node);
            }
        }
    }

    /// Returns the lines that report a panic, from the logs in the folder of [`Setup::logs`].
    pub fn panics(&self, logs: &Path) -> Result<Vec<String>> {
        self.log_lines(logs, PANIC)
    }

    /// Returns the lines that contain `text`, from the logs in the folder of [`Setup::logs`].
    pub fn log_lines(&self, logs: &Path, text: &str) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for node in 0..self.cluster.count() {
            let log = std::fs::read(logs.join(format!("node{node}.log")))?;
            let log = String::from_utf8_lossy(&log);
            lines.extend(log.lines().filter(|line| line.contains(text)).map(str::to_owned));
        }
        Ok(lines)
    }

    fn remove_process(&mut self, node: usize) {
        self.hung_disks.remove(&node);
        self.cluster.kill(node);
        self.slow_disks.remove(&node);
    }
}
