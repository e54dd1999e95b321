//! Tests restoring a backup into a standalone server.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Result;
use holdfast_tests::ports::free_port;
use holdfast_tests::wait::wait_until;
use holdfast_tests::{ask, datasets};

use super::support::*;

#[test]
fn a_backup_is_compressed_before_it_is_encrypted() -> Result<()> {
    let ((dir, path), (_keys_dir, keys)) = (directory()?, directory()?);
    let keys = format!("{keys}/keys");
    fs::write(&keys, format!("one {}\n", "ab".repeat(32)))?;
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o600))?;
    let source = start(&[
        ("backup-destination", &path),
        ("encryption-key-file", &keys),
        ("rdbcompression", "zstd"),
    ])?;
    // LZF would leave these values of 20 bytes as they are.
    run(&source, &["DEBUG POPULATE 5000 key 20", "DEBUG RELOAD"])?;
    let mut files = entries(dir.path().join(back_up(&source)?))?;
    files.push(source.dir().join("dump.rdb"));
    for file in files {
        let bytes = fs::read(file)?;
        assert!(bytes.len() < 50_000 && !bytes.starts_with(b"VCS"));
    }
    let target = start(&[])?;
    restore(&path, &target, &["--key-file", &keys])?;
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn every_kind_of_data_is_restored() -> Result<()> {
    let (_dir, path) = directory()?;
    let (source, target) = (start(&[("backup-destination", &path)])?, start(&[])?);
    datasets::fill(&mut source.connect()?)?;
    run(
        &source,
        &[
            "FUNCTION FLUSH",
            "ARSET an-array 1000 x",
            "VADD a-vector-set VALUES 2 1 0 a",
            "SET with-ttl v EX 9000",
            "HSETEX field-ttl EX 9000 FIELDS 1 f v",
            "FT.CREATE an-index PREFIX 1 field- SCHEMA f TAG",
            "FT.ALIASADD an-alias an-index",
        ],
    )?;
    datasets::load_library(&mut source.connect()?)?;
    back_up(&source)?;
    restore(&path, &target, &[])?;
    for line in [
        "DEBUG DIGEST",
        "FUNCTION DUMP",
        "ARGET an-array 1000",
        "VSIM a-vector-set ELE a",
        "FT.SEARCH an-alias @f:{v}",
        "PEXPIRETIME with-ttl",
        "HPEXPIRETIME field-ttl FIELDS 1 f",
    ] {
        assert_eq!(reply(&target, line)?, reply(&source, line)?, "{line}");
    }
    assert_has(&restore_error(&path, &target, &[])?, "not empty");
    Ok(())
}

#[test]
fn values_above_the_protocol_limit_are_split_or_reported() -> Result<()> {
    let (_dir, path) = directory()?;
    let (source, target) = (
        start(&[("backup-destination", &path)])?,
        start(&[("proto-max-bulk-len", "1mb")])?,
    );
    let fill = "EVAL \"for i = 1, 300 do local v = i .. string.rep('x', 4000) redis.call('RPUSH', 'l', v) \
        redis.call('SADD', 's', v) redis.call('HSET', 'h', i, v) redis.call('ZADD', 'z', i, v) end\" 4 l s h z";
    run(&source, &[fill, "EXPIRE l 9000", "HF.BACKUP START WAIT"])?;
    restore(&path, &target, &[])?;
    assert_eq!(digest(&target)?, digest(&source)?);

    run(&source, &["SETRANGE string 1100000 x", "HF.BACKUP START WAIT"])?;
    run(&target, &["FLUSHALL"])?;
    assert_has(&restore_error(&path, &target, &[])?, "proto-max-bulk-len");
    run(
        &target,
        &[
            "CONFIG SET proto-max-bulk-len 1150000",
            "HF.BACKUP ACCESS",
            "RPUSH l partial",
        ],
    )?;
    restore(&path, &target, &[])?;
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn an_interrupted_restore_stays_marked_until_it_is_repeated() -> Result<()> {
    let ((_dir, path), (_data, data)) = (directory()?, directory()?);
    let source = start(&[("backup-destination", &path)])?;
    run(&source, &["DEBUG POPULATE 2000 key 4000"])?;
    let older = back_up(&source)?;
    back_up(&source)?;
    let directives = [("backup-destination", &*path), ("dir", &data), ("save", "3600 1")];
    let target = start(&directives)?;
    let limit = ask::number(&mut target.connect()?, "memory", "used_memory")? + 4_000_000;
    for (policy, reason) in [("noeviction", "OOM"), ("allkeys-random", "evicted")] {
        run(
            &target,
            &[&format!("CONFIG SET maxmemory {limit} maxmemory-policy {policy}")],
        )?;
        assert_has(&restore_error(&path, &target, &[])?, reason);
    }
    target.terminate()?;

    let target = start(&directives)?;
    assert_eq!(info(&target, "restore_incomplete")?, "1");
    assert_has(&reply(&target, "GET key:1")?, INCOMPLETE);
    assert_has(&reply(&target, "HF.BACKUP START WAIT")?, "incomplete");
    assert_has(
        &restore_error(&path, &target, &["--name", &older])?,
        "another backup",
    );
    restore(&path, &target, &[])?;
    target.kill()?;

    let target = start(&directives)?;
    assert_eq!(info(&target, "restore_incomplete")?, "0");
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn an_incomplete_restore_refuses_ordinary_clients() -> Result<()> {
    let (_dir, data) = directory()?;
    let directives = [
        ("dir", &*data),
        ("appendonly", "yes"),
        ("repl-diskless-sync-delay", "0"),
    ];
    let target = start(&directives)?;
    let (mut blocked, mut transaction) = (target.connect()?, target.connect()?);
    blocked.send(&["BLPOP", "list", "0"])?;
    wait_until("the client blocks", || {
        Ok(ask::number(&mut transaction, "clients", "blocked_clients")? == 1)
    })?;
    transaction.command("MULTI")?;
    transaction.command("DEL list")?;
    assert_has(&reply(&target, SET_MARKER)?, "is reserved");
    run(&target, &["HF.BACKUP ACCESS", SET_MARKER, "RPUSH list a"])?;
    assert_has(&ask::text(&mut transaction, "EXEC")?, INCOMPLETE);
    for line in ["GET k", "SET k v", "SCAN 0", "EVAL return(1) 0", "FCALL f 0"] {
        assert_has(&reply(&target, line)?, INCOMPLETE);
    }
    for line in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"] {
        assert_has(&reply(&target, line)?, INCOMPLETE);
    }
    assert_eq!(reply(&target, "DBSIZE")?, ":1", "no client consumed the list");
    run(&target, &["ACL SETUSER app on nopass ~* +@all -@admin"])?;
    let mut client = target.connect()?;
    for (line, expected) in [
        ("HF.BACKUP ACCESS", "OK"),
        ("LLEN list", ":1"),
        ("RESET", "RESET"),
        ("AUTH app x", "OK"),
        ("HF.BACKUP ACCESS", "NOPERM"),
        ("LLEN list", INCOMPLETE),
        ("FUNCTION DELETE holdfast_restore_incomplete", INCOMPLETE),
        ("FUNCTION FLUSH", INCOMPLETE),
    ] {
        assert_has(&ask::text(&mut client, line)?, expected);
    }
    target.terminate()?;

    let (target, replica) = (start(&directives)?, start(&[])?);
    run(
        &replica,
        &[&format!("REPLICAOF 127.0.0.1 {}", target.address().port())],
    )?;
    for server in [&target, &replica] {
        wait_until("the list is loaded", || Ok(reply(server, "DBSIZE")? == ":1"))?;
        assert_has(&reply(server, "LLEN list")?, INCOMPLETE);
    }
    run(
        &target,
        &[
            "PING",
            "FUNCTION LIST",
            "HF.BACKUP ACCESS",
            "FLUSHALL",
            "FUNCTION FLUSH",
        ],
    )?;
    run(&target, &["GET k"])?;
    wait_until("the replica serves", || Ok(reply(&replica, "LLEN list")? == ":0"))
}

#[test]
fn an_encrypted_backup_is_restored_over_tls_with_a_login() -> Result<()> {
    let ((dir, path), (_secrets, secrets)) = (directory()?, directory()?);
    let ((cert, key), port) = (certificate(&secrets)?, free_port()?.to_string());
    let target = start(&[
        ("tls-port", &port),
        ("tls-cert-file", &cert),
        ("tls-key-file", &key),
        ("tls-ca-cert-file", &cert),
    ])?;
    run(
        &target,
        &[
            "ACL SETUSER operator on >password ~* +@all",
            "ACL SETUSER default -restore",
        ],
    )?;
    let (keys, password) = (format!("{secrets}/keys"), format!("{secrets}/password"));
    fs::write(
        &keys,
        Command::new(target.binary().path())
            .arg("generate-key")
            .output()?
            .stdout,
    )?;
    fs::write(&password, "password\n")?;

    let source = start(&[("backup-destination", &path), ("encryption-key-file", &keys)])?;
    run(&source, &["SET key confidential"])?;
    for file in entries(dir.path().join(back_up(&source)?))? {
        assert!(!String::from_utf8_lossy(&fs::read(file)?).contains("confidential"));
    }
    let mut options = vec!["--port", &port, "--tls", "--cert", &cert, "--key", &key];
    options.extend(["--user", "operator", "--password-file", &password]);
    assert_has(&restore_error(&path, &target, &options)?, "certificate");
    options.extend(["--cacert", &cert]);
    assert_has(&restore_error(&path, &target, &options)?, "encrypted");
    options.extend(["--key-file", &keys, "--sni", "another-name"]);
    assert_has(&restore_error(&path, &target, &options)?, "another-name");
    options.push("--any-server-name");
    restore(&path, &target, &options)?;
    assert_eq!(digest(&target)?, digest(&source)?);
    Ok(())
}

#[test]
fn a_stream_that_exceeds_one_command_is_restored_with_its_groups() -> Result<()> {
    let (_directory, path) = directory()?;
    let source = start(&[("backup-destination", &path)])?;
    let adds: Vec<_> = (1..=30)
        .map(|id| format!("XADD stream {id} f {}", "v".repeat(50_000)))
        .collect();
    run(&source, &adds.iter().map(String::as_str).collect::<Vec<_>>())?;
    run(
        &source,
        &[
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group one COUNT 2 STREAMS stream >",
            "XDEL stream 30",
        ],
    )?;
    back_up(&source)?;
    let target = start(&[("proto-max-bulk-len", "1mb")])?;
    restore(&path, &target, &[])?;
    for line in [
        "DEBUG DIGEST",
        "XINFO GROUPS stream",
        "XPENDING stream group",
        "XADD stream 30 f v",
    ] {
        assert_eq!(reply(&target, line)?, reply(&source, line)?);
    }
    Ok(())
}
