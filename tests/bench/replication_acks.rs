//! Prints the figures of [`holdfast_tests::bench::acknowledged`] for `docs/internals/torture.md`.

use std::time::Duration;

use clap::Args;
use holdfast_tests::bench::acknowledged::{cost_table, planned_pauses};
use holdfast_tests::failover::median_and_worst;
use holdfast_tests::server::Role;

/// Measures the cost of `replication-acks in-sync` and the write pause during a planned failover, compared with
/// redis-server.
#[derive(Args)]
pub struct Arguments {
    /// Number of half-second rounds per table row.
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Number of planned failovers to run on each server (Holdfast and Redis).
    #[arg(long, default_value_t = 20)]
    failovers: usize,
}

pub fn main(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments { rounds, failovers } = arguments;
    println!("{}", cost_table(rounds, Duration::from_millis(500))?);
    for (name, role) in [("Holdfast", Role::Subject), ("Redis", Role::Oracle)] {
        let (median, worst) = median_and_worst(&planned_pauses(role, failovers)?);
        println!("{name}: pause in {failovers} planned failovers: median {median:.1?}, longest {worst:.1?}");
    }
    Ok(())
}
