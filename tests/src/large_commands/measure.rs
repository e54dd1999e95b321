//! Measures one command: loads the data it needs, runs it, and records how long a second client has to wait.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::client::Client;
use crate::reply::encode_command;
use crate::server::{Options, Role, Server};
use crate::words;

/// Timeout for one command. After a timeout, a fresh server is started.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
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
    /// Peak growth of the resident set, in MB.
    pub peak_mb: f64,
}

impl Cost {
    /// Returns `true` if the command timed out. Its real cost is then unknown.
    pub fn timed_out(&self) -> bool {
        self.took_ms >= COMMAND_TIMEOUT.as_secs_f64() * 1000.0
    }
}

/// Starts a server.
pub(super) fn start(role: Role) -> Result<Server> {
    Server::start(role, &Options::new().threads(2))
}

/// Loads the test data into a server and measures one command. If the command times out, replaces the server with a
/// fresh one.
pub(super) fn run(server: &mut Server, role: Role, line: &str, plan: Plan) -> Result<Cost> {
    let command = expand(line, plan.repetitions)?;
    let mut client = server.connect()?;
    client.command("FLUSHALL")?;
    fill(&mut client, line, plan.value_bytes)?;
    fill_per_repetition(&mut client, line, plan.repetitions)?;
    let watched = command.iter().find(|word| word.starts_with(b"key:"));
    let watched = watched.map_or(&b"key:none"[..], |key| key);
    let before = reset_peak(server.pid())?;
    let mut bytes = Vec::new();
    encode_command(&command, &mut bytes);
    encode_command(&["PING", END_MARK], &mut bytes);
    let mut stream = TcpStream::connect(server.address())?;
    let done = AtomicBool::new(false);
    let (reply, took, held) = std::thread::scope(|scope| -> Result<_> {
        let mut other = server.connect()?;
        other.set_timeout(COMMAND_TIMEOUT);
        let done = &done;
        let prober = scope.spawn(move || longest_wait(&mut other, watched, done));
        let began = Instant::now();
        let reply = exchange(&mut stream, &bytes);
        let took = began.elapsed();
        done.store(true, Ordering::Relaxed);
        let held = prober.join().expect("the prober does not panic");
        Ok((reply, took, held))
    })?;
    let peak = peak_bytes(server.pid())?;
    let failed = reply.as_ref().map_or(true, |kind| *kind == b'-');
    if reply.is_err() {
        *server = start(role)?;
    }
    Ok(Cost {
        failed,
        held_ms: held.as_secs_f64() * 1000.0,
        took_ms: took.as_secs_f64() * 1000.0,
        peak_mb: peak.saturating_sub(before) as f64 / 1e6,
    })
}

/// Sends the request and discards the replies up to [`END_MARK`]. Returns the first byte received. The replies are not
/// parsed, because parsing would take far longer than the server takes to produce them.
fn exchange(stream: &mut TcpStream, request: &[u8]) -> Result<u8> {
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
    }
}

/// Expands a template into arguments, repeating its bracketed parts.
fn expand(line: &str, repetitions: usize) -> Result<Vec<Vec<u8>>> {
    let count = repetitions.to_string();
    let mut command = Vec::new();
    let line = line.replace("{n+1}", &(repetitions + 1).to_string());
    let mut rest = line.as_str();
    loop {
        let (plain, behind) = rest.split_once('[').unwrap_or((rest, ""));
        command.extend(words::split(&plain.replace("{n}", &count))?);
        if behind.is_empty() {
            return Ok(command);
        }
        let (repeated, behind) = behind.split_once(']').context("a bracket is open")?;
        for i in 0..repetitions {
            let number = i.to_string();
            let words = repeated
                .split(' ')
                .map(|word| word.replace("{i}", &number).into_bytes());
            command.extend(words);
        }
        rest = behind;
    }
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
