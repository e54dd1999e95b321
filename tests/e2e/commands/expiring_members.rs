//! Tests sets with expiring members, and the other commands after Redis 8.8, in files, on replicas and in clusters.

use anyhow::{Result, ensure};
use holdfast_tests::ask::{digest, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

/// A Unix time in ms that no test reaches.
const LATER: i64 = 4_000_000_000_000;

/// Runs commands that must succeed, and returns their replies.
fn run<L: AsRef<str>>(client: &mut Client, lines: impl IntoIterator<Item = L>) -> Result<Vec<String>> {
    let mut replies = Vec::new();
    for line in lines {
        let reply = client.command(line.as_ref())?;
        ensure!(!reply.is_error(), "{:.80}: {reply:?}", line.as_ref());
        replies.push(format!("{reply:?}"));
    }
    Ok(replies)
}

/// Returns `MEMBERS` with the members `m0` and so on.
fn members(count: usize) -> String {
    (0..count).fold(format!("MEMBERS {count}"), |all, n| all + &format!(" m{n}"))
}

/// Writes keys that start with `tag`. A snapshot reads the big sets in pieces.
fn write(client: &mut Client, tag: &str) -> Result<()> {
    let lines = [
        format!("SADDEX {tag}big PXAT {LATER} {}", members(2000)),
        format!("SPEXPIREAT {tag}big {} MEMBERS 1 m1", LATER + 1),
        format!("SPERSIST {tag}big MEMBERS 1 m2"),
        format!("SUNIONSTORE {tag}plain {tag}big"),
        format!("SADD {tag}small 1 2"),
        format!("SEXPIREAT {tag}small {} MEMBERS 1 1", LATER / 1000),
        format!("SMOVE {tag}big {tag}small m3"),
        "HIMPORT PREPARE user name age".to_owned(),
        format!("HSET {tag}user old 1"),
        format!("HIMPORT SET {tag}user user ann 7"),
        format!("ZADD {tag}from 0.1 a 2 b inf c"),
        format!("ZMOVE {tag}from {tag}to MAX COUNT 2"),
    ];
    run(client, lines).map(drop)
}

/// Returns the digest of all keys, and some expiry times, which the digest lacks.
fn state(client: &mut Client, tags: &[&str]) -> Result<(String, Vec<String>)> {
    Ok((digest(client)?, times(client, tags)?))
}

/// Returns the times of some members.
fn times(client: &mut Client, tags: &[&str]) -> Result<Vec<String>> {
    let keys = tags
        .iter()
        .flat_map(|tag| ["big", "plain", "small"].map(|name| format!("{tag}{name}")));
    let times = run(
        client,
        keys.map(|key| format!("SPEXPIRETIME {key} MEMBERS 6 m0 m1 m2 m3 1 2")),
    )?;
    ensure!(times[0].contains(&(LATER + 1).to_string()), "{times:?}");
    Ok(times)
}

#[test]
fn replicas_and_files_have_the_same_members_and_times() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("rdb-dialect", "valkey")
        .directive("cool-after-every-command", "yes")
        .directive("repl-diskless-sync-delay", "0");
    let (mut primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    let (client, tags) = (&mut primary.connect()?, ["snapshot:", "stream:"]);
    write(client, tags[0])?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    write(client, tags[1])?;
    run(
        client,
        [
            format!("SADDEX short PX 1 {}", members(3000)),
            "SADD short kept".to_owned(),
        ],
    )?;
    wait_until("the members expire without a lookup", || {
        Ok(number(client, "stats", "expired_subkeys")? == 3000)
    })?;
    assert_same(&primary, &replica)?;
    let expected = state(client, &tags)?;
    assert_eq!(state(&mut replica.connect()?, &tags)?, expected);

    for preamble in ["", "no", "yes"] {
        let client = &mut primary.connect()?;
        if !preamble.is_empty() {
            run(
                client,
                [
                    &format!("CONFIG SET aof-use-rdb-preamble {preamble}"),
                    "BGREWRITEAOF",
                ],
            )?;
            wait_until("the rewrite ends", || {
                let mut field = |name| number(client, "persistence", name);
                Ok(field("aof_rewrites")? == 1 && field("aof_rewrite_in_progress")? == 0)
            })?;
        }
        primary.kill()?;
        primary = Server::start(Role::Subject, &options)?;
        assert_eq!(state(&mut primary.connect()?, &tags)?, expected);
    }
    Ok(())
}

#[test]
fn a_slot_migration_keeps_members_and_times() -> Result<()> {
    let (nodes, tags) = (Cluster::one_owner(2, &[])?, ["{a}", "{b}"]);
    let first = &mut nodes[0].connect()?;
    tags.iter().try_for_each(|tag| write(first, tag))?;
    let expected = state(first, &tags)?;
    let migration = nodes.migrate(0, 1, 0, 16383)?;
    assert_eq!(nodes.wait_for_migration(0, &migration)?, "success");
    assert_eq!(state(&mut nodes[1].connect()?, &tags)?, expected);
    Ok(())
}

/// Each part of such a transaction runs, is undone, and is then applied.
#[test]
#[ignore = "slow"]
fn a_script_over_shards_changes_the_times_in_large_sets_once() -> Result<()> {
    let (cluster, single) = (Cluster::start(Setup::standalone(3, 0))?, Server::subject()?);
    let tags = ["{a}", "{b}"];
    let mut results = Vec::new();
    for client in [&mut cluster.connect_standalone(1)?, &mut single.connect()?] {
        tags.iter().try_for_each(|tag| write(client, tag))?;
        let calls = [
            "'SPEXPIREAT','{a}big',4000000000005,'GT','MEMBERS',2,'m0','m2'",
            "'SPERSIST','{b}big','MEMBERS',2,'m0','m2'",
            "'SADDEX','{a}plain','MNX','PXAT',4000000000006,'MEMBERS',1,'1'",
            "'SMOVE','{b}big','{a}plain','m1'",
            "'SPEXPIRETIME','{a}big','MEMBERS',1,'m0'",
        ];
        let script = format!(
            "return{{{}}}",
            calls.map(|call| format!("redis.call({call})")).join(",")
        );
        let reply = client.call(&["EVAL", &script, "0"])?;
        ensure!(!reply.is_error(), "{reply:?}");
        results.push((format!("{reply:?}"), times(client, &tags)?));
    }
    assert_eq!(results[0], results[1]);
    Ok(())
}

#[test]
fn the_fieldsets_of_a_connection_are_limited() -> Result<()> {
    let (server, field) = (Server::subject()?, "f".repeat(5 << 20));
    let client = &mut server.connect()?;
    let mut is_accepted = |name| anyhow::Ok(!client.call(&["HIMPORT", "PREPARE", name, &field])?.is_error());
    assert!(is_accepted("a")? && is_accepted("b")? && is_accepted("c")? && is_accepted("c")?);
    assert!(!is_accepted("d")?);
    run(
        client,
        ["HIMPORT DISCARD a", &format!("HIMPORT PREPARE d {field}")],
    )
    .map(drop)
}
