//! Tests cold values at the limits of memory and disk: transactions, a full cache, and restarts.

use anyhow::{Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{KEYS, MAXMEMORY, fill, tiered, value, verify, wait_until_within_maxmemory};
use crate::persistence::backup::support as backup;

#[test]
fn a_transaction_whose_read_fails_does_not_trim_the_list() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("reserve-shares", "commands 4mb"),
    )?;
    let mut client = server.connect()?;
    let job = "j".repeat(1000);
    for _ in 0..40 {
        client.call(&[vec!["RPUSH", "q"], vec![&job; 500]].concat())?;
    }
    wait_until_within_maxmemory(&mut client)?;
    for queue in [
        ["LRANGE q 0 14999", "LTRIM q 15000 -1"],
        ["LTRIM q 100 -1", "LRANGE q 0 14999"],
    ] {
        for line in ["MULTI"].iter().chain(&queue) {
            client.command(line)?;
        }
        let reply = format!("{:?}", client.command("EXEC")?);
        ensure!(
            reply.contains("EXECABORT") && reply.contains("reserve-shares commands"),
            "{reply:.200}"
        );
        assert_eq!(client.command("LLEN q")?.integer(), Some(20_000));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_cache_with_a_full_disk_keeps_its_size() -> Result<()> {
    for (policy, durable) in [
        ("allkeys-lru", "no"),
        ("allkeys-random", "no"),
        ("allkeys-lru", "yes"),
    ] {
        let options = tiered()
            .directive("appendonly", durable)
            .directive("tier-durable", durable)
            .directive("tier-max-size", "32mb")
            .directive("maxmemory-policy", policy);
        let server = Server::start(Role::Subject, &options)?;
        let mut client = server.connect()?;
        fill(&mut client, 0..3000, 0)?;
        let mut sizes = Vec::new();
        for start in (3000..8000).step_by(50) {
            fill(&mut client, start..start + 50, 0)?;
            sizes.extend(client.command("DBSIZE")?.integer());
        }
        sizes.sort_unstable();
        println!("{policy}: {} to {} keys", sizes[0], sizes[99]);
        ensure!(
            sizes[0] > 1900 && sizes[0] >= sizes[99] * 9 / 10,
            "{policy}: {sizes:?}"
        );
    }
    Ok(())
}

/// Creates `keys` hashes of 20 KB, rewrites the AOF, and then changes random hashes, each about `rounds` times. In a fixed
/// order, whole segments would become garbage, and none would need cleaning.
fn write_log(client: &mut Client, keys: usize, rounds: usize) -> Result<()> {
    let text = "the same words again ".repeat(1000);
    for key in 0..keys {
        client.call(&["HSET", &key.to_string(), "text", &text])?;
    }
    client.command("BGREWRITEAOF")?;
    wait_until("the rewrite ends", || {
        Ok(ask::persistence(client, "aof_rewrite_in_progress")? == "0")
    })?;
    let mut rng = SmallRng::seed_from_u64(1);
    let keys = (0..rounds * keys).map(|_| rng.random_range(0..keys).to_string());
    let commands = Vec::from_iter(keys.map(|key| Vec::from(["HINCRBY", &key, "n", "1"].map(str::to_owned))));
    for batch in commands.chunks(50) {
        ensure!(!client.pipeline(batch)?.iter().any(|reply| reply.is_error()));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_replay_needs_no_more_disk_than_running_did() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = tiered()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("tier-max-size", "48mb");
    let server = Server::start(Role::Subject, &options)?;
    write_log(&mut server.connect()?, 1000, 6)?;
    server.terminate()?;
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    // Without cleaning, the disk fills up, and the values stay in memory.
    let peak = ask::number(&mut client, "memory", "used_memory_peak")?;
    let used = ask::number(&mut client, "memory", "used_memory")?;
    ensure!(peak < used + MAXMEMORY * 3 / 2, "{peak} at the peak, {used} now");
    let counted = ask::counted_bytes(&mut client)?;
    ensure!(
        counted < MAXMEMORY * 11 / 10 && ask::info(&mut client, "tier", "tier_status")? == "ok",
        "{counted}"
    );
    Ok(())
}

#[test]
fn a_replay_packs_values_before_they_are_idle() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("value-compression", "yes");
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    let text = "the same words again ".repeat(1000);
    for key in 0..1000 {
        client.call(&["SET", &key.to_string(), &text])?;
    }
    server.terminate()?;
    let server = Server::start(
        Role::Subject,
        &options.directive("maxmemory", &MAXMEMORY.to_string()),
    )?;
    ensure!(ask::counted_bytes(&mut server.connect()?)? < MAXMEMORY);
    Ok(())
}

#[test]
fn a_writer_that_waits_is_not_read_ahead() -> Result<()> {
    let server = Server::start(Role::Subject, &tiered().directive("maxmemory-clients", "4mb"))?;
    let mut client = server.connect()?;
    client.command("CLIENT PAUSE 500 WRITE")?;
    let value = "v".repeat(10_000);
    let commands = Vec::from_iter((0..3000).map(|_| vec!["RPUSH", "q", &value]));
    assert_eq!(client.pipeline(&commands)?[2999].integer(), Some(3000));
    Ok(())
}

#[test]
fn a_cache_keeps_its_keys_through_a_backup_and_restores_a_list_larger_than_its_memory() -> Result<()> {
    let (_dir, destination) = backup::directory()?;
    let options = tiered()
        .directive("maxmemory-policy", "allkeys-lru")
        .directive("backup-destination", &destination);
    let (server, target) = (
        Server::start(Role::Subject, &options)?,
        Server::start(Role::Subject, &options)?,
    );
    let client = &mut server.connect()?;
    fill(client, 0..500, 0)?;
    for item in 0..KEYS {
        ensure!(!client.call(&["RPUSH", "list", &value(item, 0)])?.is_error());
    }
    backup::back_up(&server)?;
    backup::restore(&destination, &target, &[])?;
    for client in [client, &mut target.connect()?] {
        verify(client, 0..500, 0)?;
        assert_eq!(client.command("LLEN list")?.integer(), Some(KEYS as i64));
    }
    Ok(())
}
