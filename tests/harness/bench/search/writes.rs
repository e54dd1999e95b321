//! Measures the CPU time of HSET with and without an index.

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::products::{self, DEFINITION, DESCRIPTION, INDEX, KVROCKS_DEFINITION};
use super::traffic::{CommandFlow, RequestWords, run};
use super::{SearchBenchmark, table};
use crate::bench::cpu::cpu_ns;
use crate::bench::samples::number;
use crate::server::{Role, Server};

const CONNECTIONS: usize = 50;
const PIPELINES: [u64; 2] = [1, 16];
const ROUNDS: u32 = 4;

/// Builds an HSET. The arguments are the number of a random existing key, and a number that has not been used yet.
type WriteCommand = fn(u64, u64) -> RequestWords;
type WriteKind = (&'static str, WriteCommand);

const KINDS: [WriteKind; 3] = [
    ("new key", |_, unused| products::write(unused, unused)),
    ("overwrite all fields", products::write),
    ("overwrite one number", products::write_stock),
];

pub(super) fn measure(benchmark: &SearchBenchmark, with_kvrocks: bool) -> Result<String> {
    let mut rows: Vec<_> = series()
        .map(|((kind, _), pipeline)| vec![format!("{kind}, pipeline {pipeline}")])
        .collect();
    let mut sizes = String::new();
    let servers = [
        ("Holdfast", Role::Subject, DEFINITION),
        ("Kvrocks", Role::Kvrocks, KVROCKS_DEFINITION),
    ];
    for (name, role, definition) in servers.into_iter().take(1 + usize::from(with_kvrocks)) {
        eprintln!("Writing to {name}");
        let (indexed, keys) = load(benchmark, role, Some(definition), benchmark.documents)?;
        let (plain, _) = load(benchmark, role, None, keys)?;
        let mut unused = keys;
        for (row, ((_, command), pipeline)) in rows.iter_mut().zip(series()) {
            let flow = CommandFlow {
                connections: CONNECTIONS,
                pipeline,
                limit: benchmark.series_limit() / ROUNDS,
            };
            let [plain, indexed] = costs_us([&plain, &indexed], flow, command, keys, &mut unused)?;
            row.extend([plain, indexed, indexed / plain].map(number));
        }
        sizes += &format!(" {name} starts with {keys} hashes.");
    }
    let headings = [
        "HSET",
        "Holdfast",
        "with index",
        "ratio",
        "Kvrocks",
        "with index",
        "ratio",
    ];
    Ok(format!(
        "### Cost of a write\n\n{DESCRIPTION}{sizes} The table shows the CPU time of the whole server process per \
         command in µs, with {CONNECTIONS} connections. Without pipelining, system calls dominate that time, \
         which lowers the ratio.\n\n{}",
        table(&headings, &rows)
    ))
}

fn series() -> impl Iterator<Item = (WriteKind, u64)> {
    KINDS
        .into_iter()
        .flat_map(|kind| PIPELINES.map(|pipeline| (kind, pipeline)))
}

/// Loads up to `keys` hashes into a new server. Returns the server and the number of hashes.
fn load(
    benchmark: &SearchBenchmark,
    role: Role,
    definition: Option<&str>,
    keys: u64,
) -> Result<(Server, u64)> {
    let server = benchmark.start(role)?;
    let mut flow = CommandFlow::BULK;
    if let Some(definition) = definition {
        run(&mut server.connect()?, &format!("FT.CREATE {INDEX} {definition}"))?;
        if role == Role::Kvrocks {
            flow.limit = benchmark.step_limit();
        }
    }
    let loaded = flow.send(&server, keys, |n| products::write(n, n))?.items;
    Ok((server, loaded))
}

/// Returns each server's CPU time per command, in microseconds. The servers are measured in alternating rounds, so that
/// a change in the machine's speed affects both equally. `unused` is the next unused key number.
fn costs_us(
    servers: [&Server; 2],
    flow: CommandFlow,
    command: WriteCommand,
    keys: u64,
    unused: &mut u64,
) -> Result<[f64; 2]> {
    let count = keys.div_ceil(10 * u64::from(ROUNDS));
    let mut totals = [(0, 0); 2];
    for _ in 0..ROUNDS {
        let numbered = |n: u64| {
            let number = *unused + n;
            command(SmallRng::seed_from_u64(!number).random_range(0..keys), number)
        };
        for (server, (spent_ns, commands)) in servers.iter().zip(&mut totals) {
            let mut connections = flow.connect(server)?;
            let before_ns = cpu_ns(server.pid())?;
            *commands += flow.send_on(&mut connections, count, numbered)?.items;
            *spent_ns += cpu_ns(server.pid())?.saturating_sub(before_ns);
        }
        *unused += count;
    }
    Ok(totals.map(|(spent_ns, commands)| spent_ns as f64 / 1000.0 / commands as f64))
}
