//! The long-running version of [`holdfast_tests::cluster::torture`]. See `docs/internals/torture.md`.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use holdfast_tests::cluster::torture::{
    self, ClusterFault, FixedSettings, RunLength, TortureReport, TortureSettings, outage_table,
};

/// Injects faults into clusters and checks what their clients saw. Needs root.
///
/// Without arguments, runs for two hours and covers every schedule, persistence mode and number of replicas.
#[derive(Args)]
pub struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 24)]
    seeds: u64,
    /// Run time per seed, in seconds.
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Number of seeds that run at the same time.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    jobs: u32,
    #[command(flatten)]
    fixed: FixedSettings,
    /// The longest time for which a single fault may keep a slot from being written, in seconds.
    #[arg(long, default_value_t = 10)]
    outage_limit: u64,
    /// Injects only these faults.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<ClusterFault>,
    /// Runs this redis-server or valkey-server instead of Holdfast.
    #[arg(long, conflicts_with = "standalone")]
    server: Option<PathBuf>,
    /// After each seed, runs the same faults on this valkey-server or redis-server. Its results do not fail the run.
    #[arg(long, value_name = "SERVER", conflicts_with = "standalone")]
    beside: Option<PathBuf>,
    /// Count a write as acknowledged only if WAIT confirms that all replicas have it.
    #[arg(long, conflicts_with = "standalone")]
    wait: bool,
    /// Sets a directive on every node, for example `--set replication-acks none`. It does not apply to `--beside`.
    #[arg(long, num_args = 2, value_names = ["NAME", "VALUE"])]
    set: Vec<String>,
    /// Calls per second in each cluster.
    #[arg(long, default_value_t = 150, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Output directory for the fault journal, logs and anomalies of each seed.
    #[arg(long, default_value = "target/torture")]
    output: PathBuf,
}

pub fn main(arguments: &Arguments) -> Result<()> {
    let seeds = (arguments.seed..arguments.seed + arguments.seeds).map(|seed| arguments.settings(seed));
    let runs = Mutex::new(seeds.collect::<Result<Vec<_>>>()?.into_iter());
    let next_run = || runs.lock().unwrap_or_else(PoisonError::into_inner).next();
    let mut totals = vec![(name(arguments.server.as_deref()), TortureReport::default())];
    if let Some(beside) = &arguments.beside {
        totals.push((name(Some(beside)), TortureReport::default()));
    }
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for sender in vec![sender; arguments.jobs as usize] {
            scope.spawn(move || {
                while let Some(settings) = next_run() {
                    let mut reports = vec![run(&settings)];
                    if let Some(beside) = &arguments.beside {
                        reports.push(run(&TortureSettings {
                            length: RunLength::Episodes(reports[0].episodes),
                            other_server: Some(beside.clone()),
                            directives: Vec::new(),
                            output: settings.output.join("beside"),
                            ..settings
                        }));
                    }
                    sender.send(reports).expect("the receiver outlives all senders");
                }
            });
        }
        for reports in results {
            for ((_, total), report) in totals.iter_mut().zip(reports) {
                total.add(report);
            }
        }
    });
    for (name, total) in &totals {
        println!("\ntotal of {name}: {total}\nfaults: {:?}", total.faults);
    }
    if arguments.fixed.schedule != Some(torture::FaultSchedule::Overlapping) {
        println!("\n{}", outage_table(&totals));
    }
    let (name, total) = &totals[0];
    ensure!(
        total.is_clean(),
        "{name} failed: see {}",
        arguments.output.display()
    );
    Ok(())
}

/// Runs one seed on one server, and prints the result.
fn run(settings: &TortureSettings) -> TortureReport {
    let report = torture::run(settings).unwrap_or_else(|error| {
        let mut report = TortureReport::default();
        report.failures.push(format!("{error:#}"));
        report
    });
    println!("{}, {settings}: {report}", name(settings.other_server.as_deref()));
    report
}

fn name(other_server: Option<&Path>) -> String {
    other_server
        .and_then(Path::file_name)
        .map_or("Holdfast".to_owned(), |name| name.to_string_lossy().into_owned())
}

impl Arguments {
    fn settings(&self, seed: u64) -> Result<TortureSettings> {
        let length = RunLength::Time(Duration::from_secs(self.seconds));
        Ok(TortureSettings {
            faults: self.faults.clone(),
            other_server: self.server.clone(),
            outage_limit: Duration::from_secs(self.outage_limit),
            directives: self
                .set
                .chunks(2)
                .map(|pair| (pair[0].clone(), pair[1].clone()))
                .collect(),
            uses_wait: self.wait,
            calls_per_second: self.rate,
            ..TortureSettings::new(seed, self.fixed, length, self.output.join(format!("seed-{seed}")))?
        })
    }
}
