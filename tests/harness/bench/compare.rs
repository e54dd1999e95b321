//! Compares Holdfast with Redis 8.8 and Valkey 9.1. The servers take turns, and only one runs at a time.

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::matrix::Matrix;
use super::probe::{self, Access};
use super::samples::{Detail, Product, Samples};
use super::{Effort, churn, is_selected, memory, persistence, report, waits};

/// A table of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Table {
    /// CPU time and throughput in real configurations.
    Matrix,
    /// Latency and memory during a save.
    Saving,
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
            Table::Matrix => "matrix",
            Table::Saving => "saving",
            Table::Memory => "memory",
            Table::Churn => "churn",
            Table::Waits => "waits",
        }
    }

    /// Returns the heading, including the unit.
    pub fn title(self) -> &'static str {
        match self {
            Table::Matrix => "CPU time per command and throughput",
            Table::Saving => "Saving",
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
    /// Selects the table rows to measure (see [`is_selected`]). The table about saving ignores this filter.
    pub rows: Vec<String>,
    /// Number of samples per row and server.
    pub rounds: usize,
    /// The size of the workloads.
    pub effort: Effort,
    /// The settings of [`Table::Matrix`].
    pub matrix: Matrix,
}

/// A measured table.
#[derive(Debug)]
pub struct Outcome {
    /// The table as Markdown, with a note on how it was measured.
    pub text: String,
    /// The rows in which Holdfast did not meet its performance target, as a Markdown list.
    pub missed_targets: String,
}

impl Comparison {
    /// Measures all rounds of a table. Prints progress to stderr. Returns `None` if no row is selected.
    ///
    /// # Errors
    /// Fails if a server or the load generator fails.
    pub fn measure(&self, table: Table) -> Result<Option<Outcome>> {
        match table {
            Table::Matrix => {
                let results = self
                    .matrix
                    .measure(&self.servers, &self.rows, self.rounds, self.effort)?;
                Ok((!results.is_empty())
                    .then(|| self.outcome(&results.to_markdown(), results.missed_targets())))
            }
            Table::Saving => self.run_rounds(table, Self::saving, Detail::None, []),
            Table::Memory => {
                let targets = memory::SHAPES.iter().map(|it| (it.name.to_owned(), it.target));
                self.run_rounds(table, Self::memory, Detail::None, targets)
            }
            Table::Churn => {
                let names = churn::CHURNS.iter().flat_map(churn::Churn::row_names);
                let targets = names.map(|name| (name, churn::TARGET_RATIO));
                self.run_rounds(table, Self::churn, Detail::None, targets)
            }
            Table::Waits => {
                let targets = waits::EVENTS.iter().map(|it| (it.name.to_owned(), it.target_ms));
                self.run_rounds(table, Self::waits, Detail::Ranges, targets)
            }
        }
    }

    fn run_rounds(
        &self,
        table: Table,
        run_round: fn(&Self, &[Product], &mut Samples) -> Result<()>,
        detail: Detail,
        targets: impl IntoIterator<Item = (String, f64)>,
    ) -> Result<Option<Outcome>> {
        let (mut samples, mut order) = (Samples::default(), self.servers.clone());
        for round in 1..=self.rounds {
            eprintln!("{}: round {round} of {}", table.title(), self.rounds);
            run_round(self, &order, &mut samples)?;
            // Rotate the order of the servers in each round, so that gradual changes in machine speed affect all of
            // them equally.
            order.rotate_left(1);
        }
        let missed = targets
            .into_iter()
            .filter_map(|(name, target)| samples.miss(&name, target));
        let table = samples.to_markdown(&self.servers, detail);
        Ok((!samples.is_empty()).then(|| self.outcome(&table, missed.collect())))
    }

    fn outcome(&self, table: &str, missed_targets: String) -> Outcome {
        let caveat = match self.effort {
            Effort::Full => "",
            Effort::Quick | Effort::Smoke => " The workloads were smaller than their names say.",
        };
        let text = format!(
            "{table}\nMedian of {} round{}; {}; {}.{caveat}\n",
            self.rounds,
            if self.rounds == 1 { "" } else { "s" },
            report::date(),
            report::hardware()
        );
        Outcome { text, missed_targets }
    }

    fn saving(&self, order: &[Product], samples: &mut Samples) -> Result<()> {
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
