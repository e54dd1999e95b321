//! Runs the programs in `explained/examples.txt`, to find exceptions whose difference no longer exists.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use clap::ValueEnum;

use super::driver::{Difference, Driver};
use super::explained::{self, Reason};
use super::oracle::Oracle;
use super::situation::Situation;
use super::stream::Unit;
use super::{Config, Servers};
use crate::words::split;

const EXAMPLES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/harness/differential/explained/examples.txt"
);

/// The result of running all examples.
#[derive(Debug)]
pub struct Outcome {
    /// The exceptions that no example needs.
    pub unused: BTreeSet<Reason>,
    /// The examples that need no exception or have an unexplained difference, each with a description.
    pub faulty: Vec<String>,
}

/// Runs all examples.
///
/// # Errors
/// Fails if the file is malformed, a server does not start, or a connection breaks.
pub fn run() -> Result<Outcome> {
    let all = Oracle::value_variants().iter().copied();
    let mut outcome = Outcome {
        unused: all.flat_map(explained::reasons).collect(),
        faulty: Vec::new(),
    };
    for section in std::fs::read_to_string(EXAMPLES)?.split("\n[").skip(1) {
        let (title, programs) = section.split_once("]\n").context("a title must end with ]")?;
        let config = configuration(title)?;
        let servers = Servers::start(&config)?;
        for program in programs.split("\n\n") {
            match needed_exceptions(program, &config, &servers).with_context(|| program.to_owned())? {
                Ok(needed) if !needed.is_empty() => outcome.unused.retain(|reason| !needed.contains(reason)),
                Ok(_) => outcome
                    .faulty
                    .push(format!("[{title}] {program}\nneeds no exception")),
                Err(found) => outcome
                    .faulty
                    .push(format!("[{title}] {program}\n{}", found.text)),
            }
        }
    }
    Ok(outcome)
}

/// Parses the title of a section: an oracle and a situation.
fn configuration(title: &str) -> Result<Config> {
    let (against, situation) = title.split_once(' ').unwrap_or((title, "primary"));
    let mut config = Config::new(Oracle::from_str(against, true).map_err(anyhow::Error::msg)?, 0, 0);
    config.situation = Situation::from_str(situation, true).map_err(anyhow::Error::msg)?;
    config.events &= config.situation == Situation::Primary;
    config.counted_commands = 0;
    Ok(config)
}

/// Runs a program, including commands that are normally skipped. Skipping counts as needed only if the servers then differ.
fn needed_exceptions(
    program: &str,
    config: &Config,
    servers: &Servers,
) -> Result<Result<Vec<Reason>, Difference>> {
    let mut driver = Driver::new(config, servers)?;
    let mut skipped = None;
    let mut found = None;
    for line in program.lines().filter(|line| !line.starts_with('#')) {
        let unit = Unit::Commands(vec![(0, split(line)?)]);
        skipped = skipped.or(unit.reason_to_skip(config.against));
        found = driver.submit(&unit)?.err();
        if found.is_none() {
            found = driver.flush()?.err();
        }
        if found.is_some() {
            break;
        }
    }
    if found.is_none() {
        found = driver.compare_state()?.err();
    }
    Ok(match (found, skipped) {
        (None, _) => Ok(driver.tally.usage.reasons()),
        (Some(_), Some(reason)) => Ok(vec![reason]),
        (Some(found), None) => Err(found),
    })
}
