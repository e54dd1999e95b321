//! Compares the vector sets of Holdfast and Redis 8.8. Fails if Holdfast's recall is below 0.95.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Args;
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::server::{Binary, Options, Role, Server};
use holdfast_tests::vectors::Embeddings;

const MIN_RECALL: f64 = 0.95;
const RECALL_QUERIES: u64 = 200;

/// Measures recall, speed and memory usage of vector sets, with one client.
#[derive(Args)]
pub struct Arguments {
    /// Number of vectors in the set.
    #[arg(long, default_value_t = 20_000)]
    vectors: u64,
    /// Number of components of each vector.
    #[arg(long, default_value_t = 128)]
    dimensions: usize,
    /// Number of timed queries.
    #[arg(long, default_value_t = 1000)]
    queries: u64,
    /// The quantizations to measure.
    #[arg(long, value_delimiter = ',', default_value = "Q8,NOQUANT,BIN")]
    quantizations: Vec<String>,
}

pub fn main(arguments: Arguments) -> Result<()> {
    println!("| format | server | recall@10 | queries/s | CPU µs/query | CPU µs/VADD | bytes/vector |");
    println!("|---|---|---|---|---|---|---|");
    let mut lowest: f64 = 1.0;
    for quantization in &arguments.quantizations {
        lowest = lowest.min(measure(Role::Subject, "Holdfast", quantization, &arguments)?);
        if Binary::find(Role::Redis8).is_ok() {
            measure(Role::Redis8, "Redis 8.8", quantization, &arguments)?;
        }
    }
    ensure!(lowest >= MIN_RECALL, "recall is only {lowest}");
    Ok(())
}

/// Prints one row of the table and returns the recall.
fn measure(role: Role, name: &str, quantization: &str, arguments: &Arguments) -> Result<f64> {
    let &Arguments {
        vectors,
        dimensions,
        queries,
        ..
    } = arguments;
    let server = Server::start(role, &Options::new())?;
    let client = &mut server.connect()?;
    let data = Embeddings::new(dimensions);

    let (empty_bytes, before_us) = (number(client, "memory", "used_memory")?, cpu_us(client)?);
    data.run(
        client,
        &format!("VADD k FP32 {{vector}} {{n}} {quantization}"),
        0..vectors,
    )?;
    let add_us = (cpu_us(client)? - before_us) / vectors as f64;
    let bytes = number(client, "memory", "used_memory")?.saturating_sub(empty_bytes) as f64 / vectors as f64;
    let recall = data.recall(client, "k", vectors..vectors + RECALL_QUERIES)?;

    let searches = data.commands("VSIM k FP32 {vector}", vectors..vectors + queries);
    let (before_us, start) = (cpu_us(client)?, Instant::now());
    for search in &searches {
        ensure!(!client.call(search)?.is_error(), "VSIM failed");
    }
    let rate = queries as f64 / start.elapsed().as_secs_f64();
    let query_us = (cpu_us(client)? - before_us) / queries as f64;
    println!(
        "| {quantization} | {name} | {recall:.3} | {rate:.0} | {query_us:.0} | {add_us:.0} | {bytes:.0} |"
    );
    Ok(recall)
}

/// Returns the server's CPU time, including that of threads that have exited.
fn cpu_us(client: &mut Client) -> Result<f64> {
    let user: f64 = info(client, "cpu", "used_cpu_user")?.parse()?;
    let system: f64 = info(client, "cpu", "used_cpu_sys")?.parse()?;
    Ok((user + system) * 1e6)
}
