//! Measures the tables of docs/reference/benchmarks.md that compare Holdfast with Redis 8.8 and Valkey 9.1.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use holdfast_tests::bench::compare::{Comparison, Outcome, Table, replace_table};
use holdfast_tests::bench::matrix::Matrix;
use holdfast_tests::bench::samples::Product;
use holdfast_tests::bench::{Effort, build_subject};
use holdfast_tests::server::Binary;

use crate::{PAGE, Scope};

/// Compares Holdfast with Redis 8.8 and Valkey 9.1.
#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    scope: Scope,
    /// The tables to measure. --rows does not apply to the table about saving.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "matrix,saving,memory,churn,waits"
    )]
    tables: Vec<Table>,
    /// The servers to measure.
    #[arg(long, value_delimiter = ',', default_value = "holdfast,redis,valkey")]
    servers: Vec<Product>,
    #[command(flatten)]
    matrix: Matrix,
    /// Write each table between its markers in docs/reference/benchmarks.md, or in FILE.
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = PAGE)]
    write: Option<PathBuf>,
}

pub fn main(arguments: &Arguments) -> Result<()> {
    build_subject()?;
    for server in &arguments.servers {
        eprintln!(
            "{}: {}",
            server.name(),
            Binary::find(server.role())?.path().display()
        );
    }
    let comparison = Comparison {
        servers: arguments.servers.clone(),
        rows: arguments.scope.rows.clone(),
        rounds: arguments.scope.rounds(),
        effort: arguments.scope.effort(),
        matrix: arguments.matrix.clone(),
    };
    for &table in &arguments.tables {
        let Some(Outcome { text, missed_targets }) = comparison.measure(table)? else {
            eprintln!("{}: no row matches --rows", table.name());
            continue;
        };
        println!("## {}\n\n{text}", table.title());
        if comparison.effort == Effort::Full && !missed_targets.is_empty() {
            println!("Missed targets:\n\n{missed_targets}");
        }
        if let Some(path) = &arguments.write {
            let page =
                std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
            std::fs::write(path, replace_table(&page, table, &text)?)?;
        }
    }
    Ok(())
}
