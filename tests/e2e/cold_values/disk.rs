//! Tests `tier-dir` together with the other features.

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use super::{
    KEYS, MAXMEMORY, VALUE_BYTES, all_on_disk, fill, tier, tiered, try_fill, verify,
    wait_until_within_maxmemory,
};

#[test]
#[ignore = "slow"]
fn more_data_than_memory_is_kept_without_eviction_and_the_files_stay_small() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("maxmemory-policy", "allkeys-lru"),
    )?;
    let client = &mut server.connect()?;
    fill(client, 0..KEYS, 0)?;
    for version in 1..=3 {
        fill(client, (0..KEYS).step_by(2), version)?;
    }
    verify(client, (0..KEYS).step_by(2), 3)?;
    verify(client, (1..KEYS).step_by(2), 0)?;
    assert_eq!(ask::number(client, "stats", "evicted_keys")?, 0);
    assert!(ask::number(client, "memory", "used_memory_peak")? < 2 * MAXMEMORY);
    wait_until("the segments are cleaned", || {
        Ok(tier(client, "tier_file_bytes")? < (KEYS * VALUE_BYTES * 17 / 10) as u64)
    })?;
    assert_eq!(tier(client, "tier_blocking_reads")?, 0);

    // Values that were read go cold again without a write.
    let cooled = |client: &mut _| {
        anyhow::Ok(tier(client, "tier_written_bytes")? - tier(client, "tier_cleaned_bytes")?)
    };
    let before = cooled(client)?;
    verify(client, (1..KEYS).step_by(2), 0)?;
    assert!(cooled(client)?.saturating_sub(before) < MAXMEMORY / 2);

    client.text(&["FLUSHALL"])?;
    wait_until("the files are removed", || {
        let is_segment = |file: &std::fs::DirEntry| file.path().extension() == Some("segment".as_ref());
        Ok(!server
            .dir()
            .join("tier")
            .read_dir()?
            .flatten()
            .any(|file| is_segment(&file)))
    })
}

#[test]
#[ignore = "slow"]
fn a_snapshot_reads_in_file_order_and_loads_with_little_memory() -> Result<()> {
    let server = Server::start(Role::Subject, &tiered())?;
    let client = &mut server.connect()?;
    fill(client, 0..KEYS, 0)?;
    client.text(&["SAVE"])?;
    assert!(tier(client, "tier_reads")? < KEYS as u64 / 10);
    assert!(tier(client, "tier_swept_bytes")? < tier(client, "tier_file_bytes")? * 12 / 10);

    // The snapshot has the data of its start, whatever happens to the keys.
    let digest = ask::digest(client)?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "2000"])?;
    client.text(&["BGSAVE"])?;
    wait_until("the snapshot has begun", || {
        Ok(ask::number(client, "persistence", "current_save_keys_processed")? > 0)
    })?;
    verify(client, (0..KEYS).step_by(7), 0)?;
    fill(client, (0..KEYS).step_by(5), 1)?;
    let lines = "RENAME k1499 x;DEL k1498;EXPIRE k1497 100;SWAPDB 0 1;SELECT 1;FLUSHDB;CONFIG SET rdb-key-save-delay 0";
    for line in lines.split(';') {
        ask::text(client, line)?;
    }
    wait_until("the snapshot has ended", || {
        Ok(ask::persistence(client, "rdb_bgsave_in_progress")? == "0")
    })?;
    let copy = tempfile::tempdir()?;
    std::fs::copy(server.dir().join("dump.rdb"), copy.path().join("dump.rdb"))?;
    let loaded = Server::start(Role::Subject, &tiered().dir(copy.path()))?;
    let client = &mut loaded.connect()?;
    assert!(ask::counted_bytes(client)? <= MAXMEMORY);
    assert_eq!(ask::digest(client)?, digest);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_replica_and_the_append_only_file_stay_within_maxmemory() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = tiered()
        .directive("appendonly", "yes")
        .directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options.clone().dir(dir.path()))?;
    let replica = Server::start(Role::Subject, &tiered())?;
    let client = &mut primary.connect()?;
    fill(client, 0..KEYS / 2, 0)?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    fill(client, KEYS / 2..KEYS, 0)?;
    let appends: Vec<_> = (0..KEYS / 4)
        .map(|key| vec!["APPEND".to_owned(), format!("k{key}"), "x".to_owned()])
        .collect();
    client.pipeline(&appends)?;
    wait_for_sync(&primary, &replica)?;
    wait_until_within_maxmemory(&mut replica.connect()?)?;
    assert!(tier(&mut replica.connect()?, "tier_blocking_reads")? < 10);
    assert_same(&primary, &replica)?;

    let digest = ask::digest(client)?;
    primary.kill()?;
    let restarted = Server::start(Role::Subject, &options.dir(dir.path()))?;
    let peak = ask::number(&mut restarted.connect()?, "memory", "used_memory_peak")?;
    assert!(peak < 2 * MAXMEMORY, "{peak}");
    assert_eq!(ask::digest(&mut restarted.connect()?)?, digest);
    Ok(())
}

#[test]
fn commands_that_need_no_value_read_nothing() -> Result<()> {
    let (_server, mut client) = all_on_disk()?;
    let client = &mut client;
    for line in [
        "SET s v",
        "RPUSH l v",
        "SADD e v",
        "HSET h f v",
        "ZADD z 1 v",
        "XADD x * f v",
    ] {
        ask::text(client, line)?;
    }
    let lines = "EXISTS s;TOUCH s;TYPE h;TTL s;PTTL s;EXPIRETIME s;PEXPIRETIME s;EXPIRE h 100;PEXPIRE h 100000;\
        EXPIREAT h 9999999999;PEXPIREAT h 9999999999000;PERSIST h;OBJECT ENCODING z;OBJECT IDLETIME z;\
        OBJECT REFCOUNT z;MEMORY USAGE z;STRLEN s;LLEN l;SCARD e;HLEN h;ZCARD z;XLEN x;SCAN 0 TYPE hash;KEYS *;\
        RANDOMKEY;SETNX s w;SET s w XX KEEPTTL;SETEX s 100 w;PSETEX s 100000 w;MSET s w;MSETNX s w;WATCH s;\
        DEL l;UNLINK e";
    for line in lines.split(';') {
        assert!(!client.command(line)?.is_error(), "{line}");
        assert_eq!(tier(client, "tier_reads")?, 0, "{line}");
    }
    assert_eq!(client.text(&["SET", "s", "v", "GET"])?, "w");
    assert_eq!(tier(client, "tier_reads")?, 1);
    Ok(())
}

#[test]
fn commands_wait_for_the_disk_without_their_locks() -> Result<()> {
    let (_server, mut client) = all_on_disk()?;
    let client = &mut client;
    let lines = "MSET a x b y w1 5.5 w2 4.5;RPUSH l 1 2;HSET doc:1 title hello;MGET a b;SORT l BY w*;SORT l GET w*;\
        MULTI;GET a;SELECT 0;LPOP l;EXEC;FT.CREATE i PREFIX 1 doc: SCHEMA title TEXT";
    for line in lines.split(';') {
        assert!(!client.command(line)?.is_error(), "{line}");
    }
    assert_eq!(
        client.text(&["EVAL", "return redis.call('get', KEYS[1])", "1", "a"])?,
        "x"
    );
    assert_eq!(client.text(&["EVAL", "return redis.call('get', 'b')", "0"])?, "y");
    wait_until("the index finds the key", || {
        Ok(client
            .command("FT.SEARCH i hello")?
            .lines()
            .concat()
            .contains("hello"))
    })?;
    assert_eq!(tier(client, "tier_blocking_reads")?, 0);
    Ok(())
}

#[test]
fn a_command_over_more_data_than_memory_gets_an_error() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("reserve-shares", "commands 2mb"),
    )?;
    let client = &mut server.connect()?;
    fill(client, 0..KEYS, 0)?;
    let mget: Vec<_> = ["MGET".to_owned()]
        .into_iter()
        .chain((0..KEYS).map(|key| format!("k{key}")))
        .collect();
    assert!(format!("{:.200}", format!("{:?}", client.call(&mget)?)).contains("reserve-shares commands"));
    verify(client, 0..10, 0)
}

#[test]
#[ignore = "slow"]
fn segments_are_encrypted_also_when_encryption_is_turned_on_later() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("enable-protected-configs", "yes"),
    )?;
    let client = &mut server.connect()?;
    fill(client, 0..KEYS, 0)?;
    let has_plain_text = || {
        let files = server.dir().join("tier").read_dir()?;
        let mut contents = files.filter_map(|file| std::fs::read(file.ok()?.path()).ok());
        anyhow::Ok(contents.any(|bytes| {
            bytes[..bytes.len().min(256)]
                .windows(8)
                .any(|part| part == b":000000;")
        }))
    };
    assert!(has_plain_text()?);
    let keys = server.dir().join("keys");
    std::fs::write(&keys, format!("first {}\n", "ab".repeat(32)))?;
    client.text(&["CONFIG", "SET", "encryption-key-file", &keys.to_string_lossy()])?;
    wait_until("all segments are encrypted", || Ok(!has_plain_text()?))?;
    verify(client, (0..KEYS).step_by(20), 0)
}

#[test]
fn writers_wait_for_a_lower_maxmemory_unless_the_keys_alone_exceed_it() -> Result<()> {
    let server = Server::start(Role::Subject, &tiered().directive("maxmemory", "64mb"))?;
    let client = &mut server.connect()?;
    fill(client, 0..KEYS / 2, 0)?;
    client.text(&["CONFIG", "SET", "maxmemory", &MAXMEMORY.to_string()])?;
    fill(client, 0..10, 0)?;
    wait_until_within_maxmemory(client)?;
    client.text(&["CONFIG", "SET", "maxmemory", "1"])?;
    assert!(try_fill(client, 0..1, 1)?.is_some_and(|error| error.contains("OOM")));
    verify(client, (0..KEYS / 2).step_by(10), 0)
}

#[test]
fn many_writers_of_large_cold_values_evict_nothing() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("maxmemory-policy", "allkeys-lru"),
    )?;
    let client = &mut server.connect()?;
    for key in 0..60 {
        ask::text(client, &format!("SETRANGE k{key} 400000 x"))?;
    }
    let mut writers = (0..60).map(|_| server.connect()).collect::<Result<Vec<_>>>()?;
    for (key, writer) in writers.iter_mut().enumerate() {
        writer.send(&["APPEND", &format!("k{key}"), "x"])?;
    }
    for writer in &mut writers {
        assert_eq!(writer.receive()?.integer(), Some(400_002));
    }
    assert_eq!(ask::number(client, "stats", "evicted_keys")?, 0);
    Ok(())
}

#[test]
fn a_tier_needs_maxmemory_and_a_directory_of_its_own() -> Result<()> {
    let refusal = |options: &Options| {
        Server::start(Role::Subject, options)
            .err()
            .map(|error| format!("{error:#}"))
    };
    assert!(
        refusal(&tiered().directive("maxmemory", "0")).is_some_and(|text| text.contains("needs maxmemory"))
    );
    let first = Server::start(Role::Subject, &tiered())?;
    let shared = tiered().directive("tier-dir", &first.dir().join("tier").to_string_lossy());
    assert!(refusal(&shared).is_some_and(|text| text.contains("another server uses it")));
    Ok(())
}
