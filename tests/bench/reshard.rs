//! Prints the results of [`holdfast_tests::bench::reshard`] for Holdfast and Redis.

use clap::Args;
use holdfast_tests::bench::reshard;
use holdfast_tests::server::{Binary, Role};

/// Measures how long `redis-cli --cluster reshard` takes, on Holdfast and on Redis.
#[derive(Args)]
pub struct Arguments {
    /// Number of slots to move.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(1..=5000))]
    slots: u16,
    /// Numbers of keys per slot.
    #[arg(long, value_delimiter = ',', default_value = "0,10,200")]
    keys: Vec<usize>,
}

pub fn main(arguments: &Arguments) -> anyhow::Result<()> {
    super::prepare()?;
    let slots = arguments.slots;
    println!("| server | keys per slot | s | ms per slot | Raft entries |\n|---|---|---|---|---|");
    let servers = [
        ("Holdfast", Role::Subject),
        ("Redis 7.0", Role::Oracle),
        ("Redis 8.8", Role::Redis8),
    ];
    for keys in &arguments.keys {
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
