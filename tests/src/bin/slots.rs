//! The long-running version of [`holdfast_tests::slots::torture`]: `cargo run -p holdfast-tests --bin slots -- --rounds
//! 100 --seed 7`.

use clap::Parser;
use holdfast_tests::slots::torture;

/// Migrates slots under load, and kills the source or the target during the migration.
#[derive(Parser)]
struct Options {
    /// Number of rounds.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Random seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let report = torture::run(options.rounds, options.seed)?;
    for (n, (victim, end)) in report.rounds.iter().enumerate() {
        println!("round {:>3}  killed: {victim:?}  ended: {end}", n + 1);
    }
    println!("{:?}", report.seen);
    Ok(())
}
