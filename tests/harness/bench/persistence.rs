//! Measures save and load times, and the memory cost and client impact of a background save.
//!
//! ```text
//!   writers (2 connections, pipeline 16, random keys)         --- as fast as possible --->
//!   probe   (1 connection, one SET at a time)                 records the maximum latency
//!                 BGSAVE ...............................done  then the same duration without a save
//!   memory        BGSAVE ...............................done  proportional set size of the server and its children
//! ```

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{Effort, Spread};
use crate::ask::persistence;
use crate::client::Client;
use crate::reply::Reply;
use crate::server::{Options, Role, Server};
use crate::wait::wait_within;

/// Number of keys.
pub const KEYS: u64 = 2_000_000;
/// Size of each value, in bytes.
pub const VALUE_BYTES: usize = 100;
/// Number of writing connections.
pub const WRITERS: usize = 2;
/// Number of commands in flight per writer.
pub const PIPELINE: usize = 16;
/// Number of workers in the server under test.
pub const THREADS: usize = 2;

/// Number of digits in a key name.
const DIGITS: usize = 12;
/// Interval between memory samples. A save that lasts one second gets about 20 samples. More frequent sampling would
/// slow down the save.
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for one save.
const SAVE_TIMEOUT: Duration = Duration::from_secs(300);

/// One server's figures.
#[derive(Debug, Clone)]
pub struct Figures {
    /// Duration of SAVE without writers, in seconds.
    pub save_s: Spread,
    /// Load time at startup according to the server log, in seconds.
    pub load_s: Spread,
    /// Duration of BGSAVE under write load, in seconds.
    pub background_s: Spread,
    /// Maximum latency of a single SET while no save is running, in ms.
    pub pause_ms: Spread,
    /// Maximum latency of a single SET during BGSAVE, in ms.
    pub save_pause_ms: Spread,
    /// Thousands of SETs per second during BGSAVE.
    pub writes: Spread,
    /// Write throughput while no save is running, in thousands of SETs per second.
    pub idle_writes: Spread,
    /// Memory before BGSAVE, in MB.
    pub memory_mb: f64,
    /// Peak memory growth during BGSAVE, in MB.
    pub growth_mb: Spread,
}

/// The results for both servers.
#[derive(Debug, Clone)]
pub struct Measured {
    /// Number of keys.
    pub keys: u64,
    /// The server under test.
    pub subject: Figures,
    /// The results for `redis-server`.
    pub oracle: Figures,
}

/// Measures the two servers alternately.
///
/// # Errors
/// Fails if a server fails.
pub fn measure(rounds: usize, effort: Effort) -> Result<Measured> {
    let keys = effort.scale(KEYS);
    let mut found = [Samples::default(), Samples::default()];
    for round in 0..rounds {
        for (role, samples) in [Role::Subject, Role::Oracle].into_iter().zip(&mut found) {
            eprintln!("persistence: {role:?}, round {} of {rounds}", round + 1);
            one_round(role, keys, samples)?;
        }
    }
    let [subject, oracle] = found.map(Samples::figures);
    Ok(Measured {
        keys,
        subject,
        oracle,
    })
}

#[derive(Default)]
struct Samples {
    save_s: Vec<f64>,
    load_s: Vec<f64>,
    background_s: Vec<f64>,
    pause_ms: Vec<f64>,
    save_pause_ms: Vec<f64>,
    writes: Vec<f64>,
    idle_writes: Vec<f64>,
    memory_mb: Vec<f64>,
    growth_mb: Vec<f64>,
}

impl Samples {
    fn figures(self) -> Figures {
        Figures {
            save_s: Spread::of(self.save_s),
            load_s: Spread::of(self.load_s),
            background_s: Spread::of(self.background_s),
            pause_ms: Spread::of(self.pause_ms),
            save_pause_ms: Spread::of(self.save_pause_ms),
            writes: Spread::of(self.writes),
            idle_writes: Spread::of(self.idle_writes),
            memory_mb: Spread::of(self.memory_mb).median,
            growth_mb: Spread::of(self.growth_mb),
        }
    }
}

fn one_round(role: Role, keys: u64, samples: &mut Samples) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("holdfast-bench-").tempdir()?;
    let options = Options::new().threads(THREADS).dir(dir.path());
    let server = Server::start(role, &options)?;
    fill(&server, keys)?;
    let mut client = server.connect()?;
    client.set_timeout(SAVE_TIMEOUT);
    let began = Instant::now();
    expect_ok(&client.command("SAVE")?)?;
    samples.save_s.push(began.elapsed().as_secs_f64());
    with_writers(&server, keys, |written| {
        let (seconds, pause, rate) = {
            let (before, began) = (written.load(Ordering::Relaxed), Instant::now());
            let (saved, pause) = probed(&server, keys, || background_save(&mut client))?;
            saved?;
            let rate = rate_of(written, before, began);
            (began.elapsed(), pause, rate)
        };
        samples.background_s.push(seconds.as_secs_f64());
        samples.save_pause_ms.push(pause);
        samples.writes.push(rate);
        let (before, began) = (written.load(Ordering::Relaxed), Instant::now());
        let ((), pause) = probed(&server, keys, || std::thread::sleep(seconds))?;
        samples.pause_ms.push(pause);
        samples.idle_writes.push(rate_of(written, before, began));
        let before = resident_bytes(server.pid())?;
        let (saved, most) = watched(server.pid(), || background_save(&mut client))?;
        saved?;
        samples.memory_mb.push(before as f64 / 1e6);
        samples.growth_mb.push(most.saturating_sub(before) as f64 / 1e6);
        Ok(())
    })?;
    expect_ok(&client.command("SAVE")?)?;
    drop(client);
    server.kill()?;
    let server = Server::start(role, &options)?;
    samples.load_s.push(parse_load_time(&server.log())?);
    Ok(())
}

/// Returns the rate since `began`, in thousands of commands per second.
fn rate_of(written: &AtomicU64, before: u64, began: Instant) -> f64 {
    (written.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64() / 1000.0
}

/// Parses the load time in seconds from the line that both servers log after loading a file.
fn parse_load_time(log: &str) -> Result<f64> {
    let line = log
        .lines()
        .find_map(|line| line.split("DB loaded from disk: ").nth(1))
        .context("the log reports no load")?;
    let seconds = line.split_whitespace().next().context("no number")?;
    Ok(seconds.parse()?)
}

fn expect_ok(reply: &Reply) -> Result<()> {
    anyhow::ensure!(*reply == Reply::ok(), "{reply:?}");
    Ok(())
}

/// Returns the peak memory use of a server and its children during BGSAVE under full write load.
pub(super) fn peak_bytes_during_save(server: &Server, keys: u64) -> Result<u64> {
    let mut client = server.connect()?;
    with_writers(server, keys, |_| {
        let (saved, peak) = watched(server.pid(), || background_save(&mut client))?;
        saved.map(|()| peak)
    })
}

/// Runs BGSAVE and waits for it to finish.
pub(super) fn background_save(client: &mut Client) -> Result<()> {
    let reply = client.command("BGSAVE")?;
    anyhow::ensure!(!reply.is_error(), "{reply:?}");
    wait_within(SAVE_TIMEOUT, "the save ends", || {
        Ok((persistence(client, "rdb_bgsave_in_progress")? == "0").then_some(()))
    })?;
    let status = persistence(client, "rdb_last_bgsave_status")?;
    anyhow::ensure!(status == "ok", "the save failed: {status}");
    Ok(())
}

/// A batch of encoded SET commands. To reuse it, the numeric suffix of each key is overwritten in place.
struct Batch {
    bytes: Vec<u8>,
    /// The offset in `bytes` of each key's numeric suffix (the digits after `key:`).
    numbers: Vec<usize>,
}

impl Batch {
    /// Creates a batch with incompressible values.
    fn new(commands: usize, rng: &mut SmallRng) -> Self {
        let (mut bytes, mut numbers) = (Vec::new(), Vec::new());
        for _ in 0..commands {
            bytes.extend_from_slice(format!("*3\r\n$3\r\nSET\r\n${}\r\nkey:", DIGITS + 4).as_bytes());
            numbers.push(bytes.len());
            bytes.extend_from_slice(&[b'0'; DIGITS]);
            bytes.extend_from_slice(format!("\r\n${VALUE_BYTES}\r\n").as_bytes());
            bytes.extend((0..VALUE_BYTES).map(|_| rng.random::<u8>()));
            bytes.extend_from_slice(b"\r\n");
        }
        Self { bytes, numbers }
    }

    fn name(&mut self, mut key: impl FnMut() -> u64) {
        for &at in &self.numbers {
            let mut number = key();
            for digit in self.bytes[at..at + DIGITS].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
    }

    fn send(&self, stream: &mut TcpStream, replies: &mut Vec<u8>) -> Result<()> {
        stream.write_all(&self.bytes)?;
        replies.resize(5 * self.numbers.len(), 0);
        stream.read_exact(replies)?;
        anyhow::ensure!(
            replies.chunks(5).all(|reply| reply == b"+OK\r\n"),
            "{}",
            replies.escape_ascii()
        );
        Ok(())
    }
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(SAVE_TIMEOUT))?;
    Ok(stream)
}

/// Creates the given number of keys, named `key:%012d`, with incompressible values.
pub(super) fn fill(server: &Server, keys: u64) -> Result<()> {
    const FILL_BATCH_KEYS: u64 = 200;
    let (mut stream, mut rng) = (connect(server.address())?, SmallRng::seed_from_u64(1));
    let mut replies = Vec::new();
    let mut next = 0;
    // Some keys get the same value. That is fine, because the values only need to be incompressible.
    let mut batches: Vec<Batch> = (0..50)
        .map(|_| Batch::new(FILL_BATCH_KEYS as usize, &mut rng))
        .collect();
    while next < keys {
        let batch = &mut batches[(next / FILL_BATCH_KEYS % 50) as usize];
        batch.name(|| {
            next += 1;
            (next - 1).min(keys - 1)
        });
        batch.send(&mut stream, &mut replies)?;
    }
    Ok(())
}

/// Runs `work` while background clients write. `work` receives a counter of the commands that those clients have sent.
fn with_writers<T>(server: &Server, keys: u64, work: impl FnOnce(&AtomicU64) -> Result<T>) -> Result<T> {
    let (stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS)
            .map(|n| {
                let (stop, written) = (&stop, &written);
                scope.spawn(move || -> Result<()> {
                    let mut rng = SmallRng::seed_from_u64(n as u64 + 2);
                    let (mut batch, mut replies) = (Batch::new(PIPELINE, &mut rng), Vec::new());
                    let mut stream = connect(server.address())?;
                    while !stop.load(Ordering::Relaxed) {
                        batch.name(|| rng.random_range(0..keys));
                        batch.send(&mut stream, &mut replies)?;
                        written.fetch_add(PIPELINE as u64, Ordering::Relaxed);
                    }
                    Ok(())
                })
            })
            .collect();
        let result = work(&written);
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.join().expect("a writer does not panic")?;
        }
        result
    })
}

/// Runs `work` while a probe client sends SETs. Returns the result of `work` and the probe's maximum latency in ms.
fn probed<T>(server: &Server, keys: u64, work: impl FnOnce() -> T) -> Result<(T, f64)> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let probe = scope.spawn(|| -> Result<f64> {
            let mut rng = SmallRng::seed_from_u64(99);
            let (mut batch, mut replies) = (Batch::new(1, &mut rng), Vec::new());
            let mut stream = connect(server.address())?;
            let mut longest = Duration::ZERO;
            while !stop.load(Ordering::Relaxed) {
                batch.name(|| rng.random_range(0..keys));
                let began = Instant::now();
                batch.send(&mut stream, &mut replies)?;
                longest = longest.max(began.elapsed());
            }
            Ok(longest.as_secs_f64() * 1000.0)
        });
        let result = work();
        stop.store(true, Ordering::Relaxed);
        let longest = probe.join().expect("the probe does not panic")?;
        Ok((result, longest))
    })
}

/// Runs `work` and also returns the peak memory use of the process and its children during that time.
fn watched<T>(pid: u32, work: impl FnOnce() -> T) -> Result<(T, u64)> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| -> Result<u64> {
            let mut most = 0;
            while !stop.load(Ordering::Relaxed) {
                most = most.max(resident_bytes(pid)?);
                std::thread::sleep(MEMORY_SAMPLE_INTERVAL);
            }
            Ok(most)
        });
        let result = work();
        stop.store(true, Ordering::Relaxed);
        let most = watcher.join().expect("the watcher does not panic")?;
        Ok((result, most))
    })
}

/// Returns the proportional set size of a process and its children, in bytes. Shared pages count once.
pub(super) fn resident_bytes(pid: u32) -> Result<u64> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let mut total = pss(pid).context("the server is gone")?;
    for child in children.split_whitespace() {
        // The child may already have exited.
        total += child.parse().ok().and_then(pss).unwrap_or(0);
    }
    Ok(total)
}

fn pss(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    let kilobytes: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_names_its_keys_and_keeps_its_length() {
        let mut batch = Batch::new(2, &mut SmallRng::seed_from_u64(1));
        let length = batch.bytes.len();
        let mut next = 41;
        batch.name(|| {
            next += 1;
            next
        });
        assert_eq!(batch.bytes.len(), length);
        let text = batch.bytes.escape_ascii().to_string();
        assert!(text.contains("$16\\r\\nkey:000000000042\\r\\n$100\\r\\n"));
        assert!(text.contains("key:000000000043"));
    }

    #[test]
    fn the_time_is_read_off_the_log() {
        let log = "1:M 1 Jan 2026 * Done loading RDB\n1:M 1 Jan 2026 * DB loaded from disk: 1.534 seconds\n";
        assert_eq!(parse_load_time(log).unwrap(), 1.534);
        assert!(parse_load_time("nothing").is_err());
    }
}
