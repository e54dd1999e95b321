//! The cluster torture test (`docs/torture.md`). Clients record a history of their calls while faults are injected.
//! [`crate::history`] then checks that history. Each node is a process with its own address, file system and wall
//! clock. The test needs root.
//!
//! ```text
//! plan.rs      derives the faults from the seed    workload.rs   runs the clients and chooses their calls
//! nemesis.rs   injects and heals the faults        caller.rs     sends a call and records its outcome
//! machines.rs  manages processes, disks and logs   report.rs     counts the results
//! admin.rs     runs failovers, migrations and membership changes
//! ```

mod admin;
mod caller;
mod machines;
mod nemesis;
mod plan;
mod report;
mod workload;

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sched::{CloneFlags, unshare};

use self::machines::Machines;
use self::nemesis::Nemesis;
pub use self::plan::ClusterFault;
use self::plan::FaultPlan;
pub use self::report::TortureReport;
use self::workload::TortureClients;

/// The settings of one run.
#[derive(Clone, Debug)]
pub struct TortureSettings {
    /// The random seed, which determines the faults, their targets and their durations. Process timing still varies
    /// between runs with the same seed.
    pub seed: u64,
    /// Duration of fault injection. No new group of faults starts after this time.
    pub duration: Duration,
    /// The faults to choose from. Empty means all.
    pub faults: Vec<ClusterFault>,
    /// A `redis-server` or `valkey-server` to run instead of Holdfast.
    pub other_server: Option<PathBuf>,
    /// Number of replicas per primary. The cluster has three primaries.
    pub replicas: usize,
    /// Selects `appendfsync always` instead of `everysec`.
    pub syncs_always: bool,
    /// The failover timeout. It sets `cluster-failover-time` on Holdfast, and `cluster-node-timeout` on Redis and
    /// Valkey. The duration of each injected fault is proportional to this value.
    pub failover_time: Duration,
    /// Further directives for every node.
    pub directives: Vec<(String, String)>,
    /// If true, a write counts as acknowledged only if WAIT confirms that all replicas have it.
    pub uses_wait: bool,
    /// Combined rate limit for all clients, in calls per second. The limit is lifted briefly around each fault.
    pub calls_per_second: u32,
    /// Output directory for the fault journal and the nodes' logs. The history is also saved there if it has an
    /// anomaly.
    pub output: PathBuf,
}

/// Runs the torture test with one random seed, and checks the recorded history for anomalies.
///
/// # Errors
/// Fails if the cluster cannot be set up, a node does not restart, or the cluster does not recover after its faults are
/// healed.
pub fn run(settings: &TortureSettings) -> Result<TortureReport> {
    let isolated = || {
        // Give this thread its own mount namespace, so that the disk mounts do not outlive the processes.
        unshare(CloneFlags::CLONE_NEWNS).context("creating a mount namespace, which needs root")?;
        crate::docker::run(Command::new("mount").args(["--make-rprivate", "/"]))?;
        run_here(settings)
    };
    let joined = std::thread::scope(|scope| scope.spawn(isolated).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn run_here(settings: &TortureSettings) -> Result<TortureReport> {
    std::fs::create_dir_all(&settings.output)?;
    let mut machines = Machines::start(settings)?;
    let started = Instant::now();
    let clients = TortureClients::start(&machines.cluster, settings, started);
    let mut nemesis = Nemesis::new(&mut machines, &clients, settings, started)?;
    let mut plan = FaultPlan::new(settings);
    while started.elapsed() < settings.duration {
        nemesis.run_episode(&plan.next_episode())?;
    }
    let faults = nemesis.into_counts();
    let duration = started.elapsed();
    machines.recover()?;
    let history = clients.finish()?;
    let mut report = TortureReport::from_history(&history, &settings.output)?;
    (report.duration, report.faults, report.crashes) = (duration, faults, machines.crashes);
    Ok(report)
}
