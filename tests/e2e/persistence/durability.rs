//! Tests each single-server guarantee in the table in docs/guide/durability.md. The failover guarantees are tested in
//! `tests/e2e/cluster/acknowledged_writes.rs`.

use std::net::SocketAddr;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::persistence;
use holdfast_tests::client::Client;
use holdfast_tests::power::Disk;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server, copy_folder};
use holdfast_tests::wait::wait_until;

/// With `appendfsync everysec`, any write older than this must survive a power failure. The value is one second for the
/// sync interval, plus one second for the sync itself.
const MAX_EVERYSEC_LOSS: Duration = Duration::from_secs(2);
/// How long clients write before the failure.
const LOAD_DURATION: Duration = Duration::from_millis(3500);

/// A kind of crash.
#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The server process is killed, for example by `kill -9`, the kernel's OOM killer or `docker kill`.
    ProcessKilled,
    /// The machine loses power, so unsynced data may be lost.
    PowerLost,
}

/// A client that increments a counter until the server dies, and records when each value was acknowledged.
struct Load(JoinHandle<Vec<Instant>>);

impl Load {
    fn begin(address: SocketAddr) -> Result<Load> {
        let mut client = Client::connect(address)?;
        Ok(Load(std::thread::spawn(move || {
            let mut answered = Vec::new();
            while let Ok(Reply::Integer(value)) = client.command("INCR counter") {
                answered.push(Instant::now());
                assert_eq!(value, answered.len() as i64);
            }
            answered
        })))
    }

    fn end(self) -> Result<Vec<Instant>> {
        self.0.join().ok().context("the client counts")
    }
}

/// Triggers `failure` while a client increments a counter, and then restarts the server from its files. Returns the
/// time at which each increment was acknowledged, the time of the failure, and the counter's value after the restart.
fn fail(failure: Failure, options: &Options) -> Result<(Vec<Instant>, Instant, usize)> {
    let disk = Disk::new(64)?;
    let options = options.clone().threads(2);
    let server = Server::start(Role::Subject, &options.clone().dir(&disk.path()))?;
    let load = Load::begin(server.address())?;
    // Keep writing for longer than the allowed loss window. Otherwise the test would pass even if all writes were lost.
    let begin = Instant::now();
    wait_until("the load has lasted", || Ok(begin.elapsed() >= LOAD_DURATION))?;
    let moment = Instant::now();
    let found = match failure {
        Failure::ProcessKilled => {
            server.kill()?;
            value_on(&disk.path(), &options)?
        }
        Failure::PowerLost => {
            let files = disk.lose_power(server)?;
            value_on(files.path(), &options)?
        }
    };
    Ok((load.end()?, moment, found))
}

/// Starts a server on `files` and returns the counter's value.
fn value_on(files: &Path, options: &Options) -> Result<usize> {
    let server = Server::start(Role::Subject, &options.clone().files_of(files))?;
    let value = server.connect()?.command("GET counter")?;
    Ok(value.text().map_or(Ok(0), str::parse)?)
}

fn logged(policy: &str) -> Options {
    Options::new()
        .directive("appendonly", "yes")
        .directive("appendfsync", policy)
}

#[test]
#[ignore = "needs root"]
fn kill_loses_no_acknowledged_write_under_any_appendfsync() -> Result<()> {
    for policy in ["no", "everysec", "always"] {
        let (answered, _, found) = fail(Failure::ProcessKilled, &logged(policy))?;
        ensure!(found >= answered.len(), "{policy}: {found} of {}", answered.len());
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn lost_power_loses_no_answered_write_with_always() -> Result<()> {
    let (answered, _, found) = fail(Failure::PowerLost, &logged("always"))?;
    ensure!(found >= answered.len(), "{found} of {}", answered.len());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn lost_power_loses_the_last_two_seconds_with_everysec() -> Result<()> {
    let (answered, moment, found) = fail(Failure::PowerLost, &logged("everysec"))?;
    let safe = answered
        .iter()
        .filter(|at| moment - **at > MAX_EVERYSEC_LOSS)
        .count();
    ensure!(safe > 0, "nothing was written early enough");
    ensure!(found >= safe, "{found} of {safe} (and {} later)", answered.len());
    Ok(())
}

/// With `appendfsync no`, the kernel decides when data reaches the disk. The only guarantee is that the surviving file
/// loads.
#[test]
#[ignore = "needs root"]
fn lost_power_leaves_a_file_that_loads_without_syncs() -> Result<()> {
    let (answered, _, found) = fail(Failure::PowerLost, &logged("no"))?;
    ensure!(found <= answered.len() + 1, "{found} of {}", answered.len());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn without_an_append_only_file_the_last_snapshot_survives() -> Result<()> {
    for failure in [Failure::ProcessKilled, Failure::PowerLost] {
        let disk = Disk::new(64)?;
        let server = Server::start(Role::Subject, &Options::new().dir(&disk.path()))?;
        let mut client = server.connect()?;
        client.command("SET counter 7")?;
        client.command("BGSAVE")?;
        wait_until("the save ends", || {
            Ok(persistence(&mut client, "rdb_bgsave_in_progress")? == "0")
        })?;
        ensure!(persistence(&mut client, "rdb_last_bgsave_status")? == "ok");
        client.command("SET counter 8")?;
        let found = match failure {
            Failure::ProcessKilled => {
                server.kill()?;
                value_on(&disk.path(), &Options::new())?
            }
            Failure::PowerLost => value_on(disk.lose_power(server)?.path(), &Options::new())?,
        };
        ensure!(found == 7, "{failure:?}: {found}");
    }
    Ok(())
}

/// An operator copies files into place without syncing them, and the power fails soon after the server has started.
#[test]
#[ignore = "needs root"]
fn restored_files_survive_lost_power() -> Result<()> {
    let tiered = logged("always")
        .directive("tier-dir", "tier")
        .directive("tier-durable", "yes")
        .directive("cool-after-every-command", "yes");
    let encrypted = logged("always").directive("encryption-key-file", "keys");
    let cases = [
        ("snapshot", Options::new()),
        ("AOF", logged("always")),
        ("tier", tiered),
        ("key file", encrypted),
    ];
    let failures: Vec<_> = cases
        .iter()
        .filter_map(|(name, options)| restore_and_lose_power(options).context(*name).err())
        .collect();
    ensure!(failures.is_empty(), "{failures:?}");
    Ok(())
}

fn restore_and_lose_power(options: &Options) -> Result<()> {
    let (backup, value) = (tempfile::tempdir()?, "v".repeat(5000));
    std::fs::write(backup.path().join("keys"), format!("first {}\n", "ab".repeat(32)))?;
    let server = Server::start(Role::Subject, &options.clone().dir(backup.path()))?;
    let mut client = server.connect()?;
    client.text(&["SET", "old", &value])?;
    client.text(&["SAVE"])?;
    client.text(&["BGREWRITEAOF"])?;
    wait_until("the rewrite ends", || {
        Ok(persistence(&mut client, "aof_rewrite_in_progress")? == "0")
    })?;
    server.kill()?;

    let disk = Disk::new(64)?;
    copy_folder(backup.path(), &disk.path())?;
    let server = Server::start(Role::Subject, &options.clone().dir(&disk.path()))?;
    let files = disk.lose_power(server)?;
    let server = Server::start(Role::Subject, &options.clone().dir(files.path()))?;
    ensure!(server.connect()?.text(&["GET", "old"])? == value);
    Ok(())
}
