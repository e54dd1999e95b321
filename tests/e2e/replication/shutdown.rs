//! Checks that a shutdown waits for replicas, and that SHUTDOWN ABORT cancels the shutdown, as in Redis 7.0.15.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_tests::ask::info;
use holdfast_tests::client::Client;
use holdfast_tests::replication::{assert_same, follow, wait_for_link};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

const ERRORS: &str = "-ERR Errors trying to SHUTDOWN. Check logs.";

/// Starts a primary and a frozen replica that is missing a write.
fn pair(role: Role) -> Result<(Server, Server)> {
    let options = Options::new()
        .directive("repl-diskless-sync-delay", "0")
        .directive("shutdown-timeout", "3600");
    let (primary, replica) = (
        Server::start(role, &options)?,
        Server::start(Role::Oracle, &options)?,
    );
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let mut client = primary.connect()?;
    client.command("SET first 1")?;
    assert_eq!(client.command("WAIT 1 30000")?, Reply::Integer(1));
    replica.signal(Signal::SIGSTOP)?;
    client.command("SET second 2")?;
    Ok((primary, replica))
}

fn wait_for_shutdown_state(client: &mut Client, waits: bool) -> Result<()> {
    wait_until("it waits for its replicas, or no more", || {
        let left = info(client, "server", "shutdown_in_milliseconds")?;
        Ok(left.parse::<u64>().is_ok_and(|ms| ms > 0 && ms <= 3_600_000) == waits)
    })
}

/// Scenario: two clients request a shutdown, and the shutdown is then aborted. The test runs only against Holdfast,
/// because it once crashed Redis 7.0.15 for an unknown reason.
#[test]
#[ignore = "needs redis-server"]
fn shutdown_waiting_for_replicas_can_be_aborted() -> Result<()> {
    let (primary, replica) = pair(Role::Subject)?;
    let mut client = primary.connect()?;
    let none = "-ERR No shutdown in progress.";
    assert_eq!(client.command("SHUTDOWN ABORT")?.lines().join(" "), none);
    let syntax = client.command("SHUTDOWN ABORT NOW")?.lines().join(" ");
    assert_eq!(syntax, "-ERR syntax error");
    let mut asks = [primary.connect()?, primary.connect()?];
    asks[0].send(&["SHUTDOWN"])?;
    wait_for_shutdown_state(&mut client, true)?;
    // Only one shutdown runs at a time.
    asks[1].send(&["SHUTDOWN", "NOW"])?;
    let mut writes = primary.connect()?;
    writes.send(&["SET", "third", "3"])?;
    wait_until("two wait for the end, and one for leave to write", || {
        let list = client.command("CLIENT LIST")?.lines().join(" ");
        Ok(list.matches("cmd=shutdown").count() == 2 && list.contains("cmd=set "))
    })?;
    assert_eq!(
        client.command("GET second")?,
        Reply::Bulk(b"2".to_vec()),
        "reads continue"
    );
    // SHUTDOWN has paused writes. Check that CLIENT UNPAUSE does not resume them.
    assert_eq!(client.command("CLIENT UNPAUSE")?, Reply::ok());
    assert!(writes.receive_within(Duration::from_millis(100))?.is_none());
    assert!(asks[1].receive_within(Duration::ZERO)?.is_none());
    assert_eq!(client.command("SHUTDOWN ABORT")?, Reply::ok());
    assert_eq!(writes.receive()?, Reply::ok());
    for ask in &mut asks {
        assert_eq!(ask.receive()?.lines().join(" "), ERRORS);
        let pong = ask.command("PING").with_context(|| primary.log())?;
        assert_eq!(pong, Reply::Simple(b"PONG".to_vec()));
    }
    wait_for_shutdown_state(&mut client, false)?;
    assert_eq!(client.command("SHUTDOWN ABORT")?.lines().join(" "), none);
    wait_until("the log says so", || {
        Ok(primary.log().contains("Shutdown manually aborted."))
    })?;

    // A shutdown triggered by a signal can be aborted too.
    primary.signal(Signal::SIGTERM)?;
    wait_for_shutdown_state(&mut client, true)?;
    assert_eq!(client.command("SHUTDOWN ABORT")?, Reply::ok());
    assert_eq!(client.command("SET fourth 4")?, Reply::ok());

    // The shutdown completes once the replica has caught up.
    asks[0].send(&["SHUTDOWN", "NOSAVE"])?;
    wait_for_shutdown_state(&mut client, true)?;
    replica.signal(Signal::SIGCONT)?;
    drop((client, writes, asks));
    primary.wait_for_end()?;
    assert_eq!(
        replica.connect()?.command("MGET second third fourth")?,
        Reply::Array(["2", "3", "4"].map(|n| Reply::Bulk(n.into())).into())
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn client_pause_survives_an_aborted_shutdown() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let (primary, _replica) = pair(role)?;
        let mut client = primary.connect()?;
        assert_eq!(client.command("CLIENT PAUSE 3600000 WRITE")?, Reply::ok());
        let mut asks = primary.connect()?;
        asks.send(&["SHUTDOWN"])?;
        wait_for_shutdown_state(&mut client, true)?;
        assert_eq!(client.command("SHUTDOWN ABORT")?, Reply::ok());
        assert_eq!(asks.receive()?.lines().join(" "), ERRORS);
        let again = client.command("SHUTDOWN ABORT")?.lines().join(" ");
        assert_eq!(again, "-ERR No shutdown in progress.");
        let mut writes = primary.connect()?;
        writes.send(&["SET", "third", "3"])?;
        assert!(writes.receive_within(Duration::from_millis(100))?.is_none());
        assert_eq!(client.command("CLIENT UNPAUSE")?, Reply::ok());
        assert_eq!(writes.receive()?, Reply::ok());
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn lagging_replicas_are_logged_at_shutdown() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let (primary, replica) = pair(role)?;
        let mut client = primary.connect()?;
        assert_eq!(client.command("CONFIG SET shutdown-timeout 1")?, Reply::ok());
        client.send(&["SHUTDOWN"])?;
        let lags = format!("Lagging replica {} reported offset ", replica.address());
        wait_until("the log says so", || {
            let log = primary.log();
            let all = [
                &lags,
                " behind master, lag=",
                "0 of 1 replicas are in sync when shutting down.",
            ];
            Ok(all.iter().all(|part| log.contains(part)))
        })
        .with_context(|| primary.log())?;
        primary.wait_for_end()?;
    }
    Ok(())
}

/// Checks that a replica stops applying the primary's stream while it saves at shutdown. The file must correspond to
/// exactly one replication offset, so that the replica can resume from there.
#[test]
fn replica_saves_once_at_shutdown_under_write_load() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = || Options::new().directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options())?;
    let mut client = primary.connect()?;
    for i in 0..200 {
        client.command(&format!("SET key{i} v"))?;
    }
    // Slow the save down so that some writes arrive during it.
    let slow = options().dir(dir.path()).directive("rdb-key-save-delay", "2000");
    let mut replica = Server::start(Role::Subject, &slow)?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    // Make SHUTDOWN SAVE fail, and check that the replica continues to replicate.
    let dump = dir.path().join("dump.rdb");
    fs::create_dir(&dump)?;
    let refused = replica.connect()?.command("SHUTDOWN SAVE")?;
    assert_eq!(refused.lines().join(" "), ERRORS);
    client.command("SET more 1")?;
    assert_same(&primary, &replica)?;
    fs::remove_dir(&dump)?;

    replica.connect()?.send(&["SHUTDOWN", "SAVE"])?;
    while replica.is_running()? {
        client.command("INCR written")?;
    }
    wait_until("the log is there", || Ok(replica.log().contains("bye bye")))?;
    let log = replica.log();
    assert_eq!(log.matches("DB saved on disk").count(), 1, "{log}");
    let syncs = info(&mut client, "stats", "sync_full")?;
    let of = format!("127.0.0.1 {}", primary.address().port());
    let follows = options().dir(dir.path()).directive("replicaof", &of);
    let again = Server::start(Role::Subject, &follows)?;
    assert_same(&primary, &again)?;
    assert_eq!(info(&mut client, "stats", "sync_full")?, syncs, "{}", again.log());
    Ok(())
}

#[test]
fn shutdown_waits_for_a_write_that_was_running_while_no_replica_lagged() -> Result<()> {
    let options = Options::new()
        .threads(2)
        .directive("repl-diskless-sync-delay", "0")
        .directive("repl-ping-replica-period", "3600")
        .directive("shutdown-timeout", "3600");
    let (primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let (mut writer, mut client) = (primary.connect()?, primary.connect()?);
    wait_until("the replica has acknowledged everything", || {
        let end = info(&mut client, "replication", "master_repl_offset")?;
        Ok(info(&mut client, "replication", "slave0")?.contains(&format!("state=online,offset={end},")))
    })?;
    replica.signal(Signal::SIGSTOP)?;
    writer.command("MULTI")?;
    writer.call(&["EVAL", "redis.log(redis.LOG_WARNING, 'the write runs')", "0"])?;
    writer.command("DEBUG SLEEP 1")?;
    writer.command("SET late 1")?;
    writer.send(&["EXEC"])?;
    wait_until("the write runs", || Ok(primary.log().contains("the write runs")))?;
    primary.signal(Signal::SIGTERM)?;
    assert!(!writer.receive()?.is_error());
    wait_for_shutdown_state(&mut client, true)?;
    replica.signal(Signal::SIGCONT)?;
    primary.wait_for_end()?;
    assert_eq!(replica.connect()?.command("EXISTS late")?, Reply::Integer(1));
    Ok(())
}
