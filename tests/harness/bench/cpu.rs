//! Measures CPU time per command. The servers take turns on one core, and the load generator runs on another.

use anyhow::{Context, Result};

use super::load::{self, Load, Shape};
use super::rows::{KEYS, Row, prepare, prepare_keys};
use super::{Effort, Spread};
use crate::server::Server;

/// Number of load generator connections.
const CLIENTS: u64 = 50;

/// One server's results for one workload.
#[derive(Debug, Clone)]
pub struct Figures {
    /// Server CPU time per command, in microseconds.
    pub cpu_us: Spread,
    /// Thousands of commands per second.
    pub thousand_per_second: Spread,
    /// The 99th percentile of the latency, in milliseconds.
    pub p99_ms: Spread,
}

/// Both servers' results for one workload.
#[derive(Debug, Clone)]
pub struct Measured {
    /// The workload.
    pub row: Row,
    /// Results for the server under test, or its error reply if it rejects the workload's command.
    pub subject: Result<Figures, String>,
    /// Results for `redis-server`.
    pub oracle: Figures,
    /// Holdfast's CPU time per command divided by that of Redis, computed for each round.
    pub ratio: Option<Spread>,
}

/// Measures one workload on both servers.
///
/// # Errors
/// Fails if a server or the load generator fails.
pub fn measure(
    row: &Row,
    subject: &Server,
    oracle: &Server,
    rounds: usize,
    effort: Effort,
    core: Option<usize>,
) -> Result<Measured> {
    let refusal = refusal(row, subject)?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for round in 0..rounds {
        // Alternate which server runs first, so that gradual changes in machine speed affect both servers equally.
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                theirs.push(one_round(row, oracle, effort, core)?);
            } else if refusal.is_none() {
                ours.push(one_round(row, subject, effort, core)?);
            }
        }
    }
    let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours.0 / theirs.0);
    let ratio = if ours.is_empty() {
        None
    } else {
        Some(Spread::of(ratios))
    };
    Ok(Measured {
        row: *row,
        subject: match refusal {
            Some(text) => Err(text),
            None => Ok(figures(&ours)),
        },
        oracle: figures(&theirs),
        ratio,
    })
}

fn figures(rounds: &[(f64, Load)]) -> Figures {
    Figures {
        cpu_us: Spread::of(rounds.iter().map(|(cpu_us, _)| *cpu_us)),
        thousand_per_second: Spread::of(rounds.iter().map(|(_, load)| load.per_second / 1000.0)),
        p99_ms: Spread::of(rounds.iter().map(|(_, load)| load.p99_ms)),
    }
}

/// Returns the server's error reply to the workload's command, if any.
fn refusal(row: &Row, server: &Server) -> Result<Option<String>> {
    let mut client = server.connect()?;
    prepare(&mut client, super::rows::Ground::Empty, 0)?;
    let command: Vec<String> = row
        .command
        .iter()
        .map(|word| word.replace("__rand_int__", "000000000001"))
        .collect();
    let reply = client.call(&command)?;
    Ok(reply.is_error().then(|| format!("{reply:?}")))
}

/// Runs a workload once. Returns the CPU time per command in microseconds, and the results of the load generator.
pub(super) fn one_round(
    row: &Row,
    server: &Server,
    effort: Effort,
    core: Option<usize>,
) -> Result<(f64, Load)> {
    let commands = effort.scale(row.commands);
    let keys = if effort == Effort::Smoke {
        effort.scale(KEYS)
    } else {
        KEYS
    };
    prepare_keys(&mut server.connect()?, row.ground, commands, keys)?;
    let shape = Shape {
        command: row.command,
        commands,
        pipeline: row.pipeline,
        keys,
        clients: CLIENTS,
        core,
    };
    let before = cpu_ns(server.pid())?;
    let load = load::run(server, &shape)?;
    let cpu_us = (cpu_ns(server.pid())?.saturating_sub(before)) as f64 / 1000.0 / commands as f64;
    Ok((cpu_us, load))
}

/// Returns the CPU time (user plus system) of a process in nanoseconds. Sums the scheduler statistics of all its
/// threads.
///
/// # Errors
/// Fails if the process has exited or the kernel does not keep these statistics.
pub fn cpu_ns(pid: u32) -> Result<u64> {
    let mut total = 0;
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let path = task?.path().join("schedstat");
        // The thread may have exited since the directory was listed.
        let Ok(text) = std::fs::read_to_string(&path) else {
            continue;
        };
        let running = text.split_whitespace().next().context("an empty schedstat")?;
        total += running
            .parse::<u64>()
            .with_context(|| format!("{} holds {text:?}", path.display()))?;
    }
    Ok(total)
}
