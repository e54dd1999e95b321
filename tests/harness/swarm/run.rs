//! Runs one scenario. Each episode has these phases:
//!
//! 1. The workloads prepare their data, and their clients start.
//! 2. The steps run.
//! 3. All faults are healed. The clients stop once the nodes serve again.
//! 4. The checks and the workloads verify the nodes, and the suspicions are judged.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::events::Events;
use super::findings::{Cause, Check, Finding, Report, TOTAL_LOSS};
use super::layout::Layout;
use super::loss::Protection;
use super::scenario::{Features, Scenario, Step};
use super::session::{LIMITED_USER, PASSWORD, Shared, command, lock};
use super::steps::{self, Equipment};
use super::workloads::{Workload, large_data};
use crate::calls::GROUP_SLOTS;
use crate::cgroup::Cgroup;
use crate::cluster::machines::{Machines, with_private_mounts};
use crate::cluster::{Formation, Setup, tags};
use crate::server::Role;

/// Number of nodes that the steps may add.
const ADDED_NODES: usize = 3;
/// The memory of a node without `maxmemory`, in bytes. Its data needs a fiftieth of that.
const MEMORY_WITHOUT_MAXMEMORY: u64 = 1 << 30;
const MIN_DISK_MEGABYTES: u64 = 1024;
/// docs/guide/cold-values.md asks for a disk of seven times the values, and for twice that with `tier-durable`.
const DISK_BYTES_PER_VALUE_BYTE: u64 = 14;
/// The clients run for this long before the first step.
const WARM_UP: Duration = Duration::from_millis(300);
/// The clients hardly pause for this long before a step, and for twice as long after it has begun.
const BURST: Duration = Duration::from_millis(50);
const ZONES: [&str; 3] = ["a", "b", "c"];
/// In the value of a setting, this stands for the path of a key file.
const KEY_FILE: &str = "KEY_FILE";

/// The nodes of a run, and what has happened to them. Field order matters: the processes end before their cgroups.
pub(super) struct Run<'r> {
    pub scenario: &'r Scenario,
    pub shared: &'r Shared,
    pub machines: Machines,
    /// One for each node, or none if the machine has no cgroups.
    pub cgroups: Vec<Cgroup>,
    /// Holds the backups and the key file.
    files: TempDir,
    journal: File,
    /// The roles when the nodes last settled, or after the last step that changed them. A failover in a cluster does not update it.
    pub layout: Layout,
    /// The nodes that have left the cluster, and were then stopped.
    pub removed: BTreeSet<usize>,
    /// The settings that protect writes now.
    pub protection: Protection,
    pub events: Events,
    /// The slots that have moved key by key in this episode or an earlier one.
    pub slots_moved_by_key: BTreeSet<u16>,
    /// The counters that the checks have already judged.
    pub seen: super::checks::SeenCounters,
}

/// Calls a function when it is dropped. A scope would otherwise wait forever for its threads after a panic.
struct OnExit<F: Fn()>(F);

impl<F: Fn()> Drop for OnExit<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// Runs a scenario, and saves the nodes' logs and a journal of the steps in `output`.
///
/// # Errors
/// Fails if the machine lacks what a step needs. Any other failure is a finding, also if the nodes do not start.
pub fn run(scenario: &Scenario, output: &Path) -> Result<Report> {
    std::fs::create_dir_all(output)?;
    for step in scenario.steps() {
        let equipment = step.kind.equipment;
        ensure!(
            equipment.is_available(),
            "the step `{}` needs {}",
            step.kind.name,
            equipment.requirement()
        );
    }
    let mut shared = Shared::new(scenario.features(), scenario.seed);
    shared.total_maxmemory = scenario.shape.shards * maxmemory(scenario, 0).unwrap_or_default() as usize;
    shared.settings.clone_from(&scenario.settings);
    shared.output = output.to_owned();
    let shared = &shared;
    with_private_mounts(|| {
        std::thread::scope(|scope| {
            let watcher = scope.spawn(|| shared.stalls.watch());
            let report = {
                let _stop = OnExit(|| shared.stalls.stop());
                run_episodes(scenario, shared)
            };
            join(watcher).and(report)
        })
    })
}

fn run_episodes(scenario: &Scenario, shared: &Shared) -> Result<Report> {
    let mut report = Report::default();
    let mut run = match Run::start(scenario, shared) {
        Ok(run) => run,
        Err(error) => {
            shared.suspect(Check::Restart, "the nodes do not start", last_lines(&error), &[]);
            report.findings = judge(shared, &BTreeSet::new(), 0, &shared.features);
            return Ok(report);
        }
    };
    let workloads = scenario.workloads.iter().map(|kind| (kind.new)());
    let mut workloads = workloads.collect::<Result<Vec<_>>>()?;
    for (number, steps) in scenario.episodes.iter().enumerate() {
        shared.episode.store(number, Relaxed);
        run.note(&format!("episode {}", number + 1));
        run.events = Events::new(&run.layout, run.protection.has_aof);
        shared.is_disturbed.store(false, Relaxed);
        let stopwatch = shared.stalls.stopwatch();
        let outcome = run.episode(steps, &mut workloads);
        let mut features = shared.features.clone();
        run.events.steps.iter().for_each(|name| features.add(name));
        run.check_processes()?;
        run.note_effects_of_waste()?;
        run.note_late_migrations()?;
        let causes = run.causes(stopwatch);
        let general = causes.iter().filter(|cause| {
            !matches!(
                cause,
                Cause::LostWritesIn(_) | Cause::LostDataIn(_) | Cause::LostPartOf(_)
            )
        });
        let names = Vec::from_iter(general.map(|cause| format!("{cause:?}")));
        run.note(&format!("causes: {}", names.join(" ")));
        features.0.extend(names);
        // A cluster may have grown.
        if run.layout.shards.len() > 1 {
            features.add("shards");
        }
        for finding in judge(shared, &causes, number, &features) {
            run.note(&finding.to_string());
            report.findings.push(finding);
        }
        report.episodes.push(features);
        if outcome.is_none() {
            break;
        }
    }
    report.requests = shared.answered.load(Relaxed);
    Ok(report)
}

/// Returns the suspicions that no cause explains.
fn judge(shared: &Shared, causes: &BTreeSet<Cause>, episode: usize, features: &Features) -> Vec<Finding> {
    let mut symptoms = BTreeSet::new();
    let suspicions = std::mem::take(&mut *lock(&shared.suspicions));
    let unexplained = suspicions
        .into_iter()
        .filter(|it| !it.is_explained_by(causes) && symptoms.insert(it.symptom.clone()));
    let findings = unexplained.map(|it| Finding {
        check: it.check,
        symptom: it.symptom,
        detail: it.detail,
        episode,
        features: features.clone(),
    });
    findings.collect()
}

impl<'r> Run<'r> {
    fn start(scenario: &'r Scenario, shared: &'r Shared) -> Result<Run<'r>> {
        let files = tempfile::Builder::new().prefix("holdfast-swarm-").tempdir()?;
        let mut setup = setup(scenario, shared, files.path())?;
        setup.logs = Some(shared.output.clone());
        let nodes = 0..setup.node_count() + ADDED_NODES;
        let cgroups = nodes
            .clone()
            .map(|_| Cgroup::new())
            .collect::<Result<Vec<_>>>()
            .unwrap_or_default();
        for cgroup in &cgroups {
            // A replica needs room for the data of its primary, whatever its own `maxmemory` is.
            let stated = maxmemory(scenario, 0).map(super::checks::stated_memory);
            cgroup.limit_memory(stated.unwrap_or(MEMORY_WITHOUT_MAXMEMORY))?;
        }
        setup.wrappers = cgroups.iter().map(Cgroup::wrapper).collect();
        let needs = |equipment| scenario.steps().any(|step| step.kind.equipment == equipment);
        setup.hosts = needs(Equipment::Hosts);
        if needs(Equipment::Clocks) {
            setup.clocks = vec![0; nodes.len()];
        }
        let large_data_megabytes = (large_data::bytes(shared) >> 20) as u64;
        let disk_megabytes = MIN_DISK_MEGABYTES.max(DISK_BYTES_PER_VALUE_BYTE * large_data_megabytes);
        let machines = Machines::start(setup, needs(Equipment::Disks).then_some(disk_megabytes))?;
        if let Ok(network) = machines.cluster.network() {
            network.host(machines.cluster.clients()).enter()?;
        }
        let mut run = Run {
            scenario,
            shared,
            machines,
            cgroups,
            files,
            journal: File::create(shared.output.join("journal.log"))?,
            layout: Layout::default(),
            removed: BTreeSet::new(),
            protection: Protection::of(&shared.features),
            events: Events::default(),
            slots_moved_by_key: BTreeSet::new(),
            seen: Default::default(),
        };
        if shared.has("spare small-spares maxmemory") {
            let spare = run.machines.cluster.count() - 1;
            run.set(
                spare,
                "maxmemory",
                &maxmemory(scenario, spare).unwrap_or_default().to_string(),
            )?;
        }
        run.publish_nodes();
        if shared.has("new-cluster") {
            shared.eventually(|| run.ask_layout().map(|layout| run.layout = layout))?;
            run.wait_for_service()?;
        } else {
            run.settle()?;
        }
        // Errors are normal while the cluster forms, but a crash is not.
        lock(&shared.suspicions).retain(|suspicion| suspicion.excuses.is_empty());
        run.ensure_few_failovers()?;
        Ok(run)
    }

    /// Returns `None` if the run cannot continue. A suspicion then says why.
    fn episode(&mut self, steps: &[Step], workloads: &mut [Box<dyn Workload>]) -> Option<()> {
        let shared = self.shared;
        let names = Vec::from_iter(self.scenario.workloads.iter().map(|kind| kind.name));
        if steps.iter().any(|step| step.kind.name == steps::OLD_COPY) && self.machines.old_copy(0).is_none() {
            let copied = self.machines.copy_disks().and_then(|()| self.settle());
            self.require(Check::Ending, "the nodes do not settle", copied)?;
            // The nodes were frozen for the copy, so roles may have changed.
            self.events.layout_at_start = self.layout.clone();
        }
        for (workload, name) in workloads.iter_mut().zip(&names) {
            let prepared = workload.prepare(&mut shared.session());
            if let Err(error) = prepared {
                let symptom = format!("a workload cannot prepare: {}", error.root_cause());
                shared.suspect(
                    Check::Replies,
                    &symptom,
                    format!("{name}: {error:#}"),
                    &[Cause::SmallSpares],
                );
                return None;
            }
        }
        shared.is_running.store(true, Relaxed);
        let served = std::thread::scope(|scope| {
            for (workload, name) in workloads.iter().zip(&names) {
                for client in 0..workload.clients() {
                    scope.spawn(move || report(shared, name, workload.run(client, &mut shared.session())));
                }
            }
            std::thread::sleep(WARM_UP);
            let _stop_clients = OnExit(|| {
                shared.has_fault.store(false, Relaxed);
                shared.is_running.store(false, Relaxed);
            });
            self.perform(steps)
        });
        self.note("the clients have stopped");
        served?;
        if self.events.causes.contains(&Cause::KeyMigration) {
            let closed = steps::close_open_slots(self);
            if closed
                .as_ref()
                .is_err_and(|error| steps::is_target_full(self, error))
            {
                self.note("the run ends, because a full shard cannot take the keys of an open slot");
                return None;
            }
            self.require(Check::Ending, "an open slot cannot be closed", closed)?;
        }
        let settled = self.settle();
        self.require(Check::Ending, "the nodes do not settle", settled)?;
        self.note("settled");
        let discarded = steps::discard_returned_keys(self);
        self.require(
            Check::Ending,
            "the old keys of a slot cannot be discarded",
            discarded,
        )?;
        let decided = self.abort_orphaned_transactions();
        self.require(Check::Ending, "a transaction in doubt cannot be decided", decided)?;
        for (workload, name) in workloads.iter().zip(&names) {
            report(shared, name, workload.make_room(&mut shared.session()));
        }
        self.check_nodes(workloads);
        for (workload, name) in workloads.iter_mut().zip(&names) {
            report(shared, name, workload.verify(&mut shared.session()));
        }
        Some(())
    }

    /// Runs the steps, heals their faults, and waits until every shard takes writes.
    fn perform(&mut self, steps: &[Step]) -> Option<()> {
        for step in steps {
            let node = self.layout.target(step);
            *lock(&self.shared.burst_until) = Some(Instant::now() + 3 * BURST);
            std::thread::sleep(BURST);
            self.note(&format!("{step}: node {node}"));
            let was_down = self.events.down.clone();
            match (step.kind.run)(self, step, node) {
                // The checks count the faults, so a step that has taken a node down must be recorded.
                Ok(false) if self.events.down != was_down => self.note("only partly possible"),
                Ok(false) => {
                    self.note("not possible now");
                    continue;
                }
                Ok(true) => {}
                Err(error) => {
                    self.note(&format!("failed: {error:#}"));
                    let excuses = [
                        Cause::OtherStep,
                        Cause::Stall,
                        Cause::MemoryFull,
                        Cause::SmallSpares,
                    ];
                    let symptom = format!("{} fails: {}", step.kind.name, error.root_cause());
                    self.shared
                        .suspect(Check::Replies, &symptom, last_lines(&error), &excuses);
                }
            }
            if !self.events.steps.is_empty() && step.kind.name != steps::AWAIT_SERVICE.name {
                self.cause(Cause::OtherStep);
            }
            self.events.steps.push(step.kind.name);
            std::thread::sleep(Duration::from_millis(step.ms));
        }
        self.note("healing");
        let healed = self.heal();
        self.require(Check::Restart, "a node does not start again", healed)?;
        for (node, member) in std::mem::take(&mut self.events.failed_joins) {
            self.note(&format!("node {node} tries to join again"));
            let joined = self.machines.cluster.meet(node, member);
            self.require(Check::Ending, "a new node cannot join", joined)?;
        }
        let served = self.wait_for_service();
        self.require(Check::Ending, "the service does not return", served)
    }

    /// Ends all faults. It continues after an error, because a client that waits for a frozen node would never stop.
    fn heal(&mut self) -> Result<()> {
        if let Ok(network) = self.machines.cluster.network() {
            network.heal_all();
            self.nodes()
                .iter()
                .for_each(|node| network.slow(*node, Duration::ZERO));
        }
        let mut results: Vec<_> = self.cgroups.iter().map(|cgroup| cgroup.limit_cpu(None)).collect();
        self.events.impaired_hosts.clear();
        self.note_crashes();
        results.extend(self.nodes().into_iter().map(|node| self.heal_node(node)));
        for (node, line) in std::mem::take(&mut self.events.remedies) {
            let _restarted_meanwhile = self.call(node, &line);
        }
        self.end_faults();
        results.into_iter().collect()
    }

    /// Ends the faults of a node's process and disk, and starts it if it is down.
    pub fn heal_node(&mut self, node: usize) -> Result<()> {
        let was_running = self.machines.cluster.runs(node);
        self.machines.heal(node)?;
        if !was_running {
            self.shared.eventually(|| self.machines.cluster.update_id(node))?;
        }
        self.events.note_return(node);
        self.publish_nodes();
        Ok(())
    }

    /// Waits until a client can write to every shard.
    fn wait_for_service(&mut self) -> Result<()> {
        let shared = self.shared;
        let mut session = shared.admin_session();
        for slot in GROUP_SLOTS {
            // DEL is a write that needs no memory.
            let key = format!("{{{}}}probe", tags()[usize::from(slot)]);
            shared.eventually(|| {
                self.tend()?;
                let reply = session.try_call(&key, &[command(&format!("DEL {key}"))]).reply();
                ensure!(
                    reply.is_some_and(|reply| !reply.is_error()),
                    "slot {slot} takes no writes"
                );
                Ok(())
            })?;
        }
        Ok(())
    }

    pub fn settle(&mut self) -> Result<()> {
        match self.wait_until_settled() {
            // A change of shape counts as blocked only after five failed migrations. With a rate limit, they outlast one wait.
            Err(_) if self.shared.has("cluster-slot-migration-max-rate") && self.has_failing_change() => {
                self.note("migrations are refused, so the change gets more time to count as blocked");
                self.wait_until_settled()
            }
            result => result,
        }
    }

    fn wait_until_settled(&mut self) -> Result<()> {
        self.shared.eventually(|| {
            self.tend()?;
            self.layout = self.ask_layout()?;
            self.ensure_settled()
        })
    }

    /// Returns `true` if a change of shape is under way, and a node has had a migration refused for lack of memory.
    fn has_failing_change(&self) -> bool {
        let status = self.text(self.layout.shard(0).primary, "CLUSTER STATUS");
        let is_changing = !self.events.leaving.is_empty()
            || status.is_ok_and(|status| status.contains(r#""state":"working""#));
        is_changing
            && self.nodes().iter().any(|node| {
                let migrations = self.call(*node, "CLUSTER GETSLOTMIGRATIONS");
                migrations.is_ok_and(|rows| format!("{rows:?}").contains("OOM"))
            })
    }

    /// Does what an operator would: restarts the nodes that have crashed, repeats failed saves, and stops the nodes that
    /// have left the cluster.
    fn tend(&mut self) -> Result<()> {
        self.note_crashes();
        let may_leave = !self.events.leaving.is_empty();
        let members = may_leave
            .then(|| self.ask_layout().map(|layout| layout.members()))
            .transpose()?;
        for node in self.nodes() {
            if self.events.leaving.contains(&node)
                && members.as_ref().is_some_and(|members| !members.contains(&node))
            {
                self.note(&format!("node {node} has left"));
                self.removed.insert(node);
                self.publish_nodes();
                self.machines.kill(&[node])?;
            } else if self.machines.cluster.runs(node) {
                self.repeat_failed_saves(node);
            } else {
                self.heal_node(node)?;
            }
        }
        Ok(())
    }

    /// Tells the clients and the watcher of stalls which nodes there are.
    pub fn publish_nodes(&self) {
        let (cluster, shared) = (&self.machines.cluster, self.shared);
        let entry = |node| match (shared.has("cluster one-address"), shared.has("tls")) {
            _ if self.removed.contains(&node) => None,
            (true, true) => Some(cluster.standalone_tls_address(node)),
            (true, false) => Some(cluster.standalone_address(node)),
            (false, true) => Some(cluster.tls_address(node)),
            (false, false) => Some(cluster.address(node)),
        };
        *lock(&shared.entries) = (0..cluster.count()).map(entry).collect();
        let servers = (0..cluster.count()).flat_map(|node| cluster.server(node));
        *lock(&shared.stalls.processes) = servers.map(|server| server.pid()).collect();
    }

    /// Starts an empty node. Returns `None` if the run has no room for another one.
    pub fn add_node(&mut self) -> Result<Option<usize>> {
        let node = self.machines.cluster.count();
        if node == self.machines.cluster.clients() {
            return Ok(None);
        }
        // A node that is being drained may already run alone.
        let mut primaries = self.layout.shards.iter().map(|shard| shard.primary);
        let Some(member) = primaries.find(|primary| !self.events.leaving.contains(primary)) else {
            return Ok(None);
        };
        let maxmemory = maxmemory(self.scenario, node).unwrap_or_default().to_string();
        let appendonly = if self.protection.has_aof { "yes" } else { "no" };
        self.machines
            .cluster
            .add_node(&[("maxmemory", &maxmemory), ("appendonly", appendonly)])?;
        // Clients need its address for redirections, but it cannot serve them before it has learned the cluster's state.
        self.cause(Cause::NodeDown(node));
        if let Err(error) = self.introduce(node, member) {
            // The node may still join, and take a role, before the clients know its address.
            self.begin_change();
            self.hit(node, None);
            self.events.failed_joins.push((node, member));
            return Err(error);
        }
        self.publish_nodes();
        Ok(Some(node))
    }

    /// Makes an empty node join the cluster of `member`.
    fn introduce(&self, node: usize, member: usize) -> Result<()> {
        let cluster = &self.machines.cluster;
        // The member may be cut off from the leader until the steps have ended, so more attempts would not help.
        if self.events.has_network_fault {
            self.call(node, &cluster[member].meet_command())?;
        }
        cluster.meet(node, member)
    }

    /// Changes a directive of one node, now and for its restarts.
    pub fn set(&mut self, node: usize, name: &str, value: &str) -> Result<()> {
        self.machines.cluster.set_at_next_start(node, name, value);
        self.call(
            node,
            &crate::words::join(&["CONFIG", "SET", name, value].map(Vec::from)),
        )
        .map(drop)
    }

    pub fn backup_folder(&self) -> PathBuf {
        self.files.path().join("backups")
    }

    pub fn key_file(&self) -> PathBuf {
        self.files.path().join("keys")
    }

    /// Turns an error after which the run cannot continue into a suspicion that nothing explains.
    fn require(&mut self, check: Check, what: &str, result: Result<()>) -> Option<()> {
        let Err(error) = result else { return Some(()) };
        self.note(&format!("{what}: {error:#}"));
        let reason = error.root_cause().to_string();
        // The last line of a log starts with its time.
        let reason = reason
            .lines()
            .last()
            .and_then(|line| line.rsplit(" # ").next())
            .unwrap_or_default();
        self.shared
            .suspect(check, &format!("{what}: {reason}"), last_lines(&error), &[]);
        None
    }

    /// Writes a line to the journal. Its time of day matches the nodes' logs.
    pub fn note(&mut self, text: &str) {
        let ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis();
        let (hours, minutes, seconds) = (ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1000 % 60);
        let _best_effort = writeln!(
            self.journal,
            "{hours:02}:{minutes:02}:{seconds:02}.{:03} {text}",
            ms % 1000
        );
    }
}

/// Reports a reply that a workload did not expect.
fn report(shared: &Shared, workload: &str, result: Result<()>) {
    if let Err(error) = result {
        shared.suspect(
            Check::Replies,
            &format!("{workload}: {}", error.root_cause()),
            format!("{error:#}"),
            TOTAL_LOSS,
        );
    }
}

/// Returns the end of an error, which may quote a whole log.
fn last_lines(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(3)..].join(" / ")
}

fn join<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns a node's `maxmemory` in bytes, if the scenario sets it in megabytes.
pub(super) fn maxmemory(scenario: &Scenario, node: usize) -> Option<u64> {
    let (_, value) = scenario.settings.iter().find(|(name, _)| name == "maxmemory")?;
    let bytes = value.strip_suffix("mb")?.parse::<u64>().ok()? << 20;
    let is_spare = node >= scenario.shape.shards * (1 + scenario.shape.replicas);
    Some(if is_spare && scenario.options.contains(&"small-spares") {
        bytes / 8
    } else {
        bytes
    })
}

/// Translates a scenario for the launcher, and writes the files that its settings name.
fn setup(scenario: &Scenario, shared: &Shared, files: &Path) -> Result<Setup> {
    let path = |name: &str| files.join(name).display().to_string();
    std::fs::create_dir(path("backups"))?;
    let mut keys = File::options()
        .create_new(true)
        .write(true)
        .mode(0o600)
        .open(path("keys"))?;
    writeln!(keys, "swarm {}", "5a".repeat(32))?;
    let mut setup = Setup {
        primaries: scenario.shape.shards,
        replicas: scenario.shape.replicas,
        spares: usize::from(shared.has("spare")),
        formation: match (shared.has("cluster"), shared.has("stated-shape")) {
            (false, _) => Formation::Replication,
            (true, false) => Formation::Assigned,
            (true, true) => Formation::Seeds,
        },
        standalone: shared.has("standalone-port"),
        password: shared.has("password").then(|| PASSWORD.to_owned()),
        tls: shared.has("tls"),
        admin: true,
        free_hosts: ADDED_NODES,
        ..Setup::new(Role::Subject)
    }
    // The launcher changes this default for the other tests.
    .directive("repl-diskless-sync-delay", "5")
    .directive("backup-destination", &path("backups"));
    if shared.has("stated-shape") {
        setup.zones = ZONES
            .into_iter()
            .cycle()
            .take(setup.node_count() + ADDED_NODES)
            .collect();
        setup = setup.directive("cluster-shards", &scenario.shape.shards.to_string());
    }
    if shared.has("cluster several-databases") {
        setup = setup.directive("cluster-databases", "16");
    }
    if shared.has("limited-user") {
        let user = format!("user {LIMITED_USER} on >{LIMITED_USER} ~* &* +@all -@admin\n");
        std::fs::write(path("users.conf"), user).context("writing the user")?;
        setup = setup.directive("include", &path("users.conf"));
    }
    for (name, value) in &scenario.settings {
        setup = setup.directive(name, &value.replace(KEY_FILE, &path("keys")));
    }
    Ok(setup)
}
