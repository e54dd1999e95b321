//! A short version of the torture run (`docs/internals/torture.md`), with fixed seeds. Fresh seeds belong in campaigns,
//! because a contributor's run must not fail for a fault that was there before.
//!
//! A slow machine just injects fewer faults. The settings promise every acknowledged write even if a stall adds a fault,
//! and an outage counts only if it lasts for a minute.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::cluster::torture::{
    self, ClusterFault, ClusterShape, FaultSchedule, FixedSettings, RunLength, TortureSettings,
};

#[test]
#[ignore = "needs root"]
fn single_faults_leave_every_slot_writable() -> Result<()> {
    let fixed = FixedSettings {
        schedule: Some(FaultSchedule::Single),
        replicas: Some(2),
        min_in_sync_replicas: Some(1),
        ..FixedSettings::default()
    };
    check("torture-single", 1, fixed, 40)
}

#[test]
#[ignore = "needs root"]
fn faults_only_pause_the_standalone_ports_of_three_shards() -> Result<()> {
    let fixed = FixedSettings {
        schedule: Some(FaultSchedule::Overlapping),
        replicas: Some(1),
        standalone: Some(ClusterShape::ThreeShards),
        ..FixedSettings::default()
    };
    check("torture-three-shards", 2, fixed, 15)
}

#[test]
#[ignore = "needs root"]
fn the_checker_finds_transactions_that_are_not_atomic() -> Result<()> {
    let fixed = FixedSettings {
        schedule: Some(FaultSchedule::Single),
        replicas: Some(1),
        standalone: Some(ClusterShape::ThreeShards),
        ..FixedSettings::default()
    };
    let output = Path::new(env!("CARGO_TARGET_TMPDIR")).join("torture-torn");
    let settings = TortureSettings {
        tears_transactions: true,
        calls_per_second: 5_000,
        faults: vec![ClusterFault::PlannedFailover],
        ..TortureSettings::new(0, fixed, RunLength::Episodes(2), output)?
    };
    let report = torture::run(&settings)?;
    let anomalies = std::fs::read_to_string(settings.output.join("anomalies.log")).unwrap_or_default();
    ensure!(anomalies.contains("Torn"), "{report}");
    Ok(())
}

fn check(folder: &str, seed: u64, fixed: FixedSettings, seconds: u64) -> Result<()> {
    let output = Path::new(env!("CARGO_TARGET_TMPDIR")).join(folder);
    let settings = TortureSettings {
        failover_time: Duration::from_secs(3),
        outage_limit: Duration::from_secs(60),
        ..TortureSettings::new(seed, fixed, RunLength::Time(Duration::from_secs(seconds)), output)?
    };
    let report = torture::run(&settings)?;
    println!("{report}\n{:?}", report.faults);
    let read = |name| std::fs::read_to_string(settings.output.join(name)).unwrap_or_default();
    // The reason comes last, because a CI system may keep only the last lines.
    ensure!(
        report.is_clean(),
        "{}{:.2000}\n{settings}: {report}",
        read("faults.log"),
        read("anomalies.log")
    );
    ensure!(
        !report.faults.is_empty() && report.writes > 0 && (report.pipelines > 0) == settings.is_standalone,
        "the run tested nothing: {settings}: {report}"
    );
    Ok(())
}
