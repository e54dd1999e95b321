//! Append-only file tests: compatibility with Redis in both directions, crash recovery, reply timing, enabling and
//! disabling, rewrites, and a full disk.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{persistence, text};
use holdfast_tests::client::Client;
use holdfast_tests::datasets;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Binary, Options, Role, Server, copy_folder, tool};
use holdfast_tests::wait::wait_until;
use tempfile::TempDir;

fn rewritten(client: &mut Client) -> Result<()> {
    wait_until("the rewrite ends", || {
        Ok(persistence(client, "aof_rewrite_in_progress")? == "0"
            && persistence(client, "aof_rewrite_scheduled")? == "0")
    })?;
    ensure!(persistence(client, "aof_last_bgrewrite_status")? == "ok");
    Ok(())
}

fn options(dir: &Path) -> Options {
    Options::new().dir(dir).directive("appendonly", "yes")
}

fn start(role: Role, dir: &Path) -> Result<Server> {
    Server::start(role, &options(dir))
}

/// Lists the files in the AOF directory, excluding lock files.
fn files(dir: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir.join("appendonlydir"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.ends_with(".lock") {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

fn increments(dir: &Path) -> Result<Vec<PathBuf>> {
    let names = files(dir)?.into_iter().filter(|name| name.ends_with(".incr.aof"));
    Ok(names.map(|name| dir.join("appendonlydir").join(name)).collect())
}

/// Writes data that covers every type, functions, transactions, scripts and several databases.
fn fill(client: &mut Client) -> Result<()> {
    datasets::fill(client)?;
    datasets::load_library(client)?;
    for line in [
        "PEXPIREAT int 9999999999999",
        "SELECT 7",
        "SET elsewhere 1 PXAT 9999999999998",
        "RPUSH list a b c d e",
        "SPOP nosuch",
        "LPOP list 2",
        "MULTI",
        "INCR counter",
        "SELECT 2",
        "SADD s 1 2 3 4 5 6 7 8",
        "SPOP s 3",
        "EXEC",
        "EVAL redis.call('incr',KEYS[1])redis.call('select',5)redis.call('set',KEYS[2],'x') 2 n m",
        "SET gone 1",
        "DEL gone",
        "MOVE n 3",
        "SELECT 0",
        "SET last 1 EX 1000",
    ] {
        let reply = client.command(line)?;
        ensure!(!reply.is_error(), "{line}: {reply:?}");
    }
    Ok(())
}

fn same_after(role: Role, dir: &Path, digest: &str) -> Result<()> {
    let server = start(role, dir)?;
    let mut client = server.connect()?;
    assert_eq!(
        text(&mut client, "DEBUG DIGEST")?,
        digest,
        "{role:?}: {:?}",
        files(dir)?
    );
    assert_eq!(text(&mut client, "FCALL f 0")?, ":42");
    assert_eq!(text(&mut client, "PEXPIRETIME int")?, ":9999999999999");
    server.terminate()
}

fn check_aof(dir: &Path) -> Result<()> {
    let manifest = dir.join("appendonlydir/appendonly.aof.manifest");
    let output = Command::new(tool("redis-check-aof", "apt-get install redis-tools")?)
        .arg(manifest)
        .output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-check-aof"]
fn directories_are_read_by_both() -> Result<()> {
    for (writer, preamble) in [
        (Role::Subject, "yes"),
        (Role::Subject, "no"),
        (Role::Oracle, "yes"),
        (Role::Oracle, "no"),
    ] {
        let dir = TempDir::new()?;
        let server = Server::start(
            writer,
            &options(dir.path())
                .directive("aof-use-rdb-preamble", preamble)
                .directive("aof-timestamp-enabled", "yes"),
        )?;
        let mut client = server.connect()?;
        fill(&mut client)?;
        let before = text(&mut client, "DEBUG DIGEST")?;
        server.terminate()?;
        check_aof(dir.path())?;
        same_after(Role::Oracle, dir.path(), &before)?;
        let server = Server::start(
            writer,
            &options(dir.path()).directive("aof-use-rdb-preamble", preamble),
        )?;
        let mut client = server.connect()?;
        assert_eq!(text(&mut client, "DEBUG DIGEST")?, before, "{writer:?}");
        assert_eq!(
            text(&mut client, "BGREWRITEAOF")?,
            "+Background append only file rewriting started"
        );
        client.command("SELECT 9")?;
        client.command("RPUSH during a b c")?;
        rewritten(&mut client)?;
        client.command("RPUSH during d")?;
        let digest = text(&mut client, "DEBUG DIGEST")?;
        server.terminate()?;
        check_aof(dir.path())?;
        let suffix = if preamble == "yes" { "base.rdb" } else { "base.aof" };
        assert!(
            files(dir.path())?[0].ends_with(suffix),
            "{:?}",
            files(dir.path())?
        );
        same_after(Role::Oracle, dir.path(), &digest)?;
        same_after(Role::Subject, dir.path(), &digest)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-check-aof"]
fn acknowledged_writes_survive_a_kill() -> Result<()> {
    let dir = TempDir::new()?;
    let mut total = 0;
    for _ in 0..3 {
        let server = Server::start(
            Role::Subject,
            &options(dir.path()).directive("appendfsync", "always"),
        )?;
        let mut client = server.connect()?;
        assert_eq!(text(&mut client, "INCRBY n 0")?, format!(":{total}"));
        for _ in 0..50 {
            total += 1;
            assert_eq!(text(&mut client, "INCR n")?, format!(":{total}"));
        }
        let many: Vec<Vec<String>> = (0..500)
            .map(|i| vec!["RPUSH".into(), "l".into(), i.to_string()])
            .collect();
        for reply in client.pipeline(&many)? {
            ensure!(!reply.is_error());
        }
        assert_eq!(text(&mut client, "WAITAOF 1 0 5000")?, "*2   :1   :0");
        server.kill()?;
        // The file ends in unused preallocated space, which Redis skips.
        let last = std::fs::read(increments(dir.path())?.pop().context("an increment")?)?;
        ensure!(last.ends_with(b"###\r\n"), "no room");
        check_aof(dir.path())?;
        let copy = TempDir::new()?;
        copy_folder(dir.path(), copy.path())?;
        let server = start(Role::Oracle, copy.path())?;
        assert_eq!(text(&mut server.connect()?, "GET n")?, format!("\"{total}\""));
    }
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    assert_eq!(text(&mut client, "GET n")?, "\"150\"");
    assert_eq!(text(&mut client, "LLEN l")?, ":1500");
    assert_eq!(persistence(&mut client, "aof_enabled")?, "1");
    Ok(())
}

fn holdfast_check(dir: &Path, option: &[&str]) -> Result<(bool, String)> {
    let output = Command::new(Binary::find(Role::Subject)?.path())
        .arg("check-aof")
        .args(option)
        .arg(dir.join("appendonlydir"))
        .output()?;
    Ok((
        output.status.success(),
        String::from_utf8_lossy(&output.stdout).into_owned(),
    ))
}

/// Simulates a power loss during the last AOF write. The start and the end of that write reach the disk, but the middle
/// does not.
#[test]
#[ignore = "needs redis-check-aof"]
fn torn_group_is_truncated_but_corrupt_group_is_not() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(
        Role::Subject,
        &options(dir.path()).directive("appendfsync", "always"),
    )?;
    let mut client = server.connect()?;
    for i in 0..10 {
        client.command(&format!("SET k{i} {}", "v".repeat(2000)))?;
    }
    server.kill()?;
    let last = increments(dir.path())?.pop().context("an increment")?;
    let whole = std::fs::read(&last)?;
    let place = |key: &str| {
        let found = whole.windows(key.len()).position(|bytes| bytes == key.as_bytes());
        found.context("it is in the file")
    };
    let truncated = "Unexpected end of file reading the append only file";
    let damaged = "Bad file format reading the append only file";
    for (key, byte, error, found) in [("k9", b'#', truncated, ":9"), ("k7", b'w', damaged, ":7")] {
        let mut changed = whole.clone();
        changed[place(key)? + 1000..][..500].fill(byte);
        std::fs::write(&last, &changed)?;
        let copy = || -> Result<TempDir> {
            let copy = TempDir::new()?;
            copy_folder(dir.path(), copy.path())?;
            Ok(copy)
        };
        let strict = copy()?;
        let strict = Server::start(
            Role::Subject,
            &options(strict.path()).directive("aof-load-truncated", "no"),
        );
        let output_text = format!("{:#}", strict.err().context("it does not start")?);
        assert!(output_text.contains(error), "{output_text}");
        let lenient = copy()?;
        match start(Role::Subject, lenient.path()) {
            Ok(server) => assert_eq!(text(&mut server.connect()?, "DBSIZE")?, found),
            Err(_) => assert_eq!(error, damaged, "it is a torn end"),
        }
        let mended = copy()?;
        let (good, output_text) = holdfast_check(mended.path(), &[])?;
        assert!(
            !good && output_text.contains("Use the --fix option"),
            "{output_text}"
        );
        let (good, output_text) = holdfast_check(mended.path(), &["--fix", "--yes"])?;
        assert!(good, "{output_text}");
        check_aof(mended.path())?;
        for role in [Role::Oracle, Role::Subject] {
            let server = start(role, mended.path())?;
            assert_eq!(text(&mut server.connect()?, "DBSIZE")?, found);
        }
    }
    Ok(())
}

#[test]
fn reads_return_only_durable_data() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(
        Role::Subject,
        &options(dir.path()).directive("appendfsync", "always"),
    )?;
    let (mut writer, mut waiter) = (server.connect()?, server.connect()?);
    waiter.send(&["BLPOP", "q", "0"])?;
    wait_until("it is blocked", || {
        Ok(text(&mut writer, "INFO clients")?.contains("blocked_clients:1"))
    })?;
    assert_eq!(text(&mut writer, "RPUSH q served")?, ":1");
    assert_eq!(waiter.receive()?.lines().join(" "), "*2   \"q\"   \"served\"");
    let replies = writer.pipeline(&[vec!["SET", "a", "1"], vec!["GET", "a"], vec!["QUIT"]])?;
    assert_eq!(replies.len(), 3);
    let mut muted = server.connect()?;
    muted.send(&["CLIENT", "REPLY", "OFF"])?;
    muted.send(&["SET", "silent", "1"])?;
    muted.send(&["CLIENT", "REPLY", "ON"])?;
    assert_eq!(muted.receive()?.lines().join(" "), "+OK");
    assert_eq!(text(&mut muted, "GET silent")?, "\"1\"");
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn aof_is_toggled_at_runtime() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    let mut client = server.connect()?;
    fill(&mut client)?;
    assert_eq!(
        text(&mut client, "WAITAOF 1 0 0")?,
        "-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."
    );
    assert_eq!(text(&mut client, "CONFIG SET appendonly yes")?, "+OK");
    client.command("SET after on")?;
    assert_eq!(text(&mut client, "WAITAOF 1 0 30000")?, "*2   :1   :0");
    rewritten(&mut client)?;
    for policy in ["always", "no", "everysec", "always"] {
        assert_eq!(
            text(&mut client, &format!("CONFIG SET appendfsync {policy}"))?,
            "+OK"
        );
        assert_eq!(text(&mut client, &format!("SET policy {policy}"))?, "+OK");
        let (timeout, synced) = if policy == "no" { (100, 0) } else { (30000, 1) };
        assert_eq!(
            text(&mut client, &format!("WAITAOF 1 0 {timeout}"))?,
            format!("*2   :{synced}   :0")
        );
    }
    let digest = text(&mut client, "DEBUG DIGEST")?;
    assert_eq!(text(&mut client, "CONFIG SET appendonly no")?, "+OK");
    assert_eq!(persistence(&mut client, "aof_enabled")?, "0");
    client.command("SET lost 1")?;
    server.kill()?;
    same_after(Role::Oracle, dir.path(), &digest)?;
    same_after(Role::Subject, dir.path(), &digest)?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    let mut client = server.connect()?;
    client.command("SET fresh 1")?;
    // The old files were not loaded, so they remain only in a folder of their own.
    assert_eq!(text(&mut client, "CONFIG SET appendonly yes")?, "+OK");
    assert_eq!(text(&mut client, "WAITAOF 1 0 30000")?, "*2   :1   :0");
    rewritten(&mut client)?;
    let names = files(dir.path())?;
    assert_eq!(names.len(), 4, "{names:?}");
    assert_eq!(names[2], "appendonly.aof.lost-writes");
    server.kill()?;
    let server = start(Role::Subject, dir.path())?;
    assert_eq!(text(&mut server.connect()?, "KEYS *")?, "*1   \"fresh\"");
    Ok(())
}

#[test]
fn no_shutdown_before_the_first_base_exists() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    let mut client = server.connect()?;
    client.command("DEBUG POPULATE 3000 key 10")?;
    // With this delay, writing the AOF base file takes 30 s. SHUTDOWN waits only 5 s for the file.
    client.command("CONFIG SET rdb-key-save-delay 10000")?;
    assert_eq!(text(&mut client, "CONFIG SET appendonly yes")?, "+OK");
    assert!(text(&mut client, "SHUTDOWN NOSAVE")?.starts_with("-ERR Errors trying to SHUTDOWN"));
    client.command("CONFIG SET rdb-key-save-delay 0")?;
    rewritten(&mut client)?;
    server.terminate()?;
    let server = start(Role::Subject, dir.path())?;
    assert_eq!(text(&mut server.connect()?, "DBSIZE")?, ":3000");
    Ok(())
}

#[test]
fn the_append_only_file_wins_and_a_snapshot_alone_is_its_first_base() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    let mut client = server.connect()?;
    client.command("SET from snapshot")?;
    client.command("SAVE")?;
    server.kill()?;
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    assert_eq!(text(&mut client, "GET from")?, "\"snapshot\"");
    client.command("SET from aof")?;
    server.terminate()?;
    let server = start(Role::Subject, dir.path())?;
    assert_eq!(text(&mut server.connect()?, "GET from")?, "\"aof\"");
    server.terminate()?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    assert_eq!(text(&mut server.connect()?, "GET from")?, "\"snapshot\"");
    Ok(())
}

#[test]
#[ignore = "needs redis-check-aof"]
fn torn_tail_is_truncated_and_writing_resumes() -> Result<()> {
    let dir = TempDir::new()?;
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    client.command("SET a 1")?;
    client.command("MULTI")?;
    client.command("SET b 1")?;
    client.command("SET c 1")?;
    client.command("EXEC")?;
    server.terminate()?;
    let last = increments(dir.path())?.pop().context("an increment")?;
    let whole = std::fs::read(&last)?;
    // Truncate the file in the middle of a transaction, so that loading discards the whole transaction.
    std::fs::write(&last, &whole[..whole.len() - 20])?;
    let strict = Server::start(
        Role::Subject,
        &options(dir.path()).directive("aof-load-truncated", "no"),
    );
    let error = format!("{:#}", strict.err().context("it does not start")?);
    assert!(
        error.contains("Unexpected end of file reading the append only file"),
        "{error}"
    );
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    assert_eq!(text(&mut client, "EXISTS a b c")?, ":1");
    assert!(server.log().contains("short read while loading the AOF file"));
    client.command("SET d 1")?;
    server.terminate()?;
    check_aof(dir.path())?;
    let server = start(Role::Oracle, dir.path())?;
    assert_eq!(text(&mut server.connect()?, "EXISTS a b c d")?, ":2");
    Ok(())
}

#[test]
fn unloadable_files_are_reported_and_left_unchanged() -> Result<()> {
    let make = || -> Result<TempDir> {
        let dir = TempDir::new()?;
        let server = start(Role::Subject, dir.path())?;
        server.connect()?.command("SET a 1")?;
        server.terminate()?;
        Ok(dir)
    };
    let refused = |dir: &Path| -> Result<String> {
        let server = Server::start(Role::Subject, &options(dir));
        Ok(format!("{:#}", server.err().context("it must not start")?))
    };
    let dir = make()?;
    let last = increments(dir.path())?.pop().context("an increment")?;
    let whole = std::fs::read(&last)?;
    for (damage, words) in [
        (
            &b"rubbish\r\n"[..],
            "Bad file format reading the append only file",
        ),
        (b"*1\r\n$6\r\nNOSUCH\r\n", "Unknown command 'NOSUCH'"),
    ] {
        let damaged = [&whole, damage].concat();
        std::fs::write(&last, &damaged)?;
        let error = refused(dir.path())?;
        assert!(error.contains(words), "{error}");
        assert_eq!(std::fs::read(&last)?, damaged);
    }
    std::fs::remove_file(&last)?;
    let error = refused(dir.path())?;
    assert!(error.contains("which does not exist"), "{error}");
    let dir = make()?;
    std::fs::write(
        dir.path().join("appendonlydir/appendonly.aof.manifest"),
        "file x seq\n",
    )?;
    let error = refused(dir.path())?;
    assert!(error.contains("Invalid AOF manifest file format"), "{error}");
    let dir = make()?;
    let first = start(Role::Subject, dir.path())?;
    let error = refused(dir.path())?;
    assert!(
        error.contains("another server uses this append only file"),
        "{error}"
    );
    assert_eq!(text(&mut first.connect()?, "GET a")?, "\"1\"");
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn legacy_single_file_aof_is_adopted() -> Result<()> {
    let dir = TempDir::new()?;
    let source = start(Role::Subject, dir.path())?;
    source.connect()?.command("RPUSH l a b")?;
    source.terminate()?;
    let base = dir.path().join("appendonlydir/appendonly.aof.1.base.rdb");
    let preamble = std::fs::read(base)?;
    let tail = std::fs::read(increments(dir.path())?.pop().context("an increment")?)?;
    for preamble in [&preamble[..], b""] {
        let dir = TempDir::new()?;
        std::fs::write(dir.path().join("appendonly.aof"), [preamble, &tail].concat())?;
        let server = start(Role::Subject, dir.path())?;
        let mut client = server.connect()?;
        assert_eq!(text(&mut client, "LRANGE l 0 -1")?, "*2   \"a\"   \"b\"");
        client.command("RPUSH l c")?;
        server.terminate()?;
        let server = start(Role::Oracle, dir.path())?;
        assert_eq!(text(&mut server.connect()?, "LLEN l")?, ":3");
    }
    Ok(())
}

#[test]
fn aof_is_rewritten_on_growth_and_after_a_save() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(
        Role::Subject,
        &options(dir.path()).directive("auto-aof-rewrite-min-size", "100kb"),
    )?;
    let mut client = server.connect()?;
    let value = "x".repeat(1000);
    for _ in 0..300 {
        client.command(&format!("SET same {value}"))?;
    }
    wait_until("it is rewritten", || {
        Ok(persistence(&mut client, "aof_rewrites")? != "0")
    })?;
    // A second automatic rewrite would make the BGSAVE below fail.
    client.command("CONFIG SET auto-aof-rewrite-percentage 0")?;
    rewritten(&mut client)?;
    let size: u64 = persistence(&mut client, "aof_current_size")?.parse()?;
    ensure!(size < 350_000, "{size}");
    client.command("DEBUG POPULATE 3000 key 10")?;
    client.command("CONFIG SET rdb-key-save-delay 100")?;
    assert_eq!(text(&mut client, "BGSAVE")?, "+Background saving started");
    assert_eq!(
        text(&mut client, "BGREWRITEAOF")?,
        "+Background append only file rewriting scheduled"
    );
    assert_eq!(persistence(&mut client, "aof_rewrite_scheduled")?, "1");
    wait_until("the save is over", || {
        Ok(persistence(&mut client, "rdb_bgsave_in_progress")? == "0")
    })?;
    wait_until("it begins", || {
        Ok(persistence(&mut client, "aof_rewrite_in_progress")? == "1")
    })?;
    assert_eq!(
        text(&mut client, "BGREWRITEAOF")?,
        "-ERR Background append only file rewriting already in progress"
    );
    assert!(text(&mut client, "BGSAVE")?.starts_with("-ERR Another child process is active (AOF?)"));
    assert_eq!(
        text(&mut client, "BGSAVE SCHEDULE")?,
        "+Background saving scheduled"
    );
    client.command("CONFIG SET rdb-key-save-delay 0")?;
    rewritten(&mut client)?;
    wait_until("the save comes", || {
        Ok(persistence(&mut client, "rdb_saves")? == "2")
    })?;
    assert_eq!(files(dir.path())?.len(), 3, "{:?}", files(dir.path())?);
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn the_data_are_loaded_again_from_the_file() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let dir = TempDir::new()?;
        let server = start(role, dir.path())?;
        let mut client = server.connect()?;
        fill(&mut client)?;
        let digest = text(&mut client, "DEBUG DIGEST")?;
        for line in ["DEBUG LOADAOF", "DEBUG RELOAD", "BGREWRITEAOF"] {
            assert!(text(&mut client, line)?.starts_with('+'), "{role:?}: {line}");
            rewritten(&mut client)?;
            assert_eq!(text(&mut client, "DEBUG DIGEST")?, digest, "{role:?}: {line}");
        }
        assert_eq!(text(&mut client, "DEBUG LOADAOF")?, "+OK");
        assert_eq!(text(&mut client, "DEBUG DIGEST")?, digest);
        assert_eq!(text(&mut client, "FCALL f 0")?, ":42");
        client.command("SET more 1")?;
        server.terminate()?;
        let server = start(role, dir.path())?;
        assert_eq!(text(&mut server.connect()?, "GET more")?, "\"1\"");
    }
    Ok(())
}

#[test]
fn missing_file_does_not_replace_the_data() -> Result<()> {
    let server = Server::subject()?;
    let mut client = server.connect()?;
    client.command("SET k v")?;
    let reply = text(&mut client, "DEBUG LOADAOF")?;
    assert!(
        reply.starts_with("-ERR Error trying to load the AOF files"),
        "{reply}"
    );
    assert_eq!(text(&mut client, "GET k")?, "\"v\"");
    Ok(())
}

/// A temporary file system of limited size. Mounting it needs root.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn new(bytes: usize) -> Result<Self> {
        let dir = TempDir::new()?;
        let made = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"])
            .arg(dir.path())
            .output()?;
        ensure!(made.status.success(), "mounting needs root: {made:?}");
        Ok(Self(dir))
    }

    fn resize(&self, bytes: usize) -> Result<()> {
        let done = Command::new("mount")
            .args(["-o", &format!("remount,size={bytes}")])
            .arg(self.0.path())
            .status()?;
        ensure!(done.success());
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _unmounted = Command::new("umount").arg("-l").arg(self.0.path()).output();
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_refuses_writes_until_there_is_room() -> Result<()> {
    let disk = SmallDisk::new(512 << 10)?;
    let dir = disk.0.path();
    let server = Server::start(
        Role::Subject,
        &options(dir)
            .directive("appendfsync", "everysec")
            .directive("save", ""),
    )?;
    let mut client = server.connect()?;
    let push = format!("RPUSH l {}", "x".repeat(10_000));
    let mut writer = server.connect()?;
    let mut pushed = 0;
    // Write until the disk is full. The last write gets no reply until space is available again.
    while persistence(&mut client, "aof_last_write_status")? == "ok" {
        writer.send(&push.split(' ').collect::<Vec<_>>())?;
        pushed += 1;
        wait_until("it is written, or the disk is full", || {
            Ok(writer.receive_within(Duration::from_millis(1))?.is_some()
                || persistence(&mut client, "aof_last_write_status")? == "err")
        })?;
        ensure!(pushed < 100_000, "the disk is never full");
    }
    let refusal = text(&mut client, &push)?;
    assert!(
        refusal.starts_with("-MISCONF Errors writing to the AOF file: No space left on device"),
        "{refusal}"
    );
    assert_eq!(text(&mut client, "LLEN l")?, format!(":{pushed}"));
    disk.resize(64 << 20)?;
    wait_until("it writes again", || {
        Ok(persistence(&mut client, "aof_last_write_status")? == "ok")
    })?;
    assert_eq!(writer.receive()?, Reply::Integer(pushed));
    assert_eq!(text(&mut client, "SET back 1")?, "+OK");
    assert_eq!(text(&mut client, "WAITAOF 1 0 30000")?, "*2   :1   :0");
    server.kill()?;
    check_aof(dir)?;
    let server = start(Role::Oracle, dir)?;
    let mut client = server.connect()?;
    assert_eq!(text(&mut client, "LLEN l")?, format!(":{pushed}"));
    assert_eq!(text(&mut client, "GET back")?, "\"1\"");
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn a_rewrite_while_it_is_off_is_for_the_next_start() -> Result<()> {
    let dir = TempDir::new()?;
    let server = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    let mut client = server.connect()?;
    client.command("SET a 1")?;
    client.command("BGREWRITEAOF")?;
    rewritten(&mut client)?;
    wait_until("the base is there", || {
        Ok(persistence(&mut client, "aof_last_rewrite_time_sec")? != "-1")
    })?;
    server.kill()?;
    for role in [Role::Subject, Role::Oracle] {
        let server = start(role, dir.path())?;
        assert_eq!(text(&mut server.connect()?, "GET a")?, "\"1\"");
        server.terminate()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn growth_is_measured_from_the_base_after_a_restart() -> Result<()> {
    for role in [Role::Subject, Role::Oracle] {
        let dir = TempDir::new()?;
        let server = start(role, dir.path())?;
        let mut client = server.connect()?;
        assert_eq!(text(&mut client, "SET base 1")?, "+OK");
        client.command("BGREWRITEAOF")?;
        rewritten(&mut client)?;
        for number in 0..100 {
            client.command(&format!("SET more {number}"))?;
        }
        server.terminate()?;
        let server = start(role, dir.path())?;
        let mut client = server.connect()?;
        let size =
            |client: &mut Client, field: &str| -> Result<u64> { Ok(persistence(client, field)?.parse()?) };
        let (base, all) = (
            size(&mut client, "aof_base_size")?,
            size(&mut client, "aof_current_size")?,
        );
        assert!(base > 0 && all > base + 1000, "{role:?}: {base} of {all}");
    }
    Ok(())
}

#[test]
fn replayed_commands_are_not_in_the_statistics() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = options(dir.path()).directive("slowlog-log-slower-than", "0");
    let server = Server::start(Role::Subject, &options)?;
    text(&mut server.connect()?, "INCR count")?;
    server.terminate()?;
    let server = Server::start(Role::Subject, &options)?;
    let client = &mut server.connect()?;
    assert_eq!(client.text(&["GET", "count"])?, "1");
    for line in ["INFO commandstats", "SLOWLOG GET -1"] {
        let report = format!("{:?}", client.command(line)?).to_lowercase();
        assert!(!report.contains("incr"), "{report}");
    }
    Ok(())
}

#[test]
fn a_rewrite_that_ends_with_the_append_only_file_has_not_failed() -> Result<()> {
    let dir = TempDir::new()?;
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    for key in 0..100 {
        client.command(&format!("SET {key} 1"))?;
    }
    for line in [
        "CONFIG SET rdb-key-save-delay 1000000",
        "BGREWRITEAOF",
        "CONFIG SET appendonly no",
    ] {
        ensure!(!client.command(line)?.is_error(), "{line}");
    }
    rewritten(&mut client)
}

#[test]
fn a_cluster_node_does_not_start_without_a_database_that_a_transaction_selects() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    for command in ["MULTI", "SET k zero", "SELECT 9", "SET k nine", "EXEC"] {
        ensure!(!client.command(command)?.is_error(), "{command}");
    }
    drop(server);
    let started = Server::start(
        Role::Subject,
        &options(dir.path()).directive("cluster-enabled", "yes"),
    );
    let error = started.err().context("the server has started")?;
    ensure!(format!("{error:#}").contains("Raise `databases`"), "{error:#}");
    Ok(())
}

#[test]
fn a_server_does_not_start_without_a_database_of_its_file() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(Role::Subject, dir.path())?;
    let mut client = server.connect()?;
    for command in ["SET k zero", "SELECT 9", "SET k nine"] {
        assert_eq!(client.command(command)?, Reply::ok());
    }
    drop(server);
    let started = Server::start(Role::Subject, &options(dir.path()).directive("databases", "4"));
    let error = started.err().context("the server has started")?;
    ensure!(format!("{error:#}").contains("Raise `databases`"), "{error:#}");
    Ok(())
}
