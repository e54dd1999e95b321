//! Several shards behave like one server: for commands without keys, blocked clients, caches, expiry and shutdowns.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use holdfast_tests::ask::{self, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::wait::wait_until;

use super::{expect, expect_pipelined, next, own_port, wait_for_blocked};

// With three primaries, the keys `b`, `c` and `a` are on the first, second and third.

/// The time for which a test makes sure that no reply comes.
const SILENCE: Duration = Duration::from_millis(200);

fn three_shards() -> Result<Cluster> {
    Cluster::start(Setup::standalone(3, 0))
}

/// A pop may overtake a waiter after a second, which a busy machine can need to serve it. Here a starved waiter stalls the pop instead.
fn three_shards_with_lasting_promises() -> Result<Cluster> {
    Cluster::start(Setup::standalone(3, 0).directive("cluster-waiter-promise-time", "600000"))
}

fn distributed_requests(cluster: &Cluster) -> Result<u64> {
    let of_node = |node| number(&mut own_port(cluster, node)?, "cluster", "transactions_committed");
    (0..cluster.count()).map(of_node).sum()
}

#[test]
#[ignore = "slow"]
fn reports_cover_all_shards() -> Result<()> {
    let cluster = three_shards()?;
    for (node, protocol) in [(0, "HELLO 2"), (2, "HELLO 3")] {
        let client = &mut cluster.connect_standalone(node)?;
        expect(
            client,
            &[
                (protocol, ""),
                ("FLUSHALL", "+OK"),
                ("CONFIG RESETSTAT", "+OK"),
                ("SET a 1", "+OK"),
                ("SET b 1", "+OK"),
                ("SET c 1 EX 999", "+OK"),
            ],
        )?;
        let keyspace = ask::info(client, "keyspace", "db0")?;
        assert!(keyspace.starts_with("keys=3,expires=1,"), "{keyspace}");
        assert!(ask::info(client, "commandstats", "cmdstat_set")?.starts_with("calls=3,"));
        assert_eq!(number(client, "server", "holdfast_shards")?, 3);
        assert!(format!("{:?}", client.command("CLIENT INFO")?).contains(" user=default "));
        expect(
            client,
            &[
                ("DEBUG OBJECT a", "+Value at"),
                ("DEBUG DIGEST", "-ERR The shards have given different replies"),
                ("LATENCY LATEST", "-ERR This command concerns one node"),
                ("CONFIG SET slowlog-log-slower-than 0", "+OK"),
                ("STRLEN a", ":1"),
                ("CONFIG SET slowlog-log-slower-than -1", "+OK"),
                ("SLOWLOG GET 2", "*2"),
            ],
        )?;
        assert!(format!("{:?}", client.command("SLOWLOG GET -1")?).contains("STRLEN"));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn save_and_pause_reach_all_shards() -> Result<()> {
    let cluster = three_shards()?;
    let (admin, writer) = (
        &mut cluster.connect_standalone(1)?,
        &mut cluster.connect_standalone(1)?,
    );
    expect(admin, &[("MSET a 1 b 1 c 1", "+OK"), ("SAVE", "+OK")])?;
    assert!((0..3).all(|node| cluster.data_dir(node).join("dump.rdb").exists()));
    expect(
        admin,
        &[("MULTI", "+OK"), ("BGSAVE", "+QUEUED"), ("EXEC", "-EXECABORT")],
    )?;
    for key in ["a", "b", "c"] {
        expect(admin, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
        writer.send(&["INCR", key])?;
        assert!(writer.receive_within(SILENCE)?.is_none(), "{key}");
        expect(
            admin,
            &[(&format!("GET {key}"), "\"1\""), ("CLIENT UNPAUSE", "+OK")],
        )?;
        assert_eq!(next(writer)?, ":2");
    }
    for write in ["MSET a 3 c 3", "FLUSHDB"] {
        expect(admin, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
        writer.send(&Vec::from_iter(write.split(' ')))?;
        assert!(writer.receive_within(SILENCE)?.is_none(), "{write}");
        expect(admin, &[("EXISTS a c", ":2"), ("CLIENT UNPAUSE", "+OK")])?;
        assert_eq!(next(writer)?, "+OK");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_blocked_client_is_listed_and_unblocked_on_any_shard() -> Result<()> {
    let cluster = three_shards()?;
    let admin = &mut cluster.connect_standalone(1)?;
    for node in [0, 2] {
        let client = &mut cluster.connect_standalone(node)?;
        expect(client, &[("PING", "+PONG")])?;
        let id = client.command("CLIENT ID")?.integer().unwrap_or(0);
        for (keys, how, reply) in [
            ("a", "TIMEOUT", "(nil"),
            ("c", "ERROR", "-UNBLOCKED"),
            ("a b", "TIMEOUT", "(nil"),
            ("b c", "ERROR", "-UNBLOCKED"),
        ] {
            client.send_raw(format!("BLPOP {keys} 0\r\n").as_bytes())?;
            wait_for_blocked(admin, 1)?;
            let list = admin.text(&["CLIENT", "LIST"])?;
            let lines = Vec::from_iter(list.lines().filter(|line| line.starts_with(&format!("id={id} "))));
            assert!(
                matches!(lines[..], [line] if line.contains(" flags=b ")),
                "{keys}: {list}"
            );
            expect(admin, &[(&format!("CLIENT UNBLOCK {id} {how}"), ":1")])?;
            let got = next(client)?;
            assert!(got.starts_with(reply), "{keys}: {got}");
            wait_for_blocked(admin, 0)?;
            expect(admin, &[(&format!("CLIENT UNBLOCK {id}"), ":0")])?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_oldest_waiter_is_served_first() -> Result<()> {
    let cluster = three_shards_with_lasting_promises()?;
    let mut clients = [0, 1, 2]
        .map(|node| cluster.connect_standalone(node))
        .into_iter()
        .collect::<Result<Vec<_>>>()?;
    let [first, second, pusher] = &mut clients[..] else {
        unreachable!()
    };
    let is_queued = |count| {
        wait_until("the owner of the key knows the waiter", || {
            Ok(number(&mut own_port(&cluster, 2)?, "clients", "total_blocking_keys")? == count)
        })
    };
    for (pop, nothing) in [
        (&["LPOP a"][..], "(nil)"),
        (&["MULTI", "LPOP a", "EXEC"], "*1 (nil)"),
        (&["DEL a"], ":0"),
        (&["PEXPIRE a 0"], ":0"),
        (&["LSET a 0 y"], "-ERR no such key"),
        (&["EVAL return(redis.call('LPOP',ARGV[1])) 0 a"], "(nil)"),
        (&["EVAL return(redis.call('LPOP',KEYS[1])) 1 a"], "(nil)"),
    ] {
        is_queued(0)?;
        first.send_raw(b"BLPOP b a 0\r\n")?;
        is_queued(1)?;
        let mut steps = Vec::from_iter(["RPUSH a x"].iter().chain(pop).map(|line| (*line, "")));
        steps.last_mut().into_iter().for_each(|last| last.1 = nothing);
        expect_pipelined(pusher, &steps)?;
        assert_eq!(next(first)?, r#"*2 "a" "x""#);
    }
    is_queued(0)?;
    first.send_raw(b"BLPOP b a 0\r\n")?;
    is_queued(1)?;
    second.send_raw(b"BLPOP a 0\r\n")?;
    wait_for_blocked(pusher, 2)?;
    expect_pipelined(pusher, &[("RPUSH a 1", ":"), ("RPUSH a 2", ":")])?;
    assert_eq!([next(first)?, next(second)?], [r#"*2 "a" "1""#, r#"*2 "a" "2""#]);
    // The second client meets the hold of the first one, and so does the pop.
    for _ in 0..100 {
        is_queued(0)?;
        first.send_raw(b"BLPOP b a 0\r\n")?;
        is_queued(1)?;
        second.send_raw(b"BLPOP a 0\r\n")?;
        wait_for_blocked(pusher, 2)?;
        expect_pipelined(pusher, &[("RPUSH a 1 2", ":2"), ("LPOP a", "(nil)")])?;
        assert_eq!([next(first)?, next(second)?], [r#"*2 "a" "1""#, r#"*2 "a" "2""#]);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn competing_pops_do_not_starve_a_waiter() -> Result<()> {
    let cluster = three_shards_with_lasting_promises()?;
    let (first, second) = (
        &mut cluster.connect_standalone(0)?,
        &mut cluster.connect_standalone(1)?,
    );
    let pusher = &mut cluster.connect_standalone(2)?;
    // With fewer clients, the transactions over shards leave gaps between their holds.
    let mut poppers = (0..48)
        .map(|_| cluster.connect_standalone(2))
        .collect::<Result<Vec<_>>>()?;
    let wait_for_queues = |count| {
        wait_until("the owner of the key knows the waiter", || {
            Ok(number(&mut own_port(&cluster, 2)?, "clients", "total_blocking_keys")? == count)
        })
    };
    let script = "return redis.call('LPOP', KEYS[1])";
    for pop in [
        &["LPOP", "a"][..],
        &["EVAL", script, "1", "a"],
        &["LMPOP", "2", "b", "a", "LEFT"],
        &["EVAL", script, "2", "a", "b"],
    ] {
        for _ in 0..5 {
            wait_for_queues(0)?;
            first.send(&["BLPOP", "b", "a", "0"])?;
            wait_for_queues(1)?;
            second.send(&["BLPOP", "a", "0"])?;
            wait_for_blocked(pusher, 2)?;
            // The pops queue for the hold of the first client, and then pass it on among themselves.
            expect(pusher, &[("RPUSH a 1 2", ":2")])?;
            poppers.iter_mut().try_for_each(|popper| popper.send(pop))?;
            for popper in &mut poppers {
                let reply = next(popper)?;
                ensure!(reply.contains("nil"), "{pop:?} has got {reply}");
            }
            assert_eq!([next(first)?, next(second)?], [r#"*2 "a" "1""#, r#"*2 "a" "2""#]);
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_migration_invalidates_a_cached_missing_key() -> Result<()> {
    let cluster = three_shards()?;
    let (client, slot) = (&mut cluster.connect_standalone(1)?, slot_of(b"a"));
    expect(
        client,
        &[("HELLO 3", "%"), ("CLIENT TRACKING ON", "+OK"), ("GET a", "_")],
    )?;
    let name = cluster.migrate(2, 0, slot, slot)?;
    assert_eq!(cluster.wait_for_migration(2, &name)?, "success");
    expect(&mut cluster.connect_standalone(0)?, &[("SET a 1", "+OK")])?;
    assert!(next(client)?.starts_with(r#">2 "invalidate""#));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn keys_with_one_deadline_expire_together() -> Result<()> {
    let cluster = three_shards()?;
    let (client, paused) = (&mut cluster.connect_standalone(0)?, &mut own_port(&cluster, 2)?);
    let at_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() + 1500;
    expect(
        client,
        &[
            (&format!("SET b 1 PXAT {at_ms}"), "+OK"),
            (&format!("SET a 1 PXAT {at_ms}"), "+OK"),
        ],
    )?;
    expect(paused, &[("CLIENT PAUSE 2000 ALL", "+OK")])?;
    expect(
        client,
        &[(
            "EVAL return{redis.call('EXISTS','b'),redis.call('EXISTS','a')} 0",
            "*2 :0 :0",
        )],
    )
}

#[test]
#[ignore = "slow"]
fn a_transaction_with_a_script_stays_on_one_shard_if_it_can() -> Result<()> {
    let cluster = three_shards()?;
    for node in [0, 2] {
        let client = &mut cluster.connect_standalone(node)?;
        expect(client, &[("FLUSHALL", "+OK")])?;
        for (key, reply, distributed) in [("{a}2", "*3 :1 :1 :2", 0), ("b", "*3 :3 :1 :4", 1)] {
            let (before, script) = (
                distributed_requests(&cluster)?,
                format!("EVAL return(redis.call('INCR',ARGV[1])) 0 {key}"),
            );
            expect(
                client,
                &[
                    ("MULTI", "+OK"),
                    ("INCR a", "+QUEUED"),
                    (&script, "+QUEUED"),
                    ("INCR a", "+QUEUED"),
                    ("EXEC", reply),
                ],
            )?;
            assert_eq!(distributed_requests(&cluster)? - before, distributed, "{key}");
        }
        let digest = client.text(&["SCRIPT", "LOAD", "return(7)"])?;
        expect(
            client,
            &[
                ("SCRIPT FLUSH", "+OK"),
                ("MULTI", "+OK"),
                ("SCRIPT LOAD return(7)", "+QUEUED"),
                (&format!("EVALSHA {digest} 1 c"), "+QUEUED"),
                ("EXEC", &format!("*2 \"{digest}\" :7")),
                (&format!("EVALSHA {digest} 1 a"), ":7"),
            ],
        )?;
    }
    Ok(())
}

#[test]
fn a_change_of_settings_inside_a_transaction_keeps_the_rules_of_the_port() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 0))?;
    expect(
        &mut cluster.connect_standalone(0)?,
        &[
            ("RPUSH b 1", ":1"),
            ("MULTI", "+OK"),
            ("HOTKEYS START METRICS 1 CPU", "+QUEUED"),
            ("SORT b BY w_*", "+QUEUED"),
            ("EXEC", r#"*2 +OK *1 "1""#),
        ],
    )
}

#[test]
#[ignore = "slow"]
fn a_request_for_a_dead_shard_holds_no_keys() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("cluster-require-full-coverage", "no");
    let mut cluster = Cluster::start(setup.directive("cluster-transaction-timeout", "600000"))?;
    let (stuck, other) = (
        &mut cluster.connect_standalone(0)?,
        &mut cluster.connect_standalone(0)?,
    );
    cluster.kill(2);
    stuck.send_raw(b"MSET b 1 a 1\r\n")?;
    assert!(stuck.receive_within(SILENCE)?.is_none());
    expect(other, &[("INCR b", ":1"), ("MSET b 5 c 5", "+OK")])?;
    assert_eq!(number(other, "server", "holdfast_shards_unreachable")?, 1);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_frozen_shard_holds_no_keys_and_stops_no_command_for_the_others() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("cluster-require-full-coverage", "no");
    let mut cluster = Cluster::start(setup.directive("cluster-transaction-timeout", "600000"))?;
    let [stuck, admin, other] = &mut [
        cluster.connect_standalone(0)?,
        cluster.connect_standalone(0)?,
        cluster.connect_standalone(0)?,
    ];
    expect(stuck, &[("MSET a 0 b 0 c 0", "+OK")])?;
    cluster.stop(1)?;
    stuck.send_raw(b"MSET a 1 b 1 c 1\r\n")?;
    wait_until("the cluster has noticed", || {
        Ok(own_port(&cluster, 0)?
            .text(&["CLUSTER", "NODES"])?
            .contains("fail "))
    })?;
    expect(other, &[("MGET a b", r#"*2 "0" "0""#)])?;
    cluster.kill(1);
    admin.send_raw(b"CONFIG SET slowlog-max-len 77\r\n")?;
    wait_until("the last shard has the setting", || {
        let reply = own_port(&cluster, 2)?.command("CONFIG GET slowlog-max-len")?;
        Ok(format!("{reply:?}").contains("77"))
    })?;
    assert!(next(admin)?.contains("has taken effect on other nodes"));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_pop_without_a_timeout_outwaits_a_held_key() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("cluster-transaction-timeout", "100");
    let cluster = Cluster::start(setup)?;
    let (client, paused) = (&mut cluster.connect_standalone(0)?, &mut own_port(&cluster, 2)?);
    let (admin, id) = (
        &mut cluster.connect_standalone(1)?,
        client.command("CLIENT ID")?.integer().unwrap_or(0),
    );
    expect(
        paused,
        &[("RPUSH a x", ":1"), ("CLIENT PAUSE 600000 WRITE", "+OK")],
    )?;
    client.send_raw(b"BLPOP b a 0\r\n")?;
    assert_eq!(client.receive_within(3 * SILENCE)?, None);
    wait_until("the client is unblocked", || {
        Ok(admin.command(&format!("CLIENT UNBLOCK {id}"))?.integer() == Some(1))
    })?;
    assert_eq!(next(client)?, "(nil array)");
    // The list is not empty, so a pop that could never look at it must not say so.
    expect(client, &[("BLPOP b a 0.01", "-TRYAGAIN")])?;
    client.send_raw(b"BLPOP b a 0\r\n")?;
    assert_eq!(client.receive_within(SILENCE)?, None);
    expect(paused, &[("CLIENT UNPAUSE", "+OK")])?;
    assert_eq!(next(client)?, r#"*2 "a" "x""#);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_transaction_may_end_with_queries() -> Result<()> {
    let cluster = three_shards()?;
    for node in [0, 2] {
        expect(
            &mut cluster.connect_standalone(node)?,
            &[
                ("FLUSHALL", "+OK"),
                ("FT.CREATE i SCHEMA f TEXT", "+OK"),
                ("HSET {c}h f word", ":1"),
                ("MULTI", "+OK"),
                ("TS.ADD a 1 5 LABELS l x", "+QUEUED"),
                ("HSET b f word", "+QUEUED"),
                ("TS.MGET FILTER l=x", "+QUEUED"),
                ("HLEN b", "+QUEUED"),
                ("FT.SEARCH i word LIMIT 0 0", "+QUEUED"),
                ("EXEC", r#"*5 :1 :1 *1 *3 "a" *0 *2 :1 "5" :1 *1 :2"#),
                ("WATCH b", "+OK"),
                ("DEL b", ":1"),
                ("MULTI", "+OK"),
                ("TS.MGET FILTER l=x", "+QUEUED"),
                ("EXEC", "(nil array)"),
                ("PING", "+PONG"),
            ],
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn mget_returns_a_hundred_megabytes() -> Result<()> {
    // A debug build needs several seconds to encode the values.
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "600000"))?;
    let client = &mut cluster.connect_standalone(0)?;
    expect(
        client,
        &[("SETRANGE a 49999999 x", ":"), ("SETRANGE c 49999999 x", ":")],
    )?;
    let reply = client.command("MGET a c")?;
    let lengths = reply
        .elements()
        .into_iter()
        .flatten()
        .map(|value| value.bytes().map(<[u8]>::len));
    assert_eq!(
        Vec::from_iter(lengths),
        [Some(50_000_000); 2],
        "{:?}",
        reply.is_error().then_some(&reply)
    );
    Ok(())
}

/// Moves one unit from `from` to `to`, until `stop` is set.
fn transfer(client: &mut Client, [from, to]: [String; 2], done: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    let commands = [
        vec!["MULTI"],
        vec!["DECR", &from],
        vec!["INCR", &to],
        vec!["EXEC"],
    ];
    while !stop.load(Ordering::Relaxed) {
        let has_committed = !client.pipeline(&commands)?[3].is_error();
        done.fetch_add(has_committed.into(), Ordering::Relaxed);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_clean_restart_with_save_points_tears_nothing() -> Result<()> {
    const WRITERS: usize = 8;
    let setup = Setup::standalone(3, 0)
        .directive("appendonly", "no")
        .directive("save", "3600 1");
    let mut cluster = Cluster::start(setup.directive("cluster-node-timeout", "60000"))?;
    // Half of the transfers have their coordinator on the node that restarts.
    let keys = |writer: usize| [["a", "b"], ["b", "a"]][writer % 2].map(|tag| format!("{{{tag}}}{writer}"));
    let admin = &mut cluster.connect_standalone(1)?;
    expect(admin, &[("SETRANGE {a}large 20000000 x", ":")])?; // so that the save takes some time
    let (done, stop) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let clients = (0..WRITERS)
        .map(|_| cluster.connect_standalone(1))
        .collect::<Result<Vec<_>>>()?;
    std::thread::scope(|scope| {
        let start =
            |(writer, mut client)| scope.spawn(move || transfer(&mut client, keys(writer), done, stop));
        let threads = Vec::from_iter(clients.into_iter().enumerate().map(start));
        let restarted = (0..5).try_for_each(|_| {
            let before = done.load(Ordering::Relaxed);
            wait_until("transfers commit", || {
                Ok(done.load(Ordering::Relaxed) > before + 50)
            })?;
            cluster.terminate(2)?;
            cluster.restart_node(2)
        });
        stop.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
            .and(restarted)
    })?;
    let mut moved = 0;
    for [from, to] in (0..WRITERS).map(keys) {
        let values = super::strings(&admin.call(&["MGET", &from, &to])?);
        ensure!(
            values[0] == format!("-{}", values[1]),
            "{from} and {to}: {values:?}"
        );
        moved += values[1].parse::<u64>()?;
    }
    assert!(moved >= done.load(Ordering::Relaxed));
    Ok(())
}
