//! Renders the result tables and a description of the machine as Markdown.

use std::process::Command;

use super::{Spread, encryption, memory, migration, persistence, replication};
use crate::server::{Binary, Role};

/// Everything that was measured.
#[derive(Debug, Default)]
pub struct Report {
    /// Memory per item.
    pub memory: Vec<memory::Measured>,
    /// Results of the benchmarks for saving and loading data.
    pub persistence: Option<persistence::Measured>,
    /// Results of the benchmarks with encrypted files.
    pub encryption: Vec<encryption::Line>,
    /// Results of the replication benchmark.
    pub replication: Option<replication::Measured>,
    /// Results of the slot migration benchmark.
    pub migration: Vec<migration::Line>,
    /// Number of times that each workload was measured.
    pub rounds: usize,
}

impl Report {
    /// Renders the whole report as Markdown.
    pub fn to_markdown(&self) -> String {
        let mut text = String::from("# Benchmarks\n\n");
        text.push_str("Written by `cargo run --profile release-lto -p holdfast-tests --bin bench -- report`. Ratios are Holdfast / Redis in the same\n");
        text.push_str("run; below 1 is better for CPU and memory. Absolute figures apply only to this machine and run.\n");
        if !self.memory.is_empty() {
            text.push_str(&format!("{}\n{}", self.memory_table(), machine()));
        }
        if let Some(measured) = &self.persistence {
            text.push_str(&persistence_table(measured, self.rounds));
        }
        if !self.encryption.is_empty() {
            text.push_str(&encryption::table(&self.encryption, self.rounds));
        }
        if let Some(measured) = &self.replication {
            text.push_str(&replication_table(measured, self.rounds));
        }
        if !self.migration.is_empty() {
            text.push_str(&migration::table(&self.migration, self.rounds));
        }
        text
    }

    fn memory_table(&self) -> String {
        let mut text = String::from(
            "\n## Memory\n\nGrowth of the resident set per item, in bytes; 1,000,000 items.\n\n\
             | shape | Holdfast | Redis | ratio |\n|---|---|---|---|\n",
        );
        for measured in &self.memory {
            let shape = &measured.shape;
            let line = match &measured.subject {
                Ok(subject) => format!(
                    "| {} | {:.0} | {:.0} | {:.2} |\n",
                    shape.name,
                    subject,
                    measured.oracle,
                    subject / measured.oracle,
                ),
                Err(refusal) => {
                    format!(
                        "| {} | not yet: `{refusal}` | {:.0} | |\n",
                        shape.name, measured.oracle
                    )
                }
            };
            text.push_str(&line);
        }
        text
    }
}

fn persistence_table(measured: &persistence::Measured, rounds: usize) -> String {
    let (ours, theirs) = (&measured.subject, &measured.oracle);
    let mut text = format!(
        "\n## Persistence\n\n{} keys with {} bytes that do not compress; {} connections that write with {} SETs in flight each, \
         and a probe\nthat sends one SET after the other; Holdfast with {} workers; {rounds} alternating rounds. Median, and the range \
         of the rounds.\nMemory is the proportional set size of the server and its children.\n\n{}\n",
        measured.keys,
        persistence::VALUE_BYTES,
        persistence::WRITERS,
        persistence::PIPELINE,
        persistence::THREADS,
        machine()
    );
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split_whitespace().next().unwrap_or("unknown");
    text.push_str(&format!("- load average of the machine at the end: {load}\n\n"));
    text.push_str("| | Holdfast | Redis | ratio |\n|---|---|---|---|\n");
    let mut row = |name: &str, ours: Spread, theirs: Spread| {
        text.push_str(&format!(
            "| {name} | {} | {} | {:.2} |\n",
            range(ours),
            range(theirs),
            ours.median / theirs.median,
        ));
    };
    row("SAVE, no write load, s", ours.save_s, theirs.save_s);
    row("loading at start, s", ours.load_s, theirs.load_s);
    row(
        "growth of memory during BGSAVE, MB",
        ours.growth_mb,
        theirs.growth_mb,
    );
    row(
        "longest answer without a save, ms",
        ours.pause_ms,
        theirs.pause_ms,
    );
    row(
        "longest answer during BGSAVE, ms",
        ours.save_pause_ms,
        theirs.save_pause_ms,
    );
    row(
        "BGSAVE while clients write, s",
        ours.background_s,
        theirs.background_s,
    );
    row(
        "writes without a save, 1000/s",
        ours.idle_writes,
        theirs.idle_writes,
    );
    row("writes during BGSAVE, 1000/s", ours.writes, theirs.writes);
    text.push_str(&format!(
        "\nMemory before BGSAVE: Holdfast {:.0} MB, Redis {:.0} MB.\n",
        ours.memory_mb, theirs.memory_mb
    ));
    text
}

fn replication_table(measured: &replication::Measured, rounds: usize) -> String {
    let (ours, theirs) = (&measured.subject, &measured.oracle);
    let mut text = format!(
        "\n## Replication\n\n{} keys with {} bytes; the replicas of both primaries are Redis 7.0.15, on the same cores as everything \
         else; {rounds} rounds.\nMedian, and the range of the rounds. Memory is the proportional set size of the primary and its \
         children.\n\n{}\n",
        measured.keys,
        replication::VALUE_BYTES,
        machine()
    );
    text.push_str("| | Holdfast | Redis | ratio |\n|---|---|---|---|\n");
    let mut row = |name: &str, ours: Spread, theirs: Spread| {
        text.push_str(&format!(
            "| {name} | {} | {} | {:.2} |\n",
            range(ours),
            range(theirs),
            ours.median / theirs.median,
        ));
    };
    row(
        "full synchronization, no write load, s",
        ours.sync_s,
        theirs.sync_s,
    );
    row(
        "full synchronization while clients write, s",
        ours.loaded_sync_s,
        theirs.loaded_sync_s,
    );
    row("SETs during sync, 1000/s", ours.loaded_rate, theirs.loaded_rate);
    row("memory growth during sync, MB", ours.growth_mb, theirs.growth_mb);
    row(
        "CPU of the primary for a SET, no replica, us",
        ours.alone_us,
        theirs.alone_us,
    );
    row(
        "CPU of the primary for a SET, two replicas, us",
        ours.followed_us,
        theirs.followed_us,
    );
    row(
        "SETs without replicas, 1000/s",
        ours.alone_rate,
        theirs.alone_rate,
    );
    row(
        "SETs with two replicas, 1000/s",
        ours.followed_rate,
        theirs.followed_rate,
    );
    row(
        "replica catch-up time after the load stops, ms",
        ours.lag_ms,
        theirs.lag_ms,
    );
    text.push_str(&format!(
        "\nMemory before: Holdfast {:.0} MB, Redis {:.0} MB.\n",
        ours.memory_mb, theirs.memory_mb
    ));
    text
}

/// Copies the section `title` from `new` into `document` and returns the result. Replaces the section if it exists, and
/// appends it otherwise. Hand-written subsections below the tables are preserved.
///
/// # Panics
/// Panics if `new` has no such section.
pub fn replace_part(document: &str, title: &str, new: &str) -> String {
    let heading = format!("\n## {title}\n");
    let bounds = |text: &str| {
        let from = text.find(&heading)?;
        let behind = from + heading.len();
        let end = |heading| text[behind..].find(heading).map(|at| behind + at);
        let to = end("\n## ").unwrap_or(text.len());
        Some(from..end("\n### ").map_or(to, |own| own.min(to)))
    };
    let part = &new[bounds(new).expect("what was measured is in the report")];
    match bounds(document) {
        Some(old) => format!("{}{part}{}", &document[..old.start], &document[old.end..]),
        None => format!("{document}{part}"),
    }
}

fn range(spread: Spread) -> String {
    let digits = usize::from(spread.median < 100.0) * 2;
    format!(
        "{:.digits$} ({:.digits$}-{:.digits$})",
        spread.median, spread.low, spread.high
    )
}

fn machine() -> String {
    format!(
        "- date: {}\n- machine: {}\n- Holdfast: {}\n- Redis: {}\n",
        date(),
        hardware(),
        version(Role::Subject),
        version(Role::Oracle)
    )
}

/// Returns the current date and time.
pub(super) fn date() -> String {
    output("date", &["-u", "+%Y-%m-%d %H:%M UTC"])
}

/// Describes the processor and the kernel.
pub(super) fn hardware() -> String {
    let cpu_info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu_info
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .map_or("unknown", |rest| rest.trim_start_matches([' ', '\t', ':']));
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!("{model}, {cores} cores, Linux {}", kernel.trim())
}

fn version(role: Role) -> String {
    match Binary::find(role) {
        Ok(binary) => output(&binary.path().to_string_lossy(), &["--version"]),
        Err(error) => format!("{error}"),
    }
}

fn output(program: &str, arguments: &[&str]) -> String {
    let Ok(output) = Command::new(program).args(arguments).output() else {
        return "unknown".to_owned();
    };
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .next()
        .unwrap_or("unknown")
        .trim()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::replace_part;

    #[test]
    fn new_section_replaces_the_old_one() {
        let document = "# Title\n\n## A\n\nold\n\n### By hand\n\n## B\n\nb\n";
        let new = "# Title\n\n## A\n\nnew\n";
        assert_eq!(
            replace_part(document, "A", new),
            "# Title\n\n## A\n\nnew\n\n### By hand\n\n## B\n\nb\n"
        );
        let new = "# Title\n\n## C\n\nc\n";
        assert_eq!(
            replace_part(document, "C", new),
            format!("{document}\n## C\n\nc\n")
        );
    }
}
