//! Tests `tier-dir` on a disk that is full, damaged or failing. The unit tests of the crate `tier` inject more faults.

use std::fs::OpenOptions;

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::faults::{Failing, OnSmallDisk, SmallDisk};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Role, Server};
use holdfast_tests::wait::wait_until;

use super::{KEYS, fill, tier, tiered, try_fill, verify, wait_for_status};

/// Empties all segments.
fn truncate_segments(server: &Server) -> Result<()> {
    for file in server.dir().join("tier").read_dir()? {
        OpenOptions::new().write(true).open(file?.path())?.set_len(0)?;
    }
    Ok(())
}

fn reply(client: &mut Client, line: &str) -> Result<String> {
    Ok(format!("{:?}", client.command(line)?))
}

#[test]
fn a_lost_value_is_an_error_for_its_readers_and_never_nil() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("cool-after-every-command", "yes"),
    )?;
    let client = &mut server.connect()?;
    fill(client, 0..50, 0)?;
    truncate_segments(&server)?;
    for line in [
        "GET k0",
        "MGET x k0",
        "APPEND k0 x",
        "RENAME k0 x",
        "DUMP k0",
        "DEBUG DIGEST",
        "MIGRATE 127.0.0.1 1 k0 0 100",
    ] {
        assert!(
            reply(client, line)?.contains("IOERR the value is damaged"),
            "{line}"
        );
    }
    for line in ["MULTI", "SET x 1", "GET k0"] {
        client.command(line)?;
    }
    assert!(reply(client, "EXEC")?.contains("EXECABORT"));
    let script = client.call(&[
        "EVAL",
        "redis.call('set', 'x', 1) return redis.call('get', KEYS[1])",
        "1",
        "k0",
    ])?;
    assert!(format!("{script:?}").contains("IOERR"));
    assert_eq!(ask::text(client, "EXISTS x k0")?, ":1");
    assert!(client.command("SAVE")?.is_error());
    assert!(server.log().contains("Cannot load the key 'k"));

    fill(client, 3..50, 1)?;
    let unreadable = client.command("HF.UNREADABLE")?;
    let key = |row: &&holdfast_tests::reply::Reply| Some(row.elements()?[1].text()?.to_owned());
    assert_eq!(
        Vec::from_iter(unreadable.elements().unwrap_or_default().iter().filter_map(key)),
        ["k0", "k1", "k2"]
    );
    fill(client, 0..50, 1)?;
    verify(client, 0..50, 1)?;
    client.text(&["SAVE"]).map(drop)
}

#[test]
fn dropping_an_index_with_its_keys_reports_those_that_cannot_be_read() -> Result<()> {
    let (server, mut client) = super::all_on_disk()?;
    for line in ["FT.CREATE i SCHEMA f TAG", "HSET document f v"] {
        ask::text(&mut client, line)?;
    }
    fill(&mut client, 0..50, 0)?;
    truncate_segments(&server)?;
    assert!(reply(&mut client, "FT.DROPINDEX i DD")?.contains("such keys were not deleted"));
    Ok(())
}

#[test]
fn a_replica_that_has_lost_a_value_synchronizes_again() -> Result<()> {
    let primary = Server::start(
        Role::Subject,
        &tiered().directive("repl-diskless-sync-delay", "0"),
    )?;
    let replica = Server::start(
        Role::Subject,
        &tiered().directive("cool-after-every-command", "yes"),
    )?;
    let client = &mut primary.connect()?;
    fill(client, 0..50, 0)?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    truncate_segments(&replica)?;
    let appends: Vec<_> = (0..50)
        .map(|key| vec!["APPEND".to_owned(), format!("k{key}"), "x".to_owned()])
        .collect();
    client.pipeline(&appends)?;
    wait_until("a second full sync", || {
        Ok(ask::number(client, "stats", "sync_full")? == 2)
    })?;
    wait_for_sync(&primary, &replica)?;
    assert_same(&primary, &replica)
}

#[test]
fn at_tier_max_size_the_policy_applies_until_keys_are_deleted() -> Result<()> {
    let server = Server::start(Role::Subject, &tiered().directive("tier-max-size", "8mb"))?;
    let client = &mut server.connect()?;
    assert!(try_fill(client, 0..KEYS, 0)?.is_some_and(|error| error.contains("OOM")));
    wait_for_status(client, "full")?;
    verify(client, 0..500, 0)?;
    let del: Vec<_> = ["DEL".to_owned()]
        .into_iter()
        .chain((0..500).map(|key| format!("k{key}")))
        .collect();
    client.call(&del)?;
    wait_for_status(client, "ok")?;
    fill(client, 0..125, 1)?;

    client.text(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])?;
    fill(client, 0..KEYS, 2)?;
    assert!(ask::number(client, "stats", "evicted_keys")? > 0);
    assert!(tier(client, "tier_file_bytes")? <= 9 << 20);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_restart_on_a_fuller_disk_keeps_the_default_limit() -> Result<()> {
    let disk = SmallDisk::new(64 << 10)?;
    let options = tiered().dir(disk.path()).wrapper(&disk.wrapper()?);
    let limit_after_start = || -> Result<u64> {
        let server = Server::start(Role::Subject, &options)?;
        tier(&mut server.connect()?, "tier_max_bytes")
    };
    let first = limit_after_start()?;
    assert!(first > 24 << 20, "{first}");
    disk.fill()?;
    assert_eq!(limit_after_start()?, first);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn writes_resume_when_the_file_system_has_room_again() -> Result<()> {
    let small = OnSmallDisk::start(
        Role::Subject,
        tiered().directive("tier-max-size", "64mb"),
        64 << 10,
    )?;
    let client = &mut small.server.connect()?;
    fill(client, 0..625, 0)?;
    small.fill()?;
    assert!(try_fill(client, 625..KEYS, 0)?.is_some_and(|error| error.contains("OOM")));
    wait_for_status(client, "full")?;
    verify(client, 0..625, 0)?;
    small.free()?;
    wait_until("values can move again", || {
        Ok(tier(client, "tier_can_make_room")? == 1)
    })?;
    fill(client, 625..KEYS, 0)?;
    verify(client, (0..KEYS).step_by(10), 0)
}

#[test]
#[ignore = "needs strace"]
fn a_disk_that_hangs_delays_only_the_readers_of_its_values() -> Result<()> {
    let options = tiered().directive("cool-after-every-command", "yes").threads(1);
    let server = Server::start(Role::Subject, &options)?;
    let (client, other) = (&mut server.connect()?, &mut server.connect()?);
    fill(client, 0..50, 0)?;
    let hanging = Failing::begin(&server, "pread64", None, "delay_enter=60s")?;
    client.send(&["GET", "k0"])?;
    // This key is in the same shard.
    assert_eq!(ask::text(other, "INCR {k0}n")?, ":1");
    other.text(&["CONFIG", "SET", "tier-read-timeout", "50"])?;
    assert!(reply(other, "GET k1")?.contains("tier-read-timeout"));
    // A request whose read times out deletes nothing.
    other.pipeline(&[
        vec!["MULTI"],
        vec!["DEL", "k2"],
        vec!["GET", "k1"],
        vec!["DEL", "k1"],
    ])?;
    assert!(reply(other, "EXEC")?.contains("tier-read-timeout"));
    let script = "EVAL \"redis.call('DEL', 'k2') redis.pcall('GET', 'k1') redis.call('DEL', 'k1')\" 0";
    assert!(reply(other, script)?.contains("tier-read-timeout"));
    assert_eq!(ask::text(other, "EXISTS k1 k2")?, ":2");
    other.text(&["CONFIG", "SET", "tier-read-timeout", "30000"])?;
    hanging.end()?;
    assert!(!client.receive()?.is_error());
    wait_until("the value can be read", || {
        Ok(!other.command("GET k1")?.is_error())
    })
}
