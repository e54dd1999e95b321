//! Compares Holdfast with Redis 8.8 and Valkey 9.1. The servers take turns, and only one runs at a time.

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::load::Load;
use super::probe::{self, Access};
use super::rows::{ROWS, Row};
use super::samples::{Detail, Product, Samples};
use super::{Cores, Effort, churn, cpu, is_selected, memory, persistence, report, start, waits};

/// The workloads whose throughput and CPU time appear in the summary.
const SUMMARY_ROWS: [&str; 3] = ["GET, no pipeline", "GET, pipeline 16", "SET, pipeline 16"];

/// A table of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Table {
    /// Throughput, CPU time, latency during a save, and memory.
    Summary,
    /// CPU time per command.
    Cpu,
    /// Memory per item.
    Memory,
    /// Resident memory after churn.
    Churn,
    /// The longest time that a slow command makes other clients wait.
    Waits,
}

impl Table {
    /// Returns the table's name, as used in the `<!-- begin NAME -->` marker in docs/reference/benchmarks.md.
    pub fn name(self) -> &'static str {
        match self {
            Table::Summary => "summary",
            Table::Cpu => "cpu",
            Table::Memory => "memory",
            Table::Churn => "churn",
            Table::Waits => "waits",
        }
    }

    /// Lists the benchmarks in which Holdfast did not meet its performance target, as Markdown.
    pub fn missed_targets(self, samples: &Samples) -> String {
        let miss = |name, target| samples.miss(name, target, self.detail());
        match self {
            Table::Summary => String::new(),
            Table::Cpu => ROWS.iter().filter_map(|row| miss(row.name, row.target)).collect(),
            Table::Memory => memory::SHAPES
                .iter()
                .filter_map(|shape| miss(shape.name, shape.target))
                .collect(),
            Table::Churn => churn::CHURNS
                .iter()
                .flat_map(churn::Churn::row_names)
                .filter_map(|name| samples.miss(&name, churn::TARGET_RATIO, self.detail()))
                .collect(),
            Table::Waits => waits::EVENTS
                .iter()
                .filter_map(|event| miss(event.name, event.target_ms))
                .collect(),
        }
    }

    fn detail(self) -> Detail {
        match self {
            Table::Summary | Table::Memory | Table::Churn => Detail::None,
            Table::Cpu => Detail::Ratios,
            Table::Waits => Detail::Ranges,
        }
    }

    /// Returns the heading, including the unit.
    pub fn title(self) -> &'static str {
        match self {
            Table::Summary => "Summary",
            Table::Cpu => "CPU time per command, µs",
            Table::Memory => "Memory per item, bytes",
            Table::Churn => "Resident / used memory after churn",
            Table::Waits => "Longest wait of other clients, ms",
        }
    }
}

/// The settings of a comparison.
#[derive(Debug)]
pub struct Comparison {
    /// The servers, in column order. Must not be empty.
    pub servers: Vec<Product>,
    /// Selects the table rows to measure (see [`is_selected`]). The summary table ignores this filter.
    pub rows: Vec<String>,
    /// Number of samples per row and server.
    pub rounds: usize,
    /// The size of the workloads.
    pub effort: Effort,
}

impl Comparison {
    /// Measures all rounds of a table. Prints progress to stderr.
    ///
    /// # Errors
    /// Fails if a server or the load generator fails.
    pub fn measure(&self, table: Table) -> Result<Samples> {
        let (mut samples, mut order) = (Samples::default(), self.servers.clone());
        for round in 1..=self.rounds {
            eprintln!("{}: round {round} of {}", table.title(), self.rounds);
            match table {
                Table::Summary => self.summary(&order, &mut samples)?,
                Table::Cpu => self.cpu(&order, &mut samples)?,
                Table::Memory => self.memory(&order, &mut samples)?,
                Table::Churn => self.churn(&order, &mut samples)?,
                Table::Waits => self.waits(&order, &mut samples)?,
            }
            // Rotate the order of the servers in each round, so that gradual changes in machine speed affect all of
            // them equally.
            order.rotate_left(1);
        }
        Ok(samples)
    }

    /// Renders a table, with a note on how it was measured.
    pub fn to_markdown(&self, table: Table, samples: &Samples) -> String {
        let caveat = match self.effort {
            Effort::Full => "",
            Effort::Quick | Effort::Smoke => " The workloads were smaller than their names say.",
        };
        format!(
            "{}\nMedian of {} round{}; {}; {}.{caveat}\n",
            samples.to_markdown(&self.servers, table.detail()),
            self.rounds,
            if self.rounds == 1 { "" } else { "s" },
            report::date(),
            report::hardware()
        )
    }

    fn summary(&self, order: &[Product], samples: &mut Samples) -> Result<()> {
        let mut cpu_times = Vec::new();
        for row in ROWS.iter().filter(|row| SUMMARY_ROWS.contains(&row.name)) {
            for &product in order {
                let (cpu_us, load) = self.run_load(row, product)?;
                samples.record(
                    &format!("Throughput: {} (1000/s)", row.name),
                    product,
                    load.per_second / 1000.0,
                );
                cpu_times.push((row.name, product, cpu_us));
            }
        }
        for (name, product, cpu_us) in cpu_times {
            samples.record(&format!("CPU per command: {name} (µs)"), product, cpu_us);
        }
        let keys = self.effort.scale(persistence::KEYS);
        for &product in order {
            let server = waits::start_filled(product.role(), self.effort)?;
            let mut client = server.connect()?;
            let resident = persistence::resident_bytes(server.pid())?;
            let latencies = probe::during(&server, Access::Write, keys, || {
                persistence::background_save(&mut client)
            })?;
            samples.record(
                "Latency during a save, p99.9 (ms)",
                product,
                latencies.quantile_ms(999),
            );
            samples.record("Memory for 2,000,000 keys (MB)", product, resident as f64 / 1e6);
            let peak = persistence::peak_bytes_during_save(&server, keys)?;
            samples.record("Peak memory during a save (MB)", product, peak as f64 / 1e6);
        }
        Ok(())
    }

    fn cpu(&self, order: &[Product], samples: &mut Samples) -> Result<()> {
        for row in ROWS.iter().filter(|row| is_selected(&self.rows, row.name)) {
            for &product in order {
                samples.record(row.name, product, self.run_load(row, product)?.0);
            }
        }
        Ok(())
    }

    /// Runs one workload for about a second, using half its usual number of commands. Each run starts a new server. A
    /// reused server would still be freeing the previous workload's data, which would inflate the measured CPU time.
    fn run_load(&self, row: &Row, product: Product) -> Result<(f64, Load)> {
        let cores = Cores::apart();
        let server = start(product.role(), cores.server, 1)?;
        let row = Row {
            commands: row.commands / 2,
            ..*row
        };
        cpu::one_round(&row, &server, self.effort, cores.load)
            .with_context(|| format!("{}: {}", product.name(), row.name))
    }

    fn memory(&self, order: &[Product], samples: &mut Samples) -> Result<()> {
        for shape in memory::SHAPES
            .iter()
            .filter(|shape| is_selected(&self.rows, shape.name))
        {
            for &product in order {
                let bytes = memory::bytes_per_item(product.role(), shape, self.effort)?;
                samples.record(shape.name, product, bytes.map_err(anyhow::Error::msg)?);
            }
        }
        Ok(())
    }

    fn churn(&self, order: &[Product], samples: &mut Samples) -> Result<()> {
        for churn in churn::CHURNS
            .iter()
            .filter(|churn| is_selected(&self.rows, churn.name))
        {
            for &product in order {
                let ratios = churn.measure(product.role(), self.effort)?;
                for (name, ratio) in churn.row_names().iter().zip(ratios) {
                    samples.record(name, product, ratio);
                }
            }
        }
        Ok(())
    }

    fn waits(&self, order: &[Product], samples: &mut Samples) -> Result<()> {
        let events: Vec<_> = waits::EVENTS
            .iter()
            .filter(|event| is_selected(&self.rows, event.name))
            .collect();
        if events.is_empty() {
            return Ok(());
        }
        for &product in order {
            let server = waits::start_filled(product.role(), self.effort)?;
            for event in &events {
                let wait_ms = waits::longest_ms(&server, event, self.effort)
                    .with_context(|| format!("{}: {}", product.name(), event.name))?;
                samples.record(event.name, product, wait_ms);
            }
        }
        Ok(())
    }
}

/// Replaces the content between the begin and end markers of `table` with `text`, and returns the new document.
///
/// # Errors
/// Fails if a marker is missing.
pub fn replace_table(document: &str, table: Table, text: &str) -> Result<String> {
    let [begin, end] = ["begin", "end"].map(|word| format!("<!-- {word} {} -->", table.name()));
    let (before, rest) = document
        .split_once(&begin)
        .with_context(|| format!("the page lacks {begin}"))?;
    let (_, after) = rest
        .split_once(&end)
        .with_context(|| format!("the page lacks {end}"))?;
    Ok(format!("{before}{begin}\n\n{text}\n{end}{after}"))
}
