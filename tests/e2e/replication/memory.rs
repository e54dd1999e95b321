//! Tests how much memory a primary uses for slow replicas.
//!
//! As in Redis 7.0.15, unsent replication data does not count toward `maxmemory`. Otherwise it would trigger evictions,
//! which would add more data to the replication log.
//!
//! If a replica never finishes loading, the primary must limit the data that it buffers and keep accepting writes. This
//! file also tests DEBUG REPLICATE.

use std::time::Duration;

use anyhow::Result;
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::replication::{assert_same, cut_link, follow, wait_for_link, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

const MB: u64 = 1 << 20;

fn run_slow_replica(role: Role) -> Result<()> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("client-output-buffer-limit", "replica 0 0 0")
        .directive("repl-timeout", "3600")
        .directive("maxmemory-policy", "allkeys-lru");
    let (primary, replica) = (
        Server::start(role, &options)?,
        Server::start(Role::Oracle, &options)?,
    );
    let mut client = primary.connect()?;
    let value = "v".repeat(10_000);
    let write = |client: &mut Client, times: usize| -> Result<()> {
        for i in 0..times {
            let reply = client.call(&["SET", &format!("k{}", i % 200), &value])?;
            assert_eq!(reply, Reply::ok());
        }
        Ok(())
    };
    write(&mut client, 200)?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let not_data = |client: &mut Client| number(client, "memory", "mem_not_counted_for_evict");
    let at_rest = not_data(&mut client)?;
    let uncounted_bytes =
        |client: &mut Client| Ok::<_, anyhow::Error>(not_data(client)?.saturating_sub(at_rest));
    let limit = number(&mut client, "memory", "used_memory")? + 12 * MB;
    assert!(
        !client
            .command(&format!("CONFIG SET maxmemory {limit}"))?
            .is_error()
    );
    replica.signal(Signal::SIGSTOP)?;
    // Socket buffers absorb a few MB of these writes.
    write(&mut client, 5000)?;
    let uncounted = uncounted_bytes(&mut client)?;
    let used = number(&mut client, "memory", "used_memory")?;
    assert!(uncounted > 20 * MB, "{uncounted}");
    assert!(
        used > limit && used - uncounted < limit + MB,
        "{used} {uncounted} {limit}"
    );
    let buffers = number(&mut client, "memory", "mem_total_replication_buffers")?;
    let backlog = number(&mut client, "memory", "mem_replication_backlog")?;
    assert!(
        buffers > uncounted - 2 * MB && backlog < 2 * MB,
        "{buffers} {backlog}"
    );
    assert_eq!(number(&mut client, "stats", "evicted_keys")?, 0);
    assert_eq!(client.command("DBSIZE")?, Reply::Integer(200));
    // `maxmemory` still applies to the rest of the memory, so new keys cause evictions.
    for i in 0..3000 {
        client.call(&["SET", &format!("new{i}"), &value])?;
    }
    assert_ne!(number(&mut client, "stats", "evicted_keys")?, 0);
    replica.signal(Signal::SIGCONT)?;
    wait_for_sync(&primary, &replica)?;
    assert!(uncounted_bytes(&mut client)? < 3 * MB);
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn no_key_is_evicted_for_a_slow_replica() -> Result<()> {
    run_slow_replica(Role::Subject)
}

#[test]
#[ignore = "needs redis-server"]
fn redis_server_does_the_same() -> Result<()> {
    run_slow_replica(Role::Oracle)
}

#[test]
fn writers_do_not_stall_for_a_replica_stuck_loading() -> Result<()> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("reserve-shares", "log 2mb");
    let primary = Server::start(Role::Subject, &options)?;
    let (mut client, mut replica) = (primary.connect()?, primary.connect()?);
    replica.send(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
    assert_eq!(replica.receive()?, Reply::ok());
    replica.send(&["PSYNC", "?", "-1"])?;
    let value = "v".repeat(50_000);
    wait_until("more is written than may be held for it", || {
        // Act like a replica that never finishes loading: send a keepalive newline, and discard the received data.
        let _dropped_already = replica.send_raw(b"\n");
        replica.drain(Duration::from_millis(1))?;
        assert_eq!(client.call(&["SET", "k", &value])?, Reply::ok());
        Ok(number(&mut client, "stats", "replicas_dropped_lag")? == 1)
    })?;
    assert_eq!(number(&mut client, "stats", "replicas_dropped_timeout")?, 0);
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn debug_replicate_runs_on_replicas_alone() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let options = Options::new().directive("repl-diskless-sync-delay", "0");
        let primary = Server::start(role, &options)?;
        let replicas = [
            Server::start(Role::Subject, &options)?,
            Server::start(Role::Oracle, &options)?,
        ];
        for replica in &replicas {
            follow(replica, primary.address())?;
            wait_for_link(replica)?;
        }
        let mut client = primary.connect()?;
        client.command("SET here 1")?;
        assert_eq!(client.command("DEBUG REPLICATE SET there 2")?, Reply::ok());
        for replica in &replicas {
            wait_for_sync(&primary, replica)?;
            let mut client = replica.connect()?;
            assert_eq!(client.command("GET there")?, Reply::Bulk(b"2".to_vec()));
        }
        let refusal = replicas[0].connect()?.command("DEBUG REPLICATE SET nowhere 3")?;
        assert!(refusal.is_error(), "{refusal:?}");
        assert_eq!(client.command("EXISTS there nowhere")?, Reply::Integer(0));
        assert!(client.command("DEBUG REPLICATE")?.is_error());
    }
    Ok(())
}

/// Returns the highest resident size that the server's process has had, in bytes.
fn peak_resident_bytes(server: &Server) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    Ok(line
        .unwrap_or_default()
        .trim_end_matches("kB")
        .trim()
        .parse::<u64>()?
        << 10)
}

#[test]
#[ignore = "slow"]
fn a_full_sync_fits_into_maxmemory() -> Result<()> {
    let primary = Server::start(
        Role::Subject,
        &Options::new().directive("repl-diskless-sync-delay", "0"),
    )?;
    let mut source = primary.connect()?;
    source.command("DEBUG POPULATE 20000 key 4000")?;
    let replica = Server::start(Role::Subject, &Options::new().directive("maxmemory", "120mb"))?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    let before = peak_resident_bytes(&replica)?;
    for (load, diskless_sync) in [("auto", "yes"), ("disabled", "no"), ("flushdb", "yes")] {
        replica
            .connect()?
            .command(&format!("CONFIG SET repl-diskless-load {load}"))?;
        source.command(&format!("CONFIG SET repl-diskless-sync {diskless_sync}"))?;
        source.command("DEBUG CHANGE-REPL-ID")?;
        cut_link(&replica)?;
        let id = info(&mut source, "replication", "master_replid")?;
        wait_until("the replica has synchronized again", || {
            Ok(info(&mut replica.connect()?, "replication", "master_replid")? == id)
        })?;
        wait_for_sync(&primary, &replica)?;
        let growth = peak_resident_bytes(&replica)?.saturating_sub(before);
        assert!(growth < 40 * MB, "{load}: {growth}");
    }
    assert_same(&primary, &replica)
}

#[test]
#[ignore = "slow"]
fn new_data_that_does_not_fit_beside_the_old_goes_through_a_file() -> Result<()> {
    let primary = Server::start(
        Role::Subject,
        &Options::new().directive("repl-diskless-sync-delay", "0"),
    )?;
    primary.connect()?.command("DEBUG POPULATE 10000 key 4000")?;
    let keys = tempfile::NamedTempFile::new()?;
    std::fs::write(&keys, format!("one {}\n", "5a".repeat(32)))?;
    let options = Options::new().directive("encryption-key-file", &keys.path().to_string_lossy());
    let replica = Server::start(Role::Subject, &options)?;
    let mut client = replica.connect()?;
    client.command("SET old data")?;
    primary.connect()?.command("CONFIG SET rdbcompression no")?;
    let maxmemory = 2 * number(&mut client, "memory", "used_memory")? + 10 * MB;
    client.command(&format!("CONFIG SET maxmemory {maxmemory}"))?;
    follow(&replica, primary.address())?;
    assert_same(&primary, &replica)?;
    assert!(
        replica.log().contains("do not both fit in memory"),
        "{}",
        replica.log()
    );
    Ok(())
}
