//! Several servers outside a cluster that write to one store, such as a detached replica or an old primary.

use anyhow::{Context, Result};
use holdfast_tests::ask;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use super::cluster::wait_for_reply;
use super::support::*;
use super::undo::{archiving, start_archiving};

/// Starts a replica of `primary`, and waits until it is in sync.
fn start_replica(primary: &Server, options: Options) -> Result<Server> {
    run(primary, &["CONFIG SET repl-diskless-sync-delay 0"])?;
    let address = format!("127.0.0.1 {}", primary.address().port());
    let replica = Server::start(Role::Subject, &options.directive("replicaof", &address))?;
    wait_for_reply(&replica, "INFO replication", "master_link_status:up")?;
    Ok(replica)
}

fn history(server: &Server) -> Result<String> {
    ask::info(&mut server.connect()?, "replication", "master_replid")
}

/// Checks that a restore with `options` yields the data of `source`.
fn assert_restores(path: &str, options: &[&str], source: &Server) -> Result<()> {
    let target = start(&[])?;
    restore(path, &target, options)?;
    assert_eq!(digest(&target)?, digest(source)?, "{options:?}");
    Ok(())
}

#[test]
fn a_restarted_rival_must_be_chosen_and_is_the_only_source() -> Result<()> {
    let ((_dir, path), data) = (directory()?, tempfile::tempdir()?);
    let primary = start_archiving(&archiving(&path))?;
    let options = || archiving(&path).dir(data.path()).directive("save", "3600 1");
    let detached = start_replica(&primary, options())?;
    run(&detached, &["REPLICAOF NO ONE", "SET detached 1"])?;
    run(&primary, &["SET primary 1"])?;
    wait_for_log_status(&detached, "ok")?;
    let before_restart = restorable_time(&[&primary, &detached])?;
    detached.terminate()?;
    let detached = start_archiving(&options())?;
    let before_backup = restorable_time(&[&primary, &detached])?;
    back_up(&primary)?;
    let (after_backup, target) = (restorable_time(&[&primary, &detached])?, start(&[])?);
    for time in [&before_restart, &before_backup, &after_backup] {
        assert_has(&restore_error(&path, &target, &["--until", time])?, "--history");
        for source in [&primary, &detached] {
            assert_restores(&path, &["--until", time, "--history", &history(source)?], source)?;
        }
    }
    let unknown = ["--until", &after_backup, "--history", "0123456789abcdef"];
    assert_has(&restore_error(&path, &target, &unknown)?, "no log of history");
    Ok(())
}

/// Returns the names of the backups with this number of keys, newest first.
fn backups_with(path: &str, keys: u64) -> Result<Vec<String>> {
    let list = backup_tool(&["list", path])?;
    let rows = list
        .as_array()
        .context("a list")?
        .iter()
        .filter(|row| row["keys"] == keys);
    Ok(rows
        .filter_map(|row| row["name"].as_str().map(str::to_owned))
        .collect())
}

/// Starts a primary with two keys, and a detached replica with one. Neither archives its log.
fn primary_and_detached_replica(path: &str, keep: &str) -> Result<(Server, Server)> {
    let options = || {
        Options::new()
            .directive("backup-destination", path)
            .directive("backup-keep", keep)
    };
    let primary = Server::start(Role::Subject, &options())?;
    let detached = start_replica(&primary, options())?;
    run(&detached, &["REPLICAOF NO ONE", "SET detached 1"])?;
    run(&primary, &["MSET a 1 b 2"])?;
    Ok((primary, detached))
}

fn schedule_one_backup(server: &Server) -> Result<()> {
    run(server, &["CONFIG SET backup-interval 2000000000"])?;
    wait_for_reply(server, "INFO persistence", "backup_last_status:ok")
}

#[test]
fn the_schedule_is_not_satisfied_by_the_backup_of_a_rival() -> Result<()> {
    let (_dir, path) = directory()?;
    let (primary, detached) = primary_and_detached_replica(&path, "7")?;
    schedule_one_backup(&detached)?;
    schedule_one_backup(&primary)?;
    assert_eq!(
        (backups_with(&path, 1)?.len(), backups_with(&path, 2)?.len()),
        (1, 1)
    );
    Ok(())
}

#[test]
fn a_restart_does_not_repeat_a_scheduled_backup() -> Result<()> {
    let (_dir, path) = directory()?;
    for _ in 0..3 {
        let server = start(&[("backup-destination", &path)])?;
        schedule_one_backup(&server)?;
        server.kill()?;
    }
    assert_eq!(count_backups(&path)?, 1);
    Ok(())
}

#[test]
fn retention_leaves_the_backups_of_a_rival_until_it_has_long_stopped() -> Result<()> {
    let (dir, path) = directory()?;
    let (primary, detached) = primary_and_detached_replica(&path, "2")?;
    let burst = |server: &Server| (0..4).try_for_each(|_| back_up(server).map(drop));
    back_up(&primary)?;
    let newest = back_up(&primary)?;
    burst(&detached)?;
    assert!(dir.path().join(newest).exists(), "the primary may still run");
    let handover_end = now()? + 2.1;
    wait_until("this is no failover", || Ok(now()? > handover_end))?;
    back_up(&primary)?;
    back_up(&primary)?;
    let kept = backups_with(&path, 2)?;
    burst(&detached)?;
    assert_eq!(backups_with(&path, 2)?, kept);
    assert!(
        backups_with(&path, 1)?.len() <= 4,
        "two, and the first of each day"
    );

    detached.kill()?;
    let detached = start(&[("backup-destination", &path), ("backup-keep", "2")])?;
    run(&detached, &["SET detached 1"])?;
    burst(&detached)?;
    assert_eq!(
        backups_with(&path, 2)?,
        kept,
        "a restart does not end the rivalry"
    );

    for name in &kept {
        let file = dir.path().join(name).join("manifest.json");
        let mut manifest: serde_json::Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        manifest["time"] = 1.into();
        manifest["origin"]["history"]["start_ms"] = 0.into();
        manifest["origin"]["history"]["end_ms"] = 1000.into();
        std::fs::write(file, manifest.to_string())?;
    }
    burst(&detached)?;
    assert!(backups_with(&path, 2)?.len() < kept.len());
    Ok(())
}

/// Fails over, and restarts the old primary from its outdated files for a moment. Returns the new primary, and a time at
/// which both were primaries.
fn fail_over_and_restart(path: &str, persistence: (&str, &str)) -> Result<(Server, String)> {
    let data = tempfile::tempdir()?;
    let options = archiving(path)
        .dir(data.path())
        .directive(persistence.0, persistence.1);
    let old = start_archiving(&options)?;
    let new = start_replica(&old, archiving(path))?;
    run(&old, &["MSET kept 1 deleted 1", "SAVE"])?;
    wait_for_reply(&new, "DBSIZE", ":2")?;
    archived(&[&old])?;
    old.kill()?;
    run(&new, &["REPLICAOF NO ONE", "DEL deleted", "MSET a 1 b 2"])?;
    wait_for_log_status(&new, "ok")?;
    let old = start_archiving(&options)?;
    let time = restorable_time(&[&old, &new])?;
    old.kill()?;
    archived(&[&new])?;
    Ok((new, time))
}

#[test]
fn the_backup_of_a_restarted_old_primary_is_not_restored_silently() -> Result<()> {
    let (_dir, path) = directory()?;
    let ((new, time), target) = (fail_over_and_restart(&path, ("appendonly", "yes"))?, start(&[])?);
    let error = restore_error(&path, &target, &[])?;
    assert_has(&error, "another server was a primary");
    assert_has(&error, &history(&new)?[..16]);
    assert_has(&restore_error(&path, &target, &["--until", &time])?, "--history");
    assert_restores(&path, &["--until", &time, "--history", &history(&new)?], &new)
}

#[test]
fn an_automatic_backup_after_an_empty_restart_is_not_restored_silently() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start_archiving(&archiving(&path))?;
    run(&source, &["MSET a 1 b 2 c 3"])?;
    let complete = back_up(&source)?;
    source.kill()?;
    let (source, target) = (start(&[("backup-destination", &path)])?, start(&[])?);
    run(&source, &["SET heartbeat 1", "CONFIG SET backup-log-interval 1"])?;
    wait_for_log_status(&source, "ok")?;
    let error = restore_error(&path, &target, &[])?;
    assert_has(&error, &format!("--name {complete} (keys: 3"));
    assert_has(&error, "(keys: 1");
    back_up(&source)?;
    assert_restores(&path, &[], &source)
}

#[test]
fn a_failover_needs_no_choice() -> Result<()> {
    let (_dir, path) = directory()?;
    let old = start_archiving(&archiving(&path))?;
    let new = start_replica(&old, archiving(&path))?;
    run(&old, &["SET a 1", "HF.BACKUP START WAIT", "FAILOVER"])?;
    wait_for_log_status(&new, "ok")?;
    run(&new, &["SET b 1", "HF.BACKUP START WAIT"])?;
    let time = restorable_time(&[&new])?;
    assert_restores(&path, &[], &new)?;
    assert_restores(&path, &["--until", &time], &new)
}

#[test]
fn the_list_follows_the_new_primary_past_a_restarted_old_one() -> Result<()> {
    for (persistence, stale_backups) in [(("appendonly", "yes"), 1), (("save", "3600 1"), 0)] {
        let (_dir, path) = directory()?;
        let (new, _) = fail_over_and_restart(&path, persistence)?;
        archived(&[&new])?;
        let list = backup_tool(&["list", &path])?;
        let rows = list.as_array().context("a list")?;
        assert!(rows.iter().all(|row| row["log"]["gap"] == false), "{list:#}");
        let id = history(&new)?;
        let flagged = rows.iter().filter(|row| row["rivals"][0] == id[..16]);
        assert_eq!(flagged.count(), stale_backups, "{list:#}");
        let last = rows.iter().filter_map(|row| row["log"]["until"].as_str()).max();
        assert_restores(&path, &["--until", last.context("a time")?], &new)?;
    }
    Ok(())
}
