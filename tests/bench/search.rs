//! Benchmarks search indexes. Prints Markdown tables to standard output, and progress to standard error.

use anyhow::Result;
use holdfast_tests::bench::build_subject;
use holdfast_tests::bench::search::SearchBenchmark;

pub fn main(benchmark: &SearchBenchmark) -> Result<()> {
    if benchmark.server.is_none() {
        build_subject()?;
    }
    benchmark.run(&mut std::io::stdout())
}
