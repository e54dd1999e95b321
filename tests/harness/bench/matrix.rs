//! Measures server configurations x workloads x thread counts, side by side with Redis 8.8 and Valkey 9.1.
//!
//! - [`configurations`]: how the servers are set up
//! - [`workloads`]: what the clients send
//! - `deployment`: the running servers of one measurement
//! - `generator`, `request`, `scanner`, `transport`: the load generator
//! - `table`: ratios, noise and Markdown

pub mod configurations;
mod deployment;
mod generator;
mod request;
mod scanner;
mod table;
mod transport;
pub mod workloads;

use std::fmt;
use std::num::{NonZeroUsize, ParseIntError};
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use self::configurations::{CONFIGURATIONS, Configuration};
use self::deployment::{Certificates, Deployment};
use self::generator::Generator;
pub use self::table::Results;
use self::workloads::{WORKLOADS, Workload};
use super::samples::{Product, number};
use super::{Effort, is_selected};

/// The settings that only the matrix has.
#[derive(Debug, Clone, clap::Args)]
pub struct Matrix {
    /// Run every workload in every configuration that supports it. This takes hours without --rows.
    #[arg(long)]
    pub full: bool,
    /// Holdfast's numbers of threads. The other servers keep their defaults.
    #[arg(long, value_delimiter = ',', default_value = "default,1")]
    pub threads: Vec<Threads>,
    /// Duration of one measurement in the matrix, in milliseconds. A warm-up of a quarter of that comes first.
    #[arg(long, default_value_t = 600)]
    pub duration_ms: u64,
}

/// Holdfast's number of threads. `None` is the server's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Threads(Option<NonZeroUsize>);

/// One workload in one configuration.
#[derive(Debug, Clone, Copy)]
struct Row {
    configuration: &'static Configuration,
    workload: Workload,
}

/// A server that takes a turn in each row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Contender {
    product: Product,
    threads: Threads,
}

/// The result of one measurement.
#[derive(Debug, Clone, Copy)]
struct Sample {
    /// CPU time of all server processes per command, in microseconds.
    cpu_us: f64,
    per_second: f64,
    /// True if a thread of the load generator was almost never idle, so the server may be faster than `per_second`.
    is_generator_bound: bool,
}

impl Matrix {
    /// Measures the rows whose names contain one of `words`. Prints progress to stderr.
    ///
    /// # Errors
    /// Fails if a server fails, or if a command gets an error reply.
    pub fn measure(
        &self,
        servers: &[Product],
        words: &[String],
        rounds: usize,
        effort: Effort,
    ) -> Result<Results> {
        let mut rows = self.rows(effort);
        rows.retain(|row| is_selected(words, &row.to_string()));
        let mut order = self.contenders(servers);
        let mut results = Results::new(&rows, &order);
        let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
        // Download the scripts first, so that a failure does not end the run halfway.
        let scripts = rows.iter().map(|row| row.workload.scripts.read());
        let scripts = scripts.collect::<Result<Vec<_>>>()?;
        let certificates = Certificates::new()?;
        let started = Instant::now();
        for round in 1..=rounds {
            for (index, row) in rows.iter().enumerate() {
                let (position, count, seconds) = (index + 1, rows.len(), started.elapsed().as_secs());
                eprintln!("round {round} of {rounds}, row {position} of {count}, {seconds} s: {row}");
                for &contender in &order {
                    let sample = Deployment::start(row.configuration, contender, &certificates)
                        .and_then(|deployment| self.sample(&deployment, row, &scripts[index], effort))
                        .with_context(|| format!("{contender}: {row}"))?;
                    let (cpu_us, rate) = (number(sample.cpu_us), sample.per_second);
                    eprintln!("  {cpu_us:>8} µs {rate:>9.0}/s  {contender}");
                    results.record(index, contender, sample);
                }
            }
            // Rotate the servers, so that gradual changes in machine speed affect all of them equally.
            order.rotate_left(1);
        }
        Ok(results)
    }

    fn rows(&self, effort: Effort) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        for configuration in CONFIGURATIONS {
            let workloads = if self.full { WORKLOADS } else { configuration.usual };
            for &workload in workloads.iter().filter(|it| configuration.supports(it)) {
                let is_covered = rows
                    .iter()
                    .any(|row| row.configuration.name == configuration.name)
                    && rows.iter().any(|row| row.workload.name == workload.name);
                let workload = match effort {
                    Effort::Full | Effort::Quick => workload,
                    Effort::Smoke if is_covered || workload.scripts.needs_download() => continue,
                    Effort::Smoke => workload.tiny(),
                };
                rows.push(Row {
                    configuration,
                    workload,
                });
            }
        }
        rows
    }

    fn contenders(&self, servers: &[Product]) -> Vec<Contender> {
        let mut contenders = Vec::new();
        for &product in servers {
            let counts = match product {
                Product::Holdfast => &self.threads[..],
                Product::Redis | Product::Valkey => &[Threads(None)],
            };
            contenders.extend(counts.iter().map(|&threads| Contender { product, threads }));
        }
        contenders
    }

    fn sample(
        &self,
        deployment: &Deployment,
        row: &Row,
        scripts: &[String],
        effort: Effort,
    ) -> Result<Sample> {
        let duration = match effort {
            Effort::Full => Duration::from_millis(self.duration_ms),
            Effort::Quick => Duration::from_millis(self.duration_ms / 3),
            Effort::Smoke => Duration::ZERO,
        };
        let mut generator = Generator::connect(&deployment.prepare(&row.workload, scripts, effort)?)?;
        generator.run(duration / 4)?;
        let before_ns = deployment.settled_cpu_ns()?;
        let run = generator.run(duration)?;
        let cpu_ns = deployment.settled_cpu_ns()? - before_ns;
        Ok(Sample {
            cpu_us: cpu_ns as f64 / 1000.0 / run.commands as f64,
            per_second: run.commands as f64 / run.elapsed.as_secs_f64(),
            is_generator_bound: row.workload.rate.is_none()
                && run.busiest_thread.div_duration_f64(run.elapsed) > 0.95,
        })
    }
}

impl FromStr for Threads {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Threads, ParseIntError> {
        Ok(Threads((text != "default").then(|| text.parse()).transpose()?))
    }
}

impl fmt::Display for Threads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.map(NonZeroUsize::get) {
            None => f.write_str("default threads"),
            Some(1) => f.write_str("1 thread"),
            Some(count) => write!(f, "{count} threads"),
        }
    }
}

impl fmt::Display for Contender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.threads.0 {
            None => f.write_str(self.product.name()),
            Some(_) => write!(f, "{}, {}", self.product.name(), self.threads),
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.configuration.name, self.workload)
    }
}
