//! The long-running version of [`holdfast_tests::slots::torture`]: `cargo run -p holdfast-tests --bin torture --
//! slot-migration --rounds 100 --seed 7`. With `--reshard 300`, it times `redis-cli --cluster reshard` instead.

use clap::Args;
use holdfast_tests::server::{Binary, Role};
use holdfast_tests::slots::{reshard, torture};

/// Migrates slots under load, and kills the source or the target during the migration.
#[derive(Args)]
pub struct Arguments {
    /// Number of rounds.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Random seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Skip the torture test. Measure how long `redis-cli --cluster reshard` takes to move this many slots, on Holdfast
    /// and on Redis.
    #[arg(long, value_name = "SLOTS", value_parser = clap::value_parser!(u16).range(1..=5000))]
    reshard: Option<u16>,
    /// Numbers of keys per slot for `--reshard`.
    #[arg(long, value_delimiter = ',', default_value = "0,10,200")]
    keys: Vec<usize>,
}

pub fn main(options: Arguments) -> anyhow::Result<()> {
    if let Some(slots) = options.reshard {
        return compare_reshard(slots, &options.keys);
    }
    let report = torture::run(options.rounds, options.seed)?;
    for (n, (victim, end)) in report.rounds.iter().enumerate() {
        println!("round {:>3}  killed: {victim:?}  ended: {end}", n + 1);
    }
    println!("{:?}", report.seen);
    Ok(())
}

fn compare_reshard(slots: u16, keys_per_slot: &[usize]) -> anyhow::Result<()> {
    println!("| server | keys per slot | s | ms per slot | Raft entries |\n|---|---|---|---|---|");
    let servers = [
        ("Holdfast", Role::Subject),
        ("Redis 7.0", Role::Oracle),
        ("Redis 8.8", Role::Redis8),
    ];
    for keys in keys_per_slot {
        for (name, role) in servers
            .into_iter()
            .filter(|(_, role)| Binary::find(*role).is_ok())
        {
            let cost = reshard::measure(role, slots, *keys)?;
            let seconds = cost.time.as_secs_f64();
            let slot_ms = seconds * 1000.0 / f64::from(slots);
            let entries = cost
                .entries
                .map(|entries| entries.to_string())
                .unwrap_or_default();
            println!("| {name} | {keys} | {seconds:.2} | {slot_ms:.2} | {entries} |");
        }
    }
    Ok(())
}
