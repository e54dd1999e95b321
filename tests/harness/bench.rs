//! Benchmarks the server under test against `redis-server`, on one machine and in one run.
//!
//! Absolute numbers from one machine mean little, but the ratio of two servers taking turns is reliable.
//!
//! - [`matrix`]: CPU time and throughput in real configurations
//! - [`rows`], [`load`], [`cpu`]: initial data, `redis-benchmark` and CPU time, for the other benchmarks
//! - [`memory`]: resident set size per item
//! - [`churn`]: resident memory after overwrites and deletions
//! - [`persistence`]: saving and loading
//! - [`encryption`]: the cost of encryption
//! - [`replication`]: a primary with replicas
//! - [`migration`], [`reshard`]: slot migration
//! - [`report`]: the result tables
//! - [`compare`], [`samples`]: the comparison with Redis 8.8 and Valkey 9.1
//! - [`waits`], [`probe`]: the latency of other clients during slow commands
//! - [`instructions`]: instructions per command
//! - [`search`]: search indexes, compared with Kvrocks and with a scan

pub mod acknowledged;
pub mod churn;
pub mod compare;
pub mod cpu;
pub mod encryption;
pub mod instructions;
pub mod load;
pub mod matrix;
pub mod memory;
pub mod migration;
pub mod persistence;
pub mod probe;
pub mod replication;
pub mod report;
pub mod reshard;
pub mod rows;
pub mod samples;
pub mod search;
pub mod waits;

use std::path::Path;

use anyhow::{Context, Result, bail};

/// The size of a benchmark run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// The full run, which produces docs/reference/benchmarks.md.
    Full,
    /// One round with a tenth of the commands and items, for a quick check during development.
    Quick,
    /// At most 1% of the full workload. Only checks that the benchmarks run.
    Smoke,
}

impl Effort {
    /// Returns the number of commands or items to use at this effort. `full` is the number for a full run.
    pub fn scale(self, full: u64) -> u64 {
        match self {
            Effort::Full => full,
            Effort::Quick => (full / 10).max(1000),
            Effort::Smoke => (full / 500).max(1000),
        }
    }
}

/// Builds the server with the same Cargo profile as this program. Skips the build if `HOLDFAST_BIN` is set.
///
/// # Errors
/// Fails if the build fails.
pub fn build_subject() -> Result<()> {
    if std::env::var_os("HOLDFAST_BIN").is_some() {
        return Ok(());
    }
    let exe = std::env::current_exe()?;
    let folder = exe
        .parent()
        .and_then(Path::file_name)
        .context("the executable has no parent directory")?;
    let profile = if folder == "debug" {
        "dev".into()
    } else {
        folder.to_string_lossy()
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = std::process::Command::new(cargo)
        .args(["build", "-p", "holdfast", "--profile", &profile])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()
        .context("running cargo build")?;
    if !status.success() {
        bail!("the server does not build");
    }
    Ok(())
}

/// Returns `true` if `name` contains one of `words`, ignoring case. An empty list selects every name.
pub fn is_selected(words: &[String], name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    words.is_empty() || words.iter().any(|word| name.contains(&word.to_ascii_lowercase()))
}

/// The median, minimum and maximum of some samples.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The minimum.
    pub low: f64,
    /// The maximum.
    pub high: f64,
}

impl Spread {
    /// Summarizes `values`. Returns zeros if there are none.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Spread {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let at = |index: usize| values.get(index).copied().unwrap_or_default();
        let median = (at(values.len().saturating_sub(1) / 2) + at(values.len() / 2)) / 2.0;
        Spread {
            median,
            low: at(0),
            high: at(values.len().saturating_sub(1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!(
            Spread::of([3.0, 1.0, 2.0]),
            Spread {
                median: 2.0,
                low: 1.0,
                high: 3.0
            }
        );
        assert_eq!(
            Spread::of([4.0, 1.0]),
            Spread {
                median: 2.5,
                low: 1.0,
                high: 4.0
            }
        );
        assert_eq!(Spread::of([7.0]).median, 7.0);
    }
}
