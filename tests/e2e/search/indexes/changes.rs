//! Tests that indexes are updated for every way in which a key can change.

use std::thread;

use super::*;

const KEYS: &str = "HSET d:1 t red g a n 1; HSET d:2 t green g b n 2; HSET other t green g c n 3";

/// Each case has the commands to run after [`KEYS`], and the keys that the index must then contain.
const CHANGES: &[(&str, &str)] = &[
    ("HSET d:3 t green n 7", "d:1 d:2 d:3"),
    ("HSET d:1 t green g 12", "d:1 d:2"),
    (
        "HSETNX d:3 g z; HINCRBY d:1 n 5; HINCRBYFLOAT d:2 n 0.5",
        "d:1 d:2 d:3",
    ),
    (
        "HSETEX d:1 EX 900 FIELDS 1 g z; HGETDEL d:2 FIELDS 1 t",
        "d:1 d:2",
    ),
    ("HDEL d:1 g; HDEL d:2 t g n", "d:1"),
    ("HSET d:1 n text", "d:2"),
    ("HSET d:1 n text; HSET d:1 n 4", "d:1 d:2"),
    ("DEL d:1; UNLINK d:2", ""),
    ("SET d:1 string; MSET d:2 string", ""),
    ("SADD set x; SUNIONSTORE d:1 set; SINTERSTORE d:2 missing", ""),
    (
        "RPUSH list 1; SORT list STORE d:1; ZADD z 1 x; ZRANGESTORE d:2 z 0 -1",
        "",
    ),
    ("RENAME d:1 outside; RENAME other d:3", "d:2 d:3"),
    ("RENAME d:1 d:2", "d:2"),
    ("RENAMENX d:1 d:9", "d:2 d:9"),
    ("COPY other d:3; COPY d:2 d:1 REPLACE", "d:1 d:2 d:3"),
    ("MOVE d:1 1", "d:2"),
    (
        "SELECT 1; HSET d:3 t red; MOVE d:3 0; HSET d:4 t red; COPY d:4 d:5 DB 0",
        "d:1 d:2 d:3 d:5",
    ),
    (
        "SELECT 1; HSET d:1 t green; DEL d:1; HSET d:7 t red; FLUSHDB",
        "d:1 d:2",
    ),
    (
        "EVAL \"redis.call('RESTORE', 'd:1', 0, redis.call('DUMP', 'other'), 'REPLACE')\" 0",
        "d:1 d:2",
    ),
    ("PEXPIRE d:1 1", "d:2"),
    ("EXPIREAT d:1 1", "d:2"),
    ("MULTI; PEXPIRE d:1 1; PERSIST d:1; EXEC", "d:1 d:2"),
    (
        "HPEXPIREAT d:1 1 FIELDS 1 g; HPEXPIRE d:2 1 FIELDS 3 t g n",
        "d:1",
    ),
    // The key enters the index when its invalid field expires.
    ("HSET d:4 t red n text; HPEXPIRE d:4 1 FIELDS 1 n", "d:1 d:2 d:4"),
    (
        "EXPIRE d:1 900; CONFIG SET maxmemory-policy volatile-lru maxmemory 1; PING; CONFIG SET maxmemory 0",
        "d:2",
    ),
    ("SELECT 1; HSET d:7 t red n 7; SWAPDB 0 1", "d:7"),
    ("SELECT 1; HSET d:7 t red n 7; SWAPDB 1 2", "d:1 d:2"),
    ("MULTI; HSET d:3 n 3; SWAPDB 1 0; HSET d:4 n 4; EXEC", "d:4"),
    (
        "MULTI; HSET d:3 t red; DEL d:1; HSET d:2 n 9; HSET d:3 t green; EXEC",
        "d:2 d:3",
    ),
    (
        "EVAL \"redis.call('HSET', 'd:3', 'n', 3) redis.call('DEL', 'd:1')\" 1 d:3",
        "d:2 d:3",
    ),
    ("DEBUG RELOAD; HSET d:3 n 3", "d:1 d:2 d:3"),
    ("DEBUG LOADAOF; DEL d:1", "d:2"),
    ("DEL d:1; DEBUG POPULATE 4 d", "d:2"),
];

#[test]
fn every_change_reaches_the_index_of_the_primary_and_the_replica() -> Result<()> {
    let (primary, mut client) = start(Options::new().directive("appendonly", "yes"))?;
    let (replica, mut reader) = start_replica(&primary)?;
    for (commands, expected) in CHANGES {
        run(
            &mut client,
            &format!("FLUSHALL; FT.CREATE idx {DEFINITION}; {KEYS}; {commands}; SELECT 0"),
        )?;
        // Wait without reading the keys, so that active expiry, not a read, has to remove expired keys from the index.
        let count = expected.split_whitespace().count().to_string();
        wait_until(commands, || Ok(info(&mut client, "idx", "num_docs")? == count))?;
        let maintained = answers(&mut client, "idx")?;
        assert_eq!(keys(&mut client, "idx", "*")?, *expected, "{commands}");
        assert_eq!(maintained, fresh_answers(&mut client)?, "{commands}");
        wait_for_sync(&primary, &replica)?;
        assert_eq!(answers(&mut reader, "idx")?, maintained, "replica: {commands}");
    }
    Ok(())
}

#[test]
fn migrated_keys_move_between_indexes() -> Result<()> {
    let ((_source, mut from), (target, mut to)) = (start(Options::new())?, start(Options::new())?);
    run(&mut to, &format!("FT.CREATE idx {DEFINITION}"))?;
    let migrate = format!("MIGRATE 127.0.0.1 {} d:1 0 5000", target.address().port());
    run(
        &mut from,
        &format!("FT.CREATE idx {DEFINITION}; {KEYS}; {migrate}"),
    )?;
    assert_eq!(info(&mut from, "idx", "num_docs")?, "1");
    assert_eq!(keys(&mut to, "idx", "red")?, "d:1");
    Ok(())
}

#[test]
fn a_flush_drops_the_definitions_in_the_order_of_the_commands() -> Result<()> {
    let (primary, mut client) = start(Options::new().directive("appendonly", "yes"))?;
    let (replica, mut reader) = start_replica(&primary)?;
    for flush in ["FLUSHDB", "FLUSHDB ASYNC", "FLUSHALL", "FLUSHALL ASYNC"] {
        run(
            &mut client,
            &format!("FT.CREATE idx {DEFINITION}; FT.DICTADD words a; {KEYS}; {flush}"),
        )?;
        assert_eq!(
            ask(&mut client, "FT._LIST")? + &ask(&mut client, "FT.DICTDUMP words")?,
            ""
        );
    }
    run(
        &mut client,
        &format!("MULTI; FT.CREATE old {DEFINITION}; FLUSHALL; FT.CREATE idx {DEFINITION}; {KEYS}; EXEC"),
    )?;
    wait_for_sync(&primary, &replica)?;
    run(&mut client, "DEBUG LOADAOF")?;
    for client in [&mut client, &mut reader] {
        assert_eq!(ask(client, "FT._LIST")?, "idx");
        assert_eq!(keys(client, "idx", "*")?, "d:1 d:2");
    }
    Ok(())
}

#[test]
fn a_query_sees_the_earlier_commands_of_its_transaction_or_script() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let count = "FT.SEARCH idx * LIMIT 0 0";
    let commands = format!(
        "{KEYS}; MULTI; FT.CREATE idx {DEFINITION}; {count}; HSET d:3 n 3; {count}; SWAPDB 0 1; {count}; SWAPDB 0 1; {count}; \
         FT.DROPINDEX idx DD; DBSIZE; EXEC"
    );
    assert_eq!(words(&run(&mut client, &commands)?), "OK 2 1 3 OK 0 OK 3 OK 1");
    run(&mut client, &format!("FT.CREATE idx {DEFINITION}"))?;
    let script =
        "redis.call('HSET', KEYS[1], 't', 'blue') return redis.call('FT.SEARCH', 'idx', 'blue', 'NOCONTENT')";
    assert_eq!(words(&client.call(&["EVAL", script, "1", "d:8"])?), "1 d:8");
    Ok(())
}

#[test]
fn concurrent_writers_read_their_own_writes_while_indexes_are_built() -> Result<()> {
    let (server, mut client) = start(Options::new())?;
    fill(&mut client, 2000)?;
    run(&mut client, &format!("FT.CREATE idx {DEFINITION}"))?;
    let write = |writer: usize| -> Result<()> {
        let mut client = server.connect()?;
        for round in 0..200 {
            let (key, tag) = (
                format!("d:{}", writer * 400 + round % 60),
                format!("w{writer}r{round}"),
            );
            run(&mut client, &format!("HSET {key} g {tag} t green n {round}"))?;
            assert_eq!(keys(&mut client, "idx", &format!("@g:{{{tag}}}"))?, key);
            if round % 3 == 0 {
                run(&mut client, &format!("DEL {key}"))?;
                assert_eq!(
                    ask(&mut client, &format!("FT.SEARCH idx @g:{{{tag}}} LIMIT 0 0"))?,
                    "0"
                );
            }
        }
        Ok(())
    };
    thread::scope(|scope| -> Result<()> {
        let writers: Vec<_> = (0..4).map(|writer| scope.spawn(move || write(writer))).collect();
        run(&mut client, &format!("FT.CREATE built {DEFINITION}"))?;
        run(
            &mut client,
            "FT.CREATE altered PREFIX 1 d: SCHEMA t TEXT; FT.ALTER altered SCHEMA ADD g TAG n NUMERIC SORTABLE",
        )?;
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().expect("a writer failed"))
    })?;
    let expected = fresh_answers(&mut client)?;
    for index in ["idx", "built", "altered"] {
        assert_eq!(answers(&mut client, index)?, expected, "{index}");
    }
    Ok(())
}
