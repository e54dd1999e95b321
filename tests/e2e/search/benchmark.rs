//! Runs the search benchmark on a small data set. The benchmark fails if an index and a scan give different answers.

use anyhow::{Context, Result};
use clap::Parser;
use holdfast_tests::bench::search::SearchBenchmark;
use holdfast_tests::server::{Binary, Role};

#[test]
fn indexes_and_scans_give_the_same_answers() -> Result<()> {
    let tables = run("--documents 2000 --vectors 1200 --without-kvrocks --limit-ms 600000")?;
    assert_eq!(first_cell(&tables, "aggregation: count per category")?, 2000.0);
    assert!(first_cell(&tables, "phrase")? > 0.0);
    assert!(first_cell(&tables, "new key, pipeline 16")? > 0.0);
    assert!(first_cell(&tables, "HNSW, default EF_RUNTIME")? >= 0.95);
    assert_eq!(first_cell(&tables, "HNSW, filter that accepts 10 %")?, 1.0);
    assert_eq!(first_cell(&tables, "FLAT")?, 1.0);
    Ok(())
}

#[test]
#[ignore = "needs Kvrocks"]
fn kvrocks_stops_at_the_time_limit_needs_kvrocks() -> Result<()> {
    Binary::find(Role::Kvrocks)?;
    let tables = run("--documents 300 --vectors 100 --limit-ms 0")?;
    assert!(first_cell(&tables, "Kvrocks")? < 300.0);
    assert_eq!(first_cell(&tables, "Kvrocks HNSW")?, 1.0);
    Ok(())
}

fn run(arguments: &str) -> Result<String> {
    let mut tables = Vec::new();
    SearchBenchmark::try_parse_from(["search"].into_iter().chain(arguments.split(' ')))?.run(&mut tables)?;
    Ok(String::from_utf8(tables)?)
}

/// Returns the first number in the row with this name.
fn first_cell(tables: &str, name: &str) -> Result<f64> {
    let start = format!("| {name} | ");
    let row = tables.lines().find_map(|line| line.strip_prefix(&start));
    let cell = row.and_then(|row| row.split(' ').next()?.parse().ok());
    cell.with_context(|| format!("no number for {name} in\n{tables}"))
}
