//! Runs the failover tests of [`holdfast_tests::sentinel`]: `cargo run --release -p holdfast-tests --bin torture --
//! sentinel --failovers 10`.

use clap::Args;
use holdfast_tests::sentinel::campaign;
use holdfast_tests::server::Role;

/// Runs repeated failovers with real sentinels, under write load.
#[derive(Args)]
pub struct Arguments {
    /// Number of primary failures, alternating between SIGKILL and SIGSTOP.
    #[arg(long, default_value_t = 10)]
    failovers: usize,
    /// Use redis-server in place of Holdfast, to compare.
    #[arg(long)]
    redis: bool,
}

pub fn main(options: Arguments) -> anyhow::Result<()> {
    let role = if options.redis {
        Role::Oracle
    } else {
        Role::Subject
    };
    let report = campaign(role, options.failovers)?;
    for (n, (failure, outage)) in report.outages.iter().enumerate() {
        println!(
            "failover {:>2}  {failure:?}  writes resume after {:.2} s",
            n + 1,
            outage.as_secs_f64()
        );
    }
    println!(
        "acknowledged with WAIT 1: {}, lost: {}",
        report.acked,
        report.lost.len()
    );
    anyhow::ensure!(report.lost.is_empty(), "lost: {:?}", report.lost);
    Ok(())
}
