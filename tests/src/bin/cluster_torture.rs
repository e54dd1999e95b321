//! The long-running version of [`holdfast_tests::cluster::torture`]. See `docs/torture.md`.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Parser, value_parser};
use holdfast_tests::cluster::torture::{self, ClusterFault, TortureReport, TortureSettings};

/// Injects faults into clusters and checks what their clients saw. Needs root.
///
/// Odd seeds run with `appendfsync always`, even seeds with `everysec`. Every fifth seed has two replicas per primary.
#[derive(Parser)]
struct TortureArguments {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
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
    /// Injects only these faults.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<ClusterFault>,
    /// Runs this redis-server or valkey-server instead of Holdfast.
    #[arg(long)]
    server: Option<PathBuf>,
    /// Count a write as acknowledged only if WAIT confirms that all replicas have it.
    #[arg(long)]
    wait: bool,
    /// Sets a directive on every node, for example `--set replication-acks none`.
    #[arg(long, num_args = 2, value_names = ["NAME", "VALUE"])]
    set: Vec<String>,
    /// Calls per second in each cluster.
    #[arg(long, default_value_t = 150, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// Output directory for the fault journal, logs and anomalies of each seed.
    #[arg(long, default_value = "target/torture")]
    output: PathBuf,
}

fn main() -> Result<()> {
    let arguments = &TortureArguments::parse();
    let seeds = Mutex::new(arguments.seed..arguments.seed + arguments.seeds);
    let next_seed = || seeds.lock().unwrap_or_else(PoisonError::into_inner).next();
    let (mut total, mut unfinished) = (TortureReport::default(), 0);
    std::thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for sender in vec![sender; arguments.jobs as usize] {
            scope.spawn(move || {
                while let Some(seed) = next_seed() {
                    let result = torture::run(&arguments.settings(seed));
                    sender
                        .send((seed, result))
                        .expect("the receiver outlives all senders");
                }
            });
        }
        for (seed, result) in results {
            match result {
                Ok(report) => {
                    println!("seed {seed}: {report}");
                    total.add(report);
                }
                Err(error) => {
                    println!("seed {seed} did not finish: {error:#}");
                    unfinished += 1;
                }
            }
        }
    });
    println!("total: {total}\nfaults: {:?}", total.faults);
    let output = arguments.output.display();
    ensure!(unfinished == 0, "{unfinished} seeds did not finish: see {output}");
    ensure!(total.is_clean(), "there were anomalies or crashes: see {output}");
    Ok(())
}

impl TortureArguments {
    fn settings(&self, seed: u64) -> TortureSettings {
        TortureSettings {
            seed,
            duration: Duration::from_secs(self.seconds),
            faults: self.faults.clone(),
            other_server: self.server.clone(),
            replicas: if seed.is_multiple_of(5) { 2 } else { 1 },
            syncs_always: !seed.is_multiple_of(2),
            failover_time: Duration::from_secs(1),
            directives: self
                .set
                .chunks(2)
                .map(|pair| (pair[0].clone(), pair[1].clone()))
                .collect(),
            uses_wait: self.wait,
            calls_per_second: self.rate,
            output: self.output.join(format!("seed-{seed}")),
        }
    }
}
