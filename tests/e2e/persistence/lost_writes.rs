//! Tests that a change of `appendonly` between two runs destroys no file that is still needed.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_tests::ask::persistence;
use holdfast_tests::server::{Options, Role, Server, copy_folder};
use holdfast_tests::wait::wait_until;

const KEPT_SNAPSHOT: &str = "dump.rdb.lost-writes";
const KEPT_AOF: &str = "appendonlydir/appendonly.aof.lost-writes";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

fn start(dir: &Path, appendonly: &str) -> Result<Server> {
    let options = Options::new()
        .directive("appendonly", appendonly)
        .directive("save", "3600 1");
    Server::start(Role::Subject, &options.dir(dir))
}

fn run(server: &Server, command: &str) -> Result<()> {
    let reply = server.connect()?.command(command)?;
    ensure!(!reply.is_error(), "{command}: {reply:?}");
    Ok(())
}

fn rewrite(server: &Server, command: &str) -> Result<()> {
    run(server, command)?;
    let mut client = server.connect()?;
    wait_until("the rewrite has ended", || {
        Ok(persistence(&mut client, "aof_rewrite_in_progress")? == "0"
            && persistence(&mut client, "aof_rewrite_scheduled")? == "0")
    })
}

/// Returns the value of `k` in a snapshot or an AOF folder, which it loads as the log advises.
fn value_in(kept: &Path) -> Result<String> {
    let dir = tempfile::tempdir()?;
    if kept.is_dir() {
        copy_folder(kept, &dir.path().join("appendonlydir"))?;
    } else {
        fs::copy(kept, dir.path().join("dump.rdb"))?;
    }
    let server = start(dir.path(), "yes")?;
    server.connect()?.text(&["GET", "k"])
}

#[test]
fn a_snapshot_that_is_newer_than_the_aof_is_set_aside() -> Result<()> {
    for (has_restarted, save) in [(true, "SAVE"), (false, "SAVE"), (false, "DEBUG RELOAD")] {
        let dir = tempfile::tempdir()?;
        let mut server = start(dir.path(), "yes")?;
        run(&server, "SET k old")?;
        if has_restarted {
            server.terminate()?;
            server = start(dir.path(), "no")?;
        } else {
            run(&server, "CONFIG SET appendonly no")?;
        }
        run(&server, "SET k new")?;
        run(&server, save)?;
        server.kill()?;

        let server = start(dir.path(), "yes")?;
        assert_eq!(server.connect()?.text(&["GET", "k"])?, "old");
        wait_until("the log names the file", || {
            Ok(server.log().contains(KEPT_SNAPSHOT))
        })?;
        server.terminate()?;
        start(dir.path(), "yes")?.terminate()?;
        assert_eq!(value_in(&dir.path().join(KEPT_SNAPSHOT))?, "new");
    }
    Ok(())
}

#[test]
fn an_aof_that_was_not_loaded_is_set_aside_before_a_rewrite() -> Result<()> {
    for command in ["CONFIG SET appendonly yes", "BGREWRITEAOF"] {
        let dir = tempfile::tempdir()?;
        let server = start(dir.path(), "yes")?;
        run(&server, "SET k old")?;
        server.kill()?;

        let server = start(dir.path(), "no")?;
        run(&server, "SET k new")?;
        rewrite(&server, command)?;
        rewrite(&server, "BGREWRITEAOF")?;
        assert_eq!(value_in(&dir.path().join(KEPT_AOF))?, "old");
        wait_until("the log has both warnings", || {
            let log = server.log();
            Ok(log.contains("restart with appendonly yes") && log.contains(KEPT_AOF))
        })?;
        server.kill()?;
        assert_eq!(value_in(&dir.path().join("appendonlydir"))?, "new");
    }
    Ok(())
}

#[test]
fn a_restart_still_loads_a_file_that_was_set_aside() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let value_after_a_start = |appendonly| -> Result<String> {
        let server = start(dir.path(), appendonly)?;
        let value = server.connect()?.text(&["GET", "k"])?;
        server.kill().map(|()| value)
    };
    let server = start(dir.path(), "yes")?;
    run(&server, "SET k old")?;
    server.kill()?;
    let server = start(dir.path(), "no")?;
    for command in [
        "SET k new",
        "SAVE",
        "CONFIG SET rdb-key-save-delay 600000000",
        "CONFIG SET appendonly yes",
    ] {
        run(&server, command)?;
    }
    server.kill()?;
    assert_eq!(value_after_a_start("yes")?, "old");
    assert_eq!(value_after_a_start("no")?, "new");
    Ok(())
}

#[test]
fn an_aof_in_another_directory_is_set_aside() -> Result<()> {
    let (dir, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let server = start(other.path(), "yes")?;
    run(&server, "SET k old")?;
    server.kill()?;
    let options = Options::new().directive("enable-protected-configs", "yes");
    let server = Server::start(Role::Subject, &options.dir(dir.path()))?;
    run(&server, &format!("CONFIG SET dir {}", other.path().display()))?;
    rewrite(&server, "CONFIG SET appendonly yes")?;
    assert_eq!(value_in(&other.path().join(KEPT_AOF))?, "old");
    Ok(())
}

#[test]
fn the_last_four_are_kept() -> Result<()> {
    let dir = tempfile::tempdir()?;
    for number in 0..=5 {
        let server = start(dir.path(), "no")?;
        rewrite(&server, "CONFIG SET appendonly yes")?;
        run(&server, &format!("SET k {number}"))?;
        server.kill()?;
    }
    let kept = |suffix: &str| dir.path().join(format!("{KEPT_AOF}{suffix}"));
    for (suffix, value) in [("", "4"), (".1", "3"), (".2", "2"), (".3", "1")] {
        assert_eq!(value_in(&kept(suffix))?, value);
    }
    ensure!(!kept(".4").exists());
    Ok(())
}

#[test]
fn nothing_is_set_aside_if_the_aof_has_all_writes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(dir.path(), "no")?;
    rewrite(&server, "CONFIG SET appendonly yes")?;
    for command in ["CONFIG SET appendonly no", "SET k v", "SAVE"] {
        run(&server, command)?;
    }
    rewrite(&server, "CONFIG SET appendonly yes")?;
    server.terminate()?;
    let server = start(dir.path(), "yes")?;
    assert_eq!(server.connect()?.text(&["GET", "k"])?, "v");
    ensure!(!dir.path().join(KEPT_SNAPSHOT).exists() && !dir.path().join(KEPT_AOF).exists());
    Ok(())
}

#[test]
fn a_second_save_at_shutdown_sets_nothing_aside() -> Result<()> {
    // A worker counts its changes at the end of a batch. The first save waits for the script, and usually starts before that count.
    const BATCH: &str =
        "SET k v\r\nEVAL \"redis.log(redis.LOG_WARNING, 'the script runs') for i = 1, 3e7 do end\" 0\r\n";
    let dir = tempfile::tempdir()?;
    let server = start(dir.path(), "yes")?;
    let mut client = server.connect()?;
    client.send_raw(BATCH.as_bytes())?;
    wait_until("the script runs", || Ok(server.log().contains("the script runs")))?;
    server.terminate()?;
    let server = start(dir.path(), "yes")?;
    assert_eq!(server.connect()?.text(&["GET", "k"])?, "v");
    ensure!(!dir.path().join(KEPT_SNAPSHOT).exists());
    Ok(())
}

#[test]
fn a_new_file_does_not_take_the_name_of_an_obsolete_one() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(dir.path(), "yes")?;
    run(&server, "CONFIG SET aof-disable-auto-gc yes appendonly no")?;
    rewrite(&server, "BGREWRITEAOF")?;
    rewrite(&server, "CONFIG SET appendonly yes")?;
    let manifest = fs::read_to_string(dir.path().join(MANIFEST))?;
    assert_eq!(manifest.matches(".1.incr.aof").count(), 1, "{manifest}");
    Ok(())
}

#[test]
fn a_live_file_that_is_also_listed_as_obsolete_is_not_removed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = start(dir.path(), "yes")?;
    run(&server, "SET k live")?;
    server.kill()?;
    let manifest = fs::read_to_string(dir.path().join(MANIFEST))?;
    fs::write(
        dir.path().join(MANIFEST),
        manifest + "file appendonly.aof.1.incr.aof seq 1 type h\n",
    )?;
    start(dir.path(), "yes")?.kill()?;
    assert_eq!(value_in(&dir.path().join("appendonlydir"))?, "live");
    Ok(())
}
