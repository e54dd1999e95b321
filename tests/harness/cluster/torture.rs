//! The cluster torture test (`docs/internals/torture.md`). Clients record a history of their calls while faults are
//! injected. [`crate::history`] then checks that history. Each node is a process with its own address, file system and
//! wall clock. The test needs root.
//!
//! ```text
//! plan.rs      derives the faults from the seed    workload.rs   runs the clients and chooses their calls
//! nemesis.rs   injects and heals the faults        caller.rs     sends a call and records its outcome
//! groups.rs    starts the nodes in their zones     report.rs     counts the results
//! settings.rs  derives the settings from the seed  probes.rs     measures the outage of a single fault
//! admin.rs     runs failovers, migrations and membership changes
//!
//! Only with clients on standalone ports:
//! interruptions.rs  judges errors and closed connections
//! ```

mod admin;
mod caller;
mod groups;
mod interruptions;
mod nemesis;
mod plan;
mod probes;
mod report;
mod settings;
mod workload;

use std::time::Instant;

use anyhow::Result;

use self::groups::NodeGroups;
use self::interruptions::RoleWatchers;
pub use self::interruptions::Verdict;
use self::nemesis::Nemesis;
pub use self::plan::ClusterFault;
use self::plan::FaultPlan;
use self::probes::Probes;
pub use self::report::{TortureReport, outage_table};
pub use self::settings::{
    ClusterShape, FaultSchedule, FixedSettings, PersistenceMode, RunLength, TortureSettings,
};
use self::workload::TortureClients;
use super::machines::with_private_mounts;

/// Runs the torture test with one random seed, and checks the recorded history for anomalies. The report also says if
/// a node did not restart, or the cluster did not recover after its faults were healed.
///
/// # Errors
/// Fails if no fault suits the settings, or the cluster cannot be set up.
pub fn run(settings: &TortureSettings) -> Result<TortureReport> {
    with_private_mounts(|| run_here(settings))
}

fn run_here(settings: &TortureSettings) -> Result<TortureReport> {
    let mut plan = FaultPlan::new(settings)?;
    let _absent = std::fs::remove_dir_all(&settings.output);
    std::fs::create_dir_all(&settings.output)?;
    let mut machines = NodeGroups::start(settings)?;
    let started = Instant::now();
    let watchers = settings
        .is_standalone
        .then(|| RoleWatchers::start(&machines.cluster));
    let clients = TortureClients::start(&machines.cluster, settings, started);
    let probes = (settings.schedule == FaultSchedule::Single).then(|| Probes::start(&machines));
    let mut report = TortureReport::default();
    let injected = Nemesis::new(&mut machines, &clients, settings, started, &mut report)?
        .run(&mut plan, probes.as_ref());
    report.duration = started.elapsed();
    drop(probes);
    let records = injected
        .and_then(|()| machines.recover())
        .and_then(|()| clients.finish());
    match records {
        Ok(records) => {
            report.check_history(&records.history, &settings.output)?;
            if let Some(mut watchers) = watchers {
                machines.timeline.0.extend(watchers.finish());
                report.check_standalone(&records, &machines.timeline, started, &settings.output)?;
            }
        }
        Err(error) => report.failures.push(format!("{error:#}")),
    }
    report.crashes = machines.crashes.len() + machines.panics(&settings.output)?.len();
    Ok(report)
}
