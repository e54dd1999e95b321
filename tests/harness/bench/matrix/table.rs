//! Compares the samples of the matrix, and renders them as Markdown.
//!
//! Must not know: how samples are measured.

use super::{Contender, Row, Sample};
use crate::bench::Spread;
use crate::bench::samples::{Product, number};

/// Target for Holdfast's CPU time in each row, relative to the best other server.
const ROW_TARGET: f64 = 1.0;
/// Target for the median of all rows.
const MEDIAN_TARGET: f64 = 0.7;

/// All samples of a run.
#[derive(Debug)]
pub struct Results {
    contenders: Vec<Contender>,
    lines: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    row: Row,
    samples: Vec<(Contender, Sample)>,
}

/// What is compared.
#[derive(Debug, Clone, Copy)]
enum Measure {
    Cpu,
    Throughput,
}

impl Results {
    pub(super) fn new(rows: &[Row], contenders: &[Contender]) -> Results {
        let line = |&row| Line {
            row,
            samples: Vec::new(),
        };
        Results {
            contenders: contenders.to_vec(),
            lines: rows.iter().map(line).collect(),
        }
    }

    pub(super) fn record(&mut self, row: usize, contender: Contender, sample: Sample) {
        self.lines[row].samples.push((contender, sample));
    }

    /// Returns `true` if nothing was measured.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Renders the table, followed by the median and the noise of the ratios.
    pub fn to_markdown(&self) -> String {
        let mut headings: Vec<_> = self.contenders.iter().map(|it| format!("{it}, µs")).collect();
        for ours in self.compared() {
            headings.extend(["CPU", "throughput"].map(|measure| format!("{measure}, {}", ours.threads)));
        }
        let alignment = "--:|".repeat(headings.len());
        let mut text = format!(
            "| configuration | workload | {} |\n|---|---|{alignment}\n",
            headings.join(" | ")
        );
        for line in &self.lines {
            let cpu_us = |&it| number(Spread::of(line.values(it, Measure::Cpu)).median);
            let mut cells: Vec<_> = self.contenders.iter().map(cpu_us).collect();
            for ours in self.compared() {
                let Spread { median, low, high } = self.ratio(line, ours, Measure::Cpu);
                let emphasis = if median > ROW_TARGET { "**" } else { "" };
                let range = (low < high).then(|| format!(" ({low:.2}-{high:.2})"));
                cells.push(format!(
                    "{emphasis}{median:.2}{emphasis}{}",
                    range.unwrap_or_default()
                ));
                let mark = if line.is_generator_bound(ours) { " †" } else { "" };
                cells.push(format!(
                    "{:.2}{mark}",
                    self.ratio(line, ours, Measure::Throughput).median
                ));
            }
            let (configuration, workload) = (line.row.configuration.name, line.row.workload);
            text += &format!("| {configuration} | {workload} | {} |\n", cells.join(" | "));
        }
        for ours in self.compared() {
            let [cpu, throughput] = [Measure::Cpu, Measure::Throughput].map(|it| self.summary(ours, it));
            text += &format!(
                "\nMedian of all rows with {}: CPU {cpu}, throughput {throughput}.\n",
                ours.threads
            );
        }
        text
    }

    /// Lists the rows and the medians that miss their targets, as Markdown.
    pub fn missed_targets(&self) -> String {
        let mut text = String::new();
        for ours in self.compared() {
            let ratio = |line| self.ratio(line, ours, Measure::Cpu).median;
            let rows = self
                .lines
                .iter()
                .map(|line| (line.row.to_string(), ratio(line), ROW_TARGET));
            let median = Spread::of(self.lines.iter().map(ratio)).median;
            for (name, value, target) in rows.chain([("median".to_owned(), median, MEDIAN_TARGET)]) {
                if value > target {
                    text += &format!("- {name}; {}: {value:.2} (target {target})\n", ours.threads);
                }
            }
        }
        text
    }

    fn peers(&self) -> impl Iterator<Item = Contender> {
        let contenders = self.contenders.iter().copied();
        contenders.filter(|it| it.product != Product::Holdfast)
    }

    /// Returns Holdfast's contenders, if there is a server to compare them with.
    fn compared(&self) -> impl Iterator<Item = Contender> {
        let contenders = self.contenders.iter().copied();
        contenders.filter(|it| it.product == Product::Holdfast && self.peers().next().is_some())
    }

    /// Divides Holdfast's sample of each round by that of the peer with the best median.
    fn ratio(&self, line: &Line, ours: Contender, measure: Measure) -> Spread {
        let cost = |&peer: &Contender| match measure {
            Measure::Cpu => Spread::of(line.values(peer, measure)).median,
            Measure::Throughput => -Spread::of(line.values(peer, measure)).median,
        };
        let best = self.peers().min_by(|a, b| cost(a).total_cmp(&cost(b)));
        let theirs = best.into_iter().flat_map(|peer| line.values(peer, measure));
        Spread::of(
            line.values(ours, measure)
                .zip(theirs)
                .map(|(ours, theirs)| ours / theirs),
        )
    }

    /// Formats the median of all rows, with the *noise*: half the range of a typical row's rounds.
    fn summary(&self, ours: Contender, measure: Measure) -> String {
        let ratios = || self.lines.iter().map(|line| self.ratio(line, ours, measure));
        let median = Spread::of(ratios().map(|ratio| ratio.median)).median;
        let noise = Spread::of(ratios().map(|ratio| (ratio.high - ratio.low) / 2.0 / ratio.median)).median;
        match noise > 0.0 {
            true => format!("{median:.2} (noise of a row: ±{:.0}%)", noise * 100.0),
            false => format!("{median:.2}"),
        }
    }
}

impl Line {
    fn of(&self, contender: Contender) -> impl Iterator<Item = Sample> {
        let samples = self.samples.iter();
        samples.filter_map(move |&(source, sample)| (source == contender).then_some(sample))
    }

    fn values(&self, contender: Contender, measure: Measure) -> impl Iterator<Item = f64> {
        self.of(contender).map(move |sample| match measure {
            Measure::Cpu => sample.cpu_us,
            Measure::Throughput => sample.per_second,
        })
    }

    fn is_generator_bound(&self, contender: Contender) -> bool {
        self.of(contender).any(|sample| sample.is_generator_bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::matrix::Threads;
    use crate::bench::matrix::configurations::CONFIGURATIONS;
    use crate::bench::matrix::workloads::GET;

    #[test]
    fn each_measure_is_compared_with_its_best_peer_round_by_round() {
        let contenders = [Product::Holdfast, Product::Redis, Product::Valkey].map(|product| Contender {
            product,
            threads: Threads(None),
        });
        let row = Row {
            configuration: &CONFIGURATIONS[0],
            workload: GET,
        };
        let mut results = Results::new(&[row], &contenders);
        for cpu_times in [[3.0, 2.0, 9.0], [4.0, 4.0, 9.0], [5.0, 2.0, 9.0]] {
            for (index, per_second) in [100.0, 50.0, 200.0].into_iter().enumerate() {
                let sample = Sample {
                    cpu_us: cpu_times[index],
                    per_second,
                    is_generator_bound: false,
                };
                results.record(0, contenders[index], sample);
            }
        }
        let text = results.to_markdown();
        let line = "| defaults | GET; 256 B | 4.00 | 2.00 | 9.00 | **1.50** (1.00-2.50) | 0.50 |\n";
        assert!(text.contains(line), "{text}");
        assert!(text.contains("CPU 1.50 (noise of a row: ±50%)"), "{text}");
        assert_eq!(results.missed_targets().lines().count(), 2);
    }
}
