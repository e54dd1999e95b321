//! Tests queries during concurrent writes, in transactions and scripts, with restricted users, and on replicas.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::faults::Failing;
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use super::{BOOKS, check, show, start, start_with_numbers};

#[test]
fn transactions_and_scripts_see_their_own_writes() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        r#"
        MULTI
        HSET b:1 author Verne -> QUEUED
        FT.SEARCH books verne RETURN 1 author -> QUEUED
        DEL b:1 -> QUEUED
        FT.AGGREGATE books verne LOAD * -> QUEUED
        FT.SEARCH books * LIMIT x -> QUEUED
        EXEC -> [0 [1 b:1 [author Verne]] 1 [0] -Bad arguments for LIMIT...
        EVAL "redis.call('HSET', KEYS[1], 'year', 7) return redis.call('FT.SEARCH', 'books', '@year:[0 9]', 'RETURN', 1, 'year')" 1 b:7 -> [1 b:7 [year 7]]
        EVAL_RO "return redis.call('FT.AGGREGATE', 'books', 'me', 'LOAD', 1, 'author')" 0 -> [1 [author mcEwan]]
        EVAL "local id = redis.call('FT.AGGREGATE', 'books', 'time', 'WITHCURSOR', 'COUNT', 1)[2] return redis.call('FT.CURSOR', 'READ', 'books', id)" 0 -> [[2 []] 0]"#,
    )
}

#[test]
fn a_user_needs_read_access_to_the_indexed_keys() -> Result<()> {
    let (server, mut admin) = start(BOOKS)?;
    check(&mut admin, "ACL SETUSER reader on >pw +@search %R~b:*")?;
    let mut reader = server.connect()?;
    check(
        &mut reader,
        "AUTH reader pw \n FT.SEARCH books wells NOCONTENT -> [1 b:1]",
    )?;
    let page = reader.command("FT.AGGREGATE books * WITHCURSOR COUNT 1")?;
    let id = show(page.elements().unwrap()[1]);
    check(&mut admin, "ACL SETUSER reader resetkeys ~b:1*")?;
    for command in [
        "FT.SEARCH books *",
        "FT.AGGREGATE books *",
        "FT.HYBRID books SEARCH * VSIM @v AA",
        "FT.PROFILE books SEARCH QUERY *",
        "FT.TAGVALS books genre",
        "FT.SPELLCHECK books tame",
        "FT.EXPLAIN books *",
        &format!("FT.CURSOR READ books {id}"),
    ] {
        check(&mut reader, &format!("{command} -> -NOPERM..."))?;
    }
    Ok(())
}

#[test]
fn a_query_does_not_count_as_an_access_to_its_keys() -> Result<()> {
    let (_server, mut client) = start(&format!(
        "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0 lfu-decay-time 0 {BOOKS}"
    ))?;
    let frequency = client.command("OBJECT FREQ b:1")?;
    let hits = number(&mut client, "stats", "keyspace_hits")?;
    check(
        &mut client,
        "FT.SEARCH books wells RETURN 1 year -> [1 b:1 [year 1895]]",
    )?;
    assert_eq!(number(&mut client, "stats", "keyspace_hits")?, hits);
    assert_eq!(client.command("OBJECT FREQ b:1")?, frequency);
    Ok(())
}

#[test]
fn expired_keys_and_fields_are_left_out_before_they_are_deleted() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "DEBUG SET-ACTIVE-EXPIRE 0 \n HPEXPIRE b:3 1 FIELDS 2 pages author -> [1 1] \n PEXPIRE b:1 1 -> 1",
    )?;
    wait_until("the key has expired", || {
        Ok(show(&client.command("FT.SEARCH books wells")?) == "[0]")
    })?;
    check(
        &mut client,
        "
        FT.SEARCH books after RETURN 2 pages genre -> [1 b:3 [genre novel]]
        FT.SEARCH books after -> [1 b:3 [title Time after time genre novel year 1979.0 v AB]]
        FT.SEARCH books alexander -> [0]",
    )
}

#[test]
fn documents_that_change_during_a_query_still_match_it() -> Result<()> {
    let (server, mut client) = start_with_numbers(200)?;
    let (mut writer, is_done) = (server.connect()?, AtomicBool::new(false));
    let changes: Vec<Vec<String>> = [
        "HSET n:# tag a copy a",
        "HSET n:# tag b copy b",
        "HSET n:# tag a copy a",
        "DEL n:#",
    ]
    .iter()
    .flat_map(|line| (0..200).map(|n| line.replace('#', &n.to_string())))
    .map(|line| line.split(' ').map(str::to_owned).collect())
    .collect();
    std::thread::scope(|scope| {
        let writes = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                writer.pipeline(&changes)?;
            }
            anyhow::Ok(())
        });
        let result = read_matching_documents(&mut client);
        is_done.store(true, Ordering::Relaxed);
        result.and(writes.join().expect("the writer does not panic"))
    })
}

/// Repeats a query until it has returned 10,000 rows in total, and checks that every row matches the query.
fn read_matching_documents(client: &mut Client) -> Result<()> {
    let mut checked = 0;
    while checked < 10_000 {
        let reply = client.command("FT.SEARCH numbers @tag:{a} RETURN 2 tag copy LIMIT 0 200")?;
        let elements = reply.elements().unwrap_or_default();
        let rows: Vec<_> = elements.iter().skip(2).step_by(2).map(|row| show(row)).collect();
        let is_consistent = rows.iter().all(|row| row == "[tag a copy a]");
        anyhow::ensure!(
            is_consistent && elements[0].integer() == Some(rows.len() as i64),
            "{reply:?}"
        );
        checked += rows.len();
    }
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_reply_waits_until_the_writes_that_it_shows_are_durable() -> Result<()> {
    const SYNC_DELAY: Duration = Duration::from_millis(500);
    let options = Options::new()
        .threads(4)
        .directive("appendonly", "yes")
        .directive("appendfsync", "always");
    let server = Server::start(Role::Subject, &options)?;
    let (mut writer, mut reader) = (server.connect()?, server.connect()?);
    check(&mut writer, "FT.CREATE i SCHEMA t TEXT")?;
    let delay = format!("delay_enter={}", SYNC_DELAY.as_micros());
    let _slow_disk = Failing::begin(&server, "fdatasync,fsync", None, &delay)?;
    let sent = Instant::now();
    writer.send(&["HSET", "k", "t", "hello"])?;
    wait_until("the query finds the key", || {
        Ok(show(&reader.command("FT.SEARCH i hello NOCONTENT")?) == "[1 k]")
    })?;
    assert!(sent.elapsed() >= SYNC_DELAY);
    Ok(())
}

#[test]
fn a_replica_answers_like_its_primary() -> Result<()> {
    let (primary, mut client) = start(&format!("CONFIG SET repl-diskless-sync-delay 0 {BOOKS}"))?;
    let replica = Server::subject()?;
    follow(&replica, primary.address())?;
    check(&mut client, "HSET b:4 title time -> 1")?;
    wait_for_sync(&primary, &replica)?;
    for command in [
        "FT.SEARCH books time WITHSCORES",
        "FT.AGGREGATE books * GROUPBY 1 @genre REDUCE COUNT 0",
        "FT.TAGVALS books genre",
    ] {
        let expected = show(&client.command(command)?);
        check(&mut replica.connect()?, &format!("{command} -> {expected}"))?;
    }
    Ok(())
}
