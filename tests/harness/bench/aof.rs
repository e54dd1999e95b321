//! Compares the AOF performance of Holdfast and Redis. Measures acknowledged writes per second from 50 clients under
//! each fsync policy. Each result is also compared with the same server's throughput with the AOF disabled.
//!
//! The servers take turns writing to the same disk. With `appendfsync always`, throughput depends on how many clients'
//! writes are covered by one fsync.

use anyhow::{Result, ensure};

use super::load::{self, Shape};
use super::rows::{Ground, KEYS, prepare};
use super::{Cores, Effort, Spread, pinned};
use crate::client::Client;
use crate::server::{Options, Role, Server};

/// The 100-byte value that each SET writes.
const VALUE: &str =
    "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789abcdefghijklmnopqrstuvwxyzAB";
/// Number of writing clients.
const CLIENTS: u64 = 50;

/// A workload run against both servers.
#[derive(Debug, Clone, Copy)]
struct Row {
    /// The `appendfsync` policy, or `None` for `appendonly no`.
    policy: Option<&'static str>,
    commands: u64,
    pipeline: u64,
    /// Pin the server and the load generator to separate cores, to simulate load from another machine.
    apart: bool,
}

const ROWS: &[Row] = &[
    Row {
        policy: Some("always"),
        commands: 300_000,
        pipeline: 1,
        apart: true,
    },
    Row {
        policy: Some("always"),
        commands: 300_000,
        pipeline: 1,
        apart: false,
    },
    Row {
        policy: Some("always"),
        commands: 2_000_000,
        pipeline: 16,
        apart: false,
    },
    Row {
        policy: Some("everysec"),
        commands: 300_000,
        pipeline: 1,
        apart: false,
    },
    Row {
        policy: Some("everysec"),
        commands: 2_000_000,
        pipeline: 16,
        apart: false,
    },
    Row {
        policy: None,
        commands: 300_000,
        pipeline: 1,
        apart: false,
    },
    Row {
        policy: None,
        commands: 2_000_000,
        pipeline: 16,
        apart: false,
    },
];

/// The results of one workload.
#[derive(Debug, Clone)]
pub struct Line {
    /// Name of the workload.
    pub name: String,
    /// Throughput of the server under test, in thousands of SETs per second.
    pub subject: Spread,
    /// Throughput of `redis-server`, in thousands of SETs per second.
    pub oracle: Spread,
    /// Holdfast's throughput divided by that of Redis, computed for each round.
    pub ratio: Spread,
}

/// Measures every workload.
///
/// # Errors
/// Fails if a server or the load generator fails.
pub fn measure(rounds: usize, effort: Effort) -> Result<Vec<Line>> {
    let mut lines = Vec::new();
    for row in ROWS {
        let mut figures = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for turn in 0..2 {
                let which = (round + turn) % 2;
                let role = [Role::Subject, Role::Oracle][which];
                figures[which].push(once(role, row, effort)?);
            }
        }
        let [subject, oracle] = figures;
        let ratios = subject.iter().zip(&oracle).map(|(s, o)| s / o);
        lines.push(Line {
            name: name(row),
            ratio: Spread::of(ratios),
            subject: Spread::of(subject.iter().copied()),
            oracle: Spread::of(oracle.iter().copied()),
        });
    }
    Ok(lines)
}

fn name(row: &Row) -> String {
    let policy = match row.policy {
        Some(policy) => format!("`appendfsync {policy}`"),
        None => "`appendonly no`".to_owned(),
    };
    let pipeline = match row.pipeline {
        1 => "no pipeline".to_owned(),
        n => format!("pipeline {n}"),
    };
    let apart = if row.apart {
        ", server and load on a core each"
    } else {
        ""
    };
    format!("{policy}, {pipeline}{apart}")
}

/// Measures one round. Uses a fresh server, so that an AOF rewrite from an earlier round cannot affect the result.
fn once(role: Role, row: &Row, effort: Effort) -> Result<f64> {
    let options = Options::new()
        .directive("save", "")
        .directive("auto-aof-rewrite-percentage", "0");
    let options = match row.policy {
        Some(policy) => options
            .directive("appendonly", "yes")
            .directive("appendfsync", policy),
        None => options,
    };
    let cores = if row.apart {
        Cores::apart()
    } else {
        Cores::default()
    };
    let server = Server::start(role, &pinned(options, cores.server)?)?;
    let mut client: Client = server.connect()?;
    prepare(&mut client, Ground::Empty, 0)?;
    let shape = Shape {
        command: &["SET", "key:__rand_int__", VALUE],
        commands: effort.scale(row.commands),
        pipeline: row.pipeline,
        keys: KEYS,
        clients: CLIENTS,
        core: cores.load,
    };
    let load = load::run(&server, &shape)?;
    let reply = client.command("INFO persistence")?;
    let wanted = format!("aof_enabled:{}", u8::from(row.policy.is_some()));
    ensure!(
        reply
            .text()
            .is_some_and(|text| text.contains(&wanted) && text.contains("aof_last_write_status:ok")),
        "the file is not written as configured"
    );
    Ok(load.per_second / 1000.0)
}

/// Renders the table as Markdown.
pub fn table(lines: &[Line], rounds: usize) -> String {
    let mut text = format!(
        "\n## Append-only file\n\nThousands of SETs of 100 bytes per second, `redis-benchmark` with {CLIENTS} clients on the same disk, and on the same cores \
         unless said otherwise, {rounds} alternating rounds.\n\n| | Holdfast | Redis 7.0 | Holdfast / Redis |\n|---|---|---|---|\n"
    );
    let range = |s: Spread| format!("{:.2} ({:.2}-{:.2})", s.median, s.low, s.high);
    for line in lines {
        text.push_str(&format!(
            "| {} | {} | {} | {} |\n",
            line.name,
            range(line.subject),
            range(line.oracle),
            range(line.ratio)
        ));
    }
    text
}
