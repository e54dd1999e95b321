//! Measures one command: loads the data it needs, runs it, and records how long a second client has to wait.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::products;
use crate::ask;
use crate::bench::cpu::cpu_ns;
use crate::client::Client;
use crate::reply::encode_command;
use crate::server::{Options, Role, Server};
use crate::words;

/// Timeout for one command. After a timeout, a fresh server is started. A busy machine can be ten times slower.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// The most CPU time that one command may take, in ms.
const MAX_CPU_MS: f64 = 20_000.0;
/// The pause between two probes, so that they add little to the CPU time.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
/// A marker for the end of a command's replies. The test sends PING with this argument right after the command.
const END_MARK: &str = "end-of-replies";

/// The sizes for one measurement: how long the command is, and how large the stored values are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// How many times the bracketed part of the command template is repeated.
    pub repetitions: usize,
    /// Size of a value in bytes. A collection has one element per 100 bytes.
    pub value_bytes: usize,
}

impl Plan {
    /// The standard plans. The first uses one large value, and the last uses many small values.
    pub const ALL: &[Plan] = &[
        Plan::of(1, 10_000_000),
        Plan::of(1_000, 100_000),
        Plan::of(100_000, 100),
    ];
    /// Two plans that show how the cost grows with the length of a command. They use the same value size, but the
    /// second plan has 100 times as many repetitions.
    pub const GROWTH: &[Plan] = &[Plan::of(1_000, 100), Plan::of(100_000, 100)];

    /// Two plans for the products of sizes. Every command must succeed with the first. The second is large enough to
    /// exceed the budgets.
    pub const PRODUCTS: &[Plan] = &[Plan::of(2, 400), Plan::of(2_000, 200_000)];

    const fn of(repetitions: usize, value_bytes: usize) -> Plan {
        Plan {
            repetitions,
            value_bytes,
        }
    }
}

/// The measured cost of a command.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// True if the command returned an error or timed out.
    pub failed: bool,
    /// While the command runs, another client keeps reading one of its keys. This is that client's highest latency, in
    /// ms.
    pub held_ms: f64,
    /// Time in ms from sending the last byte of the command until the whole reply has arrived.
    pub took_ms: f64,
    /// CPU time of the server meanwhile, in ms. Unlike the other times, it hardly depends on the machine's load.
    pub cpu_ms: f64,
    /// Peak growth of the resident set, in MB.
    pub peak_mb: f64,
    /// Number of keys that were evicted while the command ran, or because of it.
    pub evicted_keys: u64,
}

impl Cost {
    /// Returns `true` if the command timed out. Its real cost is then unknown.
    pub fn timed_out(&self) -> bool {
        self.took_ms >= COMMAND_TIMEOUT.as_secs_f64() * 1000.0
    }

    /// Returns `true` if the command timed out or took more than 20 s of CPU time.
    pub fn is_too_slow(&self) -> bool {
        self.timed_out() || self.cpu_ms > MAX_CPU_MS
    }
}

/// Starts a server.
pub(super) fn start(role: Role) -> Result<Server> {
    Server::start(role, &Options::new().threads(2))
}

/// Loads the test data into a server and measures one command. If the command times out, replaces the server with a
/// fresh one.
pub(super) fn run(server: &mut Server, role: Role, line: &str, plan: Plan) -> Result<Cost> {
    let mut client = server.connect()?;
    let (bytes, watched) = prepare(&mut client, line, plan)?;
    let watched = &watched[..];
    client.command("CONFIG RESETSTAT")?;
    let before = reset_peak(server.pid())?;
    let mut stream = TcpStream::connect(server.address())?;
    let (done, cpu_before) = (AtomicBool::new(false), cpu_ns(server.pid())?);
    let (reply, took, held) = std::thread::scope(|scope| -> Result<_> {
        let mut other = server.connect()?;
        other.set_timeout(COMMAND_TIMEOUT);
        let done = &done;
        let prober = scope.spawn(move || longest_wait(&mut other, watched, done));
        let began = Instant::now();
        let reply = exchange(&mut stream, &bytes);
        let took = began.elapsed();
        done.store(true, Ordering::Relaxed);
        prober.thread().unpark();
        let held = prober.join().expect("the prober does not panic");
        Ok((reply, took, held))
    })?;
    let cpu_ms = (cpu_ns(server.pid())? - cpu_before) as f64 / 1e6;
    let peak = peak_bytes(server.pid())?;
    let failed = reply.as_ref().map_or(true, |kind| *kind == b'-');
    let mut evicted_keys = 0;
    if reply.is_err() {
        *server = start(role)?;
    } else {
        evicted_keys = ask::number(&mut server.connect()?, "stats", "evicted_keys")?;
    }
    Ok(Cost {
        failed,
        evicted_keys,
        held_ms: held.as_secs_f64() * 1000.0,
        took_ms: took.as_secs_f64() * 1000.0,
        cpu_ms,
        peak_mb: peak.saturating_sub(before) as f64 / 1e6,
    })
}

/// Replaces the data with that of a template. Returns the request for [`exchange`], and one of its keys.
pub(super) fn prepare(client: &mut Client, line: &str, plan: Plan) -> Result<(Vec<u8>, Vec<u8>)> {
    let command = expand(line, plan.repetitions)?;
    client.command("FLUSHALL")?;
    fill(client, line, plan.value_bytes)?;
    fill_per_repetition(client, line, plan.repetitions)?;
    products::fill(client, line, plan)?;
    let bytes = encode(&command);
    let key = command.into_iter().find(|word| word.starts_with(b"key:"));
    Ok((bytes, key.unwrap_or_else(|| b"key:none".into())))
}

/// Encodes a command for [`exchange`].
pub(super) fn encode(command: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_command(command, &mut bytes);
    encode_command(&["PING", END_MARK], &mut bytes);
    bytes
}

/// Sends the request and discards the replies up to [`END_MARK`]. Returns the first byte received. The replies are not
/// parsed, because parsing would take far longer than the server takes to produce them.
pub(super) fn exchange(stream: &mut TcpStream, request: &[u8]) -> Result<u8> {
    stream.set_read_timeout(Some(COMMAND_TIMEOUT))?;
    stream.write_all(request)?;
    let mut first = [0];
    stream.read_exact(&mut first)?;
    let end = format!("{END_MARK}\r\n");
    let (mut chunk, mut tail) = (vec![0; 64 << 10], Vec::new());
    while !tail.ends_with(end.as_bytes()) {
        let len = stream.read(&mut chunk)?;
        ensure!(len > 0, "the server closed the connection");
        tail.drain(..tail.len().saturating_sub(end.len()));
        tail.extend_from_slice(&chunk[..len]);
    }
    Ok(first[0])
}

/// Polls `key` until the command finishes, and returns the maximum latency.
fn longest_wait(client: &mut Client, key: &[u8], done: &AtomicBool) -> Duration {
    let mut longest = Duration::ZERO;
    loop {
        let last = done.load(Ordering::Relaxed);
        let began = Instant::now();
        // Measure how long it takes to get the key's lock. GET would not work for this, because sending the large value
        // would dominate the time.
        let answered = client.call(&[&b"STRLEN"[..], key]);
        longest = longest.max(began.elapsed());
        if last || answered.is_err() {
            return longest;
        }
        std::thread::park_timeout(PROBE_INTERVAL);
    }
}

/// Expands a template into arguments, repeating its bracketed parts.
fn expand(line: &str, repetitions: usize) -> Result<Vec<Vec<u8>>> {
    let repeat = |part: &str| -> String {
        let numbered = |i: usize| part.replace("{i}", &i.to_string());
        (0..repetitions).map(numbered).collect()
    };
    let line = line
        .replace("{n}", &repetitions.to_string())
        .replace("{n+1}", &(repetitions + 1).to_string())
        .replace("{3n}", &(repetitions * 3).to_string());
    let (mut expanded, mut rest, mut is_quoted) = (String::new(), line.as_str(), false);
    while let Some(next) = rest.chars().next() {
        if let Some(open) = rest.strip_prefix("<<") {
            let (part, behind) = open.split_once(">>").context("`<<` is not closed")?;
            expanded += &repeat(part);
            rest = behind;
        } else if let Some(open) = rest.strip_prefix(" [").filter(|_| !is_quoted) {
            let (part, behind) = open.split_at(closing_bracket(open).context("a bracket is open")?);
            expanded += &repeat(&format!(" {part}"));
            rest = &behind[1..];
        } else {
            is_quoted ^= next == '\'';
            expanded.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    words::split(&expanded)
}

/// Returns the position of the first `]` in `text` that does not close a `[` in `text`.
fn closing_bracket(text: &str) -> Option<usize> {
    let mut depth = 1;
    text.find(|next| {
        depth += i32::from(next == '[') - i32::from(next == ']');
        depth == 0
    })
}

/// Creates the values that a template refers to.
fn fill(client: &mut Client, line: &str, bytes: usize) -> Result<()> {
    let elements = (bytes / 100).max(1);
    if line.contains("key:string") {
        client.call(&["SETRANGE", "key:string", &(bytes - 1).to_string(), "x"])?;
    }
    for (key, add, words) in [
        ("key:hll", "PFADD", &["{i}"][..]),
        ("key:list", "RPUSH", &["{i}"]),
        ("key:set", "SADD", &["m{i}"]),
        ("key:hash", "HSET", &["{i}", "v"]),
        ("key:zset", "ZADD", &["{i}", "{i}"]),
    ] {
        if !line.contains(key) {
            continue;
        }
        let numbers: Vec<usize> = (0..elements).collect();
        for chunk in numbers.chunks(1000) {
            let mut command = vec![add.to_owned(), key.to_owned()];
            for i in chunk {
                let number = i.to_string();
                command.extend(words.iter().map(|word| word.replace("{i}", &number)));
            }
            client.call(&command)?;
        }
    }
    if line.contains("key:stream") {
        let entries: Vec<Vec<String>> = (1..=elements)
            .map(|i| {
                ["XADD", "key:stream", &format!("{i}-1"), "f", "v"]
                    .map(str::to_owned)
                    .to_vec()
            })
            .collect();
        for chunk in entries.chunks(1000) {
            client.pipeline(chunk)?;
        }
        client.command("XGROUP CREATE key:stream group 0")?;
        client.command("XREADGROUP GROUP group c STREAMS key:stream >")?;
    }
    Ok(())
}

/// Creates the test data whose size depends on `repetitions`. Each repetition adds one key, or one element to a
/// collection.
fn fill_per_repetition(client: &mut Client, line: &str, repetitions: usize) -> Result<()> {
    for words in [
        ["SADD", "each:set:{i}", "other{i}"],
        ["PFADD", "each:hll:{i}", "{i}"],
        ["SADD", "key:wide", "m{i}"],
        ["RPUSH", "key:same", "string"],
    ] {
        if !line.contains(words[1]) {
            continue;
        }
        let commands: Vec<Vec<String>> = (0..repetitions)
            .map(|i| words.map(|word| word.replace("{i}", &i.to_string())).to_vec())
            .collect();
        for chunk in commands.chunks(1000) {
            client.pipeline(chunk)?;
        }
    }
    Ok(())
}

/// Resets the kernel's record of the peak resident set size. Returns the current size in bytes.
fn reset_peak(pid: u32) -> Result<u64> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").context("resetting the peak of memory")?;
    peak_bytes(pid)
}

/// Returns the peak resident set size since the last reset, in bytes.
fn peak_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB"));
    Ok(kilobytes.context("VmHWM is reported in kB")?.parse::<u64>()? * 1024)
}
