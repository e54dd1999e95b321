//! Tests that BLESS prevents eviction, and that every copy of a key has its protection.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use holdfast_tests::ask::text;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

use crate::persistence::backup::support::{assert_has, digest, info, reply, run, start};

/// Writes keys that start with `tag`, and returns the protected ones. A snapshot reads `big` in pieces.
fn write(client: &mut Client, tag: &str) -> Result<BTreeSet<String>> {
    let members: String = (0..2000).map(|n| format!(" m{n}")).collect();
    let lines = format!(
        "MSET @plain 1 @old 2 @cleared 3; SETRANGE @text 900 x; SADD @big{members}; HSET @hash f 1; \
         BLESS SET @old !; BLESS SET @cleared !; BLESS SET @text !; BLESS SET @big !; BLESS SET @hash !; \
         BLESS CLEAR @cleared !; RENAME @old @new; APPEND @text y; EXPIRE @text 9999; \
         HIMPORT PREPARE p g; HIMPORT SET @hash p 2"
    );
    for line in lines.replace('@', tag).replace('!', "NO-EVICT").split("; ") {
        assert!(!client.command(line)?.is_error(), "{line:.80}");
    }
    Ok(["new", "text", "big", "hash"]
        .map(|name| format!("{tag}{name}"))
        .into())
}

fn protected(client: &mut Client) -> Result<BTreeSet<String>> {
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let page = text(client, &format!("BLESS SCAN {cursor} NO-EVICT COUNT 2"))?;
        let mut strings = page.split('"').skip(1).step_by(2).map(str::to_owned);
        cursor = strings.next().with_context(|| page.clone())?;
        keys.extend(strings);
        if cursor == "0" {
            return Ok(keys);
        }
    }
}

#[test]
fn only_other_keys_are_evicted_and_then_writes_fail() -> Result<()> {
    let server = Server::subject()?;
    let fill = "EVAL \"for n = 1, 3000 do local k = '{a}' .. n; redis.call('SET', k, n); \
        if n > 3 then redis.call('BLESS', 'SET', k, 'NO-EVICT') end \
        redis.call('EXPIRE', k, 9999); redis.call('SET', k, n); redis.call('SETEX', k, 9999, n) end\" 0";
    for policy in ["allkeys-lru", "allkeys-random", "volatile-lfu", "volatile-ttl"] {
        run(
            &server,
            &[
                "CONFIG SET maxmemory 0",
                "FLUSHALL",
                fill,
                &format!("CONFIG SET maxmemory-policy {policy} maxmemory 1"),
            ],
        )?;
        for (line, left) in [("DEL {a}9", ":2996"), ("BLESS CLEAR {a}7 NO-EVICT", ":2995")] {
            run(&server, &[line])?;
            wait_until("writes fail", || {
                Ok(reply(&server, "SET {a}8 1 KEEPTTL")?.starts_with("-OOM"))
            })?;
            assert_eq!(reply(&server, "DBSIZE")?, left, "{policy}");
        }
    }
    Ok(())
}

#[test]
fn replicas_and_files_protect_the_same_keys() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("tier-dir", "tier")
        .directive("tier-durable", "yes")
        .directive("cool-after-every-command", "yes")
        .directive("repl-diskless-sync-delay", "0");
    let (mut primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    let mut expected = write(&mut primary.connect()?, "snapshot:")?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    expected.extend(write(&mut primary.connect()?, "stream:")?);
    assert_same(&primary, &replica)?;
    assert_eq!(protected(&mut replica.connect()?)?, expected);
    for preamble in ["", "no", "yes"] {
        if !preamble.is_empty() {
            let is_idle = || Ok(info(&primary, "aof_rewrite_in_progress")? == "0");
            wait_until("no rewrite runs", is_idle)?;
            run(
                &primary,
                &[
                    &format!("CONFIG SET aof-use-rdb-preamble {preamble}"),
                    "BGREWRITEAOF",
                ],
            )?;
            wait_until("the rewrite ends", || {
                Ok(info(&primary, "aof_rewrites")? != "0" && is_idle()?)
            })?;
        }
        primary.kill()?;
        primary = Server::start(Role::Subject, &options)?;
        assert_eq!(protected(&mut primary.connect()?)?, expected, "{preamble}");
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn a_server_without_bless_accepts_snapshots_and_migrated_keys() -> Result<()> {
    let source = Server::subject()?;
    write(&mut source.connect()?, "")?;
    run(&source, &["SAVE"])?;
    let redis = Server::start(Role::Oracle, &Options::new().files_of(source.dir()))?;
    assert_eq!(digest(&redis)?, digest(&source)?);
    run(
        &source,
        &[&format!(
            "MIGRATE 127.0.0.1 {} text 1 9000",
            redis.address().port()
        )],
    )
}

#[test]
fn both_kinds_of_migration_keep_the_protection() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    let (first, second) = (nodes[0].server()?, nodes[1].server()?);
    let (expected, slot) = (write(&mut first.connect()?, "{a}")?, slot_of(b"a"));
    assert_eq!(
        nodes.wait_for_migration(0, &nodes.migrate(0, 1, slot, slot)?)?,
        "success"
    );
    assert_eq!(protected(&mut second.connect()?)?, expected);
    nodes.wait_until_empty(0)?;
    let id = |server| reply(server, "CLUSTER MYID");
    run(
        first,
        &[&format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(second)?)],
    )?;
    let keys = "{a}plain {a}new {a}cleared {a}text {a}big {a}hash";
    run(
        second,
        &[
            &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(first)?),
            &format!(
                "MIGRATE 127.0.0.1 {} \"\" 0 9000 KEYS {keys}",
                first.address().port()
            ),
        ],
    )?;
    assert_eq!(protected(&mut first.connect()?)?, expected);
    Ok(())
}

#[test]
fn a_refused_migration_does_not_protect_the_key_of_the_target() -> Result<()> {
    let (source, target) = (start(&[])?, start(&[])?);
    write(&mut source.connect()?, "")?;
    run(&target, &["SET text own"])?;
    let line = format!(
        "MIGRATE 127.0.0.1 {} \"\" 0 9000 KEYS text new",
        target.address().port()
    );
    assert_has(&reply(&source, &line)?, "BUSYKEY");
    assert_eq!(protected(&mut target.connect()?)?, ["new".to_owned()].into());
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_standalone_port_scans_all_shards() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let client = &mut cluster.connect_standalone(1)?;
    let expected = write(client, "")?;
    assert_eq!(protected(client)?, expected);
    Ok(())
}
