//! Tests a replica that has its own AOF. A full sync must replace the contents of the AOF. After a restart, the replica
//! must have the synced data and all later writes. The primary may be Redis or Holdfast.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::ask::{info, text};
use holdfast_tests::client::Client;
use holdfast_tests::datasets::fill;
use holdfast_tests::replication::{assert_same, follow, wait_for_link};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use tempfile::TempDir;

fn with_file(dir: &Path, policy: &str) -> Options {
    Options::new()
        .dir(dir)
        .directive("appendonly", "yes")
        .directive("appendfsync", policy)
        .directive("save", "")
}

/// Waits until the replica has caught up and has written the synced data to a new AOF base file.
fn wait_until_synced(primary: &mut Client, replica: &mut Client) -> Result<()> {
    wait_until("the replica is in step", || {
        Ok(info(replica, "replication", "master_link_status")? == "up"
            && info(replica, "replication", "slave_repl_offset")?
                == info(primary, "replication", "master_repl_offset")?)
    })?;
    wait_until("the file has a new base", || {
        Ok(info(replica, "persistence", "aof_enabled")? == "1"
            && info(replica, "persistence", "aof_rewrite_in_progress")? == "0"
            && info(replica, "persistence", "aof_rewrite_scheduled")? == "0"
            && info(replica, "persistence", "aof_last_bgrewrite_status")? == "ok")
    })
}

#[test]
#[ignore = "needs redis-server"]
fn a_restart_after_a_full_synchronization_finds_the_new_data() -> Result<()> {
    for (role, policy) in [
        (Role::Subject, "always"),
        (Role::Subject, "everysec"),
        (Role::Oracle, "always"),
    ] {
        let primary = Server::start(role, &Options::new().directive("save", ""))?;
        let mut source = primary.connect()?;
        fill(&mut source)?;
        let dir = TempDir::new()?;
        let replica = Server::start(Role::Subject, &with_file(dir.path(), policy))?;
        let mut client = replica.connect()?;
        for line in ["SET of-before 1", "RPUSH list of before", "WAITAOF 1 0 60000"] {
            ensure!(!client.command(line)?.is_error(), "{line}");
        }
        client.command(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()))?;
        wait_until_synced(&mut source, &mut client)?;
        for line in ["SET behind the-base", "SELECT 3", "INCR elsewhere", "SELECT 0"] {
            ensure!(!source.command(line)?.is_error(), "{line}");
        }
        wait_until_synced(&mut source, &mut client)?;
        let digest = text(&mut source, "DEBUG DIGEST")?;
        assert_eq!(text(&mut client, "DEBUG DIGEST")?, digest, "{role:?} {policy}");
        if role == Role::Subject {
            // Data that the replica reports as fsynced must survive a kill.
            assert_eq!(text(&mut source, "SET last 1")?, "+OK");
            assert_eq!(text(&mut source, "WAITAOF 0 1 60000")?, "*2   :0   :1");
            let digest = text(&mut source, "DEBUG DIGEST")?;
            replica.kill()?;
            found(dir.path(), policy, &digest)?;
        } else {
            replica.terminate()?;
            found(dir.path(), policy, &digest)?;
        }
    }
    Ok(())
}

/// Checks that standalone Redis and Holdfast servers both load the expected data from the file.
fn found(dir: &Path, policy: &str, digest: &str) -> Result<()> {
    for reader in [Role::Oracle, Role::Subject] {
        let server = Server::start(reader, &with_file(dir, policy))?;
        let mut client = server.connect()?;
        assert_eq!(text(&mut client, "DEBUG DIGEST")?, digest, "{reader:?}");
        assert_eq!(text(&mut client, "EXISTS of-before")?, ":0");
        server.terminate()?;
    }
    Ok(())
}

#[test]
fn replica_killed_during_sync_has_old_or_new_data() -> Result<()> {
    let primary = Server::start(Role::Subject, &Options::new().directive("save", ""))?;
    let mut source = primary.connect()?;
    source.command("DEBUG POPULATE 20000 new 100")?;
    let new = text(&mut source, "DEBUG DIGEST")?;
    // Kill the replica at each stage of the sync: at the start, during loading, and after completion.
    for moment in [
        "master_sync_in_progress:1",
        "async_loading:1",
        "master_link_status:up",
    ] {
        let dir = TempDir::new()?;
        let replica = Server::start(Role::Subject, &with_file(dir.path(), "always"))?;
        let mut client = replica.connect()?;
        ensure!(text(&mut client, "SET old 1")? == "+OK");
        let old = text(&mut client, "DEBUG DIGEST")?;
        if moment != "master_link_status:up" {
            // Delay loading by one second per key, so that the replica is still loading when it is killed.
            client.command("CONFIG SET key-load-delay 1000000")?;
        }
        client.command(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()))?;
        wait_until(moment, || {
            let all = client.command("INFO")?;
            Ok(all.text().is_some_and(|text| text.contains(moment)))
        })?;
        replica.kill()?;
        let server = Server::start(Role::Subject, &with_file(dir.path(), "always"))?;
        let now = text(&mut server.connect()?, "DEBUG DIGEST")?;
        assert!(
            now == old || now == new,
            "{moment}: {now} is neither {old} nor {new}"
        );
        if moment != "master_link_status:up" {
            assert_eq!(now, old, "{moment}: nothing of the new data counted yet");
        }
        server.terminate()?;
    }
    Ok(())
}

/// Starts a primary, and a replica in `dir` whose rewrite after the full sync lasts until `rdb-key-save-delay` is reset.
fn pair_during_rewrite(dir: &Path) -> Result<(Server, Server)> {
    let options = Options::new().directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options)?;
    primary.connect()?.command("DEBUG POPULATE 20000")?;
    let options = with_file(dir, "always").directive("rdb-key-save-delay", "20000");
    let replica = Server::start(Role::Subject, &options)?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    let mut client = replica.connect()?;
    wait_until("the rewrite runs", || {
        Ok(info(&mut client, "persistence", "aof_rewrite_in_progress")? == "1")
    })?;
    Ok((primary, replica))
}

/// Promotes the replica, and returns a client whose write waits.
fn promote_and_write(replica: &Server) -> Result<Client> {
    let mut writer = replica.connect()?;
    assert_eq!(writer.command("REPLICAOF NO ONE")?, Reply::ok());
    assert_eq!(writer.command("EXISTS key:1")?, Reply::Integer(1));
    assert_eq!(writer.command("PUBLISH __sentinel__:hello a")?, Reply::Integer(0));
    writer.send(&["SET", "after", "promotion"])?;
    assert_eq!(writer.receive_within(Duration::from_millis(200))?, None);
    Ok(writer)
}

#[test]
fn a_replica_promoted_before_its_rewrite_ends_keeps_answered_writes() -> Result<()> {
    let dir = TempDir::new()?;
    let (_primary, replica) = pair_during_rewrite(dir.path())?;
    let mut writer = promote_and_write(&replica)?;
    replica.connect()?.command("CONFIG SET rdb-key-save-delay 0")?;
    assert_eq!(writer.receive()?, Reply::ok());
    replica.kill()?;
    let server = Server::start(Role::Subject, &with_file(dir.path(), "always"))?;
    assert_eq!(server.connect()?.command("DBSIZE")?, Reply::Integer(20_001));
    Ok(())
}

#[test]
fn a_transaction_cannot_write_behind_its_own_promotion_during_the_rewrite() -> Result<()> {
    let dir = TempDir::new()?;
    let (_primary, replica) = pair_during_rewrite(dir.path())?;
    let mut client = replica.connect()?;
    for command in [
        "CONFIG SET replica-read-only no",
        "MULTI",
        "REPLICAOF NO ONE",
        "SET a 1",
        "EVAL return(redis.call('set',KEYS[1],1)) 1 b",
        "FUNCTION FLUSH",
    ] {
        client.send(&command.split(' ').collect::<Vec<_>>())?;
        assert!(!client.receive()?.is_error(), "{command}");
    }
    let replies = text(&mut client, "EXEC")?;
    assert_eq!(replies.matches("TRYAGAIN").count(), 3, "{replies}");
    assert_eq!(client.command("EXISTS a b")?, Reply::Integer(0));
    Ok(())
}

#[test]
fn a_write_that_waits_for_its_locks_during_the_promotion_waits_for_the_rewrite() -> Result<()> {
    let dir = TempDir::new()?;
    let (_primary, replica) = pair_during_rewrite(dir.path())?;
    // With several connections, at least one is on another thread than the transaction.
    let mut writers = (0..4).map(|_| replica.connect()).collect::<Result<Vec<_>>>()?;
    let mut client = replica.connect()?;
    for command in ["MULTI", "DEBUG SLEEP 1", "REPLICAOF NO ONE"] {
        client.command(command)?;
    }
    client.send(&["EXEC"])?;
    for writer in &mut writers {
        // A replica admits this script, and refuses only its write.
        wait_until("the script waits", || {
            writer.send(&["EVAL", "return redis.call('set', KEYS[1], 1)", "1", "a"])?;
            Ok(writer.receive_within(Duration::from_millis(100))?.is_none())
        })?;
    }
    assert!(!client.receive()?.is_error());
    for writer in &mut writers {
        // On a busy machine, the refusal of a script from before the promotion can arrive late.
        if let Some(reply) = writer.receive_within(Duration::from_millis(100))? {
            assert!(format!("{reply:?}").contains("READONLY"), "{reply:?}");
        }
    }
    assert_eq!(client.command("EXISTS a")?, Reply::Integer(0));
    Ok(())
}

#[test]
fn writes_stop_waiting_for_the_rewrite_without_an_aof_or_on_a_replica() -> Result<()> {
    for is_demoted in [false, true] {
        let dir = TempDir::new()?;
        let (primary, replica) = pair_during_rewrite(dir.path())?;
        let mut writer = promote_and_write(&replica)?;
        if is_demoted {
            follow(&replica, primary.address())?;
        } else {
            replica.connect()?.command("CONFIG SET appendonly no")?;
        }
        assert_eq!(writer.receive()?.is_error(), is_demoted);
    }
    Ok(())
}

#[test]
fn a_second_full_sync_during_the_rewrite_is_no_write_error() -> Result<()> {
    let dir = TempDir::new()?;
    let (primary, replica) = pair_during_rewrite(dir.path())?;
    let (mut source, mut client) = (primary.connect()?, replica.connect()?);
    source.command("DEBUG CHANGE-REPL-ID")?;
    source.command("CLIENT KILL TYPE replica")?;
    let id = info(&mut source, "replication", "master_replid")?;
    wait_until("the second sync has ended", || {
        Ok(info(&mut client, "replication", "master_replid")? == id)
    })?;
    assert_eq!(info(&mut client, "persistence", "aof_last_write_status")?, "ok");
    Ok(())
}

#[test]
fn waitaof_reports_only_completed_syncs() -> Result<()> {
    let dirs = [TempDir::new()?, TempDir::new()?];
    let options = with_file(dirs[0].path(), "no").directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options)?;
    let replica = Server::start(Role::Subject, &with_file(dirs[1].path(), "no"))?;
    let (mut source, mut client) = (primary.connect()?, replica.connect()?);
    assert_eq!(text(&mut source, "WAITAOF 1 0 60000")?, "*2   :1   :0");
    client.command(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()))?;
    wait_until_synced(&mut source, &mut client)?;
    source.command("INCR a")?;
    assert_eq!(text(&mut source, "WAIT 1 60000")?, ":1");
    assert_eq!(text(&mut source, "WAITAOF 1 1 1200")?, "*2   :0   :0");
    client.command("CONFIG SET appendfsync always")?;
    assert_eq!(text(&mut source, "WAITAOF 0 1 60000")?, "*2   :0   :1");
    source.command("CONFIG SET appendfsync always")?;
    assert_eq!(text(&mut source, "WAITAOF 1 1 60000")?, "*2   :1   :1");
    // No file and no replica has a write whose transaction is still running.
    let script =
        "redis.call('incr', 'a') return {redis.call('wait', 1, 0), unpack(redis.call('waitaof', 1, 1, 0))}";
    assert_eq!(
        text(&mut source, &format!("EVAL \"{script}\" 0"))?,
        "*3   :0   :0   :0"
    );
    Ok(())
}

/// Starts a primary, and a replica in `dir` whose own clients have changed the replicated keys.
fn pair_with_local_writes(dir: &Path) -> Result<(Server, Server)> {
    let no_delay = |options: Options| options.directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &no_delay(Options::new()))?;
    let options = no_delay(with_file(dir, "always")).directive("replica-read-only", "no");
    let replica = Server::start(Role::Subject, &options)?;
    let (mut source, mut client) = (primary.connect()?, replica.connect()?);
    source.command("MSET n 10 gone 1")?;
    follow(&replica, primary.address())?;
    wait_for_link(&replica)?;
    // The local writes must come after the base file.
    assert_eq!(text(&mut source, "SET last 1")?, "+OK");
    assert_eq!(text(&mut source, "WAITAOF 0 1 60000")?, "*2   :0   :1");
    for line in ["INCRBY n 5", "DEL gone", "SET temporary v"] {
        ensure!(!client.command(line)?.is_error(), "{line}");
    }
    Ok((primary, replica))
}

#[test]
fn local_writes_reach_the_aof_and_the_other_replicas_after_a_promotion() -> Result<()> {
    let dir = TempDir::new()?;
    let (primary, promoted) = pair_with_local_writes(dir.path())?;
    let other = Server::subject()?;
    follow(&other, primary.address())?;
    assert_same(&primary, &other)?;
    let mut client = promoted.connect()?;
    assert_eq!(client.command("REPLICAOF NO ONE")?, Reply::ok());
    assert_eq!(client.command("INCR n")?, Reply::Integer(16));
    assert_eq!(client.command("RENAME temporary final")?, Reply::ok());
    let digest = text(&mut client, "DEBUG DIGEST")?;
    follow(&other, promoted.address())?;
    let agreement = assert_same(&promoted, &other);
    promoted.kill()?;
    let server = Server::start(Role::Subject, &with_file(dir.path(), "always"))?;
    assert_eq!(text(&mut server.connect()?, "DEBUG DIGEST")?, digest);
    agreement
}

#[test]
fn a_shutdown_right_after_a_promotion_keeps_the_local_writes() -> Result<()> {
    for save_points in ["", "3600 1"] {
        let dir = TempDir::new()?;
        let (_primary, promoted) = pair_with_local_writes(dir.path())?;
        let mut client = promoted.connect()?;
        let digest = text(&mut client, "DEBUG DIGEST")?;
        // The save keeps the rewrite from starting before the shutdown.
        client.text(&[
            "CONFIG",
            "SET",
            "save",
            save_points,
            "rdb-key-save-delay",
            "200000",
        ])?;
        wait_until("the save starts", || Ok(!client.command("BGSAVE")?.is_error()))?;
        assert_eq!(client.command("REPLICAOF NO ONE")?, Reply::ok());
        promoted.terminate()?;
        let server = Server::start(Role::Subject, &with_file(dir.path(), "always"))?;
        assert_eq!(
            text(&mut server.connect()?, "DEBUG DIGEST")?,
            digest,
            "{save_points}"
        );
    }
    Ok(())
}

#[test]
fn a_forced_shutdown_saves_although_the_aof_cannot_be_rewritten() -> Result<()> {
    let dir = TempDir::new()?;
    let (_primary, promoted) = pair_with_local_writes(dir.path())?;
    let mut client = promoted.connect()?;
    let folder = dir.path().join("appendonlydir");
    std::fs::rename(&folder, dir.path().join("moved"))?;
    std::fs::write(&folder, "not a folder")?;
    assert_eq!(client.command("REPLICAOF NO ONE")?, Reply::ok());
    wait_until("writes are refused", || Ok(client.command("SET k v")?.is_error()))?;
    assert!(client.command("SHUTDOWN SAVE FORCE").is_err());
    promoted.wait_for_end()?;
    let snapshot = std::fs::read(dir.path().join("dump.rdb"))?;
    assert!(String::from_utf8_lossy(&snapshot).contains("temporary"));
    Ok(())
}

#[test]
fn failover_to_a_replica_with_local_writes_copies_them() -> Result<()> {
    let dir = TempDir::new()?;
    let (primary, replica) = pair_with_local_writes(dir.path())?;
    let mut source = primary.connect()?;
    assert_eq!(source.command("FAILOVER")?, Reply::ok());
    wait_for_link(&primary)?;
    assert_same(&replica, &primary)
}

#[test]
fn files_with_local_writes_allow_no_partial_resync() -> Result<()> {
    for (appendonly, save) in [("yes", "BGREWRITEAOF"), ("no", "SAVE")] {
        let dir = TempDir::new()?;
        let (primary, replica) = pair_with_local_writes(dir.path())?;
        let mut client = replica.connect()?;
        wait_until(save, || Ok(!client.command(save)?.is_error()))?;
        wait_until_synced(&mut primary.connect()?, &mut client)?;
        replica.terminate()?;
        if appendonly == "no" {
            std::fs::remove_dir_all(dir.path().join("appendonlydir"))?;
        }
        let options = with_file(dir.path(), "always")
            .directive("appendonly", appendonly)
            .directive("replicaof", &format!("127.0.0.1 {}", primary.address().port()));
        assert_same(&primary, &Server::start(Role::Subject, &options)?)?;
    }
    Ok(())
}
