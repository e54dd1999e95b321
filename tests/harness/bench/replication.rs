//! Measures replication: the time and memory of a full sync, the overhead on the primary, and replica lag. The replicas
//! are always `redis-server`, so that only the primary differs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::load::{self, Shape};
use super::persistence::resident_bytes;
use super::rows::VALUE;
use super::{Effort, Spread, cpu};
use crate::ask::number;
use crate::client::Client;
use crate::server::{Options, Role, Server};
use crate::wait::{wait_until, wait_within};

/// Number of keys in the data set.
const KEYS: u64 = 2_000_000;
/// Size of each value, in bytes.
pub const VALUE_BYTES: u64 = 100;
/// Number of commands that the load generator sends in one run.
const COMMANDS: u64 = 2_000_000;
/// Number of distinct keys written by the load generator.
const WRITTEN_KEYS: u64 = 100_000;
const MB: f64 = (1 << 20) as f64;
/// Timeout for any step of the benchmark.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The results for one primary.
#[derive(Debug, Clone, Copy)]
pub struct Figures {
    /// Duration of a full sync without load, in seconds.
    pub sync_s: Spread,
    /// Duration of a full sync under maximum write load, in seconds.
    pub loaded_sync_s: Spread,
    /// Thousands of SETs per second during the full sync.
    pub loaded_rate: Spread,
    /// Peak memory growth of the primary and its children during the sync under load, in MB.
    pub growth_mb: Spread,
    /// Memory use of the primary and its children before the first round, in MB.
    pub memory_mb: f64,
    /// The primary's CPU time per SET without replicas, in microseconds.
    pub alone_us: Spread,
    /// The primary's CPU time per SET with two replicas, in microseconds.
    pub followed_us: Spread,
    /// Thousands of SETs per second without replicas.
    pub alone_rate: Spread,
    /// Thousands of SETs per second with two replicas. The replicas run on the same CPU cores as the primary.
    pub followed_rate: Spread,
    /// Time from the end of the load until both replicas acknowledged all writes, in ms.
    pub lag_ms: Spread,
}

/// The results for both primaries.
#[derive(Debug, Clone, Copy)]
pub struct Measured {
    /// Number of keys in the data set.
    pub keys: u64,
    /// The results with the server under test as the primary.
    pub subject: Figures,
    /// The results with Redis as the primary.
    pub oracle: Figures,
}

/// Runs the benchmark twice: first with the server under test as the primary, then with the oracle.
///
/// # Errors
/// Fails if a server does not start or a command fails.
pub fn measure(rounds: usize, effort: Effort) -> Result<Measured> {
    Ok(Measured {
        keys: effort.scale(KEYS),
        subject: figures(Role::Subject, rounds, effort)?,
        oracle: figures(Role::Oracle, rounds, effort)?,
    })
}

#[derive(Default)]
struct Rounds {
    sync_s: Vec<f64>,
    loaded_sync_s: Vec<f64>,
    loaded_rate: Vec<f64>,
    growth_mb: Vec<f64>,
    alone: Vec<(f64, f64)>,
    followed: Vec<(f64, f64)>,
    lag_ms: Vec<f64>,
}

fn figures(role: Role, rounds: usize, effort: Effort) -> Result<Figures> {
    let options = Options::new()
        .threads(2)
        .directive("repl-diskless-sync-delay", "0")
        // Raise the limits, because Redis would otherwise drop its replica under load and restart the sync.
        .directive("client-output-buffer-limit", "replica 4gb 4gb 60")
        .directive("repl-timeout", "600");
    let primary = Server::start(role, &options)?;
    let mut client = primary.connect()?;
    client.set_timeout(STEP_TIMEOUT);
    let keys = effort.scale(KEYS);
    let filled = client.command(&format!("DEBUG POPULATE {keys} filled {VALUE_BYTES}"))?;
    ensure!(!filled.is_error(), "{filled:?}");
    let commands = effort.scale(COMMANDS);
    let mut all = Rounds::default();
    run(&primary, WRITTEN_KEYS * 4)?;
    let memory_mb = resident_bytes(primary.pid())? as f64 / MB;
    for _ in 0..rounds {
        all.alone.push(run(&primary, commands)?);
        all.sync_s.push(follow(&primary)?.1);
        let loaded = follow_under_load(&primary, &mut client)?;
        all.loaded_sync_s.push(loaded.seconds);
        all.loaded_rate.push(loaded.rate);
        all.growth_mb.push(loaded.growth_mb);
        let replicas = [follow(&primary)?.0, follow(&primary)?.0];
        all.followed.push(run(&primary, commands)?);
        let ended = Instant::now();
        let waited = client.command("WAIT 2 600000")?;
        ensure!(waited.integer() == Some(2), "{waited:?}: {}", primary.log());
        all.lag_ms.push(ended.elapsed().as_secs_f64() * 1000.0);
        drop(replicas);
        wait_until_alone(&mut client)?;
    }
    let of = |values: &[(f64, f64)], second: bool| {
        Spread::of(values.iter().map(|v| if second { v.1 } else { v.0 }))
    };
    Ok(Figures {
        sync_s: Spread::of(all.sync_s),
        loaded_sync_s: Spread::of(all.loaded_sync_s),
        loaded_rate: Spread::of(all.loaded_rate),
        growth_mb: Spread::of(all.growth_mb),
        memory_mb,
        alone_us: of(&all.alone, false),
        followed_us: of(&all.followed, false),
        alone_rate: of(&all.alone, true),
        followed_rate: of(&all.followed, true),
        lag_ms: Spread::of(all.lag_ms),
    })
}

/// Runs the load. Returns the primary's CPU time per SET in microseconds, and thousands of SETs per second.
fn run(primary: &Server, commands: u64) -> Result<(f64, f64)> {
    let before = cpu::cpu_ns(primary.pid())?;
    let load = load::run(
        primary,
        &Shape {
            command: &["SET", "key:__rand_int__", VALUE],
            commands,
            pipeline: 16,
            keys: WRITTEN_KEYS,
            clients: 20,
        },
    )?;
    let used = cpu::cpu_ns(primary.pid())? - before;
    Ok((used as f64 / 1000.0 / commands as f64, load.per_second / 1000.0))
}

/// Starts a replica of `primary`. Returns the replica and the time in seconds from REPLICAOF until the sync finished.
fn follow(primary: &Server) -> Result<(Server, f64)> {
    let replica = Server::start(Role::Oracle, &Options::new())?;
    let mut client = replica.connect()?;
    let port = primary.address().port();
    let began = Instant::now();
    let reply = client.command(&format!("REPLICAOF 127.0.0.1 {port}"))?;
    ensure!(!reply.is_error(), "{reply:?}");
    // Keep polling after an error reply, which the replica may send while it loads the snapshot.
    client.set_timeout(STEP_TIMEOUT);
    wait_within(STEP_TIMEOUT, "the link is up", || {
        let info = client.command("INFO replication")?;
        let up = |text: &str| text.contains("master_link_status:up");
        Ok(info.text().is_some_and(up).then_some(()))
    })?;
    Ok((replica, began.elapsed().as_secs_f64()))
}

struct Loaded {
    seconds: f64,
    rate: f64,
    growth_mb: f64,
}

/// Measures the full sync of a new replica under write load.
fn follow_under_load(primary: &Server, client: &mut Client) -> Result<Loaded> {
    let stop = Arc::new(AtomicBool::new(false));
    let peak = Arc::new(AtomicU64::new(0));
    let pid = primary.pid();
    let before = resident_bytes(pid)?;
    let watch = {
        let (stop, peak) = (Arc::clone(&stop), Arc::clone(&peak));
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                peak.fetch_max(resident_bytes(pid).unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(20));
            }
        })
    };
    let (synced, written) = std::thread::scope(|scope| {
        let load = scope.spawn(|| -> Result<(u64, Duration)> {
            let (began, mut written) = (Instant::now(), 0);
            while !stop.load(Ordering::Relaxed) {
                run(primary, WRITTEN_KEYS)?;
                written += WRITTEN_KEYS;
            }
            Ok((written, began.elapsed()))
        });
        let synced = follow(primary);
        stop.store(true, Ordering::Relaxed);
        (synced, load.join().expect("the load does not panic"))
    });
    watch.join().expect("the watch does not panic");
    let ((replica, seconds), (written, time)) = (synced?, written?);
    let waited = client.command("WAIT 1 600000")?;
    ensure!(waited.integer() == Some(1), "{waited:?}");
    drop(replica);
    wait_until_alone(client)?;
    let growth = peak.load(Ordering::Relaxed).saturating_sub(before);
    Ok(Loaded {
        seconds,
        rate: written as f64 / 1000.0 / time.as_secs_f64(),
        growth_mb: growth as f64 / MB,
    })
}

fn wait_until_alone(client: &mut Client) -> Result<()> {
    wait_until("the replicas are gone", || {
        Ok(number(client, "replication", "connected_slaves")? == 0)
    })
}
