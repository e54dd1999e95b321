//! Tests that snapshots carry the graphs of vector fields, so that loaded vectors are not inserted again.

use std::process::Command;

use holdfast_tests::ask::number;

use super::*;

const VECTORS: u64 = 400;
const CREATE: &str =
    "FT.CREATE idx SCHEMA t TAG v VECTOR HNSW 8 TYPE INT8 DIM 6 DISTANCE_METRIC L2 EF_CONSTRUCTION 20";

/// Writes one hash for each of `numbers`. Its vector is a number with six digits.
fn add(client: &mut Client, numbers: std::ops::Range<u64>) -> Result<()> {
    let commands = numbers.map(|n| format!("HSET d:{n} v {:06}", n * 7919 % 1_000_000));
    run(client, &commands.collect::<Vec<_>>().join(";")).map(drop)
}

fn start_with_vectors(options: Options) -> Result<(Server, Client)> {
    let (server, mut client) = start(options)?;
    run(&mut client, CREATE)?;
    add(&mut client, 0..VECTORS)?;
    Ok((server, client))
}

fn nearest(client: &mut Client) -> Result<String> {
    wait_for_build(client, "idx")?;
    let query = "FT.SEARCH idx '*=>[KNN 1000 @v $q]' PARAMS 2 q 555555 SORTBY __v_score LIMIT 0 1000";
    Ok(words(&run(client, query)?))
}

fn restored(client: &mut Client) -> Result<u64> {
    wait_for_build(client, "idx")?;
    number(client, "search", "search_restored_vectors")
}

fn wait_for_log(server: &Server, text: &str) -> Result<()> {
    wait_until(text, || Ok(server.log().contains(text)))
}

#[test]
fn an_aof_restores_the_graph_of_its_base_and_inserts_later_vectors() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new().directive("appendonly", "yes").dir(dir.path());
    let (server, mut client) = start_with_vectors(options.clone())?;
    run(&mut client, "BGREWRITEAOF")?;
    wait_until("the rewrite has ended", || {
        Ok(number(&mut client, "persistence", "aof_rewrite_in_progress")? == 0)
    })?;
    // The replay empties a partition here, because the keys of the base are not indexed yet.
    run(
        &mut client,
        "HSET brief v 000001; DEL brief; FT.ALTER idx SCHEMA ADD n NUMERIC",
    )?;
    add(&mut client, VECTORS..VECTORS + 50)?;
    let before = nearest(&mut client)?;
    server.kill()?;
    let (_server, mut client) = start(options)?;
    assert_eq!((restored(&mut client)?, nearest(&mut client)?), (VECTORS, before));
    Ok(())
}

#[test]
fn a_full_sync_brings_the_graphs_along() -> Result<()> {
    let (primary, mut client) = start_with_vectors(Options::new())?;
    for (diskless, load) in [("yes", "swapdb"), ("no", "disabled")] {
        run(&mut client, &format!("CONFIG SET repl-diskless-sync {diskless}"))?;
        let (replica, mut reader) = start(Options::new().directive("repl-diskless-load", load))?;
        follow(&replica, primary.address())?;
        wait_for_sync(&primary, &replica)?;
        assert_eq!(restored(&mut reader)?, VECTORS, "{load}");
        assert_eq!(nearest(&mut reader)?, nearest(&mut client)?);
    }
    Ok(())
}

#[test]
fn a_save_during_a_restore_keeps_the_graphs() -> Result<()> {
    let (_server, mut client) = start_with_vectors(Options::new())?;
    run(&mut client, "CONFIG SET maxmemory 1; DEBUG RELOAD; SAVE")?;
    assert_eq!(info(&mut client, "idx", "percent_indexed")?, "0");
    run(&mut client, "DEBUG RELOAD NOSAVE; CONFIG SET maxmemory 0")?;
    assert_eq!(restored(&mut client)?, VECTORS);
    Ok(())
}

#[test]
fn a_graph_that_is_damaged_or_has_other_partitions_is_built_again() -> Result<()> {
    let options = Options::new()
        .directive("rdbchecksum", "no")
        .directive("rdbcompression", "no");
    let (server, mut client) = start_with_vectors(options)?;
    run(&mut client, "SAVE")?;
    let (before, files) = (nearest(&mut client)?, Options::new().files_of(server.dir()));
    let (_same, mut client) = start(files.clone())?;
    assert_eq!(
        (restored(&mut client)?, nearest(&mut client)?),
        (VECTORS, before.clone())
    );

    let smaller = Server::start(
        Role::Subject,
        &files.clone().threads(2).directive("search-default-dialect", "2"),
    )?;
    let mut client = smaller.connect()?;
    assert_eq!(
        (restored(&mut client)?, nearest(&mut client)?),
        (0, before.clone())
    );
    wait_for_log(&smaller, "Ignoring 4 saved graphs")?;

    // The last graph ends before the end marker and the checksum of the file.
    let path = server.dir().join("dump.rdb");
    let mut bytes = std::fs::read(&path)?;
    *bytes.iter_mut().nth_back(9).context("the file is too short")? ^= 1;
    std::fs::write(&path, bytes)?;
    let (damaged, mut client) = start(files)?;
    assert!((1..VECTORS).contains(&restored(&mut client)?));
    assert_eq!(nearest(&mut client)?, before);
    wait_for_log(&damaged, "field v in search index idx, because it is damaged")
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn other_programs_accept_a_file_with_graphs_needs_oracles() -> Result<()> {
    let (server, mut client) = start_with_vectors(Options::new())?;
    run(&mut client, "SAVE")?;
    let mut check = Command::new(server.binary().path());
    let checked = check
        .arg("check-rdb")
        .arg(server.dir().join("dump.rdb"))
        .output()?;
    let report = String::from_utf8_lossy(&checked.stdout);
    assert!(checked.status.success(), "{report}");
    assert_eq!(report.matches("holdfast-search-graph").count(), 1, "{report}");
    for role in Role::current_oracles() {
        let other = Server::start(role, &Options::new().files_of(server.dir()))?;
        assert_eq!(ask(&mut other.connect()?, "DBSIZE")?, VECTORS.to_string());
    }
    Ok(())
}
