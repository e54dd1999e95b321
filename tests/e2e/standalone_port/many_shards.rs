//! With several shards, requests reach their owners, and whole-keyspace commands cover the cluster.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::ports::free_port;
use holdfast_tests::wait::wait_until;

use super::{expect, expect_pipelined, fill, next, own_port, scan, strings, wait_for_blocked};

// With three primaries, the keys `b`, `c` and `a` are on the first, second and third.

#[test]
#[ignore = "slow"]
fn requests_reach_their_owners() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 1))?;
    for (node, ordered) in [(0, "yes"), (4, "yes"), (1, "no"), (5, "no")] {
        let client = &mut cluster.connect_standalone(node)?;
        let digest = client.text(&["SCRIPT", "LOAD", "return(KEYS[1])"])?;
        let steps = [
            (
                &*format!("CONFIG SET standalone-ordered-pipelines {ordered}"),
                "+OK",
            ),
            ("SCRIPT LOAD return(KEYS[1])", "\""),
            ("FLUSHALL", "+OK"),
            ("RANDOMKEY", "(nil)"),
            ("SET a 1", "+OK"),
            ("RANDOMKEY", r#""a""#),
            ("INCR b", ":1"),
            ("INCR c", ":1"),
            ("INCR a", ":2"),
            ("GET b", r#""1""#),
            ("DBSIZE", ":3"),
            ("MGET a b", r#"*2 "2" "1""#),
            ("MGET a {a}x", r#"*2 "2" (nil)"#),
            ("WATCH a", "+OK"),
            ("WATCH b", "+OK"),
            ("MULTI", "+OK"),
            ("INCR a", "+QUEUED"),
            ("EXEC", "*1 :3"),
            ("MULTI", "+OK"),
            ("INCR a", "+QUEUED"),
            ("INCR b", "+QUEUED"),
            ("EXEC", "*2 :4 :2"),
            ("MULTI", "+OK"),
            ("DBSIZE", "+QUEUED"),
            ("EXEC", "*1 :3"),
            ("EVAL return(redis.call('DBSIZE')) 0", ":3"),
            ("EVAL return(redis.call('GET','b')) 0", r#""2""#),
            (&format!("EVALSHA {digest} 1 a"), r#""a""#),
            (&format!("SCRIPT EXISTS {digest}"), "*1 :1"),
            ("SCRIPT FLUSH", "+OK"),
            (&format!("EVALSHA {digest} 1 c"), "-NOSCRIPT"),
            (&format!("SCRIPT EXISTS {digest}"), "*1 :0"), // the next command must not overtake the previous one
            ("EVAL return(KEYS[1]) 1 a", r#""a""#),
            (&format!("EVALSHA {digest} 1 c"), r#""c""#),
            ("WAIT 1 0", ":1"),
            ("FLUSHDB", "+OK"),
        ];
        expect(client, &steps)?;
        expect_pipelined(client, &steps)?;
        fill(client, 600)?;
        let gets: Vec<_> = (0..600)
            .map(|n| vec!["GET".to_owned(), format!("key{n}")])
            .collect();
        let values = client.pipeline(&gets)?;
        assert!(
            values
                .iter()
                .enumerate()
                .all(|(n, value)| value.text() == Some(&n.to_string()))
        );
        let mut keys = Vec::new();
        scan(client, 0, usize::MAX, &mut keys)?;
        for keys in [keys, strings(&client.command("KEYS *")?)] {
            assert_eq!(
                (keys.len(), keys.iter().collect::<BTreeSet<_>>().len()),
                (600, 600)
            );
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn events_and_invalidations_come_from_all_shards() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 1).directive("notify-keyspace-events", "E$"))?;
    let writer = &mut cluster.connect_standalone(2)?;
    for node in [0, 4] {
        let (subscriber, cacher) = (
            &mut cluster.connect_standalone(node)?,
            &mut cluster.connect_standalone(node)?,
        );
        expect(subscriber, &[("SUBSCRIBE __keyevent@0__:set", "*3")])?;
        expect(cacher, &[("HELLO 3", "%"), ("CLIENT TRACKING ON BCAST", "+OK")])?;
        for key in ["a", "b", "c"].repeat(2) {
            expect(writer, &[(&format!("SET {key} 1"), "+OK")])?;
            assert_eq!(
                next(subscriber)?,
                format!(r#"*3 "message" "__keyevent@0__:set" "{key}""#)
            );
            assert_eq!(next(cacher)?, format!(r#">2 "invalidate" *1 "{key}""#));
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_command_for_all_shards_waits_for_the_requests_before_it() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let (client, other) = (
        &mut cluster.connect_standalone(1)?,
        &mut cluster.connect_standalone(1)?,
    );
    client.send_raw(b"BLPOP b 0\r\nDBSIZE\r\n")?;
    wait_for_blocked(other, 1)?;
    expect(
        other,
        &[("SET a 1", "+OK"), ("SET c 1", "+OK"), ("RPUSH b x", ":1")],
    )?;
    assert_eq!([next(client)?, next(client)?], [r#"*2 "b" "x""#, ":2"]);
    Ok(())
}

/// Increments a hundred keys in pipelines until `stop` is set, and checks each reply.
fn increment(client: &mut Client, prefix: &str, stop: &AtomicBool) -> Result<()> {
    let keys = (0..)
        .map(|n| format!("{prefix}{n}"))
        .filter(|key| slot_of(key.as_bytes()) < 60);
    let commands: Vec<_> = keys.take(100).map(|key| vec!["INCR".to_owned(), key]).collect();
    for round in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let replies = client.pipeline(&commands)?;
        ensure!(
            replies.iter().all(|reply| reply.integer() == Some(round)),
            "round {round}: {replies:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_reshard_is_invisible() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-node-timeout", "60000"))?;
    let scanner = &mut cluster.connect_standalone(2)?;
    fill(scanner, 5000)?;
    let mut keys = Vec::new();
    let cursor = scan(scanner, 0, 10, &mut keys)?;
    let queue = (0..)
        .map(|n| format!("jobs{n}"))
        .find(|key| slot_of(key.as_bytes()) < 30)
        .unwrap_or_default();
    let mut blocked: Vec<_> = (0..3)
        .map(|node| cluster.connect_standalone(node))
        .collect::<Result<_>>()?;
    blocked
        .iter_mut()
        .try_for_each(|client| client.send(&["BLPOP", &queue, "0"]))?;
    let (cluster, stop) = (&cluster, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let start = |node| {
            scope.spawn(move || increment(&mut cluster.connect_standalone(node)?, &format!("n{node}:"), stop))
        };
        let threads = [0, 1, 2].map(start);
        let reshard = || {
            let address = cluster.addresses()[0].to_string();
            let (from, to) = (cluster.id(0), cluster.id(1));
            cluster.redis_cli(&[
                "--cluster",
                "reshard",
                &address,
                "--cluster-from",
                from,
                "--cluster-to",
                to,
                "--cluster-slots",
                "30",
                "--cluster-yes",
            ])?;
            let source = &mut own_port(cluster, 0)?;
            expect(
                source,
                &[(
                    &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 30 999 NODE {}", cluster.id(2)),
                    "+OK",
                )],
            )?;
            wait_until("the slots have moved", || {
                Ok(source.text(&["CLUSTER", "NODES"])?.contains(" 1000-5460"))
            })
        };
        let result = reshard();
        stop.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
            .and(result)
    })?;
    scan(scanner, cursor, usize::MAX, &mut keys)?;
    assert_eq!(
        keys.iter()
            .filter(|key| key.starts_with("key"))
            .collect::<BTreeSet<_>>()
            .len(),
        5000
    );
    expect(scanner, &[(&format!("RPUSH {queue} x x x"), ":3")])?;
    for client in &mut blocked {
        assert_eq!(next(client)?, format!(r#"*2 "{queue}" "x""#));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_second_shard_changes_nothing_for_clients() -> Result<()> {
    let port = free_port()?;
    let (first, second) = (
        &Cluster::single(&[("standalone-port", &port.to_string())])?[0],
        &Cluster::single(&[("cluster-databases", "16")])?[0],
    );
    let admin = &mut first.connect()?;
    expect(admin, &[("CLUSTER ADDSLOTSRANGE 0 16383", "+OK")])?;
    first.meet(second)?;
    let id = second.text(&["CLUSTER", "MYID"])?;
    wait_until("the nodes know each other", || {
        Ok(first.text(&["CLUSTER", "NODES"])?.contains(&id))
    })?;
    let client = &mut Client::connect(([127, 0, 0, 1], port).into())?;
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 15000 16383 NODE {id}");
    expect(client, &[("MSET a 1 b 2", "+OK")])?;
    expect(admin, &[(&migrate, "+OK")])?;
    wait_until("the key has moved", || {
        Ok(second.call(&["GET", "a"])?.text() == Some("1"))
    })?;
    expect(client, &[("MGET a b", r#"*2 "1" "2""#)])
}
