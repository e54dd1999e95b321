//! The checks that look at the nodes and their backups. The workloads check their own data, and `session.rs` the errors.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

use super::findings::Cause::*;
use super::findings::{Cause, Check, TOTAL_LOSS};
use super::loss::Ending;
use super::run::Run;
use super::session::{Shared, command, lock};
use super::workloads::{CopyKind, Workload};
use crate::bench::cpu::cpu_ns;
use crate::reply::Reply;
use crate::server::{Binary, Options, Role, Server};

/// The CPU time of the nodes is measured for this long.
const IDLE_SAMPLE: Duration = Duration::from_millis(250);
/// A node without clients may use this share of a core. A thread that spins uses more, even on a busy machine.
const MAX_IDLE_SHARE: f64 = 0.3;
const HTTP_TIMEOUT: Duration = Duration::from_secs(20);

/// Counters whose growth the checks report.
#[derive(Default)]
pub(super) struct SeenCounters {
    /// Number of log lines that contain each text.
    log_lines: BTreeMap<&'static str, usize>,
    panics: BTreeSet<String>,
    oom_kills: BTreeMap<usize, u64>,
    /// `evicted_keys` of each process, by its `run_id`.
    evicted_keys: BTreeMap<String, u64>,
    lossy_failovers: BTreeMap<String, u64>,
    epoch: Option<u64>,
}

/// Returns the memory that `docs/guide/memory.md` tells an operator to give a process, in bytes.
pub(super) fn stated_memory(maxmemory: u64) -> u64 {
    maxmemory * 3 / 2 + (100 << 20)
}

/// Returns the status code of a page on an admin port.
pub(super) fn http_status(address: SocketAddr, path: &str) -> Result<u16> {
    let mut stream = TcpStream::connect_timeout(&address, HTTP_TIMEOUT)?;
    stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"
    )?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response);
    Ok(response.split(' ').nth(1).context("no status line")?.parse()?)
}

impl Run<'_> {
    /// Checks the nodes after they have settled, while no client runs.
    pub fn check_nodes(&mut self, workloads: &[Box<dyn Workload>]) {
        let shared = self.shared;
        let check = |check: Check, excuses: &[Cause], result: Result<()>| {
            let Err(error) = result else { return };
            let (symptom, detail) = (error.root_cause().to_string(), format!("{error:#}"));
            match error.root_cause().is::<std::io::Error>() || symptom.starts_with("no reply") {
                true => shared.suspect(Check::Ending, "a node does not answer a check", detail, &[Stall]),
                false => shared.suspect(check, &symptom, detail, excuses),
            }
        };
        check(Check::Ending, &[], shared.eventually(|| self.ensure_idle()));
        check(
            Check::Agreement,
            &[],
            shared.eventually(|| self.ensure_equal_copies()),
        );
        check(Check::Agreement, &[], shared.eventually(|| self.ensure_ready()));
        check(
            Check::Agreement,
            &[MemoryFull, Stall],
            self.ensure_true_key_count(),
        );
        check(Check::Agreement, &[], self.ensure_replicas_fit());
        check(Check::Rights, &[], self.ensure_password_is_needed());
        check(Check::Eviction, &[Eviction], self.read_counters());
        check(Check::Ending, &[Migration, Stall], self.ensure_few_failovers());
        for (name, node) in self.events.backups.clone() {
            if self.backup_folder().join(&name).join("manifest.json").exists() {
                check(
                    Check::Restart,
                    &[],
                    self.restore(&["--name", &name], CopyKind::Backup, workloads),
                );
            } else {
                let status = self
                    .call(node, "HF.BACKUP STATUS")
                    .map(|reply| reply.lines().pop());
                shared.suspect(
                    Check::Replies,
                    "a backup fails",
                    format!("{status:?}"),
                    &[OtherStep, Stall],
                );
            }
        }
        if let Some(time) = self.events.undo_time {
            check(
                Check::Restart,
                &[Outage, KeyMigration, LostWrites, ClockStep],
                self.restore_until(time, workloads),
            );
        }
    }

    /// Notes what wasteful clients have caused in this episode, according to the logs.
    pub fn note_effects_of_waste(&mut self) -> Result<()> {
        if !self.shared.has("wasteful") {
            return Ok(());
        }
        if self.has_logged("the memory beside maxmemory was nearly full")? {
            self.cause(ReserveFull);
        }
        // If replies wait for replicas, the primary's own delay must not make a replica late.
        if self.shared.has("replication-acks=none min-in-sync-replicas")
            && self.has_logged("No thread has been free to serve replica")?
        {
            self.cause(TooFewReplicas);
        }
        Ok(())
    }

    /// Returns `true` if a node has logged `text` since the last call for that text.
    pub fn has_logged(&mut self, text: &'static str) -> Result<bool> {
        Ok(self.count_new_log_lines(text)? > 0)
    }

    /// Returns how often the nodes have logged `text` since the last call for that text.
    fn count_new_log_lines(&mut self, text: &'static str) -> Result<usize> {
        let count = self.machines.log_lines(&self.shared.output, text)?.len();
        Ok(count.saturating_sub(self.seen.log_lines.insert(text, count).unwrap_or(0)))
    }

    /// Reports the processes that have ended on their own, and the panics.
    pub fn check_processes(&mut self) -> Result<()> {
        self.note_crashes();
        for line in self.machines.panics(&self.shared.output)? {
            if self.seen.panics.insert(line.clone()) {
                self.shared.suspect(Check::Replies, "a node panics", line, &[]);
            }
        }
        Ok(())
    }

    /// Reports the processes that have ended on their own since the last call.
    pub fn note_crashes(&mut self) {
        self.machines.reap();
        for (node, status) in std::mem::take(&mut self.machines.crashes) {
            self.note(&format!("node {node} has ended with {status}"));
            let had_fault = self.shared.has_fault.load(Relaxed);
            self.hit(node, Some(Ending::Crash));
            self.cause(OtherStep);
            if !had_fault {
                self.end_faults();
            }
            if status.signal() != Some(Signal::SIGKILL as i32) || !self.report_oom_kill(node) {
                self.shared.suspect(
                    Check::Replies,
                    "a node crashes",
                    format!("node {node}: {status}"),
                    &[],
                );
            }
        }
        for node in 0..self.machines.cluster.count() {
            self.report_oom_kill(node);
        }
    }

    /// Returns `true` if the kernel has ever killed the node for lack of memory, and reports each such kill once.
    fn report_oom_kill(&mut self, node: usize) -> bool {
        let kills = self
            .cgroups
            .get(node)
            .and_then(|cgroup| cgroup.oom_kills().ok())
            .unwrap_or(0);
        if kills > self.seen.oom_kills.insert(node, kills).unwrap_or(0) {
            self.shared.suspect(
                Check::Memory,
                "the kernel kills a node for lack of memory",
                format!("node {node}"),
                &[],
            );
        }
        kills > 0
    }

    /// Repeats a snapshot or a rewrite that has failed, because the node refuses writes until one succeeds.
    pub fn repeat_failed_saves(&self, node: usize) {
        let Ok(info) = self.info(node, "INFO persistence") else {
            return;
        };
        for (field, line) in [
            ("rdb_last_bgsave_status", "BGSAVE"),
            ("aof_last_bgrewrite_status", "BGREWRITEAOF"),
        ] {
            if info.get(field) == "err" {
                self.shared.suspect(
                    Check::Replies,
                    &format!("{line} fails"),
                    format!("node {node}"),
                    &[DiskFault, Outage],
                );
                let _in_progress = self.call(node, line);
            }
        }
    }

    /// Aborts the prepared transactions whose coordinator has left the cluster, as `docs/guide/transactions.md` tells an operator
    /// to. Only a start from an older snapshot explains them, and some node must have logged a doubt in this run.
    pub fn abort_orphaned_transactions(&self) -> Result<()> {
        if !self.shared.has("cluster standalone-port") {
            return Ok(());
        }
        let primaries = Vec::from_iter(self.layout.shards.iter().map(|shard| shard.primary));
        let shard_ids = primaries.iter().map(|node| self.text(*node, "CLUSTER MYSHARDID"));
        let shard_ids = shard_ids.collect::<Result<Vec<_>>>()?;
        for node in primaries {
            let records = self.call(node, "CLUSTER TRANSACTIONS")?;
            for record in records.elements().unwrap_or_default() {
                let words =
                    Vec::from_iter(record.elements().unwrap_or_default().into_iter().map(Reply::text));
                let [_, Some(id), _, Some("prepared"), _, Some(coordinator), ..] = words[..] else {
                    continue;
                };
                if shard_ids.iter().any(|shard_id| shard_id == coordinator) {
                    continue;
                }
                let symptom = "a transaction is in doubt, and its coordinator has left";
                self.shared
                    .suspect(Check::Ending, symptom, format!("node {node}: {id}"), &[LostData]);
                self.shared.eventually(|| {
                    let lines = self
                        .machines
                        .log_lines(&self.shared.output, "Transactions in doubt")?;
                    ensure!(!lines.is_empty(), "no node has logged it");
                    Ok(())
                })?;
                self.text(node, &format!("CLUSTER DECIDE {id} ABORT"))?;
            }
        }
        Ok(())
    }

    fn ensure_idle(&self) -> Result<()> {
        let cpu_times = || -> Result<Vec<u64>> {
            self.nodes()
                .into_iter()
                .map(|node| cpu_ns(self.machines.cluster.server(node)?.pid()))
                .collect()
        };
        let (began, before) = (Instant::now(), cpu_times()?);
        std::thread::sleep(IDLE_SAMPLE);
        for ((node, before), after) in self.nodes().into_iter().zip(before).zip(cpu_times()?) {
            let share = Duration::from_nanos(after - before).div_duration_f64(began.elapsed());
            ensure!(
                share < MAX_IDLE_SHARE,
                "node {node} stays busy without clients, at {share:.2} of a core"
            );
        }
        for node in self.nodes() {
            let info = self.info(node, "INFO clients cluster")?;
            for field in [
                "blocked_clients",
                "pubsub_clients",
                "watching_clients",
                "transactions_open",
            ] {
                ensure!(info.number(field) == 0, "node {node} has {field} without clients");
            }
        }
        Ok(())
    }

    fn ensure_equal_copies(&self) -> Result<()> {
        for shard in self
            .ask_layout()?
            .shards
            .iter()
            .filter(|shard| !shard.replicas.is_empty())
        {
            let digest = self.text(shard.primary, "DEBUG DIGEST")?;
            for &replica in &shard.replicas {
                ensure!(
                    self.text(replica, "DEBUG DIGEST")? == digest,
                    "replica {replica} has other data than its primary"
                );
            }
        }
        Ok(())
    }

    fn ensure_ready(&self) -> Result<()> {
        for node in self.nodes() {
            let status = http_status(self.machines.cluster.admin_address(node), "/readyz")?;
            ensure!(status == 200, "node {node} serves, but is not ready");
        }
        Ok(())
    }

    /// Compares what a dashboard reads with what an application finds.
    fn ensure_true_key_count(&self) -> Result<()> {
        if !self.shared.has("one-address") {
            return Ok(());
        }
        let mut session = self.shared.session().in_database(0);
        let replies = session.insist("", &["DBSIZE", "INFO keyspace", "DBSIZE"].map(command))?;
        let (most, least) = (replies[0].integer(), replies[2].integer());
        let keys = replies[1]
            .text()
            .and_then(|info| info.split_once("db0:keys=")?.1.split(',').next()?.parse().ok());
        // Keys may expire meanwhile.
        if !(least..=most).contains(&keys.or(Some(0))) {
            return Err(anyhow::anyhow!("INFO and DBSIZE disagree"))
                .context(format!("{keys:?} and {most:?}"));
        }
        Ok(())
    }

    /// A replica that cannot hold the data of its primary would evict it after a failover. The status must say so.
    fn ensure_replicas_fit(&self) -> Result<()> {
        for shard in self
            .layout
            .shards
            .iter()
            .filter(|_| self.shared.has("small-spares maxmemory !tier-dir"))
        {
            let primary = self.info(shard.primary, "INFO memory")?;
            let data = primary
                .number("used_memory")
                .saturating_sub(primary.number("mem_not_counted_for_evict"));
            for &replica in &shard.replicas {
                let limit = self.info(replica, "INFO memory")?.number("maxmemory");
                let status = self.text(replica, "CLUSTER STATUS")?;
                let risks = status
                    .split_once(r#""risks":["#)
                    .and_then(|(_, rest)| rest.split(']').next());
                let is_told = risks.is_some_and(|risks| risks.contains("memory"));
                ensure!(
                    data <= limit || limit >= primary.number("maxmemory") || is_told,
                    "replica {replica} is too small, and the status does not say so"
                );
            }
        }
        Ok(())
    }

    /// Each failover raises the cluster's epoch.
    ///
    /// A node that the cluster removes raises it too: once when it leaves its shard, and once when it joins again.
    /// That is excused once per node, so that a cluster which keeps removing and adding nodes is still reported.
    pub fn ensure_few_failovers(&mut self) -> Result<()> {
        if self.shared.has("cluster") {
            let epoch = self
                .info(self.layout.shard(0).primary, "CLUSTER INFO")?
                .number("cluster_current_epoch");
            let rise = epoch.saturating_sub(self.seen.epoch.replace(epoch).unwrap_or(epoch));
            let removals = self.count_new_log_lines(" from the cluster")?;
            let failovers = rise.saturating_sub(2 * removals.min(self.nodes().len()) as u64);
            let expected = 2 * (1 + self.events.steps.len()) * self.layout.shards.len();
            ensure!(
                failovers <= expected as u64,
                "failovers keep repeating: {failovers} in one episode"
            );
        }
        Ok(())
    }

    fn ensure_password_is_needed(&self) -> Result<()> {
        if self.shared.has_password.load(Relaxed) {
            for node in self.nodes() {
                let replies = self
                    .shared
                    .connect(node)
                    .and_then(|mut it| it.exchange(&[command("ECHO open")]));
                ensure!(
                    replies.is_none_or(|replies| replies[0].is_error()),
                    "node {node} needs no password"
                );
            }
        }
        Ok(())
    }

    /// Notes lossy failovers. Fails if a node has evicted keys since the last call.
    fn read_counters(&mut self) -> Result<()> {
        let mut evicted = 0;
        for node in self.nodes() {
            let info = self.info(node, "INFO server stats")?;
            let growth = |seen: &mut BTreeMap<String, u64>, now: u64| {
                now.saturating_sub(seen.insert(info.get("run_id").to_owned(), now).unwrap_or(0))
            };
            evicted += growth(&mut self.seen.evicted_keys, info.number("evicted_keys"));
            if self.shared.has("cluster") {
                let now = self.info(node, "CLUSTER INFO")?.number("cluster_lossy_failovers");
                self.events.has_lossy_failover |= growth(&mut self.seen.lossy_failovers, now) > 0;
            }
        }
        ensure!(evicted == 0, "{evicted} keys are evicted although the data fits");
        Ok(())
    }

    fn restore_until(&self, time: u64, workloads: &[Box<dyn Workload>]) -> Result<()> {
        self.shared.eventually(|| {
            for shard in &self.layout.shards {
                let archived = self
                    .info(shard.primary, "INFO persistence")?
                    .number("backup_log_last_time");
                ensure!(
                    archived > time,
                    "the log of node {} is not archived",
                    shard.primary
                );
            }
            Ok(())
        })?;
        self.restore(&["--until", &time.to_string()], CopyKind::PointInTime, workloads)
    }

    fn check_undo_keys(&self, copy: &Shared) -> Result<()> {
        for key in &self.events.undo_keys {
            if copy.session().ask(&format!("GET {key}"))?.is_null() {
                let excuses = [LostWrites, EvictionOfAnyKey, ClockStep];
                copy.suspect(Check::Loss, "an earlier write is missing", key, &excuses);
            }
        }
        Ok(())
    }

    /// Restores a backup into a single server, and lets the workloads check it.
    fn restore(&self, arguments: &[&str], kind: CopyKind, workloads: &[Box<dyn Workload>]) -> Result<()> {
        let mut options = Options::new();
        // A full cache, or the data of several shards, would not fit into one server with the same limits.
        if self.shared.has("tier-dir !tier-max-size !shards") && self.layout.shards.len() == 1 {
            options = options
                .directive("maxmemory", &self.shared.total_maxmemory.to_string())
                .directive("tier-dir", "tier");
        }
        let server = Server::start(Role::Subject, &options)?;
        let mut tool = Command::new(Binary::find(Role::Subject)?.path());
        tool.arg("restore").arg(self.backup_folder()).args(arguments);
        tool.args(["--port", &server.address().port().to_string()]);
        if self.shared.has("encryption-key-file") {
            tool.arg("--key-file").arg(self.key_file());
        }
        let output = tool.output()?;
        if !output.status.success() {
            bail!(
                "a restore fails: {}",
                String::from_utf8_lossy(&output.stderr)
                    .lines()
                    .last()
                    .unwrap_or_default()
            );
        }
        let mut features = self.shared.features.clone();
        features
            .0
            .retain(|name| !["cluster", "tls", "password", "limited-user"].contains(&name.as_str()));
        ["server", "one-address"]
            .iter()
            .for_each(|name| features.add(name));
        let mut copy = Shared::new(features, self.shared.seed);
        copy.total_maxmemory = self.shared.total_maxmemory;
        copy.episode = self.shared.episode.load(Relaxed).into();
        copy.entries = Mutex::new(vec![Some(server.address())]);
        if kind == CopyKind::PointInTime && !String::from_utf8_lossy(&output.stderr).contains("are left out")
        {
            self.check_undo_keys(&copy)?;
        }
        for workload in workloads {
            if let Err(error) = workload.verify_copy(&mut copy.session(), kind) {
                copy.suspect(
                    Check::Restart,
                    &error.root_cause().to_string(),
                    format!("{error:#}"),
                    TOTAL_LOSS,
                );
            }
        }
        for mut suspicion in std::mem::take(&mut *lock(&copy.suspicions)) {
            suspicion.symptom += " in a backup";
            // The archive falls back to an earlier time if slots were moving key by key.
            suspicion
                .excuses
                .extend((kind == CopyKind::PointInTime).then_some(KeyMigration));
            lock(&self.shared.suspicions).push(suspicion);
        }
        Ok(())
    }
}
