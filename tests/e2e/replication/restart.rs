//! Tests replication across restarts. If a primary shuts down cleanly and restarts from its snapshot, its replicas
//! resume with a partial resync. After a crash, replicas that are ahead of the primary's saved data need a full sync.

use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use holdfast_tests::ask::{info, number};
use holdfast_tests::datasets::fill;
use holdfast_tests::replication::{assert_same, follow, wait_for_link, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server, tool};
use holdfast_tests::wait::{wait_for, wait_until};

fn options() -> Options {
    Options::new()
        .directive("repl-diskless-sync-delay", "0")
        // Ping often, so that the tests notice if a ping advances the replication offset after the file is saved.
        .directive("repl-ping-replica-period", "1")
}

fn replication(server: &Server, field: &str) -> Result<String> {
    info(&mut server.connect()?, "replication", field)
}

fn stat(server: &Server, field: &str) -> Result<u64> {
    number(&mut server.connect()?, "stats", field)
}

fn now_ms() -> u128 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_millis())
}

/// Shuts a primary down with SHUTDOWN SAVE.
fn end(primary: Server) -> Result<()> {
    primary.connect()?.send(&["SHUTDOWN", "SAVE"])?;
    primary.wait_for_end()
}

fn run_restart(first: Role, second: Role, at: Role) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
    let primary = Server::start(first, &options().dir(dir.path()))?;
    let replica = Server::start(at, &options())?;
    let mut client = primary.connect()?;
    fill(&mut client)?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    // These keys expire after they are saved and before they are loaded.
    for server in [&primary, &replica] {
        server.connect()?.command("DEBUG SET-ACTIVE-EXPIRE 0")?;
    }
    let lasting = client.command("DBSIZE")?.integer();
    let over = now_ms() + 1500;
    let set = |i| {
        format!("SET short{i} v PXAT {over}")
            .split(' ')
            .map(str::to_owned)
            .collect()
    };
    client.pipeline(&(0..300).map(set).collect::<Vec<Vec<String>>>())?;
    client.command("SELECT 3")?;
    client.command(&format!("SET short v PXAT {over}"))?;
    assert_eq!(client.command("WAIT 1 30000")?, Reply::Integer(1));
    let keys = |server: &Server, db: u32| -> Result<Option<i64>> {
        let mut client = server.connect()?;
        client.command(&format!("SELECT {db}"))?;
        Ok(client.command("DBSIZE")?.integer())
    };
    assert!(keys(&replica, 0)? > lasting);
    let id = replication(&primary, "master_replid")?;
    end(primary)?;
    wait_until("the time of some keys is over", || Ok(now_ms() > over + 10))?;

    let again = Server::start(second, &options().dir(dir.path()))?;
    assert_eq!(replication(&again, "master_replid2")?, id, "{}", again.log());
    assert_ne!(replication(&again, "master_replid")?, id);
    assert_eq!(replication(&again, "repl_backlog_active")?, "1");
    follow(&replica, again.address())?;
    wait_for_link(&replica)?;
    assert_same(&again, &replica)?;
    assert_eq!(
        stat(&again, "sync_full")?,
        0,
        "{}\n{}",
        again.log(),
        replica.log()
    );
    assert_eq!(stat(&again, "sync_partial_ok")?, 1);
    // The primary skipped the expired keys while loading. They must be deleted on the replica too.
    assert_eq!(keys(&replica, 0)?, lasting, "{}", again.log());
    assert_eq!((keys(&again, 0)?, keys(&replica, 3)?), (lasting, Some(0)));
    let mut client = again.connect()?;
    client.command("SELECT 5")?;
    client.command("SET after 1")?;
    assert_same(&again, &replica)
}

#[test]
#[ignore = "needs redis-server"]
fn replicas_of_both_kinds_resume_after_primary_restart() -> Result<()> {
    run_restart(Role::Subject, Role::Subject, Role::Subject)?;
    run_restart(Role::Subject, Role::Subject, Role::Oracle)
}

#[test]
#[ignore = "needs redis-server"]
fn replicas_resume_after_swapping_the_server_binary() -> Result<()> {
    run_restart(Role::Oracle, Role::Subject, Role::Oracle)?;
    run_restart(Role::Oracle, Role::Subject, Role::Subject)
}

/// Scenario: a replica restarts from its snapshot as a primary. The other replicas must be able to follow it with a
/// partial resync, because the snapshot records the replication ID and offset.
#[test]
#[ignore = "needs redis-server"]
fn a_replica_that_starts_as_a_primary_is_followed_by_the_others() -> Result<()> {
    for other in [Role::Subject, Role::Oracle] {
        let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
        let primary = Server::start(Role::Subject, &options())?;
        let chosen = Server::start(Role::Subject, &options().dir(dir.path()))?;
        let behind = Server::start(other, &options())?;
        for replica in [&chosen, &behind] {
            follow(replica, primary.address())?;
            wait_for_link(replica)?;
        }
        let mut client = primary.connect()?;
        client.command("CONFIG SET repl-ping-replica-period 3600")?;
        for i in 0..100 {
            client.command(&format!("SET k{i} {i}"))?;
        }
        wait_for_sync(&primary, &chosen)?;
        wait_for_sync(&primary, &behind)?;
        primary.kill()?;
        end(chosen)?;
        let chosen = Server::start(Role::Subject, &options().dir(dir.path()))?;
        follow(&behind, chosen.address())?;
        wait_for_link(&behind)?;
        chosen.connect()?.command("SET own 1")?;
        assert_same(&chosen, &behind)?;
        assert_eq!(stat(&chosen, "sync_full")?, 0, "{}", chosen.log());
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn replicas_ahead_of_the_file_need_a_full_sync() -> Result<()> {
    for at in [Role::Subject, Role::Oracle] {
        let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
        let primary = Server::start(Role::Subject, &options().dir(dir.path()))?;
        let replica = Server::start(at, &options())?;
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        let mut client = primary.connect()?;
        client.command("SET kept 1")?;
        assert_eq!(client.command("SAVE")?, Reply::ok());
        client.command("SET lost 1")?;
        assert_eq!(client.command("WAIT 1 30000")?, Reply::Integer(1));
        primary.kill()?;
        let again = Server::start(Role::Subject, &options().dir(dir.path()))?;
        follow(&replica, again.address())?;
        wait_for_link(&replica)?;
        again.connect()?.command("SET later 1")?;
        assert_same(&again, &replica)?;
        assert_eq!(stat(&again, "sync_full")?, 1, "{}", again.log());
        let mut client = replica.connect()?;
        assert_eq!(client.command("EXISTS kept later")?, Reply::Integer(2));
        assert_eq!(client.command("EXISTS lost")?, Reply::Integer(0));
    }
    Ok(())
}

fn with_log(dir: &Path) -> Options {
    options()
        .dir(dir)
        .directive("appendonly", "yes")
        .directive("save", "")
}

/// Checks that replicas get a partial resync after the primary restarts from its AOF. This works because Holdfast
/// stores the replication ID and offset at the end of the AOF, in a form that other programs ignore.
#[test]
#[ignore = "needs redis-server"]
fn replicas_resume_after_primary_restarts_from_aof() -> Result<()> {
    for at in [Role::Subject, Role::Oracle] {
        let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
        let mut primary = Server::start(Role::Subject, &with_log(dir.path()))?;
        let replica = Server::start(at, &options())?;
        fill(&mut primary.connect()?)?;
        // The second round restarts without any new writes.
        for round in 0..3 {
            follow(&replica, primary.address())?;
            wait_for_link(&replica)?;
            assert_same(&primary, &replica)?;
            let (full, log) = (stat(&primary, "sync_full")?, primary.log());
            assert_eq!(
                full,
                u64::from(round == 0),
                "{at:?}, round {round}: {log}\n{}",
                replica.log()
            );
            if round != 1 {
                let mut client = primary.connect()?;
                client.command("SELECT 3")?;
                client.command(&format!("SET round {round}"))?;
                assert_eq!(client.command("WAIT 1 30000")?, Reply::Integer(1));
            }
            primary.terminate()?;
            primary = Server::start(Role::Subject, &with_log(dir.path()))?;
        }
        // Scenario: the replica syncs, and then the primary is killed. After this crash, a full sync is required.
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        assert_eq!(stat(&primary, "sync_full")?, 0);
        primary.connect()?.command("SET later 1")?;
        primary.kill()?;
        let primary = Server::start(Role::Subject, &with_log(dir.path()))?;
        follow(&replica, primary.address())?;
        wait_for_link(&replica)?;
        assert_same(&primary, &replica)?;
        assert_eq!(stat(&primary, "sync_full")?, 1, "{}", primary.log());
    }
    Ok(())
}

/// Returns options with which an AOF of `commands` commands loads in a second. The periodic jobs run many times
/// meanwhile.
fn with_slow_load(dir: &Path, commands: u32) -> Options {
    with_log(dir)
        .directive("key-load-delay", &(1_000_000 / commands).to_string())
        .directive("hz", "100")
}

/// A key that is evicted during the load would stay on the replica, because the log starts only after the load.
#[test]
fn replicas_receive_the_evictions_of_a_primary_that_starts_above_maxmemory() -> Result<()> {
    let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
    let primary = Server::start(Role::Subject, &with_log(dir.path()))?;
    let replica = Server::start(Role::Subject, &options())?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let mut client = primary.connect()?;
    // The loader reports its memory use only after a batch of commands, so the file must have several batches.
    for i in 0..2000 {
        client.command(&format!("SETRANGE k{i} 16000 v"))?;
    }
    wait_for_sync(&primary, &replica)?;
    primary.terminate()?;

    let too_small = with_slow_load(dir.path(), 2000)
        .directive("maxmemory", "16mb")
        .directive("maxmemory-policy", "allkeys-lru");
    let primary = Server::start(Role::Subject, &too_small)?;
    wait_until("keys are evicted", || Ok(stat(&primary, "evicted_keys")? > 0))?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    assert_same(&primary, &replica)?;
    assert_eq!(stat(&primary, "sync_full")?, 0, "{}", primary.log());
    Ok(())
}

/// Scenario: the TTLs in an AOF have passed, and later commands in the same file remove some of them. Neither the
/// periodic jobs nor DEBUG, which is allowed during a load, may delete the keys in between.
#[test]
fn nothing_expires_while_a_primary_loads_its_aof() -> Result<()> {
    let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
    let primary = Server::start(Role::Subject, &with_log(dir.path()))?;
    let replica = Server::start(Role::Subject, &options())?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let mut client = primary.connect()?;
    client.command("DEBUG SET-ACTIVE-EXPIRE 0")?;
    // Repeat the writes if the machine has stalled for longer than the TTL.
    let deadline_ms = wait_for("the TTLs are removed in time", || {
        client.command("FLUSHALL")?;
        let deadline_ms = now_ms() + 2000;
        let mut lines = vec![
            format!("SET expired v PXAT {deadline_ms}"),
            format!("SET kept v PXAT {deadline_ms}"),
            format!("HSETEX hash PXAT {deadline_ms} FIELDS 1 kept v"),
        ];
        lines.extend((0..100).map(|i| format!("SET k{i} v")));
        lines.extend(["PERSIST kept", "HPERSIST hash FIELDS 1 kept"].map(str::to_owned));
        let words = |line: &String| line.split(' ').map(str::to_owned).collect();
        client.pipeline(&lines.iter().map(words).collect::<Vec<Vec<String>>>())?;
        Ok((now_ms() < deadline_ms).then_some(deadline_ms))
    })?;
    wait_for_sync(&primary, &replica)?;
    primary.terminate()?;
    wait_until("the TTLs have passed", || Ok(now_ms() > deadline_ms))?;

    let mut primary = Server::launch(Role::Subject, &with_slow_load(dir.path(), 100))?;
    wait_until("the load is complete", || {
        let Ok(mut client) = primary.connect() else {
            return Ok(false);
        };
        client.command("DEBUG DIGEST-VALUE kept")?;
        Ok(info(&mut client, "persistence", "loading")? == "0")
    })?;
    primary.wait_until_ready()?;
    let mut client = primary.connect()?;
    assert_eq!(client.command("EXISTS kept")?, Reply::Integer(1));
    assert_eq!(client.command("HEXISTS hash kept")?, Reply::Integer(1));
    assert_eq!(client.command("EXISTS expired")?, Reply::Integer(0));
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    assert_same(&primary, &replica)?;
    assert_eq!(stat(&primary, "sync_full")?, 0, "{}", primary.log());
    Ok(())
}

#[test]
#[ignore = "needs redis-check-aof"]
fn modified_aof_prevents_partial_resync() -> Result<()> {
    let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
    let primary = Server::start(Role::Subject, &with_log(dir.path()))?;
    let replica = Server::start(Role::Subject, &options())?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let mut client = primary.connect()?;
    for line in ["SET kept 1", "FLUSHALL", "SET after 1"] {
        client.command(line)?;
    }
    assert_same(&primary, &replica)?;
    primary.terminate()?;
    let path = dir.path().join("appendonlydir/appendonly.aof.1.incr.aof");
    let file = std::fs::read_to_string(&path)?;
    let (history, checked) = (
        file.lines().last().context("a line")?,
        tool("redis-check-aof", "apt-get install redis-tools")?,
    );
    assert!(history.starts_with("#HISTORY:"), "{history}");
    let manifest = dir.path().join("appendonlydir/appendonly.aof.manifest");
    assert!(Command::new(checked).arg(manifest).output()?.status.success());
    let oracle = Server::start(
        Role::Oracle,
        &options().files_of(dir.path()).directive("appendonly", "yes"),
    )?;
    assert_eq!(oracle.connect()?.command("EXISTS kept after")?, Reply::Integer(1));
    // Remove FLUSHALL from the file, as an operator would to recover data.
    let changed = file.replace("*1\r\n$8\r\nFLUSHALL\r\n", "");
    assert_ne!(changed, file);
    std::fs::write(&path, changed)?;
    let primary = Server::start(Role::Subject, &with_log(dir.path()))?;
    assert_eq!(
        primary.connect()?.command("EXISTS kept after")?,
        Reply::Integer(2)
    );
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    assert_same(&primary, &replica)
}

/// After a partial resync, the primary does not repeat SELECT. A restarted replica must therefore remember the selected
/// database.
#[test]
#[ignore = "needs redis-server"]
fn a_replica_that_starts_again_twice_knows_the_database_of_its_stream() -> Result<()> {
    for of in [Role::Oracle, Role::Subject] {
        for log in ["no", "yes"] {
            let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
            let primary = Server::start(of, &options())?;
            let replicaof = format!("{} {}", primary.address().ip(), primary.address().port());
            let replica = || {
                let options = options().dir(dir.path()).directive("appendonly", log);
                Server::start(Role::Subject, &options.directive("replicaof", &replicaof))
            };
            let mut running = replica()?;
            wait_for_link(&running)?;
            let mut client = primary.connect()?;
            client.command("SELECT 5")?;
            client.command("SET before 1")?;
            wait_until("the append-only file is of what has come", || {
                Ok(log == "no"
                    || running
                        .log()
                        .contains("Background AOF rewrite finished successfully"))
            })?;
            for _ in 0..2 {
                wait_for_sync(&primary, &running)?;
                end(running)?;
                running = replica()?;
                wait_for_link(&running)?;
            }
            client.command("SET after 1")?;
            assert_same(&primary, &running).with_context(|| format!("{of:?}, appendonly {log}"))?;
            assert_eq!(
                stat(&primary, "sync_full")?,
                1,
                "{of:?}, appendonly {log}: {}",
                running.log()
            );
        }
    }
    Ok(())
}

/// Checks that the replication offset is 0 after a restart if the server never had a replica. As in Redis 7.0.15, such
/// a server does not save its replication history.
#[test]
#[ignore = "needs redis-server"]
fn a_server_without_replicas_starts_without_a_history() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let dir = tempfile::Builder::new().prefix("holdfast-restart-").tempdir()?;
        let server = Server::start(role, &options().dir(dir.path()))?;
        server.connect()?.command("SET a 1")?;
        end(server)?;
        let server = Server::start(role, &options().dir(dir.path()))?;
        assert_eq!(server.connect()?.command("GET a")?, Reply::Bulk(b"1".to_vec()));
        assert_eq!(replication(&server, "master_repl_offset")?, "0");
        assert_eq!(replication(&server, "master_replid2")?, "0".repeat(40));
        assert_eq!(replication(&server, "repl_backlog_active")?, "0");
        assert_eq!(replication(&server, "second_repl_offset")?, "-1");
    }
    Ok(())
}

#[test]
fn a_replica_with_save_points_saves_the_data_of_a_full_sync() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let saving = options().dir(dir.path()).directive("save", "3600 1");
    let primary = Server::start(Role::Subject, &options())?;
    let replica = Server::start(Role::Subject, &saving)?;
    // A file cannot replace a folder.
    let file = dir.path().join("dump.rdb");
    std::fs::create_dir(&file)?;
    primary.connect()?.command("SET k v")?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    wait_until("a save has failed", || {
        Ok(replica.log().contains("Background saving error"))
    })?;
    std::fs::remove_dir(&file)?;
    wait_until("the data is saved", || Ok(file.exists()))?;
    drop(replica);
    let restarted = Server::start(Role::Subject, &saving)?;
    assert_eq!(restarted.connect()?.command("DBSIZE")?, Reply::Integer(1));
    Ok(())
}
