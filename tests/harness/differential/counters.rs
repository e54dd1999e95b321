//! Compares the counters of INFO after a program, which is a short run of commands that both servers got unchanged.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};

use super::driver::Difference;
use super::pool::Args;
use super::side::Side;
use crate::words::join_short;

/// The test itself or a replica sends these commands, and not equally often to both servers.
const OWN_COMMANDS: [&str; 4] = [
    "cmdstat_replconf",
    "cmdstat_info",
    "cmdstat_client|pause",
    "cmdstat_client|unpause",
];

/// Sets the counters to zero.
pub(super) fn reset(side: &mut Side<'_>) -> Result<()> {
    wait_for_workers(side)?;
    side.control.text(&["CONFIG", "RESETSTAT"]).map(drop)
}

/// Compares the calls, rejections and failures of each command, and the number of errors with each code. With
/// `with_lookups`, also compares the keyspace hits and misses.
pub(super) fn compare(
    program: &[Args],
    with_lookups: bool,
    subject: &mut Side<'_>,
    oracle: &mut Side<'_>,
) -> Result<Option<Difference>> {
    let (subject, oracle) = (read(subject)?, read(oracle)?);
    let names: BTreeSet<_> = subject.keys().chain(oracle.keys()).collect();
    let differing = names
        .into_iter()
        .filter(|name| with_lookups || !name.starts_with("keyspace_"))
        .find(|name| subject.get(*name) != oracle.get(*name));
    Ok(differing.map(|name| {
        let commands: Vec<_> = program.iter().map(|args| join_short(args)).collect();
        Difference {
            kind: format!("COUNTER {name}"),
            text: format!(
                "INFO {name}\n  subject {:?}\n  oracle  {:?}\n  after {}",
                subject.get(name),
                oracle.get(name),
                commands.join(" ; ")
            ),
        }
    }))
}

fn read(side: &mut Side<'_>) -> Result<BTreeMap<String, String>> {
    wait_for_workers(side)?;
    let reply = side.control.command("INFO commandstats errorstats stats")?;
    let text = String::from_utf8_lossy(reply.bytes().context("INFO answers text")?);
    let is_compared = |name: &str| {
        ["cmdstat_", "errorstat_", "total_error_replies", "keyspace_"]
            .iter()
            .any(|start| name.starts_with(start))
            && !OWN_COMMANDS.contains(&name)
    };
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    let without_times = |(name, value): (&str, &str)| {
        let parts: Vec<_> = value
            .split(',')
            .filter(|part| part.contains("calls=") || part.starts_with("count=") || !part.contains('='))
            .collect();
        (name.to_owned(), parts.join(","))
    };
    Ok(fields
        .filter(|(name, _)| is_compared(name))
        .map(without_times)
        .collect())
}

/// A worker publishes its counters after it has sent its replies. One more round trip ensures that it has done so.
fn wait_for_workers(side: &mut Side<'_>) -> Result<()> {
    side.clients
        .iter_mut()
        .try_for_each(|client| client.command("CLIENT ID").map(drop))
}
