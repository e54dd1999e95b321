//! Tests that no reader of the log can exhaust the memory between two cron ticks. The tests pause cron to get a long gap.

use anyhow::{Context, Result};
use holdfast_tests::ask::number;
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::faults::Failing;
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

use super::backup::support::{
    assert_has, digest, directory, info, now, reply, restorable_time, restored, run, wait_for_log_status,
};

const CONTAINER_BYTES: usize = 172 << 20;
const VALUE_BYTES: usize = 50_000;

/// Starts a server in a small container.
fn start_in(cgroup: &Cgroup, options: Options) -> Result<Server> {
    cgroup.limit_memory(CONTAINER_BYTES as u64)?;
    let options = options.wrapper(&cgroup.wrapper()).directive("maxmemory", "48mb");
    Server::start(Role::Subject, &options)
}

fn archiving(path: &str) -> Options {
    Options::new()
        .directive("backup-destination", path)
        .directive("backup-log-interval", "1")
}

/// Adds `bytes` to the log, while the data stays small.
fn write(server: &Server, bytes: usize) -> Result<()> {
    let (mut client, value) = (server.connect()?, "v".repeat(VALUE_BYTES));
    for _ in 0..bytes / VALUE_BYTES {
        let replies = client.pipeline(&[vec!["SET", "key", &value], vec!["INCR", "count"]]);
        assert_eq!(replies.with_context(|| server.log())?[0], Reply::ok());
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_archive_stays_in_the_container() -> Result<()> {
    let (cgroup, (_dir, path)) = (Cgroup::new()?, directory()?);
    let server = start_in(&cgroup, archiving(&path))?;
    wait_for_log_status(&server, "ok")?;
    run(&server, &["DEBUG PAUSE-CRON 1"])?;
    write(&server, 2 * CONTAINER_BYTES)?;
    run(&server, &["DEBUG PAUSE-CRON 0"])?;
    wait_for_log_status(&server, "ok")
}

#[test]
#[ignore = "needs root"]
fn archived_messages_stay_in_the_container() -> Result<()> {
    let (cgroup, (_dir, path)) = (Cgroup::new()?, directory()?);
    let server = start_in(&cgroup, archiving(&path))?;
    wait_for_log_status(&server, "ok")?;
    run(&server, &["DEBUG PAUSE-CRON 1"])?;
    let (mut client, message) = (server.connect()?, "m".repeat(VALUE_BYTES));
    for _ in 0..2 * CONTAINER_BYTES / VALUE_BYTES {
        let receivers = client.call(&["PUBLISH", "channel", &message]);
        assert_eq!(receivers.with_context(|| server.log())?, Reply::Integer(0));
    }
    Ok(())
}

#[test]
fn the_archive_restores_what_it_recorded_between_ticks() -> Result<()> {
    let (_dir, path) = directory()?;
    let options = archiving(&path).directive("reserve-shares", "log 64mb");
    let server = Server::start(Role::Subject, &options)?;
    wait_for_log_status(&server, "ok")?;
    run(&server, &["DEBUG PAUSE-CRON 1"])?;
    // The time in INFO has whole seconds, and a tick may still be running.
    let after_ticks = now()?.ceil() + 1.0;
    wait_until("that time has passed", || Ok(now()? > after_ticks))?;
    write(&server, 40 << 20)?;
    wait_until("a segment is uploaded without a tick", || {
        Ok(info(&server, "backup_log_last_time")?.parse::<f64>()? >= after_ticks)
    })?;
    run(&server, &["DEBUG PAUSE-CRON 0"])?;
    let time = restorable_time(&[&server])?;
    assert_eq!(info(&server, "backup_log_gap")?, "0");
    assert_eq!(digest(&restored(&path, &time)?)?, digest(&server)?);
    Ok(())
}

/// Calls `write` on a primary whose replica is frozen, and checks that the primary gives up on that replica.
fn with_a_frozen_replica(options: Options, write: impl FnOnce(&Server) -> Result<()>) -> Result<()> {
    let cgroup = Cgroup::new()?;
    let primary = start_in(&cgroup, options.directive("repl-diskless-sync-delay", "0"))?;
    let replica = Server::subject()?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    // A replica that still catches up would make the writers wait instead.
    run(&primary, &["SET key 1"])?;
    wait_for_sync(&primary, &replica)?;
    replica.signal(Signal::SIGSTOP)?;
    run(&primary, &["DEBUG PAUSE-CRON 1"])?;
    write(&primary)?;
    let field = "client_output_buffer_limit_disconnections";
    assert_eq!(number(&mut primary.connect()?, "stats", field)?, 1);
    run(&primary, &["DEBUG PAUSE-CRON 0"])?;
    replica.signal(Signal::SIGCONT)?;
    assert_same(&primary, &replica)
}

#[test]
#[ignore = "needs root"]
fn a_frozen_replica_is_disconnected_in_time() -> Result<()> {
    with_a_frozen_replica(Options::new(), |primary| write(primary, 2 * CONTAINER_BYTES))
}

#[test]
#[ignore = "needs root"]
fn a_batch_of_short_requests_lets_the_link_on_its_thread_close() -> Result<()> {
    with_a_frozen_replica(Options::new().threads(1), |primary| {
        let script = "return redis.call('setrange', 'key', 0, string.rep(string.rep('v', 1000), 500))";
        let batch = vec![vec!["EVAL", script, "0"]; CONTAINER_BYTES / 500_000];
        for reply in primary
            .connect()?
            .pipeline(&batch)
            .with_context(|| primary.log())?
        {
            assert_eq!(reply, Reply::Integer(500_000));
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs root"]
fn a_backup_on_a_hung_disk_fails_in_time() -> Result<()> {
    let cgroup = Cgroup::new()?;
    let server = start_in(&cgroup, Options::new())?;
    run(&server, &["BACKUP START"])?;
    wait_until("the snapshot is written", || {
        Ok(reply(&server, "BACKUP STATUS")?.contains("incrementing"))
    })?;
    let file = server.dir().join("backupdir/appendonly.aof.1.incr.aof");
    assert!(file.exists());
    let hanging = Failing::begin(&server, "write,writev", Some(&file), "delay_enter=600s")?;
    let status = run(&server, &["DEBUG PAUSE-CRON 1"])
        .and_then(|()| write(&server, CONTAINER_BYTES))
        .and_then(|()| reply(&server, "BACKUP STATUS"));
    // The kernel may have killed the server.
    hanging.abandon();
    assert_has(&status?, "too slow");
    Ok(())
}
