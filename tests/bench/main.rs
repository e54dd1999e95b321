//! The benchmarks, with a module per subcommand. docs/reference/benchmarks.md has their results.

mod cache;
mod cold_values;
mod compare;
mod forwarding;
mod idle_cluster;
mod instructions;
mod large_commands;
mod replication_acks;
mod report;
mod reshard;
mod search;
mod transactions;
mod value_sizes;
mod vector_sets;

use std::num::NonZeroUsize;

use anyhow::Result;
use clap::{Args, Parser};
use holdfast_tests::bench::search::SearchBenchmark;
use holdfast_tests::bench::{Effort, build_subject};
use holdfast_tests::server::tool;

/// Measures Holdfast, and compares it with other servers.
#[derive(Parser)]
#[command(name = "bench")]
enum Benchmark {
    Cache(cache::Arguments),
    ColdValues(cold_values::Arguments),
    Compare(compare::Arguments),
    Forwarding(forwarding::Arguments),
    IdleCluster(idle_cluster::Arguments),
    Instructions(instructions::Arguments),
    LargeCommands(large_commands::Arguments),
    ReplicationAcks(replication_acks::Arguments),
    Report(report::Arguments),
    Reshard(reshard::Arguments),
    Search(SearchBenchmark),
    Transactions(transactions::Arguments),
    ValueSizes(value_sizes::Arguments),
    VectorSets(vector_sets::Arguments),
}

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/benchmarks.md");

#[derive(Args)]
struct Scope {
    /// Run one round with a tenth of the commands.
    #[arg(long)]
    quick: bool,
    /// Only check that everything runs. The results are meaningless.
    #[arg(long)]
    smoke: bool,
    /// Run only the benchmarks whose name contains one of these words.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// Rounds per row. A full run has 3 by default.
    #[arg(long)]
    rounds: Option<NonZeroUsize>,
}

impl Scope {
    fn effort(&self) -> Effort {
        match (self.smoke, self.quick) {
            (true, _) => Effort::Smoke,
            (false, true) => Effort::Quick,
            (false, false) => Effort::Full,
        }
    }

    fn rounds(&self) -> usize {
        let default = if self.effort() == Effort::Full { 3 } else { 1 };
        self.rounds.map_or(default, NonZeroUsize::get)
    }
}

fn main() -> Result<()> {
    match Benchmark::parse() {
        Benchmark::Cache(arguments) => cache::main(&arguments),
        Benchmark::ColdValues(arguments) => cold_values::main(&arguments),
        Benchmark::Compare(arguments) => compare::main(&arguments),
        Benchmark::Forwarding(arguments) => forwarding::main(&arguments),
        Benchmark::IdleCluster(arguments) => idle_cluster::main(&arguments),
        Benchmark::Instructions(arguments) => instructions::main(&arguments),
        Benchmark::LargeCommands(arguments) => large_commands::main(arguments),
        Benchmark::ReplicationAcks(arguments) => replication_acks::main(arguments),
        Benchmark::Report(arguments) => report::main(&arguments),
        Benchmark::Reshard(arguments) => reshard::main(&arguments),
        Benchmark::Search(benchmark) => search::main(&benchmark),
        Benchmark::Transactions(arguments) => transactions::main(&arguments),
        Benchmark::ValueSizes(arguments) => value_sizes::main(&arguments),
        Benchmark::VectorSets(arguments) => vector_sets::main(arguments),
    }
}

/// Checks that the Redis programs are installed, and builds the server under test.
fn prepare() -> Result<()> {
    tool("redis-server", "apt-get install redis-server")?;
    tool("redis-benchmark", "apt-get install redis-tools")?;
    build_subject()
}
