//! The long version of the crash test. The short version is `tests/e2e/persistence/crashes.rs`.
//!
//! `cargo run -p holdfast-tests --bin torture -- crash --rounds 200 --policy always [--encrypted] [--convert]
//! [--oracle]`

use std::time::Duration;

use clap::Args;
use holdfast_tests::server::Role;
use holdfast_tests::torture::{Config, Policy, run};

/// Repeatedly kills a server under load and checks for lost or partially applied writes.
#[derive(Args)]
pub struct Arguments {
    /// Random seed, which determines the steps and the kill times.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of kills.
    #[arg(long, default_value_t = 200)]
    rounds: u32,
    /// Number of writing clients.
    #[arg(long, default_value_t = 6)]
    writers: usize,
    /// Persistence policy.
    #[arg(long, value_enum, default_value_t = Policy::Always)]
    policy: Policy,
    /// Encrypt the files.
    #[arg(long)]
    encrypted: bool,
    /// Disable the append-only file before each round, then enable it while clients are writing.
    #[arg(long)]
    convert: bool,
    /// Maximum duration of a round, in milliseconds.
    #[arg(long, default_value_t = 1500)]
    longest_ms: u64,
    /// Kill redis-server instead, to validate the test itself.
    #[arg(long)]
    oracle: bool,
}

pub fn main(arguments: Arguments) -> anyhow::Result<()> {
    let config = Config {
        seed: arguments.seed,
        rounds: arguments.rounds,
        writers: arguments.writers,
        policy: arguments.policy,
        encrypted: arguments.encrypted,
        convert: arguments.convert,
        longest: Duration::from_millis(arguments.longest_ms),
        role: if arguments.oracle {
            Role::Oracle
        } else {
            Role::Subject
        },
    };
    let report = run(&config, |round, report| {
        if round % 10 == 0 {
            println!("{round} rounds: {report:?}");
        }
    })?;
    println!("{report:#?}");
    Ok(())
}
