//! Checks that vector sets survive restarts, replication and migration, also to and from Redis 8.8.

use std::ops::Range;

use anyhow::{Context, Result};
use holdfast_tests::ask::{digest, persistence};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::vectors::Embeddings;
use holdfast_tests::wait::wait_until;

/// Number of components per vector. It is not a multiple of any SIMD block size, so each vector ends with a partial
/// block.
const DIMENSIONS: usize = 70;

/// The keys, each with its arguments for VADD.
const SETS: [(&str, &str); 4] = [
    ("q8", r#"FP32 {vector} {n} SETATTR {"n":{n}}"#),
    ("f32", "FP32 {vector} {n} NOQUANT M 8 EF 50"),
    ("bin", "FP32 {vector} {n} BIN CAS"),
    ("reduced", "REDUCE 20 FP32 {vector} {n}"),
];

/// Adds the numbered elements to every set. Then removes some elements and changes the attributes of others.
fn write(client: &mut Client, numbers: Range<u64>) -> Result<()> {
    let data = Embeddings::new(DIMENSIONS);
    let middle = numbers.end / 2;
    for (key, arguments) in SETS {
        data.run(client, &format!("VADD {key} {arguments}"), numbers.clone())?;
        data.run(client, &format!("VREM {key} {{n}}"), middle - 30..middle)?;
    }
    data.run(client, "VSETATTR f32 {n} {n}", middle..middle + 10)?;
    Ok(())
}

/// Returns the DUMP payload of each set. Unlike DEBUG DIGEST, a payload covers the HNSW graph.
fn payloads(client: &mut Client) -> Result<Vec<Vec<u8>>> {
    SETS.iter()
        .map(|(key, _)| {
            Ok(client
                .call(&["DUMP", key])?
                .bytes()
                .context("the set is missing")?
                .to_vec())
        })
        .collect()
}

fn assert_recall(client: &mut Client) -> Result<()> {
    for (key, _) in SETS {
        let recall = Embeddings::new(DIMENSIONS).recall(client, key, 10_000..10_020)?;
        assert!(recall >= 0.95, "{key}: {recall}");
    }
    Ok(())
}

fn start(role: Role) -> Result<Server> {
    Server::start(role, &Options::new().directive("repl-diskless-sync-delay", "0"))
}

#[test]
fn an_rdb_file_restores_the_same_graph() -> Result<()> {
    let server = Server::subject()?;
    let client = &mut server.connect()?;
    write(client, 0..100)?;
    assert_eq!(client.command("SAVE")?, Reply::ok());
    let restarted = Server::start(Role::Subject, &Options::new().files_of(server.dir()))?;
    assert!(payloads(client)? == payloads(&mut restarted.connect()?)?);
    Ok(())
}

#[test]
fn a_rewritten_aof_restores_the_same_graph() -> Result<()> {
    for preamble in ["yes", "no"] {
        let dir = tempfile::tempdir()?;
        let options = Options::new()
            .dir(dir.path())
            .directive("appendonly", "yes")
            .directive("aof-use-rdb-preamble", preamble);
        let server = Server::start(Role::Subject, &options)?;
        let client = &mut server.connect()?;
        write(client, 0..100)?;
        assert!(!client.command("BGREWRITEAOF")?.is_error());
        write(client, 80..150)?;
        wait_until("the rewrite ends", || {
            Ok(persistence(client, "aof_rewrite_in_progress")? == "0")
        })?;
        assert_eq!(persistence(client, "aof_last_bgrewrite_status")?, "ok");
        let expected = payloads(client)?;
        server.kill()?;
        let restarted = Server::start(Role::Subject, &options)?;
        assert!(payloads(&mut restarted.connect()?)? == expected);
    }
    Ok(())
}

#[test]
fn a_replica_builds_the_same_graph() -> Result<()> {
    let (primary, replica) = (start(Role::Subject)?, start(Role::Subject)?);
    let client = &mut primary.connect()?;
    write(client, 0..100)?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    write(client, 80..200)?;
    wait_for_sync(&primary, &replica)?;
    assert!(payloads(client)? == payloads(&mut replica.connect()?)?);
    Ok(())
}

#[test]
fn a_slot_migration_moves_the_graph() -> Result<()> {
    let cluster = Cluster::one_owner(2, &[])?;
    let source = &mut cluster[0].connect()?;
    write(source, 0..100)?;
    let expected = payloads(source)?;
    let migration = cluster.migrate(0, 1, 0, 16383)?;
    assert_eq!(cluster.wait_for_migration(0, &migration)?, "success");
    let target = &mut cluster[1].connect()?;
    wait_until("the target serves the slots", || {
        Ok(!target.command("VCARD q8")?.is_error())
    })?;
    assert!(payloads(target)? == expected);
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn replication_and_restore_work_in_both_directions_with_redis_needs_oracles() -> Result<()> {
    for (from, to) in [(Role::Redis8, Role::Subject), (Role::Subject, Role::Redis8)] {
        let (primary, replica) = (start(from)?, start(to)?);
        let (source, target) = (&mut primary.connect()?, &mut replica.connect()?);
        write(source, 0..500)?;
        follow(&replica, primary.address())?;
        assert_same(&primary, &replica)?;
        write(source, 500..600)?;
        assert_same(&primary, &replica)?;
        assert_recall(target)?;

        target.command("REPLICAOF NO ONE")?;
        for ((key, _), payload) in SETS.iter().zip(payloads(source)?) {
            assert_eq!(
                target.call(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"])?,
                Reply::ok()
            );
        }
        assert_eq!(digest(source)?, digest(target)?);
        assert_recall(target)?;
    }
    Ok(())
}
