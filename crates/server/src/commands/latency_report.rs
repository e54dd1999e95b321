//! Formats the output of LATENCY GRAPH and LATENCY DOCTOR. Contains only arithmetic and text.

use std::collections::VecDeque;
use std::fmt::Write;

use holdfast_engine::observe::latency::{LatencyEvent, Sample, Series};

/// Vertical resolution of a graph. `ROWS` is the number of text rows. `MARKS` are the characters that show a low,
/// middle or high value within a row.
const ROWS: usize = 4;
const MARKS: [char; 3] = ['_', '-', '`'];
const LINE_WIDTH: usize = 80;

/// Draws an event's samples, one per column, with each sample's age below it.
pub fn graph(event: LatencyEvent, series: &Series, now: i64) -> String {
    let latencies = || series.samples.iter().map(|sample| sample.latency);
    let (low, high) = (latencies().min().unwrap_or(0), latencies().max().unwrap_or(0));
    let mut text = format!(
        "{} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        event.name(),
        series.worst,
        "-".repeat(LINE_WIDTH)
    );
    let samples: Vec<Sample> = series
        .samples
        .iter()
        .rev()
        .take(LINE_WIDTH)
        .rev()
        .copied()
        .collect();
    let levels = ROWS * MARKS.len() - 1;
    let level = |latency: u64| match (high - low) as u128 {
        0 => 0,
        range => (u128::from(latency - low) * levels as u128 / range) as usize,
    };
    for row in (0..ROWS).rev() {
        line(&mut text, &samples, |sample| {
            let level = level(sample.latency);
            if level / MARKS.len() == row {
                MARKS[level % MARKS.len()]
            } else {
                ' '
            }
        });
    }
    text.push_str(" \n");
    let ages: Vec<String> = samples.iter().map(|sample| age(now - sample.time)).collect();
    for digit in 0..ages.iter().map(String::len).max().unwrap_or(0) {
        let column: String = ages
            .iter()
            .map(|age| age.chars().nth(digit).unwrap_or(' '))
            .collect();
        text.push_str(column.trim_end());
        text.push('\n');
    }
    text
}

fn line(text: &mut String, samples: &[Sample], mark: impl Fn(&Sample) -> char) {
    text.extend(samples.iter().map(mark));
    text.push('\n');
}

/// Formats a duration in seconds, minutes, hours or days, rounding down. For example, 150 seconds become `2m`.
fn age(seconds: i64) -> String {
    match seconds.max(0) {
        s @ 0..60 => format!("{s}s"),
        s @ 60..3_600 => format!("{}m", s / 60),
        s @ 3_600..86_400 => format!("{}h", s / 3_600),
        s => format!("{}d", s / 86_400),
    }
}

/// Summary statistics of an event's samples. Latencies are in ms and the period is in seconds.
#[derive(Debug, PartialEq)]
struct LatencySummary {
    count: usize,
    mean: f64,
    /// Mean absolute deviation.
    deviation: f64,
    /// Mean time between two samples.
    period: f64,
}

impl LatencySummary {
    fn of(samples: &VecDeque<Sample>) -> Option<Self> {
        let (first, last) = (samples.front()?, samples.back()?);
        let count = samples.len();
        let mean = samples.iter().map(|s| s.latency as f64).sum::<f64>() / count as f64;
        let distances = samples.iter().map(|s| (s.latency as f64 - mean).abs());
        Some(Self {
            count,
            mean,
            deviation: distances.sum::<f64>() / count as f64,
            period: (last.time - first.time) as f64 / (count - 1).max(1) as f64,
        })
    }
}

/// Returns a report on all events, with advice. `has_slowlog` is false if `slowlog-log-slower-than` is -1.
pub fn advise(events: &[(LatencyEvent, Series)], has_slowlog: bool) -> String {
    if events.is_empty() {
        return "No event has reached latency-monitor-threshold.\n".to_owned();
    }
    let mut text = "Latency spikes were observed for these events:\n\n".to_owned();
    for (number, (event, series)) in events.iter().enumerate() {
        let Some(f) = LatencySummary::of(&series.samples) else {
            continue;
        };
        let _always = writeln!(
            text,
            "{}. {}: {} seconds with such an event (mean {:.0} ms, mean deviation {:.0} ms, one in {:.1} s). The worst: {} ms.",
            number + 1,
            event.name(),
            f.count,
            f.mean,
            f.deviation,
            f.period,
            series.worst
        );
    }
    text.push_str("\nWhat can be done:\n\n");
    let seen = |wanted: &[LatencyEvent]| events.iter().any(|(event, _)| wanted.contains(event));
    let mut say = |advice: &str| {
        let _always = writeln!(text, "- {advice}");
    };
    if seen(&[LatencyEvent::Command, LatencyEvent::CommandUnblocking]) {
        if !has_slowlog {
            say("SLOWLOG is off. CONFIG SET slowlog-log-slower-than 1000 lets it name the commands.");
        } else {
            say(
                "SLOWLOG GET names the commands that were slow. Replace them with incremental ones: SCAN for KEYS, ranges for whole collections.",
            );
        }
    }
    if seen(&[LatencyEvent::FastCommand]) {
        say(
            "Fast commands were slow: check that the machine has enough CPUs, is not swapping, and is not overloaded by other processes.",
        );
    }
    if seen(&[LatencyEvent::ExpireCycle, LatencyEvent::ExpireDel]) {
        say("Many keys expire at the same moment: spread their times, or lower active-expire-effort.");
    }
    if seen(&[LatencyEvent::EvictionCycle, LatencyEvent::EvictionDel]) {
        say(
            "Eviction cannot keep up: raise maxmemory, lower maxmemory-eviction-tenacity, or set lazyfree-lazy-eviction yes where values are large.",
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(samples: &[(i64, u64)]) -> Series {
        Series {
            samples: samples
                .iter()
                .map(|&(time, latency)| Sample { time, latency })
                .collect(),
            worst: samples.iter().map(|(_, latency)| *latency).max().unwrap_or(0),
        }
    }

    #[test]
    fn one_sample_is_a_low_mark() {
        let text = graph(LatencyEvent::Command, &series(&[(100, 56)]), 100);
        let dashes = "-".repeat(80);
        assert_eq!(
            text,
            format!("command - high 56 ms, low 56 ms (all time high 56 ms)\n{dashes}\n \n \n \n_\n \n0\ns\n")
        );
    }

    #[test]
    fn heights_follow_the_samples() {
        let text = graph(
            LatencyEvent::Command,
            &series(&[(0, 10), (3_000, 60), (3_590, 110)]),
            3_600,
        );
        let rows: Vec<&str> = text.lines().skip(2).collect();
        assert_eq!(rows, ["  `", "   ", " ` ", "_  ", " ", "111", "h00", " ms"]);
    }

    #[test]
    fn figures() {
        assert_eq!(
            LatencySummary::of(&series(&[(0, 10), (10, 30)]).samples),
            Some(LatencySummary {
                count: 2,
                mean: 20.0,
                deviation: 10.0,
                period: 10.0
            })
        );
        assert_eq!(LatencySummary::of(&VecDeque::new()), None);
    }

    #[test]
    fn advice_fits_the_events() {
        let one = |event| advise(&[(event, series(&[(0, 20)]))], false);
        assert!(one(LatencyEvent::Command).contains("SLOWLOG is off"));
        assert!(!one(LatencyEvent::ExpireCycle).contains("SLOWLOG"));
        assert!(one(LatencyEvent::EvictionDel).contains("maxmemory"));
        assert!(advise(&[], true).starts_with("No event"));
    }
}
