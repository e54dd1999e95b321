//! The log archive of a single server, `holdfast restore --until` and `--match`, and `holdfast backup`.

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::page::{self, Page};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use super::support::*;

pub(super) fn archiving(path: &str) -> Options {
    Options::new()
        .directive("backup-destination", path)
        .directive("backup-log-interval", "1")
}

pub(super) fn start_archiving(options: &Options) -> Result<Server> {
    let server = Server::start(Role::Subject, options)?;
    wait_for_log_status(&server, "ok")?;
    Ok(server)
}

#[test]
fn the_guide_works() -> Result<()> {
    let (_dir, path) = directory()?;
    let (source, target) = (start_archiving(&archiving(&path))?, start(&[])?);
    run(&source, &["MSET user:1 a user:2 b order:1 c"])?;
    archived(&[&source])?;
    run(&source, &["FLUSHALL"])?;
    archived(&[&source])?;
    let time = find(&path, &[])?;
    let adapt = |word: &str| match word {
        "6379" => source.address().port().to_string(),
        "6380" => target.address().port().to_string(),
        "holdfast" => source.binary().path().display().to_string(),
        "TIME" => time.clone(),
        _ => word.replace("/var/backups/holdfast", &path),
    };
    let lines = Page::new(include_str!("../../../../docs/operations/undo.md")).into_lines();
    page::run(&lines, target.dir(), |line| {
        line.split(' ').map(adapt).collect::<Vec<_>>().join(" ")
    })?;
    assert_eq!(reply(&source, "DBSIZE")?, ":2");
    Ok(())
}

#[test]
fn an_encrypted_archive_restores_keys_expiry_times_and_definitions() -> Result<()> {
    let (_dir, path) = directory()?;
    let key_file = format!("{path}/keys");
    std::fs::write(&key_file, format!("one {}\n", "ab".repeat(32)))?;
    let key = ["--key-file", &key_file];
    let source = start_archiving(&archiving(&path).directive("encryption-key-file", &key_file))?;
    // The first expiry times have passed when the log is replayed.
    run(
        &source,
        &[
            "MULTI",
            "SET kept 1 PX 100",
            "INCR kept",
            "PERSIST kept",
            "HSET doc:1 text hello",
            "HPEXPIRE doc:1 100 FIELDS 1 text",
            "HPERSIST doc:1 FIELDS 1 text",
            "SET later 1",
            "PEXPIRE later 100",
            "EXPIRE later 9000",
            "EXEC",
            LIBRARY,
            INDEX,
            "SELECT 3",
            "SADD set a b c",
            "SPOP set",
            "XADD stream * a 1",
            "JSON.SET json $ [1]",
            "SWAPDB 3 4",
        ],
    )?;
    let expected = digest(&source)?;
    archived(&[&source])?;
    run(
        &source,
        &["SET kept wrong", "FUNCTION FLUSH", "FT.DROPINDEX index DD"],
    )?;
    archived(&[&source])?;
    let time = find(&path, &[&key[..], &["--changes-of", "kept"]].concat())?;
    let target = start(&[])?;
    assert_has(
        &restore_error(&path, &target, &["--until", &time])?,
        "encrypted or damaged",
    );
    restore(&path, &target, &[key, ["--until", &time]].concat())?;
    assert_eq!(digest(&target)?, expected);
    assert_eq!(
        reply(&target, "PEXPIRETIME later")?,
        reply(&source, "PEXPIRETIME later")?
    );
    assert_eq!(reply(&target, "FCALL f 0")?, ":7");
    assert_has(&reply(&target, "FT.SEARCH index hello")?, "doc:1");
    Ok(())
}

#[test]
fn matching_keys_are_put_back_into_a_running_server() -> Result<()> {
    let (_dir, path) = directory()?;
    let server = start(&[("backup-destination", &path)])?;
    run(
        &server,
        &["MSET a:1 old a:2 old b old", "SELECT 1", "SET a:3 old"],
    )?;
    let job = backup_tool(&["start", "--port", &server.address().port().to_string()])?;
    assert_eq!(backup_tool(&["list", &path])?[0]["name"], job["name"]);
    assert_eq!(job["keys_done"], 4);
    run(&server, &["FLUSHALL", "MSET a:1 new b new"])?;
    restore(&path, &server, &["--match", "a:*", "--db", "0"])?;
    assert_eq!(reply(&server, "MGET a:1 a:2 b")?, r#"*3   "new"   "old"   "new""#);
    assert!(!reply(&server, "INFO keyspace")?.contains("db1"));
    restore(&path, &server, &["--match", "a:*", "--replace"])?;
    assert_eq!(reply(&server, "MGET a:1 a:2 b")?, r#"*3   "old"   "old"   "new""#);
    assert_has(&reply(&server, "INFO keyspace")?, "db1");
    assert!(
        !reply(&server, "INFO commandstats")?.contains("function"),
        "the marker would block clients"
    );
    assert_has(
        &restore_error(&path, &server, &["--match", "c"])?,
        "no key matches",
    );
    assert_has(
        &restore_error(&path, &server, &["--until", "2030-01-01 10:00"])?,
        "with its zone",
    );
    assert_has(
        &restore_error(&path, &server, &["--until", "4000000000"])?,
        "backup-log-interval",
    );
    Ok(())
}

#[test]
fn only_a_crash_needs_a_new_backup() -> Result<()> {
    for (directive, value) in [("save", "3600 1"), ("appendonly", "yes")] {
        let ((_dir, path), data) = (directory()?, tempfile::tempdir()?);
        let options = archiving(&path).dir(data.path()).directive(directive, value);
        let mut source = start_archiving(&options)?;
        for command in ["INCR count", "PING", "INCR count"] {
            run(&source, &[command])?;
            source.terminate()?;
            source = start_archiving(&options)?;
        }
        assert_eq!(count_backups(&path)?, 1);
        run(&source, &["INCR count"])?;
        let before_crash = restorable_time(&[&source])?;
        source.kill()?;
        let in_gap = (now()? + 0.002).to_string();
        let source = start_archiving(&options)?;
        run(&source, &["INCRBY count 10"])?;
        let after_crash = restorable_time(&[&source])?;
        assert_has(
            &restore_error(&path, &start(&[])?, &["--until", &in_gap])?,
            "has a gap from",
        );
        assert_has(&backup_tool(&["list", &path])?.to_string(), r#""gap":true"#);
        let changes = backup_tool(&["find", &path, "--changes-of", "count"])?["changes"].take();
        // With a snapshot, the crash abandons the third INCR, but the history continues without a new backup.
        let counts = (count_backups(&path)?, changes.as_array().map_or(0, Vec::len));
        assert_eq!(counts, if directive == "save" { (1, 4) } else { (2, 1) });
        assert_eq!(reply(&restored(&path, &before_crash)?, "GET count")?, "\"3\"");
        assert_eq!(digest(&restored(&path, &after_crash)?)?, digest(&source)?);
    }
    Ok(())
}

#[test]
fn a_dead_store_leaves_a_gap_that_a_backup_ends() -> Result<()> {
    let (_dir, root) = directory()?;
    let (path, away) = (format!("{root}/store"), format!("{root}/away"));
    std::fs::create_dir(&path)?;
    let source = start_archiving(&archiving(&path).directive("reserve-shares", "log 1mb"))?;
    std::fs::rename(&path, &away)?;
    wait_for_log_status(&source, "err")?;
    let (client, value) = (&mut source.connect()?, "x".repeat(300_000));
    for _ in 0..30 {
        client.call(&["SET", "large", &value])?;
    }
    wait_until("the log is dropped", || {
        Ok(info(&source, "backup_log_gap")? == "1"
            && ask::number(client, "memory", "mem_clients_slaves")? < 2 << 20)
    })?;
    assert_has(&source.log(), "The log archive has a gap");
    let in_gap = now()?.to_string();
    std::fs::rename(&away, &path)?;
    wait_for_log_status(&source, "ok")?;
    run(&source, &["SET after 1"])?;
    let (after, target) = (restorable_time(&[&source])?, start(&[])?);
    assert_eq!(backup_tool(&["list", &path])?[1]["log"]["gap"], true);
    assert_has(
        &restore_error(&path, &target, &["--until", &in_gap])?,
        "has a gap from",
    );
    assert_has(
        &restore_error(&path, &target, &["--until", "4000000000"])?,
        "ends at",
    );
    restore(&path, &target, &["--until", &after])?;
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn only_regular_backups_delete_old_backups_and_their_log() -> Result<()> {
    let (dir, path) = directory()?;
    let options = archiving(&path).directive("backup-keep", "2");
    let source = start(&[("backup-destination", &path)])?;
    run(&source, &["SET key 1"])?;
    let mut logs = Vec::new();
    for (day, time) in [("20200101", 1_577_836_800), ("20200102", 1_577_923_200)] {
        let folder = dir.path().join(format!("{day}-000000.000-0000"));
        std::fs::rename(dir.path().join(back_up(&source)?), &folder)?;
        let (file, log) = (
            folder.join("manifest.json"),
            dir.path().join(format!("log-{day}-05")),
        );
        let mut manifest: serde_json::Value = serde_json::from_slice(&std::fs::read(&file)?)?;
        manifest["time"] = time.into();
        std::fs::write(file, manifest.to_string())?;
        std::fs::create_dir(&log)?;
        std::fs::write(log.join("segment.log"), "")?;
        logs.push(log);
    }
    start_archiving(&options)?.kill()?;
    start_archiving(&options)?.kill()?;
    let source = start_archiving(&options)?;
    assert_eq!(count_backups(&path)?, 5);
    run(&source, &["SET key 1"])?;
    // A damaged manifest of an obsolete backup must not keep the log.
    let damaged = dir.path().join("20191231-000000.000-0000");
    std::fs::create_dir(&damaged)?;
    std::fs::write(damaged.join("manifest.json"), "{")?;
    back_up(&source)?;
    std::fs::remove_dir_all(damaged)?;
    assert_eq!(
        (count_backups(&path)?, logs[0].exists(), logs[1].exists()),
        (5, false, true)
    );
    Ok(())
}

#[test]
fn empty_backups_do_not_delete_the_only_backup_with_keys() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    run(&source, &["MSET a 1 b 2", "CONFIG SET backup-log-interval 1"])?;
    wait_for_log_status(&source, "ok")?;
    archived(&[&source])?;
    source.kill()?;
    let source = start_archiving(&archiving(&path).directive("backup-keep", "2"))?;
    back_up(&source)?;
    back_up(&source)?;
    restore(&path, &source, &[])?;
    assert_eq!(reply(&source, "DBSIZE")?, ":2");
    Ok(())
}

#[test]
fn a_detached_replica_does_not_take_over_the_archive() -> Result<()> {
    let (_dir, path) = directory()?;
    let primary = start_archiving(&archiving(&path).directive("repl-diskless-sync-delay", "0"))?;
    let replica = start(&[("backup-destination", &path)])?;
    run(
        &replica,
        &[&format!("REPLICAOF 127.0.0.1 {}", primary.address().port())],
    )?;
    super::cluster::wait_for_reply(&replica, "INFO replication", "master_link_status:up")?;
    run(&replica, &["CONFIG SET backup-log-interval 1"])?;
    wait_until("the replica records", || {
        Ok(info(&replica, "backup_log_buffer_bytes")? != "0")
    })?;
    archived(&[&primary])?;
    run(&replica, &["REPLICAOF NO ONE"])?;
    archived(&[&replica])?;
    run(&primary, &["SET a 1"])?;
    let (time, target) = (restorable_time(&[&primary, &replica])?, start(&[])?);
    replica.kill()?;
    let first = backup_tool(&["list", &path])?
        .as_array()
        .and_then(|all| all.last().cloned())
        .unwrap();
    let until = ["--until", &time, "--name", first["name"].as_str().unwrap()];
    assert_has(&restore_error(&path, &target, &until)?, "--history");
    let id = ask::info(&mut primary.connect()?, "replication", "master_replid")?;
    restore(&path, &target, &[&until[..], &["--history", &id]].concat())?;
    assert_eq!(reply(&target, "DBSIZE")?, ":1");
    archived(&[&primary])?;
    run(&primary, &["SET b 1"])?;
    assert_eq!(
        reply(&restored(&path, &restorable_time(&[&primary])?)?, "DBSIZE")?,
        ":2"
    );
    Ok(())
}

#[test]
fn a_tool_with_keys_refuses_unencrypted_files() -> Result<()> {
    let (_dir, path) = directory()?;
    let key_file = format!("{path}/keys");
    std::fs::write(&key_file, format!("one {}\n", "ab".repeat(32)))?;
    let (source, target) = (start_archiving(&archiving(&path))?, start(&[])?);
    run(&source, &["SET a 1"])?;
    back_up(&source)?;
    run(&source, &["FLUSHALL"])?;
    archived(&[&source])?;
    let (strict, lenient) = (
        ["--key-file", &key_file],
        ["--key-file", &key_file, "--allow-unencrypted"],
    );
    for outcome in [restore(&path, &target, &strict), find(&path, &strict).map(drop)] {
        assert!(format!("{outcome:?}").contains("may be forged"), "{outcome:?}");
    }
    find(&path, &lenient)?;
    restore(&path, &target, &lenient)
}

#[test]
fn a_change_is_found_in_the_database_that_it_changes() -> Result<()> {
    let (_dir, path) = directory()?;
    let source = start_archiving(&archiving(&path))?;
    run(&source, &["SET k 1", "COPY k k DB 1"])?;
    archived(&[&source])?;
    for (db, command) in [("0", "set"), ("1", "copy")] {
        let changes = backup_tool(&["find", &path, "--changes-of", "k", "--db", db])?["changes"].take();
        assert_eq!(changes.as_array().map(Vec::len), Some(1), "{changes}");
        assert_has(&changes.to_string().to_lowercase(), command);
    }
    Ok(())
}

#[test]
fn a_promoted_replica_leaves_standby_at_once() -> Result<()> {
    let (_dir, destination) = directory()?;
    let primary = start(&[])?;
    let replica = start(&[
        ("backup-destination", &destination),
        ("backup-log-interval", "1"),
        ("hz", "1"),
    ])?;
    run(
        &replica,
        &[&format!("REPLICAOF 127.0.0.1 {}", primary.address().port())],
    )?;
    wait_for_log_status(&replica, "standby")?;
    run(&replica, &["REPLICAOF NO ONE"])?;
    assert_ne!(info(&replica, "backup_log_status")?, "standby");
    Ok(())
}

#[test]
fn a_replaced_primary_that_still_archives_hides_no_writes() -> Result<()> {
    let (_dir, path) = directory()?;
    let old = start_archiving(&archiving(&path).directive("repl-ping-replica-period", "3600"))?;
    let new = Server::start(
        Role::Subject,
        &archiving(&path).directive("replicaof", &format!("127.0.0.1 {}", old.address().port())),
    )?;
    super::cluster::wait_for_reply(&new, "INFO replication", "master_link_status:up")?;
    run(&old, &["SET before 1"])?;
    super::cluster::wait_for_reply(&new, "DBSIZE", ":1")?;
    archived(&[&old])?;
    run(&new, &["REPLICAOF NO ONE", "SET after 1"])?;
    archived(&[&old, &new])?;
    wait_for_log_status(&new, "ok")?;
    assert_eq!(count_backups(&path)?, 1, "{}", new.log());
    let before_backup = restorable_time(&[&old, &new])?;
    back_up(&old)?;
    for time in [before_backup, restorable_time(&[&old, &new])?] {
        assert_has(
            &restore_error(&path, &start(&[])?, &["--until", &time])?,
            "--history",
        );
        for (primary, keys) in [(&old, ":1"), (&new, ":2")] {
            let (id, target) = (
                ask::info(&mut primary.connect()?, "replication", "master_replid")?,
                start(&[])?,
            );
            restore(&path, &target, &["--until", &time, "--history", &id])?;
            assert_eq!(reply(&target, "DBSIZE")?, keys);
        }
    }
    Ok(())
}
