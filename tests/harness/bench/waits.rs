//! Measures the longest wait of other clients during a slow command or a background job.
//!
//! Each command or job is an `Event`. All events run in order on one server. Their data is never deleted, because
//! freeing it would disturb the next measurement.

use std::io::{BufRead, BufReader, Read};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::probe::{self, Access};
use super::{Effort, persistence};
use crate::client::{Client, REPLY_TIMEOUT};
use crate::server::{Options, Role, Server};
use crate::wait::wait_until;

/// Size of the test data: the number of elements in a large value, or the number of keys in the expiry benchmark.
const ITEMS: u64 = 1_000_000;
const GROWTH_KEYS: u64 = 300_000;
/// Number of items per request when storing data.
const BATCH_ITEMS: u64 = 100;

/// Runs the slow command or job while the latency of other clients is measured.
type Action = Box<dyn FnOnce(&mut Client) -> Result<()> + Send>;
/// Stores the data that an `Event` needs, and returns the `Action` to measure.
type Setup = fn(&mut Client, Effort) -> Result<Action>;

/// Work that may delay other clients.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    /// The display name, also matched by `--rows`.
    pub name: &'static str,
    /// The benchmark's target: during this event, no other client should wait longer than this, in ms.
    pub target_ms: f64,
    setup: Setup,
}

const fn event(name: &'static str, target_ms: f64, setup: Setup) -> Event {
    Event {
        name,
        target_ms,
        setup,
    }
}

/// Every event, in the order in which they must run.
pub const EVENTS: &[Event] = &[
    event("nothing", 5.0, idle),
    event("KEYS over 2,000,000 keys, none matches", 10.0, |_, _| {
        Ok(command("KEYS *missing", "*0"))
    }),
    event("KEYS over 2,000,000 keys, all match", 10.0, all_keys),
    event("BGSAVE of 2,000,000 keys", 5.0, |_, _| {
        Ok(Box::new(persistence::background_save))
    }),
    event("Lua loop of 1 s", 10.0, lua_loop),
    event("LRANGE of 1,000,000 elements, three times", 10.0, list_range),
    event("SORT of 1,000,000 elements", 10.0, sort),
    event("ZUNIONSTORE over 1,000,000 members", 10.0, union),
    event("growth by 300,000 keys", 5.0, growth),
    event("1,000,000 keys expire at once", 5.0, expiry),
    event("FLUSHALL SYNC of all remaining data", 10.0, |_, _| {
        Ok(command("FLUSHALL SYNC", "+OK"))
    }),
];

/// Starts a server with its default number of threads, and stores the keys that the latency probe reads.
///
/// # Errors
/// Fails if the server fails.
pub fn start_filled(role: Role, effort: Effort) -> Result<Server> {
    let server = Server::start(role, &Options::new())?;
    persistence::fill(&server, effort.scale(persistence::KEYS))?;
    Ok(server)
}

/// Returns the longest wait for a GET during `event`, in ms. `server` must come from [`start_filled`].
///
/// # Errors
/// Fails if the server fails or gives an unexpected reply.
pub fn longest_ms(server: &Server, event: &Event, effort: Effort) -> Result<f64> {
    let mut client = server.connect()?;
    let action = (event.setup)(&mut client, effort)?;
    let latencies = probe::during(server, Access::Read, effort.scale(persistence::KEYS), || {
        sleep(scaled_second(effort) / 20);
        action(&mut client)?;
        // Keep measuring briefly after the reply, because the server may still be working, for example to free memory.
        sleep(scaled_second(effort) / 5);
        Ok(())
    })?;
    Ok(latencies.quantile_ms(1000))
}

fn scaled_second(effort: Effort) -> Duration {
    Duration::from_micros(effort.scale(1_000_000))
}

fn idle(_: &mut Client, effort: Effort) -> Result<Action> {
    Ok(Box::new(move |_| {
        sleep(scaled_second(effort));
        Ok(())
    }))
}

fn all_keys(client: &mut Client, _: Effort) -> Result<Action> {
    Ok(command("KEYS *", &format!("*{}", key_count(client)?)))
}

/// Prepares a slow Lua loop. The iteration count is calibrated so that the loop takes equally long on each server.
fn lua_loop(client: &mut Client, effort: Effort) -> Result<Action> {
    let line = |count| format!("EVAL \"local n = 0 for i = 1, {count} do n = n + i end return 1\" 0");
    let trial = effort.scale(10_000_000);
    let start = Instant::now();
    run(client, &line(trial), ":1")?;
    let iterations = trial as f64 * scaled_second(effort).div_duration_f64(start.elapsed());
    Ok(command(&line(iterations as u64), ":1"))
}

fn list_range(client: &mut Client, effort: Effort) -> Result<Action> {
    let items = effort.scale(ITEMS);
    store(
        client,
        &batches("RPUSH list", items, |n| format!(" element:{n:010}")),
    )?;
    Ok(Box::new(move |client| {
        (0..3).try_for_each(|_| run(client, "LRANGE list 0 -1", &format!("*{items}")))
    }))
}

fn sort(client: &mut Client, effort: Effort) -> Result<Action> {
    let items = effort.scale(ITEMS);
    store(
        client,
        &batches("RPUSH numbers", items, |n| format!(" {}", n * 618_031 % items)),
    )?;
    Ok(command("SORT numbers", &format!("*{items}")))
}

fn union(client: &mut Client, effort: Effort) -> Result<Action> {
    let half = effort.scale(ITEMS) / 2;
    for key in ["left", "right"] {
        store(
            client,
            &batches(&format!("ZADD {key}"), half, |n| format!(" {n} {key}:{n:010}")),
        )?;
    }
    Ok(command(
        "ZUNIONSTORE union 2 left right",
        &format!(":{}", 2 * half),
    ))
}

fn growth(_: &mut Client, effort: Effort) -> Result<Action> {
    let requests = batches("", effort.scale(GROWTH_KEYS), |n| {
        format!("SET new:{n} value\r\n")
    });
    Ok(Box::new(move |client| store(client, &requests)))
}

/// Prepares a mass expiry. Active expiry stays off until the measurement starts, so that all keys expire at once.
fn expiry(client: &mut Client, effort: Effort) -> Result<Action> {
    let (before, items) = (key_count(client)?, effort.scale(ITEMS));
    run(client, "DEBUG SET-ACTIVE-EXPIRE 0", "+OK")?;
    store(
        client,
        &batches("", items, |n| format!("SET volatile:{n} value PX 20\r\n")),
    )?;
    ensure!(
        key_count(client)? >= before + items * 99 / 100,
        "the keys expired before the measurement"
    );
    Ok(Box::new(move |client| {
        run(client, "DEBUG SET-ACTIVE-EXPIRE 1", "+OK")?;
        // Stop at 99%, because a server that expires keys by sampling is slow to find the last ones.
        wait_until("99% of the keys have expired", || {
            Ok(key_count(client)? <= before + items / 100)
        })
    }))
}

fn key_count(client: &mut Client) -> Result<u64> {
    let count = client.command("DBSIZE")?.integer().context("DBSIZE failed")?;
    Ok(count.try_into()?)
}

/// Builds inline requests that each consist of `prefix` and up to [`BATCH_ITEMS`] items.
fn batches(prefix: &str, items: u64, item: impl Fn(u64) -> String) -> Vec<String> {
    (0..items)
        .step_by(BATCH_ITEMS as usize)
        .map(|first| {
            (first..items.min(first + BATCH_ITEMS)).fold(prefix.to_owned(), |text, n| text + &item(n))
        })
        .collect()
}

fn store(client: &mut Client, requests: &[String]) -> Result<()> {
    requests
        .iter()
        .try_for_each(|request| first_reply_line(client, request.trim_end()).map(drop))
}

fn command(line: &str, expected: &str) -> Action {
    let (line, expected) = (line.to_owned(), expected.to_owned());
    Box::new(move |client| run(client, &line, &expected))
}

/// Runs an inline command and checks the first line of its reply.
fn run(client: &mut Client, line: &str, expected: &str) -> Result<()> {
    let reply = first_reply_line(client, line)?;
    ensure!(reply == expected, "{line}: expected {expected}, got {reply}");
    Ok(())
}

/// Sends inline commands and returns the first line of the replies. The remaining lines are read but not parsed,
/// because parsing a large reply would occupy a CPU core. A PING is sent last, and its reply shows that all other
/// replies have arrived.
fn first_reply_line(client: &mut Client, request: &str) -> Result<String> {
    const END: &[u8] = b"+PONG\r\n";
    client.send_raw(format!("{request}\r\nPING\r\n").as_bytes())?;
    client.stream().set_read_timeout(Some(REPLY_TIMEOUT))?;
    let mut reader = BufReader::new(client.stream());
    let mut line = String::new();
    reader.read_line(&mut line)?;
    ensure!(!line.starts_with('-'), "the server replied {line}");
    let (mut buffer, mut tail) = (vec![0; 64 * 1024], Vec::new());
    while !tail.ends_with(END) {
        let count = reader.read(&mut buffer)?;
        ensure!(count > 0, "the server closed the connection");
        tail.extend_from_slice(&buffer[count.saturating_sub(END.len())..count]);
    }
    Ok(line.trim_end().to_owned())
}
