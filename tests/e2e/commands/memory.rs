//! Tests `used_memory` and `maxmemory`. Freed memory must be subtracted from `used_memory`, regardless of which thread
//! freed it. Replies must not cause eviction, and unauthenticated clients may use almost no memory.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::bench::churn::{CHURNS, Churn, ENABLE_DEFRAG, Footprint, TARGET_RATIO};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const MB: u64 = 1_000_000;

/// Starts a server with a `maxmemory` of 100 MB.
fn start(policy: &str) -> Result<Server> {
    let options = Options::new()
        .threads(2)
        .directive("maxmemory", "100mb")
        .directive("maxmemory-policy", policy);
    Server::start(Role::Subject, &options)
}

/// Creates a string of the given size.
fn fill(client: &mut Client, key: &str, bytes: u64) -> Result<()> {
    let reply = client.command(&format!("SETRANGE {key} {} x", bytes - 1))?;
    ensure!(reply.integer() == Some(i64::try_from(bytes)?), "{reply:?}");
    Ok(())
}

fn may_write(client: &mut Client) -> Result<bool> {
    Ok(client.command("SET a 1")?.text() == Some("OK"))
}

/// Opens two connections that are served by different workers. This works because consecutive connections are assigned
/// to the workers in turn.
fn connect_to_different_workers(server: &Server) -> Result<(Client, Client)> {
    let writer = server.connect()?;
    Ok((server.connect()?, writer))
}

#[test]
fn memory_is_free_at_once_whichever_thread_has_freed_it() -> Result<()> {
    let server = start("noeviction")?;
    let (mut other, mut writer) = connect_to_different_workers(&server)?;

    // Check that a large reply no longer counts as used memory after the client has read it. This must hold even if the
    // client's worker thread then stays idle.
    fill(&mut writer, "k", 40 * MB)?;
    other.command("MGET k k")?;
    assert!(may_write(&mut writer)?, "a reply has been read");

    // Disconnect a client in the middle of a large command.
    other.send_raw(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 90 * MB).as_bytes())?;
    other.send_raw(&vec![b'x'; 80 * MB as usize])?;
    let used = |client: &mut Client| ask::number(client, "memory", "used_memory");
    wait_until("the input has arrived", || Ok(used(&mut writer)? > 110 * MB))?;
    drop(other);
    wait_until("the input is free", || Ok(used(&mut writer)? < 60 * MB))?;

    // Try each command that can free a large key. Directly after it, a write on the same connection must succeed.
    for free in [
        "UNLINK l",
        "DEL l",
        "SET l 1",
        "FLUSHALL ASYNC",
        "FLUSHALL SYNC",
        "RENAME a l",
    ] {
        fill(&mut writer, "l", 110 * MB)?;
        ensure!(!may_write(&mut writer)?, "{free}: there was room");
        // Disable `maxmemory` for the next two commands. Above the limit, the server rejects SET and RENAME, even when
        // they would free memory.
        writer.command("CONFIG SET maxmemory 0")?;
        writer.command("SET a 1")?;
        let reply = writer.command(free)?;
        ensure!(!reply.is_error(), "{free}: {reply:?}");
        writer.command("CONFIG SET maxmemory 100mb")?;
        assert!(may_write(&mut writer)?, "after {free}");
    }
    fill(&mut writer, "l", 110 * MB)?;
    writer.command("PEXPIRE l 1")?;
    wait_until("the key has expired", || may_write(&mut writer))?;

    // Check that a script's memory is freed too.
    writer.command("FLUSHALL")?;
    writer.command("CONFIG SET reserve-shares 'scripts 200mb'")?;
    let script = "local t = {} for i = 1, 8 do t[i] = string.rep(i, 10000000) end return #t";
    assert_eq!(writer.call(&["EVAL", script, "0"])?.integer(), Some(8));
    wait_until("a script's memory is free", || may_write(&mut writer))
}

#[test]
fn a_purge_releases_the_pages_of_a_huge_value() -> Result<()> {
    let server = start("noeviction")?;
    let mut client = server.connect()?;
    // With these threads, jemalloc keeps the pages of huge allocations too, in an arena of their own.
    wait_until("jemalloc's background threads run", || {
        Ok(client.command("DEBUG MALLCTL background_thread")?.integer() == Some(1))
    })?;
    client.command("DEBUG POPULATE 1 huge 90000000")?;
    assert_eq!(client.command("DEL huge:0")?.integer(), Some(1));
    wait_until("a background thread has freed the value", || {
        Ok(ask::number(&mut client, "memory", "used_memory")? < 30 * MB)
    })?;
    client.command("MEMORY PURGE")?;
    let resident = ask::number(&mut client, "memory", "allocator_resident")?;
    ensure!(resident < 60 * MB, "{resident} bytes are resident");
    Ok(())
}

#[test]
fn import_mode_refuses_writes_instead_of_evicting() -> Result<()> {
    let server = start("allkeys-lru")?;
    let mut client = server.connect()?;
    client.command("SET kept 1")?;
    client.command("CONFIG SET import-mode yes")?;
    client.command("CONFIG SET maxmemory 1")?;
    let reply = client.command("SET k v")?;
    ensure!(format!("{reply:?}").contains("OOM"), "{reply:?}");
    assert_eq!(client.command("DBSIZE")?.integer(), Some(1));
    Ok(())
}

#[test]
fn unread_replies_evict_no_keys() -> Result<()> {
    let server = start("allkeys-lru")?;
    let (reader, mut writer) = connect_to_different_workers(&server)?;
    let keys: Vec<String> = (0..400).map(|i| format!("k{i}")).collect();
    for key in &keys {
        fill(&mut writer, key, MB / 10)?;
    }
    let twice: Vec<&str> = ["MGET"]
        .into_iter()
        .chain(keys.iter().chain(&keys).map(String::as_str))
        .collect();
    let mut readers = vec![reader];
    let output = |writer: &mut Client| ask::number(writer, "memory", "mem_clients_normal");
    let evicted = |writer: &mut Client| ask::number(writer, "stats", "evicted_keys");
    readers[0].send(&twice)?;
    wait_until("the reply waits", || Ok(output(&mut writer)? > 60 * MB))?;
    for _ in 0..1000 {
        ensure!(may_write(&mut writer)?);
    }
    assert_eq!(evicted(&mut writer)?, 0);
    let reply = readers[0].receive()?;
    assert_eq!(reply.elements().context("values")?.len(), 800);
    assert_eq!(evicted(&mut writer)?, 0);
    for _ in 0..3 {
        let mut reader = server.connect()?;
        reader.send(&twice)?;
        readers.push(reader);
    }
    wait_until("the replies wait", || Ok(output(&mut writer)? > 200 * MB))?;
    ensure!(may_write(&mut writer)?);
    assert_eq!(evicted(&mut writer)?, 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_client_that_stores_nothing_evicts_no_keys() -> Result<()> {
    let server = start("allkeys-lru")?;
    let mut writer = server.connect()?;
    fill(&mut writer, "kept", 30 * MB)?;
    let padding = "x".repeat(1 << 20);
    for (first, command) in [
        ("PING", "WATCH"),
        ("PING", "SUBSCRIBE"),
        ("MULTI", "ECHO"),
        ("CLIENT TRACKING on", "GET"),
        ("PING", "EVAL_RO _ 0"),
        ("PING", "SCRIPT LOAD"),
    ] {
        let mut client = server.connect()?;
        client.command(first)?;
        // Together with the data, this exceeds `maxmemory`. A name counts 2.5 times, so 100 would exceed the clients' share.
        for i in 0..80 {
            let text = format!("return {i} --{padding}");
            let mut words: Vec<&str> = command.split(' ').collect();
            match words.iter().position(|word| *word == "_") {
                Some(at) => words[at] = &text,
                None => words.push(&text),
            }
            client.call(&words)?;
        }
        ensure!(may_write(&mut writer)?, "{command}");
        assert_eq!(ask::number(&mut writer, "stats", "evicted_keys")?, 0, "{command}");
        // The clients' share has room for only one such client, and the server needs time to free its names.
        drop(client);
        wait_until("the client is gone", || {
            Ok(ask::number(&mut writer, "clients", "connected_clients")? == 1)
        })?;
    }
    let mut client = server.connect()?;
    client.send_raw(b"*2\r\n$3\r\nGET\r\n$120000000\r\n")?;
    (0..100).try_for_each(|_| client.send_raw(padding.as_bytes()))?;
    ensure!(may_write(&mut writer)?);
    assert_eq!(ask::number(&mut writer, "stats", "evicted_keys")?, 0);
    Ok(())
}

#[test]
fn a_reply_that_would_exhaust_the_memory_becomes_an_error() -> Result<()> {
    let server = start("allkeys-lru")?;
    let (mut reader, mut writer) = connect_to_different_workers(&server)?;
    fill(&mut writer, "k", 10 * MB)?;
    let words: Vec<&str> = std::iter::once("MGET")
        .chain(std::iter::repeat_n("k", 100_000))
        .collect();
    ensure!(format!("{:?}", reader.call(&words)?).contains("beside maxmemory"));
    assert_eq!(ask::text(&mut reader, "PING")?, "+PONG");
    assert_eq!(writer.call(&words[..4])?.elements().context("values")?.len(), 3);
    assert_eq!(ask::number(&mut writer, "stats", "evicted_keys")?, 0);
    Ok(())
}

/// Waits until `used_memory` matches the usage reported by the allocator.
fn check(what: &str, server: &Server) -> Result<()> {
    let mut client = server.connect()?;
    wait_until(&format!("used_memory is right after {what}"), || {
        let used = ask::number(&mut client, "memory", "used_memory")?;
        let allocated = ask::number(&mut client, "memory", "allocator_allocated")?;
        // The allocator also counts its per-thread caches, which an idle thread never empties.
        let stats = client.command("MEMORY MALLOC-STATS")?;
        let mut lines = stats.text().context("statistics")?.lines();
        let cached = lines.find_map(|line| line.strip_prefix("tcache_bytes:"));
        let allocated = allocated.saturating_sub(cached.context("tcache_bytes")?.trim().parse()?);
        Ok(used.abs_diff(allocated) < allocated / 20 + 2 * MB)
    })
}

#[test]
fn used_memory_is_right_after_slots_have_migrated() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    let mut client = nodes.client();
    let value = "v".repeat(10_000);
    for i in 0..3000 {
        client.run(&["SET", &format!("key:{i}"), &value])?;
    }
    for (from, to) in [(0, 1), (1, 0)] {
        let name = nodes.migrate(from, to, 0, 16383)?;
        assert_eq!(nodes.wait_for_migration(from, &name)?, "success");
        nodes.wait_until_empty(from)?;
        for node in [from, to] {
            check("a migration of slots", nodes[node].server()?)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn used_memory_matches_the_allocator_after_mixed_workloads() -> Result<()> {
    let options = Options::new()
        .threads(2)
        .directive("appendonly", "yes")
        .directive("repl-diskless-sync-delay", "0")
        .directive("enable-debug-command", "yes");
    let (server, replica) = (
        Server::start(Role::Subject, &options)?,
        Server::start(Role::Subject, &options)?,
    );
    let mut client = server.connect()?;
    check("the start", &server)?;
    client.command("DEBUG POPULATE 200000 key 200")?;
    check("writes", &server)?;
    for round in 0..3 {
        for (command, field) in [
            ("BGSAVE", "rdb_bgsave_in_progress"),
            ("BGREWRITEAOF", "aof_rewrite_in_progress"),
        ] {
            client.command(command)?;
            wait_until(command, || Ok(ask::persistence(&mut client, field)? == "0"))?;
            check(command, &server)?;
        }
        let diskless = if round % 2 == 0 { "no" } else { "yes" };
        client.command(&format!("CONFIG SET repl-diskless-sync {diskless}"))?;
        follow(&replica, server.address())?;
        wait_for_sync(&server, &replica)?;
        check("a full synchronization", &server)?;
        check("a full synchronization, at the replica", &replica)?;
        let mut other = replica.connect()?;
        // Start a new replication history, so that the next sync is also a full one.
        other.command("REPLICAOF NO ONE")?;
        other.command("FLUSHALL ASYNC")?;
        other.command("SET z 1")?;
        check("FLUSHALL ASYNC", &replica)?;
    }
    for command in ["SAVE", "DEBUG RELOAD", "DEBUG LOADAOF", "FLUSHALL ASYNC"] {
        let reply = client.command(command)?;
        ensure!(!reply.is_error(), "{command}: {reply:?}");
        check(command, &server)?;
    }
    Ok(())
}

#[test]
fn unauthenticated_client_that_does_not_read_is_disconnected() -> Result<()> {
    let server = Server::start(
        Role::Subject,
        &Options::new().threads(2).directive("requirepass", "secret"),
    )?;
    let mut watcher = server.connect()?;
    ensure!(watcher.command("AUTH secret")?.text() == Some("OK"));
    let commands = "G\r\n".repeat(10_000);
    for _ in 0..20 {
        let client = server.connect()?;
        let mut stream = client.stream();
        stream.set_write_timeout(Some(Duration::from_secs(60)))?;
        let ended = loop {
            if let Err(error) = stream.write_all(commands.as_bytes()) {
                break error;
            }
        };
        let kind = ended.kind();
        ensure!(
            matches!(
                kind,
                std::io::ErrorKind::ConnectionReset | std::io::ErrorKind::BrokenPipe
            ),
            "{ended}"
        );
    }
    let ended = ask::number(&mut watcher, "stats", "client_output_buffer_limit_disconnections")?;
    assert_eq!(ended, 20);
    // Check that the server does not disconnect a client that reads its replies.
    let mut client = server.connect()?;
    let bad = vec![vec!["G"]; 1000];
    assert!(client.pipeline(&bad)?.iter().all(Reply::is_error));
    ensure!(client.command("AUTH secret")?.text() == Some("OK"));
    client.command("PING")?.text().context("it has logged in")?;
    Ok(())
}

#[test]
fn defragmentation_releases_memory_after_churn() -> Result<()> {
    let server = start("noeviction")?;
    let (mut first, mut client) = connect_to_different_workers(&server)?;
    // Run the workloads briefly before measuring. The first run loads code and allocates buffers, which would otherwise
    // look like memory growth.
    CHURNS[0].run(&mut first, 4000)?;
    CHURNS[1].run(&mut client, 4000)?;
    client.command("FLUSHALL SYNC")?;
    let empty = Footprint::read(&server, &mut client)?;
    CHURNS[0].run(&mut first, 60_000)?;
    CHURNS[1].run(&mut client, 60_000)?;
    let before = Footprint::read(&server, &mut client)?.ratio_since(empty);
    assert!(before > 1.5, "{before}");
    assert_eq!(ask::number(&mut client, "stats", "active_defrag_hits")?, 0);

    ask::text(&mut client, ENABLE_DEFRAG)?;
    wait_until("resident memory is close to used memory", || {
        Ok(Footprint::read(&server, &mut client)?.ratio_since(empty) < TARGET_RATIO)
    })?;
    client.command("CONFIG SET activedefrag no")?;
    wait_until("the pass stops", || {
        Ok(ask::number(&mut client, "memory", "active_defrag_running")? == 0)
    })?;
    assert!(ask::number(&mut client, "stats", "total_active_defrag_time")? > 0);
    client.command("CONFIG RESETSTAT")?;
    assert_eq!(ask::number(&mut client, "stats", "active_defrag_hits")?, 0);
    Ok(())
}

#[test]
fn defragmentation_is_invisible_to_watchers_snapshots_and_replicas() -> Result<()> {
    let (server, replica) = (start("noeviction")?, start("noeviction")?);
    let mut client = server.connect()?;
    let others = [
        ("SADD set:# $", "DEL set:#"),
        ("SADD ints:# #", "DEL ints:#"),
        ("ZADD zset:# # $", "DEL zset:#"),
        ("XADD stream:# * f $", "DEL stream:#"),
        ("HSETEX timed:# EX 9999 FIELDS 1 f $", "DEL timed:#"),
        ("SADDEX members:# EX 9999 MEMBERS 1 $", "DEL members:#"),
    ];
    let others = others.map(|(write, delete)| Churn {
        name: write,
        write,
        delete,
    });
    for churn in CHURNS.iter().chain(&others) {
        churn.run(&mut client, 2000)?;
    }
    let digest = ask::digest(&mut client)?;
    for n in 0..100 {
        client.command(&format!("WATCH hash key:{n} list:{n}"))?;
    }
    ask::text(
        &mut client,
        "CONFIG SET rdb-key-save-delay 100000 repl-diskless-sync-delay 0",
    )?;
    follow(&replica, server.address())?;
    wait_until("the snapshot starts", || {
        Ok(ask::persistence(&mut client, "rdb_bgsave_in_progress")? == "1")
    })?;
    let changes = ask::persistence(&mut client, "rdb_changes_since_last_save")?;

    ask::text(&mut client, ENABLE_DEFRAG)?;
    wait_until("many keys have moved", || {
        Ok(ask::number(&mut client, "stats", "active_defrag_key_hits")? > 2000)
    })?;
    assert_eq!(
        ask::persistence(&mut client, "rdb_changes_since_last_save")?,
        changes
    );
    assert_eq!(ask::persistence(&mut client, "rdb_bgsave_in_progress")?, "1");
    client.command("CONFIG SET rdb-key-save-delay 0")?;
    wait_for_sync(&server, &replica)?;
    assert_eq!(ask::digest(&mut client)?, digest);
    assert_eq!(ask::digest(&mut replica.connect()?)?, digest);
    client.pipeline(&[vec!["MULTI"], vec!["SET", "committed", "1"], vec!["EXEC"]])?;
    assert_eq!(client.command("EXISTS committed")?.integer(), Some(1));
    Ok(())
}

/// Scenario: to make room for each large value, the server must evict about a hundred small keys. That takes longer
/// than one round of eviction is allowed to run.
#[test]
fn maxmemory_holds_within_one_percent_under_eviction() -> Result<()> {
    let server = start("allkeys-lru")?;
    let mut client = server.connect()?;
    ask::text(&mut client, "DEBUG POPULATE 60000 small 300")?;
    let limit = ask::counted_bytes(&mut client)?;
    ask::text(
        &mut client,
        &format!("CONFIG SET maxmemory {limit} maxmemory-eviction-tenacity 1"),
    )?;
    for n in 0..40 {
        fill(&mut client, &format!("large:{n}"), 40_000)?;
        let used = ask::counted_bytes(&mut client)?;
        assert!(used.abs_diff(limit) < limit / 100, "{used} after {n} writes");
    }
    Ok(())
}

/// Scenario: two workers take turns, and each write is far smaller than the steps in which they report their growth.
#[test]
fn small_writes_on_two_workers_stop_at_maxmemory() -> Result<()> {
    let server = start("noeviction")?;
    let mut clients = <[Client; 2]>::from(connect_to_different_workers(&server)?);
    let limit = ask::counted_bytes(&mut clients[0])? + MB;
    ask::text(&mut clients[0], &format!("CONFIG SET maxmemory {limit}"))?;
    let (value, mut stored) = ("v".repeat(1000), 0);
    while !clients[stored % 2]
        .call(&["SET", &stored.to_string(), &value])?
        .is_error()
    {
        stored += 1;
        ensure!(stored < 1200, "the limit does not hold");
    }
    ensure!(stored > 500, "only {stored} keys fit");
    Ok(())
}

#[test]
fn lrfu_keeps_a_key_that_is_in_use_through_a_scan() -> Result<()> {
    let server = start("allkeys-lrfu")?;
    let mut client = server.connect()?;
    let limit = ask::counted_bytes(&mut client)? + MB;
    ask::text(&mut client, &format!("CONFIG SET maxmemory {limit}"))?;
    ask::text(&mut client, "SET hot v")?;
    let value = "v".repeat(1000);
    for n in 0..3000 {
        let replies = client.pipeline(&[vec!["GET", "hot"], vec!["SET", &n.to_string(), &value]])?;
        ensure!(
            replies[0].text() == Some("v") && !replies[1].is_error(),
            "{n}: {replies:?}"
        );
    }
    assert!(ask::number(&mut client, "stats", "evicted_keys")? > 1500);
    assert!(client.command("OBJECT IDLETIME hot")?.integer().is_some());
    Ok(())
}

/// Scenario: after one large write, a SET must wait until thousands of small keys are evicted. The only worker must
/// serve other clients in the meantime.
#[test]
fn a_write_that_waits_for_eviction_does_not_block_reads() -> Result<()> {
    let options = Options::new()
        .threads(1)
        .directive("maxmemory-policy", "allkeys-lru");
    let server = Server::start(Role::Subject, &options)?;
    let (mut reader, mut writer) = (server.connect()?, server.connect()?);
    ask::text(&mut writer, "DEBUG POPULATE 60000 small 300")?;
    wait_until("the small keys are older than any new key", || {
        Ok(writer.command("OBJECT IDLETIME small:59999")?.integer() >= Some(2))
    })?;
    // Queue the reads behind BLPOP. The large write releases them, so the speed of this test does not matter.
    reader.send_raw(b"BLPOP start 0\r\nGET waiting\r\nINFO memory\r\n")?;
    wait_until("the reader is blocked", || {
        Ok(ask::number(&mut writer, "clients", "blocked_clients")? == 1)
    })?;
    let limit = ask::counted_bytes(&mut writer)?;
    ask::text(
        &mut writer,
        &format!("CONFIG SET maxmemory {limit} maxmemory-eviction-tenacity 0"),
    )?;

    // Writes wait only if memory use has grown since eviction began. The first write makes eviction begin.
    let replies = writer.pipeline(&[
        vec!["SETRANGE", "first", "200000", "x"],
        vec!["MULTI"],
        vec!["SETRANGE", "large", "8000000", "x"],
        vec!["LPUSH", "start", "1"],
        vec!["EXEC"],
        vec!["SET", "waiting", "done"],
    ])?;
    ensure!(!replies.iter().any(Reply::is_error), "{replies:?}");
    let used_after_set = ask::counted_bytes(&mut writer)?;
    assert!(
        used_after_set < limit + 2 * MB,
        "SET did not wait: {used_after_set} of {limit}"
    );

    let (_popped, value, info) = (reader.receive()?, reader.receive()?, reader.receive()?);
    assert!(
        !value.is_error() && value.text() != Some("done"),
        "GET returned {value:?}"
    );
    let used_after_get = ask::counted_bytes_in(&info)?;
    assert!(
        used_after_get > limit + 2 * MB,
        "GET waited: {used_after_get} of {limit}"
    );
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_small_cache_holds_about_as_many_keys_with_many_threads() -> Result<()> {
    let cached_keys = |threads: usize| -> Result<i64> {
        let options = Options::new()
            .threads(threads)
            .directive("appendonly", "yes")
            .directive("maxmemory", "5mb")
            .directive("maxmemory-policy", "allkeys-lru");
        let server = Server::start(Role::Subject, &options)?;
        let mut clients: Vec<Client> = (0..threads).map(|_| server.connect()).collect::<Result<_>>()?;
        let value = "v".repeat(300);
        for batch in 0..100 {
            let set = |n| vec!["SET".to_owned(), format!("{batch}:{n}"), value.clone()];
            let replies = clients[batch % threads].pipeline(&(0..200).map(set).collect::<Vec<_>>())?;
            ensure!(
                replies.iter().all(|reply| *reply == Reply::ok()),
                "{:?}",
                replies.last()
            );
        }
        clients[0].command("DBSIZE")?.integer().context("a number")
    };
    let (few, many) = (cached_keys(1)?, cached_keys(12)?);
    ensure!(
        many > few * 8 / 10,
        "{few} keys with one thread, {many} with twelve"
    );
    Ok(())
}
