//! Tests of the AOF on failing disks. While the disk fails, writes are rejected or wait, and reads continue. The server
//! recovers without a restart once the disk works again. No acknowledged write is lost, no matter when the server is
//! killed.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{persistence, text};
use holdfast_tests::client::Client;
use holdfast_tests::datasets::fill;
use holdfast_tests::faults::{Failing, OnSmallDisk, SmallDisk};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server, copy_folder, tool};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

fn options(policy: &str) -> Options {
    Options::new()
        .directive("appendonly", "yes")
        .directive("appendfsync", policy)
        .directive("auto-aof-rewrite-percentage", "0")
        .threads(2)
}

/// Waits for a condition. On timeout, the error includes the server's log.
fn until(what: &str, server: &Server, condition: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_until(what, condition).with_context(|| server.log())
}

fn accepts_writes(client: &mut Client) -> Result<bool> {
    Ok(client.command("SET after 1")? == Reply::ok())
}

/// Checks that the files pass `redis-check-aof`, and that both Redis and Holdfast load all of the server's data from
/// them.
fn is_on_disk(server: &Server, dir: &Path) -> Result<()> {
    let mut client = server.connect()?;
    // Switch to `always`, so that the reply to the next write guarantees that all earlier writes are on disk too.
    ensure!(text(&mut client, "CONFIG SET appendfsync always")? == "+OK");
    // The server may still reject writes briefly, if an AOF write failed just before the disk was repaired. Retry until
    // it accepts one.
    until("a write is taken", server, || {
        Ok(text(&mut client, "SET last-of-all 1")? == "+OK")
    })?;
    let digest = text(&mut client, "DEBUG DIGEST")?;
    let files = tempfile::tempdir()?;
    copy_folder(dir, files.path())?;
    let checked = Command::new(tool("redis-check-aof", "apt-get install redis-tools")?)
        .arg(files.path().join("appendonlydir/appendonly.aof.manifest"))
        .output()?;
    let output_text = String::from_utf8_lossy(&checked.stdout).into_owned();
    ensure!(
        checked.status.success() && output_text.contains("All AOF files and manifest are valid"),
        "{output_text}"
    );
    for role in [Role::Subject, Role::Oracle] {
        let again = Server::start(role, &options("everysec").files_of(files.path()))?;
        let loaded = text(&mut again.connect()?, "DEBUG DIGEST")?;
        ensure!(
            loaded == digest,
            "{role:?} holds {loaded}, not {digest}; it was:\n{}",
            server.log()
        );
    }
    Ok(())
}

/// Checks how a server with `appendfsync everysec` handles a failing disk. `begin` breaks the disk and `end` repairs
/// it. If the server cannot write a command to the AOF, it must delay the reply until it can. It must reject new write
/// commands in the meantime.
fn check_disk_failure<F>(
    server: &Server,
    dir: &Path,
    begin: impl FnOnce() -> Result<F>,
    end: impl FnOnce(F) -> Result<()>,
) -> Result<()> {
    let mut client = server.connect()?;
    fill(&mut client)?;
    let fault = begin()?;
    let mut writers = Vec::new();
    until("the error is noted", server, || {
        let mut writer = server.connect()?;
        writer.send(&["SET", &format!("late:{}", writers.len()), &"x".repeat(2000)])?;
        writers.push(writer);
        Ok(persistence(&mut client, "aof_last_write_status")? == "err")
    })?;
    let refusal = text(&mut client, "SET refused 1")?;
    ensure!(
        refusal.starts_with("-MISCONF Errors writing to the AOF file: "),
        "{refusal}"
    );
    for line in ["SET k v", "DEL text", "PING"] {
        let reply = text(&mut client, line)?;
        ensure!(reply == refusal, "{line}: {reply}");
    }
    let reply = text(&mut client, "EVAL \"return redis.call('SET', KEYS[1], 1)\" 1 k")?;
    ensure!(
        reply.starts_with("-MISCONF Errors writing to the AOF file"),
        "{reply}"
    );
    ensure!(text(&mut client, "GET text")? == "\"hello\"");
    end(fault)?;
    for (number, mut writer) in writers.into_iter().enumerate() {
        let is_present = !client.command(&format!("GET late:{number}"))?.is_null();
        let reply = writer.receive()?;
        ensure!(
            reply.is_error() != is_present,
            "write {number} is there: {is_present}; its reply: {reply:?}"
        );
    }
    until("writes are taken again", server, || accepts_writes(&mut client))?;
    ensure!(persistence(&mut client, "aof_last_write_status")? == "ok");
    is_on_disk(server, dir)
}

#[test]
#[ignore = "needs unshare"]
fn a_full_disk() -> Result<()> {
    for role in [Role::Oracle, Role::Subject] {
        let disk = OnSmallDisk::start(role, options("everysec"), 4096)?;
        let mend = |()| {
            if role == Role::Subject {
                // Shutting down now would lose the writes buffered in memory.
                let reply = text(&mut disk.server.connect()?, "SHUTDOWN")?;
                ensure!(reply.starts_with("-ERR Errors trying to SHUTDOWN"), "{reply}");
            }
            disk.free()
        };
        check_disk_failure(&disk.server, &disk.dir(), || disk.fill(), mend)
            .with_context(|| format!("{role:?}"))?;
    }
    Ok(())
}

fn increment(dir: &Path) -> Result<std::path::PathBuf> {
    let manifest = std::fs::read_to_string(dir.join("appendonlydir/appendonly.aof.manifest"))?;
    let last = manifest.lines().last().context("a line")?;
    let name = last.split(' ').nth(1).context("a name")?;
    Ok(dir.join("appendonlydir").join(name))
}

#[test]
#[ignore = "needs strace"]
fn writes_and_syncs_that_fail() -> Result<()> {
    for (calls, fault) in [
        ("write", "error=EIO"),
        ("fsync,fdatasync", "error=EIO"),
        ("write", "error=ENOSPC:when=2+"),
    ] {
        let server = Server::start(Role::Subject, &options("everysec"))?;
        let path = increment(server.dir())?;
        let begin = || Failing::begin(&server, calls, Some(&path), fault);
        check_disk_failure(&server, server.dir(), begin, Failing::end)
            .with_context(|| format!("{calls}, {fault}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn the_snapshot_of_a_forced_shutdown_outlasts_the_incomplete_aof() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = options("everysec").directive("dir", &dir.path().to_string_lossy());
    let server = Server::start(Role::Subject, &options)?;
    let (mut client, mut writer) = (server.connect()?, server.connect()?);
    ensure!(accepts_writes(&mut client)?);
    let fault = Failing::begin(&server, "write", Some(&increment(dir.path())?), "error=EIO")?;
    writer.send(&["SET", "unwritten", "1"])?;
    until("the error is noted", &server, || {
        Ok(persistence(&mut client, "aof_last_write_status")? == "err")
    })?;
    ensure!(client.command("SHUTDOWN SAVE FORCE").is_err());
    server.wait_for_end()?;
    fault.abandon();
    let _restarted = Server::start(Role::Subject, &options)?;
    let kept = std::fs::read(dir.path().join("dump.rdb.lost-writes"))?;
    ensure!(String::from_utf8_lossy(&kept).contains("unwritten"));
    Ok(())
}

/// Checks that with `appendfsync always`, the server replies to a write only after the write is on disk.
#[test]
#[ignore = "needs unshare"]
fn always_waits_for_the_disk() -> Result<()> {
    for fault in ["full", "fsync"] {
        let disk = OnSmallDisk::start(Role::Subject, options("always"), 4096)?;
        let (server, dir) = (&disk.server, disk.dir());
        let mut client = server.connect()?;
        fill(&mut client)?;
        ensure!(text(&mut client, "SET before 1")? == "+OK");
        let failing = match fault {
            "full" => {
                disk.fill()?;
                None
            }
            _ => Some(Failing::begin(server, "fsync,fdatasync", None, "error=EIO")?),
        };
        let mut waits = server.connect()?;
        waits.send(&["SET", "waits", &"x".repeat(2 << 20)])?; // more than the file's preallocated space
        let mut other = server.connect()?;
        until("the server says so", server, || {
            Ok(persistence(&mut other, "aof_last_write_status")? == "err")
        })?;
        ensure!(
            waits.receive_within(Duration::from_millis(300))?.is_none(),
            "{fault}: a write was acknowledged that is not on the disk"
        );
        ensure!(text(&mut other, "GET before")? == "\"1\"", "reads continue");
        let refusal = text(&mut other, "SET refused 1")?;
        ensure!(
            refusal.starts_with("-MISCONF Errors writing to the AOF file: "),
            "{refusal}"
        );
        // Simulate a kill by starting a second server on a copy of the files. It must have the acknowledged write.
        let killed = tempfile::tempdir()?;
        copy_folder(&dir, killed.path())?;
        let again = Server::start(Role::Subject, &options("always").files_of(killed.path()))?;
        ensure!(text(&mut again.connect()?, "GET before")? == "\"1\"");
        drop(failing);
        if fault == "full" {
            disk.free()?;
        }
        let reply = waits
            .receive()
            .with_context(|| format!("{fault}: {}", server.log()))?;
        ensure!(reply == Reply::ok(), "{fault}: {reply:?}");
        until("writes are taken again", server, || accepts_writes(&mut other))?;
        ensure!(text(&mut other, "GET refused")? == "(nil)");
        is_on_disk(server, &dir).with_context(|| fault.to_owned())?;
    }
    Ok(())
}

/// A failed rewrite must leave the AOF unchanged, and the next rewrite must succeed.
#[test]
#[ignore = "needs strace"]
fn rewrites_that_fail() -> Result<()> {
    for (calls, fault) in [
        ("rename,renameat,renameat2", "error=EIO"),
        ("fsync,fdatasync", "error=EIO:when=1..3"),
        ("openat", "error=ENOSPC:when=1..2"),
    ] {
        let server = Server::start(Role::Subject, &options("no"))?;
        let mut client = server.connect()?;
        fill(&mut client)?;
        let rewrite = |client: &mut Client| -> Result<String> {
            let reply = client.command("BGREWRITEAOF")?;
            if reply.is_error() {
                return Ok("err".into());
            }
            until("the rewrite ends", &server, || {
                Ok(persistence(client, "aof_rewrite_in_progress")? == "0"
                    && persistence(client, "aof_rewrite_scheduled")? == "0")
            })?;
            persistence(client, "aof_last_bgrewrite_status")
        };
        ensure!(rewrite(&mut client)? == "ok", "{}", server.log());
        let failing = Failing::begin(&server, calls, None, fault)?;
        let status = rewrite(&mut client)?;
        drop(failing);
        ensure!(status == "err", "{calls}: {status}\n{}", server.log());
        until("writes are taken", &server, || accepts_writes(&mut client))?;
        is_on_disk(&server, server.dir()).with_context(|| calls.to_owned())?;
        ensure!(rewrite(&mut client)? == "ok", "{}", server.log());
        let left = std::fs::read_dir(server.dir().join("appendonlydir"))?.count();
        ensure!(left <= 4, "{left} files are in the directory of the log");
        is_on_disk(&server, server.dir()).with_context(|| calls.to_owned())?;
    }
    Ok(())
}

/// Checks that a second server refuses to start on an AOF that another server is using.
#[test]
#[ignore = "needs redis-check-aof"]
fn a_second_server_on_the_same_files() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = options("always").dir(dir.path());
    let first = Server::start(Role::Subject, &options)?;
    ensure!(text(&mut first.connect()?, "SET k v")? == "+OK");
    match Server::start(Role::Subject, &options) {
        Ok(_) => anyhow::bail!("a second server started on the same files"),
        Err(error) => {
            let error = format!("{error:#}");
            ensure!(
                error.contains("exit status: 1") && error.contains("another"),
                "{error}"
            );
        }
    }
    ensure!(text(&mut first.connect()?, "SET k w")? == "+OK");
    is_on_disk(&first, dir.path())?;
    first.kill()?;
    let next = Server::start(Role::Subject, &options)?;
    ensure!(text(&mut next.connect()?, "GET k")? == "\"w\"");
    Ok(())
}

/// Scenario: the server's threads start slowly, so the keyspace stays empty for a while before loading begins. Checks
/// that the AOF is not rewritten during that time, because the new file would be empty.
#[test]
#[ignore = "needs strace"]
fn a_slow_start_rewrites_nothing() -> Result<()> {
    tool("strace", "apt-get install strace")?;
    let dir = tempfile::tempdir()?;
    let first = Server::start(Role::Subject, &options("always").dir(dir.path()))?;
    fill(&mut first.connect()?)?;
    let digest = text(&mut first.connect()?, "DEBUG DIGEST")?;
    first.kill()?;
    // Slow down the startup: strace adds 1.5 s when the server creates its third and fourth threads. Periodic jobs then
    // run before the startup has finished.
    let slow = [
        "-e",
        "trace=clone3,clone",
        "-e",
        "inject=clone3,clone:delay_exit=1500000:when=3..4",
    ];
    let wrapper: Vec<&str> = ["strace", "-D", "-f", "-o", "/dev/null"]
        .into_iter()
        .chain(slow)
        .collect();
    let second = Server::start(
        Role::Subject,
        &options("always").dir(dir.path()).wrapper(&wrapper),
    )?;
    let loaded = text(&mut second.connect()?, "DEBUG DIGEST")?;
    ensure!(loaded == digest, "{loaded}, not {digest}:\n{}", second.log());
    is_on_disk(&second, dir.path())
}

/// Scenario: the AOF is enabled at runtime, but the initial file cannot be created. The server must refuse to shut
/// down, because the data exists only in memory.
#[test]
#[ignore = "needs unshare"]
fn file_creation_failure_prevents_shutdown() -> Result<()> {
    let disk = OnSmallDisk::start(Role::Subject, Options::new().threads(2), 100)?;
    let mut client = disk.server.connect()?;
    let mut random = SmallRng::seed_from_u64(1);
    let value: Vec<u8> = (0..300_000).map(|_| random.random()).collect();
    client.call(&[&b"SET"[..], b"large", &value])?;
    client.command("CONFIG SET appendonly yes")?;
    until("the disk is full", &disk.server, || {
        Ok(persistence(&mut client, "aof_last_bgrewrite_status")? == "err")
    })?;
    disk.server.signal(Signal::SIGTERM)?;
    until("the log says why", &disk.server, || {
        Ok(disk
            .server
            .log()
            .contains("could not be created, and there are no save points"))
    })?;
    ensure!(text(&mut client, "EXISTS large")? == ":1");
    Ok(())
}

#[test]
#[ignore = "needs unshare"]
fn a_start_without_room_to_truncate_an_encrypted_file_says_what_to_free() -> Result<()> {
    let (disk, keys) = (SmallDisk::new(4096)?, tempfile::NamedTempFile::new()?);
    std::fs::write(&keys, format!("first {}\n", "ab".repeat(32)))?;
    let options = options("always")
        .directive("encryption-key-file", &keys.path().to_string_lossy())
        .dir(disk.path())
        .wrapper(&disk.wrapper()?);
    let server = Server::start(Role::Subject, &options)?;
    // The long command begins inside a block, behind the SELECT, and loses its end.
    server.connect()?.text(&["SET", "torn", &"x".repeat(300_000)])?;
    server.kill()?;
    let path = disk.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    std::fs::File::options()
        .write(true)
        .open(path)?
        .set_len(200_000)?;
    disk.fill()?;

    let mut server = Server::launch(Role::Subject, &options)?;
    wait_until("the server exits", || {
        Ok(!server.is_running()? && server.log().contains("Fatal error"))
    })?;
    assert!(
        server.log().contains("free at least 200000 bytes"),
        "{}",
        server.log()
    );
    disk.free()?;
    let server = Server::start(Role::Subject, &options)?;
    assert!(accepts_writes(&mut server.connect()?)?);
    Ok(())
}
