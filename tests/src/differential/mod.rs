//! Sends random command streams to the subject (the server under test) and the oracle (`redis-server`), and compares
//! every reply.
//!
//! [`stream`] generates the commands for a seed, using [`pool`] and [`families`]. [`driver`] sends them to both servers
//! in batches and compares the results using [`replies`], [`chance`] and `state`. [`explained`] lists the intentional
//! differences. [`minimise`] shortens a stream that causes any other difference.

pub mod chance;
pub mod driver;
pub mod explained;
pub mod families;
pub mod minimise;
pub mod pool;
pub mod replies;
mod state;
pub mod stream;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::server::{Options, Role, Server};
use crate::words::join_short;
use driver::{Difference, Driver, Tally};
use families::Family;
use stream::{Stream, Unit};

/// The configuration of one run.
#[derive(Debug, Clone)]
pub struct Config {
    /// The stream's seed.
    pub seed: u64,
    /// How many commands to compare.
    pub commands: u64,
    /// The families to draw from; empty means all.
    pub families: Vec<Family>,
    /// Number of commands between comparisons of the two servers' data. The data is also compared at the end.
    pub state_every: u64,
    /// Time limit for shortening a command sequence that causes a difference.
    pub minimise: Duration,
    /// How many kinds of differences to collect before stopping.
    pub differences: usize,
    /// Number of workers in the server under test.
    pub threads: usize,
    /// Leave out commands that the subject does not have yet. For work on a half-finished server.
    pub known_only: bool,
    /// A directive that deliberately causes a difference, to verify that the test detects differences. If set, the
    /// server under test is replaced by a `redis-server` with this directive.
    pub planted: Option<(String, String)>,
}

impl Config {
    /// Creates a configuration that uses all families and stops at the first difference.
    pub fn new(seed: u64, commands: u64) -> Config {
        Config {
            seed,
            commands,
            families: Vec::new(),
            state_every: 5000,
            minimise: Duration::from_secs(60),
            differences: 1,
            threads: 2,
            known_only: false,
            planted: None,
        }
    }
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct Report {
    /// Commands compared.
    pub commands: u64,
    /// A formatted table of the intentional differences and how often each occurred.
    pub explained: String,
    /// For each command: how often it was compared, and how many of the replies were errors.
    pub coverage: BTreeMap<String, (u64, u64)>,
    /// For each kind of difference: a description with the commands that cause it, and the number of occurrences.
    pub differences: BTreeMap<String, (String, u64)>,
}

/// Generates the command stream for the configured seed and runs it against both servers.
///
/// After each difference, both servers are flushed and the stream continues. The run stops early once
/// `config.differences` kinds of difference have been found.
///
/// # Errors
/// Fails if a server does not start or a connection breaks.
pub fn run(config: &Config) -> Result<Report> {
    // Redis checks the timeouts of blocked clients only `hz` times per second.
    let options = Options::new().threads(config.threads).directive("hz", "500");
    let oracle = Server::start(Role::Oracle, &options)?;
    let subject = match &config.planted {
        None => Server::start(Role::Subject, &options)?,
        Some((name, value)) => Server::start(Role::Oracle, &options.directive(name, value))?,
    };
    let missing = if config.known_only {
        missing_commands(&subject, &oracle)?
    } else {
        BTreeSet::new()
    };
    let stream = Stream::new(config.seed, &config.families);
    let mut stream = stream.filter(|unit| !unit.names().iter().any(|name| missing.contains(name)));
    let mut report = Report::default();
    let mut tally = Tally::default();
    while report.commands < config.commands && report.differences.len() < config.differences {
        let mut units = Vec::new();
        let (difference, commands) = run_until_difference(
            config,
            &mut stream,
            &mut units,
            report.commands,
            &mut tally,
            &subject,
            &oracle,
        )?;
        report.commands += commands;
        let Some(difference) = difference else { break };
        if let Some((_, count)) = report.differences.get_mut(&difference.kind) {
            *count += 1;
            continue;
        }
        let text = explain(config, units, &difference, &subject, &oracle)?;
        report.differences.insert(difference.kind, (text, 1));
    }
    report.explained = tally.usage.to_text();
    report.coverage = tally.coverage;
    Ok(report)
}

/// Returns the upper-case names of commands that the oracle has and the subject lacks.
fn missing_commands(subject: &Server, oracle: &Server) -> Result<BTreeSet<String>> {
    let list = |server: &Server| -> Result<BTreeSet<String>> {
        let reply = server.connect()?.command("COMMAND LIST")?;
        let names = reply
            .elements()
            .with_context(|| format!("COMMAND LIST: {reply:?}"))?;
        Ok(names
            .iter()
            .filter_map(|name| name.text())
            .map(str::to_ascii_uppercase)
            .collect())
    };
    Ok(list(oracle)?.difference(&list(subject)?).cloned().collect())
}

fn run_until_difference(
    config: &Config,
    stream: &mut dyn Iterator<Item = Unit>,
    units: &mut Vec<Unit>,
    before: u64,
    tally: &mut Tally,
    subject: &Server,
    oracle: &Server,
) -> Result<(Option<Difference>, u64)> {
    let mut driver = Driver::new(subject, oracle)?;
    std::mem::swap(&mut driver.tally, tally);
    let mut next_state = config.state_every;
    let mut found = None;
    while before + driver.commands < config.commands && found.is_none() {
        if driver.commands >= next_state {
            next_state += config.state_every;
            found = driver.compare_state()?.err();
            continue;
        }
        let Some(unit) = stream.next() else { break };
        units.push(unit);
        found = units.last().map_or(Ok(Ok(())), |unit| driver.take(unit))?.err();
    }
    if found.is_none() {
        found = driver.compare_state()?.err();
    }
    std::mem::swap(&mut driver.tally, tally);
    Ok((found, driver.commands.max(1)))
}

fn explain(
    config: &Config,
    units: Vec<Unit>,
    difference: &Difference,
    subject: &Server,
    oracle: &Server,
) -> Result<String> {
    if config.minimise.is_zero() {
        return Ok(difference.text.clone());
    }
    let units = minimise::minimise(units, &difference.kind, config.minimise, subject, oracle)?;
    let lines: Vec<String> = units
        .iter()
        .flat_map(|unit| match unit {
            Unit::Commands(commands) => commands
                .iter()
                .map(|(connection, args)| format!("    {connection}> {}", join_short(args)))
                .collect(),
            Unit::Scan {
                connection,
                before,
                after,
            } => {
                vec![format!(
                    "    {connection}> {} (the whole scan) {}",
                    join_short(before),
                    join_short(after)
                )]
            }
        })
        .collect();
    let shown = if lines.len() <= 60 {
        format!(
            "  the fewest commands found that lead to it:\n{}",
            lines.join("\n")
        )
    } else {
        format!(
            "  it takes {} commands at least, as far as was tried",
            lines.len()
        )
    };
    let again = minimise::replay(&units, subject, oracle)?
        .map_or_else(|| difference.text.clone(), |found| found.text);
    Ok(format!("{again}\n{shown}"))
}
