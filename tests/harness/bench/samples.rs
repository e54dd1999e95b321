//! Collects the samples of a comparison and renders them as a Markdown table.
//!
//! Must not know: how samples are measured.

use clap::ValueEnum;

use super::Spread;
use crate::server::Role;

/// A server in a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Product {
    /// The server under test.
    Holdfast,
    /// Redis 8.8.
    Redis,
    /// Valkey 9.1.
    Valkey,
}

impl Product {
    /// Returns the `Role` to pass to `Server::start` for this server.
    pub fn role(self) -> Role {
        match self {
            Product::Holdfast => Role::Subject,
            Product::Redis => Role::Redis8,
            Product::Valkey => Role::Valkey9,
        }
    }

    /// Returns the column heading.
    pub fn name(self) -> &'static str {
        match self {
            Product::Holdfast => "Holdfast",
            Product::Redis => "Redis 8.8",
            Product::Valkey => "Valkey 9.1",
        }
    }
}

/// What a table shows in addition to the medians.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Only the medians are shown.
    None,
    /// Shows the lowest and the highest sample in addition to the median.
    Ranges,
}

/// The samples of one table, grouped by row.
#[derive(Debug, Default)]
pub struct Samples(Vec<SampleRow>);

#[derive(Debug)]
struct SampleRow {
    name: String,
    values: Vec<(Product, f64)>,
}

impl Samples {
    /// Adds a sample and prints it as a progress message.
    pub fn record(&mut self, name: &str, server: Product, value: f64) {
        eprintln!("  {:<10} {:>8}  {name}", server.name(), number(value));
        match self.0.iter_mut().find(|row| row.name == name) {
            Some(row) => row.values.push((server, value)),
            None => self.0.push(SampleRow {
                name: name.to_owned(),
                values: vec![(server, value)],
            }),
        }
    }

    /// Returns `true` if nothing was measured.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Renders the table with a column for each of `servers`.
    pub fn to_markdown(&self, servers: &[Product], detail: Detail) -> String {
        let headings: Vec<_> = servers.iter().map(|server| server.name()).collect();
        let mut text = format!(
            "| | {} |\n|---|{}\n",
            headings.join(" | "),
            "--:|".repeat(headings.len())
        );
        for row in &self.0 {
            let cells: Vec<String> = servers.iter().map(|&server| row.cell(server, detail)).collect();
            text += &format!("| {} | {} |\n", row.name, cells.join(" | "));
        }
        text
    }

    /// Returns a Markdown list item that reports a missed target, if Holdfast's median in the row `name` is above
    /// `target`.
    pub fn miss(&self, name: &str, target: f64) -> Option<String> {
        let row = self.0.iter().find(|row| row.name == name)?;
        let value = Spread::of(row.of(Product::Holdfast)).median;
        (value > target).then(|| format!("- {name}: {} (target {target})\n", number(value)))
    }
}

impl SampleRow {
    fn of(&self, server: Product) -> impl Iterator<Item = f64> {
        self.values
            .iter()
            .filter_map(move |&(source, value)| (source == server).then_some(value))
    }

    fn cell(&self, server: Product, detail: Detail) -> String {
        let Spread { median, low, high } = Spread::of(self.of(server));
        if detail == Detail::None || low == high {
            return number(median);
        }
        format!("{} ({}-{})", number(median), number(low), number(high))
    }
}

/// Formats a value with about three significant digits.
pub(super) fn number(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_show_the_median_and_the_range() {
        let mut samples = Samples::default();
        for (ours, theirs) in [(1.0, 2.0), (2.0, 1.0), (3.0, 6.0)] {
            samples.record("GET", Product::Holdfast, ours);
            samples.record("GET", Product::Valkey, theirs);
        }
        let text = samples.to_markdown(&[Product::Holdfast, Product::Valkey], Detail::Ranges);
        assert!(
            text.ends_with("| GET | 2.00 (1.00-3.00) | 2.00 (1.00-6.00) |\n"),
            "{text}"
        );
        assert!(samples.miss("GET", 2.0).is_none());
        assert!(samples.miss("GET", 1.9).is_some());
    }
}
