//! Runs the failover test of [`holdfast_tests::failover`] on Holdfast and on redis-server: `cargo run --release -p
//! holdfast-tests --bin torture -- failover --failovers 20`.

use clap::Args;
use holdfast_tests::failover::{Plan, Report, campaign, median_and_worst};
use holdfast_tests::server::Role;

/// Repeatedly swaps the roles of two servers with FAILOVER, under write load.
#[derive(Args)]
pub struct Arguments {
    /// Number of failovers to run on each server (Holdfast and Redis).
    #[arg(long, default_value_t = 20)]
    failovers: usize,
    /// Number of writing clients. Each sends one write at a time.
    #[arg(long, default_value_t = 8)]
    writers: usize,
    /// Number of preloaded keys.
    #[arg(long, default_value_t = 100_000)]
    keys: usize,
    /// Split the failovers into this many batches. Holdfast and Redis take turns running one batch each.
    #[arg(long, default_value_t = 4)]
    blocks: usize,
    /// Skip redis-server.
    #[arg(long)]
    alone: bool,
}

pub fn main(options: Arguments) -> anyhow::Result<()> {
    let mut sides = vec![("holdfast", Role::Subject, Report::default())];
    if !options.alone {
        sides.push(("redis", Role::Oracle, Report::default()));
    }
    let blocks = options.blocks.clamp(1, options.failovers.max(1));
    for block in 0..blocks {
        for (_, role, report) in &mut sides {
            let begun = options.failovers * block / blocks;
            report.add(campaign(Plan {
                role: *role,
                failovers: options.failovers * (block + 1) / blocks - begun,
                writers: options.writers,
                keys: options.keys,
            })?);
        }
    }
    let ms = |time: std::time::Duration| time.as_secs_f64() * 1000.0;
    for (name, _, report) in &sides {
        let (median, worst) = median_and_worst(&report.pauses);
        let (took, took_worst) = median_and_worst(&report.took);
        println!(
            "{name:9} failovers {}  pause of a client ms: median {:.1} worst {:.1}  until the target is primary ms: median {:.1} worst {:.1}",
            report.took.len(),
            ms(median),
            ms(worst),
            ms(took),
            ms(took_worst),
        );
        println!(
            "{name:9} acknowledged {} ({:.0}/s)  lost {}  full synchronizations {} in {blocks} pairs",
            report.acked,
            report.acked as f64 / report.time.as_secs_f64(),
            report.lost.len(),
            report.full_syncs,
        );
    }
    let lost = &sides[0].2.lost;
    anyhow::ensure!(lost.is_empty(), "lost: {lost:?}");
    Ok(())
}
