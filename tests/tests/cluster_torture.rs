//! A short version of the torture run (`docs/torture.md`). No assertion depends on speed: a slow machine just injects
//! fewer faults.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::cluster::torture::{self, TortureSettings};

#[test]
fn mixed_faults_cause_no_anomaly() -> Result<()> {
    let settings = TortureSettings {
        seed: 1,
        duration: Duration::from_secs(80),
        faults: Vec::new(),
        other_server: None,
        replicas: 1,
        // Use `appendfsync always`, so that acknowledged writes survive even if the test machine stalls during a fault.
        syncs_always: true,
        failover_time: Duration::from_secs(3),
        directives: Vec::new(),
        uses_wait: false,
        calls_per_second: 150,
        output: Path::new(env!("CARGO_TARGET_TMPDIR")).join("cluster-torture"),
    };
    let report = torture::run(&settings)?;
    println!("{report}\n{:?}", report.faults);
    let read = |name| std::fs::read_to_string(settings.output.join(name));
    ensure!(
        report.is_clean(),
        "{report}\n{:.4000}\n{}",
        read("anomalies.log")?,
        read("faults.log")?
    );
    ensure!(
        !report.faults.is_empty() && report.writes > 100,
        "the run tested nothing: {report}"
    );
    Ok(())
}
