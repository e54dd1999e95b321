//! Measures the CPU time of idle clusters.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use holdfast_tests::ask::info;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::server::Role;

/// The number of primaries, and of replicas for each.
const SHAPES: [(usize, usize); 2] = [(3, 2), (16, 1)];
/// Time for which a new cluster runs before it is measured.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Measures the CPU time of idle clusters of 9 and 32 nodes, beside Valkey 9.1.
#[derive(Args)]
pub struct Arguments {
    /// Length of each measurement, in seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Sets Holdfast's `cluster-failover-time` and Valkey's `cluster-node-timeout`, in ms. Their defaults are 1,000 and 15,000.
    #[arg(long)]
    failover_ms: Option<u64>,
}

pub fn main(arguments: &Arguments) -> Result<()> {
    println!("| nodes | Holdfast, % of a core | Valkey | ratio |\n|--:|--:|--:|--:|");
    for (primaries, replicas) in SHAPES {
        let start = |role, directive| {
            let setup = Setup {
                primaries,
                replicas,
                ..Setup::new(role)
            };
            Cluster::start(match arguments.failover_ms {
                Some(ms) => setup.directive(directive, &ms.to_string()),
                None => setup,
            })
        };
        let clusters = [
            start(Role::Subject, "cluster-failover-time")?,
            start(Role::Valkey9, "cluster-node-timeout")?,
        ];
        let read = || anyhow::Ok([cpu_seconds(&clusters[0])?, cpu_seconds(&clusters[1])?]);
        std::thread::sleep(SETTLING_TIME);
        let (began, before) = (Instant::now(), read()?);
        std::thread::sleep(Duration::from_secs(arguments.seconds));
        let (elapsed, after) = (began.elapsed(), read()?);
        let [ours, theirs] = [0, 1].map(|at| 100.0 * (after[at] - before[at]) / elapsed.as_secs_f64());
        println!(
            "| {} | {ours:.1} | {theirs:.1} | {:.1} |",
            clusters[0].count(),
            ours / theirs
        );
    }
    Ok(())
}

fn cpu_seconds(cluster: &Cluster) -> Result<f64> {
    let mut seconds = 0.0;
    for node in cluster.iter() {
        let mut client = node.connect()?;
        for field in ["used_cpu_sys", "used_cpu_user"] {
            seconds += info(&mut client, "cpu", field)?.parse::<f64>()?;
        }
    }
    Ok(seconds)
}
