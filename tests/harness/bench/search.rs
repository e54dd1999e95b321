//! Benchmarks search indexes, and compares them with Kvrocks and with a scan of all keys.
//!
//! - `products`: the documents
//! - `writes`: what an index costs a write
//! - `queries`: indexing rate, memory and query latency
//! - `neighbors`: build time, recall and speed of a vector index
//! - `traffic`: sending commands and timing them

mod neighbors;
mod products;
mod queries;
mod traffic;
mod writes;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, ValueEnum};

use super::report::{date, hardware};
use crate::server::{Binary, Options, Role, Server};

/// The table cell for a feature that the server lacks, or for a value that was not measured.
const NO_VALUE: &str = "-";

/// Measures search indexes, and compares them with Kvrocks and with a scan of all keys. Fails if an index and a scan
/// give different answers.
#[derive(Debug, Parser)]
pub struct SearchBenchmark {
    /// Number of hashes with five indexed fields.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(100..))]
    pub documents: u64,
    /// Number of vectors.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(100..))]
    pub vectors: u64,
    /// Path of the Holdfast binary. By default, the server is built with the same Cargo profile as this program.
    #[arg(long)]
    pub server: Option<PathBuf>,
    /// The parts to run.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "writes,queries,vectors"
    )]
    pub parts: Vec<SearchPart>,
    /// Time limit in ms for loading data into Kvrocks, and for one scan. Each series of timed commands is limited to a
    /// tenth of this value.
    #[arg(long, default_value_t = 20_000)]
    pub limit_ms: u64,
    /// Do not run Kvrocks, even if it is installed.
    #[arg(long)]
    pub without_kvrocks: bool,
}

/// A part of the benchmark. Each part starts its own servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SearchPart {
    /// CPU time per HSET with and without an index.
    Writes,
    /// Indexing rate, memory and the latency of ten queries.
    Queries,
    /// Build time, recall and speed of a vector index.
    Vectors,
}

impl SearchBenchmark {
    /// Runs the selected parts, and writes each part's tables to `output` as soon as the part finishes.
    ///
    /// # Errors
    /// Fails if a server fails, or if an index gives a wrong answer.
    pub fn run(&self, output: &mut dyn Write) -> Result<()> {
        let with_kvrocks = !self.without_kvrocks && Binary::find(Role::Kvrocks).is_ok();
        writeln!(output, "Measured on {} ({}).", date(), hardware())?;
        for part in &self.parts {
            let section = match part {
                SearchPart::Writes => writes::measure(self, with_kvrocks)?,
                SearchPart::Queries => queries::measure(self, with_kvrocks)?,
                SearchPart::Vectors => neighbors::measure(self, with_kvrocks)?,
            };
            write!(output, "\n{section}")?;
        }
        Ok(())
    }

    fn start(&self, role: Role) -> Result<Server> {
        let mut options = Options::new();
        if role == Role::Subject {
            options = options
                .program(self.server.clone())
                .directive("search-timeout", "0");
        }
        Server::start(role, &options)
    }

    fn step_limit(&self) -> Duration {
        Duration::from_millis(self.limit_ms)
    }

    fn series_limit(&self) -> Duration {
        self.step_limit() / 10
    }
}

/// Formats a Markdown table. Missing cells at the end of a row are filled with [`NO_VALUE`].
fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let mut text = format!(
        "| {} |\n|---|{}\n",
        headings.join(" | "),
        "--:|".repeat(headings.len() - 1)
    );
    for row in rows {
        let mut cells = row.clone();
        cells.resize(headings.len(), NO_VALUE.to_owned());
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}
