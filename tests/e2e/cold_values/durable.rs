//! Tests `tier-durable`. The unit tests of the crate `tier` add power loss and failed syncs.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::faults::Failing;
use holdfast_tests::replication::{FakePrimary, follow};
use holdfast_tests::server::{Binary, Options, Role, Server, copy_folder};
use holdfast_tests::wait::{wait_for, wait_until};
use tempfile::tempdir;

use super::{KEYS, MAXMEMORY, VALUE_BYTES, fill, tier, tiered, verify};

fn durable(dir: &Path) -> Options {
    tiered()
        .dir(dir)
        .directive("tier-durable", "yes")
        .directive("appendonly", "yes")
        .directive("auto-aof-rewrite-percentage", "0")
        .directive("rdbcompression", "no")
}

fn all_cold(dir: &Path) -> Options {
    durable(dir).directive("cool-after-every-command", "yes")
}

fn start(options: &Options) -> Result<(Server, Client)> {
    let server = Server::start(Role::Subject, options)?;
    let client = server.connect()?;
    Ok((server, client))
}

fn rewrite(client: &mut Client) -> Result<()> {
    client.text(&["BGREWRITEAOF"])?;
    wait_until("the rewrite ends", || {
        Ok(ask::persistence(client, "aof_rewrite_in_progress")? == "0")
    })?;
    ensure!(ask::persistence(client, "aof_last_bgrewrite_status")? == "ok");
    Ok(())
}

fn files(dir: &Path, suffix: &str) -> Result<Vec<std::path::PathBuf>> {
    let mut files: Vec<_> = dir.read_dir()?.flatten().map(|file| file.path()).collect();
    files.retain(|file| file.to_string_lossy().ends_with(suffix));
    Ok(files)
}

/// Returns the log of a server that must refuse to start.
fn refusal(options: &Options) -> Result<String> {
    let mut server = Server::launch(Role::Subject, options)?;
    wait_until("the server exits", || Ok(!server.is_running()?))?;
    wait_for("the reason", || {
        Ok(Some(server.log()).filter(|log| log.contains("Fatal error")))
    })
}

#[test]
fn a_rewrite_and_a_restart_cost_only_the_keys_and_the_hot_values() -> Result<()> {
    let dir = tempdir()?;
    let (server, mut client) = start(&durable(dir.path()))?;
    fill(&mut client, 0..KEYS, 0)?;
    rewrite(&mut client)?;
    assert!(ask::number(&mut client, "persistence", "aof_base_size")? < MAXMEMORY);
    let read = tier(&mut client, "tier_read_bytes")? + tier(&mut client, "tier_swept_bytes")?;
    // Only the values that go cold during the rewrite are read.
    assert!(read < MAXMEMORY, "{read}");
    server.kill()?;

    let (server, mut client) = start(&durable(dir.path()))?;
    assert_eq!(tier(&mut client, "tier_reads")?, 0);
    assert!(tier(&mut client, "tier_written_bytes")? < MAXMEMORY);
    verify(&mut client, 0..KEYS, 0)?;
    fill(&mut client, 0..KEYS, 1)?;
    wait_until("only the base needs the old segments", || {
        Ok(tier(&mut client, "tier_retained_bytes")? > (KEYS * VALUE_BYTES / 2) as u64)
    })?;
    server.kill()?;

    let (_server, mut client) = start(&durable(dir.path()))?;
    verify(&mut client, 0..KEYS, 1)?;
    client.text(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "100"])?;
    client.text(&["CONFIG", "SET", "auto-aof-rewrite-min-size", "30mb"])?;
    wait_until("a rewrite frees them", || {
        Ok(
            tier(&mut client, "tier_file_bytes")? < (KEYS * VALUE_BYTES * 8 / 5) as u64
                && ask::persistence(&mut client, "aof_rewrites")? != "0",
        )
    })
}

#[test]
fn writes_go_on_when_old_segments_fill_the_tier() -> Result<()> {
    let dir = tempdir()?;
    let options = durable(dir.path()).directive("tier-max-size", "28mb");
    let (_server, mut client) = start(&options)?;
    fill(&mut client, 0..KEYS, 0)?;
    rewrite(&mut client)?;
    client.text(&["FLUSHALL"])?;
    // Growth alone does not start a rewrite.
    client.text(&["CONFIG", "SET", "auto-aof-rewrite-min-size", "1gb"])?;
    client.text(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "100"])?;
    for first in (0..KEYS).step_by(100) {
        wait_until("there is room", || {
            Ok(super::try_fill(&mut client, first..first + 100, 1)?.is_none())
        })?;
    }
    verify(&mut client, (0..KEYS).step_by(10), 1)
}

#[test]
fn every_type_survives_with_compression_and_encryption() -> Result<()> {
    let dir = tempdir()?;
    let key_file = dir.path().join("keys");
    std::fs::write(&key_file, format!("first {}\n", "ab".repeat(32)))?;
    let options = all_cold(dir.path())
        .directive("value-compression", "yes")
        .directive("encryption-key-file", &key_file.to_string_lossy());
    let (server, mut client) = start(&options)?;
    fill(&mut client, 0..200, 0)?;
    for line in [
        "FT.CREATE index SCHEMA f TAG",
        "HSET hash f secret",
        "RPUSH list secret b",
        "SADD set 1 2",
        "ZADD zset 1 secret",
        "XADD stream 1-1 f secret",
        "JSON.SET json $ [1,2]",
        "BF.ADD bloom secret",
        "CF.ADD cuckoo secret",
        "CMS.INITBYDIM cms 10 2",
        "TOPK.RESERVE topk 2",
        "TDIGEST.CREATE tdigest",
        "SELECT 3",
        "SET expiring secret EX 100000",
    ] {
        ask::text(&mut client, line)?;
    }
    let digest = ask::digest(&mut client)?;
    rewrite(&mut client)?;
    client.text(&["DEBUG", "LOADAOF"])?;
    assert_eq!(ask::digest(&mut client)?, digest);
    server.kill()?;

    let (_server, mut client) = start(&options)?;
    assert_eq!(tier(&mut client, "tier_written_bytes")?, 0);
    assert_eq!(ask::digest(&mut client)?, digest);
    wait_until("the index is built", || {
        let found = client.command("FT.SEARCH index @f:{secret} NOCONTENT")?;
        Ok(found.lines().concat().contains("hash"))
    })?;
    for folder in ["tier", "appendonlydir"] {
        for file in files(&dir.path().join(folder), "")? {
            assert!(!std::fs::read(file)?.windows(6).any(|part| part == b"secret"));
        }
    }
    Ok(())
}

#[test]
fn a_server_that_lacks_either_directory_refuses_to_start_and_deletes_nothing() -> Result<()> {
    let (own, other) = (tempdir()?, tempdir()?);
    for dir in [&own, &other] {
        let (_server, mut client) = start(&all_cold(dir.path()))?;
        fill(&mut client, 0..50, 0)?;
        rewrite(&mut client)?;
    }
    let options = || all_cold(own.path());
    // A start without the volume has left an empty AOF.
    let empty = || options().directive("appenddirname", "fresh");
    drop(start(&empty().directive("tier-dir", "unused"))?);
    let foreign = other.path().join("tier");
    let base = files(&own.path().join("appendonlydir"), ".base.rdb")?
        .pop()
        .context("a base")?;
    std::fs::copy(&base, own.path().join("dump.rdb"))?;
    for (options, reason) in [
        (options().directive("tier-dir", ""), "but none is set"),
        (options().directive("tier-dir", "empty"), "it needs the file"),
        (
            options().directive("tier-dir", &foreign.to_string_lossy()),
            "it needs the file",
        ),
        (options().directive("appendonly", "no"), "appendonly is off"),
        (empty(), "the one in dir is another"),
        (
            options().directive("appenddirname", "other"),
            "that file is missing",
        ),
        (
            tiered().dir(own.path()).directive("tier-dir", "empty"),
            "Use a snapshot",
        ),
    ] {
        let log = refusal(&options)?;
        assert!(log.contains(reason), "{reason}: {log}");
    }
    let program = Binary::find(Role::Subject)?;
    let checked = Command::new(program.path())
        .arg("check-rdb")
        .arg(&base)
        .output()?;
    assert!(String::from_utf8(checked.stdout)?.contains("50 more keys"));
    verify(&mut start(&all_cold(other.path()))?.1, 0..50, 0)?;

    let (server, mut client) = start(&options())?;
    client.text(&["CONFIG", "SET", "tier-durable", "no"])?;
    rewrite(&mut client)?;
    assert!(!own.path().join("tier/needed-by-aof").exists());
    server.kill()?;
    verify(&mut start(&options().directive("tier-dir", ""))?.1, 0..50, 0)
}

#[test]
fn a_start_with_an_older_aof_keeps_the_values_of_the_newer_one() -> Result<()> {
    let dir = tempdir()?;
    let (today, set_aside) = (all_cold(dir.path()), dir.path().join("tier/set-aside"));
    let yesterday = all_cold(dir.path()).directive("appenddirname", "yesterday");
    let (server, mut client) = start(&today)?;
    fill(&mut client, 0..10, 0)?;
    rewrite(&mut client)?;
    server.terminate()?;
    copy_folder(&dir.path().join("appendonlydir"), &dir.path().join("yesterday"))?;
    let (server, mut client) = start(&today)?;
    fill(&mut client, 10..20, 0)?;
    rewrite(&mut client)?;
    server.terminate()?;

    // The older file's server also releases the segment that both files need.
    let (server, mut client) = start(&yesterday)?;
    verify(&mut client, 0..10, 0)?;
    fill(&mut client, 0..10, 1)?;
    rewrite(&mut client)?;
    let log = server.log();
    server.kill()?;
    drop(start(&yesterday)?);
    verify(&mut start(&today)?.1, 0..20, 0)?;
    assert!(log.contains("tier/set-aside"), "{log}");
    verify(&mut start(&yesterday)?.1, 0..10, 1)?;

    drop(start(&today)?);
    std::fs::remove_dir_all(&set_aside)?;
    verify(&mut start(&today)?.1, 0..20, 0)?;
    assert!(!set_aside.exists());
    Ok(())
}

#[test]
fn a_start_with_an_older_aof_of_the_same_base_keeps_the_values_of_the_newer_one() -> Result<()> {
    let dir = tempdir()?;
    let (server, mut client) = start(&all_cold(dir.path()))?;
    fill(&mut client, 0..10, 0)?;
    rewrite(&mut client)?;
    let segment = files(&dir.path().join("tier"), ".segment")?.remove(0);
    copy_folder(&dir.path().join("appendonlydir"), &dir.path().join("older"))?;
    fill(&mut client, 10..20, 0)?;
    client.text(&["SELECT", "9"])?;
    client.text(&["SET", "elsewhere", "1"])?;
    server.terminate()?;
    // A start that fails after it has loaded the base is the usual reason to try an older copy.
    assert!(start(&all_cold(dir.path()).directive("databases", "2")).is_err());

    let (server, mut client) = start(&all_cold(dir.path()).directive("appenddirname", "older"))?;
    fill(&mut client, 0..10, 1)?;
    rewrite(&mut client)?;
    let released = segment.with_extension("temporary.segment");
    wait_until("the segment is removed", || {
        Ok(!segment.exists() && !released.exists())
    })?;
    server.terminate()?;
    verify(&mut start(&all_cold(dir.path()))?.1, 0..20, 0)
}

#[test]
fn restarts_with_the_same_aof_set_nothing_aside() -> Result<()> {
    let dir = tempdir()?;
    let key_file = dir.path().join("keys");
    std::fs::write(&key_file, format!("first {}\n", "ab".repeat(32)))?;
    let options = all_cold(dir.path())
        .directive("appendfsync", "always")
        .directive("encryption-key-file", &key_file.to_string_lossy());
    for round in 0..5 {
        let (server, mut client) = start(&options)?;
        assert!(!dir.path().join("tier/set-aside").exists(), "{round}");
        fill(&mut client, round * 2..round * 2 + 2, 0)?;
        if round == 0 {
            rewrite(&mut client)?;
        }
        match round {
            2 => server.kill()?,
            _ => server.terminate()?,
        }
    }
    Ok(())
}

#[test]
fn a_start_without_the_marker_file_deletes_nothing_that_the_aof_needs() -> Result<()> {
    let dir = tempdir()?;
    let (options, marker) = (|| all_cold(dir.path()), dir.path().join("tier/needed-by-aof"));
    drop(start(&options().directive("appenddirname", "fresh"))?);
    let (server, mut client) = start(&options())?;
    fill(&mut client, 0..10, 0)?;
    rewrite(&mut client)?;
    server.kill()?;
    std::fs::remove_file(&marker)?;
    verify(&mut start(&options())?.1, 0..10, 0)?;

    std::fs::remove_file(&marker)?;
    for (name, value) in [
        ("appendonly", "no"),
        ("appenddirname", "missing"),
        ("appenddirname", "fresh"),
    ] {
        let log = refusal(&options().directive(name, value))?;
        assert!(log.contains("tier-dir holds values"), "{value}: {log}");
    }
    verify(&mut start(&options())?.1, 0..10, 0)
}

#[test]
fn crashes_leave_no_segments_behind() -> Result<()> {
    let dir = tempdir()?;
    let folder = dir.path().join("tier");
    for round in 0..5 {
        let (server, mut client) = start(&all_cold(dir.path()))?;
        wait_until("all files are in use", || {
            Ok(files(&folder, ".segment")?.len() as u64 == tier(&mut client, "tier_segments")?)
        })?;
        assert!(!folder.join("set-aside").exists());
        fill(&mut client, 0..50, round)?;
        if round % 2 == 1 {
            rewrite(&mut client)?;
            fill(&mut client, 50..100, round)?;
        }
        server.kill()?;
    }
    Ok(())
}

#[test]
fn turning_the_aof_off_and_on_releases_and_refers_to_the_segments() -> Result<()> {
    let dir = tempdir()?;
    let (server, mut client) = start(&all_cold(dir.path()))?;
    fill(&mut client, 0..50, 0)?;
    rewrite(&mut client)?;
    let marker = dir.path().join("tier/needed-by-aof");
    client.text(&["CONFIG", "SET", "appendonly", "no"])?;
    wait_until("the base has all values", || Ok(!marker.exists()))?;
    client.text(&["CONFIG", "SET", "appendonly", "yes"])?;
    wait_until("the base refers to segments", || {
        Ok(marker.metadata().is_ok_and(|marker| marker.len() > 0))
    })?;
    server.kill()?;
    let (_server, mut client) = start(&all_cold(dir.path()))?;
    assert_eq!(tier(&mut client, "tier_written_bytes")?, 0);
    verify(&mut client, 0..50, 0)
}

#[test]
fn a_logged_command_on_a_damaged_value_is_skipped_only_on_request() -> Result<()> {
    let dir = tempdir()?;
    let (server, mut client) = start(&all_cold(dir.path()))?;
    fill(&mut client, 0..2, 0)?;
    rewrite(&mut client)?;
    let segment = files(&dir.path().join("tier"), ".segment")?.remove(0);
    client.command("APPEND k0 more")?;
    server.terminate()?;
    let mut bytes = std::fs::read(&segment)?;
    bytes[100] ^= 1;
    std::fs::write(&segment, bytes)?;
    let log = refusal(&all_cold(dir.path()))?;
    assert!(
        log.contains("'k0'") && log.contains("tier-skip-unreadable"),
        "{log}"
    );
    let (_server, mut client) = start(&all_cold(dir.path()).directive("tier-skip-unreadable", "yes"))?;
    assert!(client.command("GET k0")?.is_error());
    verify(&mut client, 1..2, 0)
}

#[test]
#[ignore = "needs strace"]
fn a_kill_at_any_file_operation_of_a_rewrite_loses_nothing() -> Result<()> {
    let template = tempdir()?;
    let (server, mut client) = start(&all_cold(template.path()))?;
    fill(&mut client, 0..10, 0)?;
    rewrite(&mut client)?;
    fill(&mut client, 10..20, 0)?;
    rewrite(&mut client)?;
    // The next rewrite keeps one segment, adds one and frees one.
    fill(&mut client, 10..20, 1)?;
    server.terminate()?;
    let mut kills = 0;
    // strace counts the calls of each name and thread separately.
    for call in [
        "openat",
        "pwrite64",
        "fsync",
        "fdatasync",
        "?rename,?renameat",
        "?unlink,unlinkat",
    ] {
        for nth in 1.. {
            let dir = tempdir()?;
            copy_folder(template.path(), dir.path())?;
            let (server, mut client) = start(&all_cold(dir.path()))?;
            let killing = Failing::begin(&server, call, None, &format!("signal=KILL:when={nth}"))?;
            // INFO would open files.
            let has_survived = client.text(&["BGREWRITEAOF"]).and_then(|_| {
                wait_until("the rewrite ends", || {
                    client.text(&["PING"])?;
                    Ok(server.log().contains("rewrite finished successfully")
                        && files(&dir.path().join("tier"), ".segment")?.len() == 2)
                })
            });
            killing.abandon();
            drop(server);
            let (_server, mut client) =
                start(&all_cold(dir.path())).with_context(|| format!("{call} {nth}"))?;
            verify(&mut client, 0..10, 0)?;
            verify(&mut client, 10..20, 1)?;
            ensure!(!dir.path().join("tier/set-aside").exists(), "{call} {nth}");
            rewrite(&mut client)?;
            ensure!(
                files(&dir.path().join("tier"), ".pending.segment")?.is_empty(),
                "{call} {nth}"
            );
            if has_survived.is_ok() {
                break;
            }
            kills += 1;
            ensure!(nth < 50, "{call}: {has_survived:?}");
        }
    }
    ensure!(kills >= 15, "{kills} kills");
    Ok(())
}

#[test]
fn an_aof_that_is_set_aside_after_a_promotion_keeps_its_segments() -> Result<()> {
    let primary = FakePrimary::start(|n, link, note| {
        let Some(asked) = link.perform_handshake() else {
            return;
        };
        note(asked);
        match n {
            0 => link.send(format!("+FULLRESYNC {} 10\r\n$1000\r\nREDIS0009", "a".repeat(40)).as_bytes()),
            _ => link.wait_for_close(),
        }
    })?;
    let (dir, copy) = (tempdir()?, tempdir()?);
    let (server, mut client) = start(&all_cold(dir.path()).directive("repl-diskless-load", "flushdb"))?;
    fill(&mut client, 0..10, 0)?;
    rewrite(&mut client)?;
    follow(&server, primary.address())?;
    primary.wait_for_psyncs(2)?;
    client.text(&["REPLICAOF", "NO", "ONE"])?;
    wait_until("a rewrite has freed the segments", || {
        Ok(files(&dir.path().join("tier"), ".segment")?.is_empty())
    })?;
    let kept = dir.path().join("appendonlydir/appendonly.aof.lost-writes");
    copy_folder(&kept, &copy.path().join("appendonlydir")).context("the kept AOF")?;
    copy_folder(&dir.path().join("tier"), &copy.path().join("tier"))?;
    verify(&mut start(&all_cold(copy.path()))?.1, 0..10, 0)
}

/// Starts a rewrite that has chosen its segments, and that runs until `rdb-key-save-delay` is reset or for ten seconds.
fn begin_slow_rewrite(client: &mut Client, dir: &Path) -> Result<()> {
    fill(client, 0..200, 0)?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "50000"])?;
    client.text(&["BGREWRITEAOF"])?;
    wait_until("the segments are chosen", || {
        Ok(dir.join("tier/needed-by-aof").exists())
    })
}

#[test]
fn a_rewrite_does_not_refer_to_segments_that_were_removed() -> Result<()> {
    for is_during_rewrite in [false, true] {
        let dir = tempdir()?;
        let (server, mut client) = start(&all_cold(dir.path()))?;
        if is_during_rewrite {
            begin_slow_rewrite(&mut client, dir.path())?;
        } else {
            fill(&mut client, 0..200, 0)?;
        }
        for segment in files(&dir.path().join("tier"), ".segment")? {
            std::fs::remove_file(segment)?;
        }
        if is_during_rewrite {
            client.text(&["CONFIG", "SET", "rdb-key-save-delay", "0"])?;
            wait_until("the rewrite fails", || {
                Ok(
                    ask::persistence(&mut client, "aof_last_bgrewrite_status")? == "err"
                        && ask::persistence(&mut client, "aof_rewrite_in_progress")? == "0",
                )
            })?;
        }
        rewrite(&mut client)?;
        server.kill()?;
        verify(&mut start(&all_cold(dir.path()))?.1, 0..200, 0)?;
    }
    Ok(())
}

#[test]
fn dir_changes_only_when_the_old_aof_needs_no_segments() -> Result<()> {
    let (dir, other) = (tempdir()?, tempdir()?);
    let options = all_cold(dir.path()).directive("enable-protected-configs", "yes");
    let (server, mut client) = start(&options)?;
    fill(&mut client, 0..50, 0)?;
    rewrite(&mut client)?;
    let change = format!("CONFIG SET appendonly no dir {}", other.path().display());
    assert!(client.command(&change)?.is_error());
    client.text(&["CONFIG", "SET", "appendonly", "no"])?;
    wait_until("the change is accepted", || {
        Ok(!client.command(&change)?.is_error())
    })?;
    server.kill()?;
    verify(&mut start(&options)?.1, 0..50, 0)
}

#[test]
fn a_cancelled_first_rewrite_does_not_prevent_a_start_without_the_aof() -> Result<()> {
    let dir = tempdir()?;
    let (server, mut client) = start(&all_cold(dir.path()))?;
    begin_slow_rewrite(&mut client, dir.path())?;
    client.text(&["CONFIG", "SET", "appendonly", "no"])?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "0"])?;
    client.text(&["SAVE"])?;
    server.kill()?;
    verify(
        &mut start(&all_cold(dir.path()).directive("appendonly", "no"))?.1,
        0..200,
        0,
    )
}
