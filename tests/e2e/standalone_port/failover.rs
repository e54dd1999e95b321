//! For the clients of the other nodes, a failover is a pause.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::wait::wait_until;

use super::{expect, fill, next, own_port, primary, scan, wait_for_blocked};

/// Sends pipelines whose replies all follow from the number of earlier rounds, until `stop` is set. Any request that is
/// lost, repeated or reordered changes a reply.
fn count(client: &mut Client, key: &str, rounds: &AtomicI64, stop: &AtomicBool) -> Result<()> {
    let (list, flag) = (format!("{key}:list"), format!("{key}:flag"));
    let script = "return redis.call('INCR', KEYS[1])";
    let commands = [
        vec!["INCRBY", key, "1"],
        vec!["GET", key],
        vec!["SET", &flag, "1"],
        vec!["SETNX", &flag, "2"],
        vec!["DEL", &flag],
        vec!["EVAL", script, "1", key],
        vec!["MULTI"],
        vec!["INCR", key],
        vec!["RPUSH", &list, "x"],
        vec!["EXEC"],
        vec!["BLPOP", &list, "0"],
    ];
    for round in (0i64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let [first, second, third] = [1, 2, 3].map(|step| 3 * round + step);
        let replies: Vec<_> = client
            .pipeline(&commands)?
            .iter()
            .map(|reply| format!("{reply:?}"))
            .collect();
        let expected = format!(
            r#":{first} "{first}" +OK :0 :1 :{second} +OK +QUEUED +QUEUED *2 :{third} :1 *2 "{list}" "x""#
        );
        ensure!(
            replies.join(" ") == expected,
            "{key}: {replies:?}, expected {expected}"
        );
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Runs `faults` while counting clients use `nodes`. It gets a function that waits until they have made progress.
fn under_load(
    cluster: &mut Cluster,
    nodes: &[usize],
    faults: impl FnOnce(&mut Cluster, &dyn Fn() -> Result<()>) -> Result<()>,
) -> Result<()> {
    let (rounds, stop) = (&AtomicI64::new(0), &AtomicBool::new(false));
    let clients: Vec<Client> = nodes
        .repeat(3)
        .into_iter()
        .map(|node| cluster.connect_standalone(node))
        .collect::<Result<_>>()?;
    std::thread::scope(|scope| {
        let start = |(index, mut client)| {
            scope.spawn(move || count(&mut client, &format!("counter{index}"), rounds, stop))
        };
        let threads: Vec<_> = clients.into_iter().enumerate().map(start).collect();
        let progress = || {
            let target = rounds.load(Ordering::Relaxed) + 50;
            let has_failed = || threads.iter().any(|thread| thread.is_finished());
            wait_until("the clients make progress", || {
                Ok(rounds.load(Ordering::Relaxed) >= target || has_failed())
            })
        };
        let result = progress().and_then(|()| faults(cluster, &progress));
        stop.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
            .and(result)
    })
}

#[test]
#[ignore = "slow"]
fn interrupted_writes_take_effect_once() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(1, 2).directive("cluster-node-timeout", "60000"))?;
    expect(
        &mut own_port(&cluster, 2)?,
        &[("CONFIG SET replica-priority 0", "+OK")],
    )?;
    under_load(&mut cluster, &[2], |cluster, progress| {
        for is_killed in [true, true, false, true] {
            let old = primary(cluster)?;
            if is_killed {
                cluster.kill(old)
            } else {
                cluster.stop(old)?
            }
            wait_until("there is a new primary", || Ok(primary(cluster).is_ok()))?;
            progress()?;
            if is_killed {
                cluster.restart_node(old)?
            } else {
                cluster.resume(old)?
            }
            cluster.wait_until_healthy()?;
        }
        Ok(())
    })?;
    assert!(
        number(
            &mut own_port(&cluster, 2)?,
            "cluster",
            "forwarded_requests_interrupted"
        )? > 0
    );
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_write_waits_through_many_planned_failovers() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 2).directive("cluster-node-timeout", "120000"))?;
    for node in [0, 1] {
        expect(
            &mut own_port(&cluster, node)?,
            &[("CLIENT PAUSE 600000 WRITE", "+OK")],
        )?;
    }
    let client = &mut cluster.connect_standalone(2)?;
    client.send(&["INCR", "n"])?;
    for (old, new) in [(0, 1), (1, 0), (0, 1), (1, 0)] {
        wait_until("the write waits on the primary", || {
            Ok(own_port(&cluster, old)?
                .text(&["CLIENT", "LIST"])?
                .contains("cmd=incr")
                || number(
                    &mut own_port(&cluster, 2)?,
                    "cluster",
                    "forwarded_requests_failed",
                )? > 0)
        })?;
        wait_until("the node is the primary", || {
            own_port(&cluster, new)?.command("CLUSTER FAILOVER")?;
            Ok(cluster.primaries() == [new])
        })?;
    }
    for node in [0, 1] {
        expect(&mut own_port(&cluster, node)?, &[("CLIENT UNPAUSE", "+OK")])?;
    }
    assert_eq!(next(client)?, ":1");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_closes_no_connection() -> Result<()> {
    // Each new primary lacks a required replica until the old one has followed it.
    let setup = Setup::standalone(1, 2)
        .directive("cluster-node-timeout", "60000")
        .directive("min-in-sync-replicas", "2");
    let mut cluster = Cluster::start(setup)?;
    let mut blocked: Vec<_> = (0..3)
        .map(|node| cluster.connect_standalone(node))
        .collect::<Result<_>>()?;
    blocked
        .iter_mut()
        .try_for_each(|client| client.send(&["BLPOP", "jobs", "0"]))?;
    under_load(&mut cluster, &[0, 1, 2], |cluster, progress| {
        for node in [1, 2, 0] {
            wait_until("the node is the primary", || {
                own_port(cluster, node)?.command("CLUSTER FAILOVER")?;
                Ok(cluster.primaries() == [node])
            })?;
            progress()?;
            cluster.wait_until_healthy()?;
        }
        Ok(())
    })?;
    expect(&mut cluster.connect_standalone(0)?, &[("RPUSH jobs x x x", ":3")])?;
    for client in &mut blocked {
        assert_eq!(next(client)?, r#"*2 "jobs" "x""#);
    }
    Ok(())
}

/// Freezes one replica of node 0, and promotes the other while a write waits for the frozen one. Returns the cluster
/// and the client that has sent the write.
fn fail_over_beside_a_frozen_replica(lag_max_ms: &str, timeout_ms: &str) -> Result<(Cluster, Client)> {
    let setup = Setup::standalone(1, 2)
        .directive("cluster-node-timeout", "600000")
        .directive("replica-lag-max", lag_max_ms)
        .directive("cluster-manual-failover-timeout", timeout_ms);
    let mut cluster = Cluster::start(setup)?;
    let mut client = cluster.connect_standalone(0)?;
    expect(&mut client, &[("INCR n", ":1")])?;
    // A frozen Raft leader would also interrupt the primary's lease.
    let (frozen, successor) = if cluster.leader() == Some(2) {
        (1, 2)
    } else {
        (2, 1)
    };
    cluster.stop(frozen)?;
    client.send(&["SET", "waiting", "1"])?;
    wait_until("the successor has the write", || {
        Ok(own_port(&cluster, successor)?
            .text(&["INFO", "keyspace"])?
            .contains("keys=2"))
    })?;
    wait_until("the successor is the primary", || {
        own_port(&cluster, successor)?.command("CLUSTER FAILOVER")?;
        Ok(cluster.primaries() == [successor])
    })?;
    Ok((cluster, client))
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_waits_for_replies_that_another_replica_delays() -> Result<()> {
    let (_cluster, mut client) = fail_over_beside_a_frozen_replica("2000", "120000")?;
    assert_eq!(next(&mut client)?, "+OK");
    expect(&mut client, &[("INCR n", ":2")])
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_does_not_wait_forever_for_another_replica() -> Result<()> {
    let (_cluster, mut client) = fail_over_beside_a_frozen_replica("600000", "2000")?;
    // The frozen replica is still in the in-sync set, so the write must not be acknowledged.
    let error = format!("{:#}", next(&mut client).expect_err("the write gets no reply"));
    assert!(error.contains("closed the connection"), "{error}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_keeps_subscribers_whose_messages_wait() -> Result<()> {
    let setup = Setup::standalone(1, 1)
        .directive("cluster-node-timeout", "60000")
        .directive("client-output-buffer-limit", "pubsub 0 0 0");
    let cluster = Cluster::start(setup)?;
    let mut subscribers = Vec::new();
    for node in [0, 1].repeat(4) {
        let mut subscriber = cluster.connect_standalone(node)?;
        expect(&mut subscriber, &[("SUBSCRIBE news", "*3")])?;
        subscribers.push(subscriber);
    }
    let (mut publisher, stop) = (own_port(&cluster, 1)?, &AtomicBool::new(false));
    std::thread::scope(|scope| {
        // A replica publishes during the pause of a failover too.
        let publishing = scope.spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                publisher.command("PUBLISH news x")?;
            }
            anyhow::Ok(())
        });
        let result = [1, 0].repeat(3).into_iter().try_for_each(|node| {
            wait_until("the node is the primary", || {
                own_port(&cluster, node)?.command("CLUSTER FAILOVER")?;
                Ok(cluster.primaries() == [node])
            })?;
            cluster.wait_until_healthy()
        });
        stop.store(true, Ordering::Relaxed);
        publishing.join().expect("no panic").and(result)
    })?;
    for subscriber in &mut subscribers {
        subscriber.send(&["PING"])?;
        while !next(subscriber)?.contains("pong") {}
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_client_keeps_its_state() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(1, 2).directive("cluster-node-timeout", "60000"))?;
    // One of the two replicas is promoted, so both cases are covered.
    let mut nodes = Vec::new();
    for node in [1, 2] {
        let [mut worker, mut reader, mut subscriber, mut cacher, mut other] =
            [(); 5].map(|()| cluster.connect_standalone(node).unwrap());
        expect(&mut worker, &[("SELECT 5", "+OK")])?;
        worker.send(&["BRPOP", "jobs", "0"])?;
        reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "events", "$"])?;
        expect(&mut subscriber, &[("SUBSCRIBE news", "*3")])?;
        expect(
            &mut cacher,
            &[
                ("HELLO 3", "%"),
                ("CLIENT TRACKING ON", "+OK"),
                ("GET cached", "_"),
            ],
        )?;
        expect(
            &mut other,
            &[("EVAL return(1) 0", ":1"), ("WATCH watched", "+OK")],
        )?;
        fill(&mut other, 1000)?;
        let mut keys = Vec::new();
        let cursor = scan(&mut other, 0, 5, &mut keys)?;
        nodes.push((worker, reader, subscriber, cacher, other, cursor, keys));
    }
    let writer = &mut cluster.connect_standalone(1)?;
    wait_for_blocked(writer, 4)?;
    cluster.kill(0);
    let steps = [
        ("XADD events 1-1 a b", "\"1-1"),
        ("PUBLISH news hi", ":"),
        ("SELECT 5", "+OK"),
        ("RPUSH jobs x x", ":2"),
    ];
    expect(writer, &steps)?;
    for (mut worker, mut reader, mut subscriber, mut cacher, mut other, cursor, mut keys) in nodes {
        assert_eq!(next(&mut worker)?, r#"*2 "jobs" "x""#);
        assert!(next(&mut reader)?.contains("1-1"));
        assert_eq!(next(&mut subscriber)?, r#"*3 "message" "news" "hi""#);
        assert_eq!(next(&mut cacher)?, r#">2 "invalidate" _"#);
        let digest = "EVALSHA 930269f31393d0be681588b6ab08dccee7d6bb67 0";
        expect(
            &mut other,
            &[
                ("MULTI", "+OK"),
                ("SET watched 1", "+QUEUED"),
                ("EXEC", "(nil array)"),
                (digest, ":1"),
            ],
        )?;
        scan(&mut other, cursor, usize::MAX, &mut keys)?;
        assert_eq!(
            keys.iter()
                .filter(|key| key.starts_with("key"))
                .collect::<BTreeSet<_>>()
                .len(),
            1000
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn requests_fail_when_no_primary_comes_back() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(1, 2).directive("cluster-node-timeout", "2000"))?;
    let client = &mut cluster.connect_standalone(2)?;
    client.send(&["BLPOP", "jobs", "0"])?;
    wait_for_blocked(&mut cluster.connect_standalone(0)?, 1)?;
    cluster.kill(1);
    cluster.stop(0)?;
    assert!(next(client)?.ends_with("may or may not have taken effect"));
    expect(
        client,
        &[
            ("SELECT 1", "+OK"),
            // The reason is the missing primary, or by now the missing leader.
            ("SET a 1", "-CLUSTERDOWN "),
        ],
    )?;
    cluster.resume(0)?;
    wait_until("the cluster serves again", || {
        Ok(client.command("GET a")?.is_null())
    })
}

#[test]
fn a_waiting_write_is_not_acknowledged_when_its_primary_becomes_a_spare() -> Result<()> {
    let setup = Setup::standalone(1, 1)
        .directive("cluster-node-timeout", "60000")
        .directive("min-in-sync-replicas", "1")
        .directive("replica-lag-max", "60000");
    let mut cluster = Cluster::start(setup)?;
    // These two keep the majority.
    for _ in 0..2 {
        let voter = cluster.add_node(&[])?;
        cluster.meet(voter, 0)?;
    }
    let owner = &mut own_port(&cluster, 0)?;
    wait_until("there are three voters", || {
        Ok(cluster[0]
            .text(&["CLUSTER", "INFO"])?
            .contains("cluster_raft_voters:3"))
    })?;
    let (mut writer, replica) = (cluster.connect_standalone(0)?, cluster.id(1).to_owned());
    cluster.stop(1)?;
    writer.send(&["SET", "a", "1"])?;
    wait_until("the write has run", || {
        Ok(cluster[0]
            .text(&["INFO", "commandstats"])?
            .contains("cmdstat_set:"))
    })?;
    cluster.kill(1);
    for line in [
        &format!("CLUSTER FORGET {replica}"),
        "CLUSTER DELSLOTSRANGE 0 16383",
    ] {
        wait_until(line, || Ok(!owner.command(line)?.is_error()))?;
    }
    let reply = writer.receive();
    ensure!(reply.is_err(), "{reply:?}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn writes_wait_for_a_required_replica() -> Result<()> {
    let setup = Setup::standalone(1, 2)
        .directive("cluster-node-timeout", "60000")
        .directive("min-in-sync-replicas", "2")
        .directive("replica-lag-max", "2000");
    let mut cluster = Cluster::start(setup)?;
    let (owner, entry) = (&mut own_port(&cluster, 0)?, &mut own_port(&cluster, 1)?);
    let [mut own, mut forwarded] = [0, 1].map(|node| cluster.connect_standalone(node).unwrap());
    // The primary notices the late replica by the first write. That write must therefore arrive with the second.
    expect(owner, &[("CLIENT PAUSE 60000 WRITE", "+OK")])?;
    own.send(&["INCR", "a"])?;
    forwarded.send(&["INCR", "b"])?;
    wait_for_blocked(owner, 2)?;
    cluster.stop(2)?;
    expect(owner, &[("CLIENT UNPAUSE", "+OK")])?;
    wait_until("the write has been repeated twice", || {
        Ok(number(entry, "cluster", "forwarded_requests_interrupted")? > 2)
    })?;
    for client in [&mut own, &mut forwarded] {
        assert_eq!(client.receive_within(Duration::from_millis(1))?, None);
    }
    cluster.resume(2)?;
    assert_eq!([next(&mut own)?, next(&mut forwarded)?], [":1", ":1"]);

    // New writes are refused only in a long outage.
    cluster.wait_until_healthy()?;
    cluster.kill(2);
    expect(owner, &[("CONFIG SET cluster-node-timeout 1000", "+OK")])?;
    wait_until("writes are refused", || {
        let reply = cluster.connect_standalone(0)?.command("INCR a");
        Ok(format!("{reply:?}").contains("NOREPLICAS"))
    })
}

#[test]
#[ignore = "slow"]
fn an_outage_leaves_no_stale_cache_watch_or_pop() -> Result<()> {
    let mut cluster = Cluster::start(
        Setup::standalone(1, 2)
            .directive("cluster-node-timeout", "60000")
            .directive("replica-lag-max", "60000"),
    )?;
    let admin = &mut own_port(&cluster, 2)?;
    expect(admin, &[("CONFIG SET replica-priority 0", "+OK")])?;
    let [
        mut cacher,
        mut tracker,
        mut target,
        mut watcher,
        mut leaver,
        mut other,
    ] = [(); 6].map(|()| cluster.connect_standalone(2).unwrap());
    expect(&mut other, &[("RPUSH jobs x", ":1")])?;
    expect(&mut cacher, &[("HELLO 3", "%"), ("CLIENT TRACKING ON", "+OK")])?;
    expect(&mut target, &[("HELLO 3", "%")])?;
    let id = target.command("CLIENT ID")?.integer().unwrap_or(0);
    expect(
        &mut tracker,
        &[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "+OK")],
    )?;
    expect(&mut watcher, &[("WATCH a", "+OK")])?;

    // The write reaches node 2, but its reply waits for node 1. Without node 1, there is no failover either.
    cluster.stop(1)?;
    cacher.send_raw(b"GET k\r\nINCR n\r\n")?;
    wait_until("the write is replicated", || {
        Ok(admin.command("DBSIZE")?.integer() == Some(2))
    })?;
    cluster.kill(0);
    let clients = number(admin, "clients", "connected_clients")?;
    leaver.send(&["BRPOP", "jobs", "0"])?;
    drop(leaver);
    wait_until("the client has left", || {
        Ok(number(admin, "clients", "connected_clients")? < clients)
    })?;
    cluster.resume(1)?;

    while next(&mut cacher)? != ":1" {}
    // A stored reply flushes the cache. If node 1 never got the write, it runs both commands again and tracks the key.
    expect(&mut other, &[("SET k 1", "+OK")])?;
    assert!(next(&mut cacher)?.starts_with(r#">2 "invalidate""#));
    expect(&mut watcher, &[("WATCH b", "+OK"), ("UNWATCH", "+OK")])?;
    expect(&mut other, &[("LLEN jobs", ":1"), ("SET b 1", "+OK")])?;
    expect(
        &mut watcher,
        &[("MULTI", "+OK"), ("GET b", "+QUEUED"), ("EXEC", "*1")],
    )?;
    wait_until("the target gets invalidations again", || {
        expect(&mut tracker, &[("GET b", "\""), ("INCR b", ":")])?;
        Ok(target
            .receive_within(Duration::from_millis(100))?
            .is_some_and(|push| format!("{push:?}").ends_with(r#""b""#)))
    })
}

#[test]
#[ignore = "slow"]
fn idle_and_blocked_clients_follow_a_rolling_restart() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(1, 2).directive("appendonly", "yes"))?;
    let [mut blocked, mut idle, mut admin] = [(); 3].map(|()| cluster.connect_standalone(2).unwrap());
    let mut local = cluster.connect_standalone(0)?;
    expect(&mut admin, &[("SET a 1", "+OK")])?;
    let ids = [idle.command("CLIENT ID")?, local.command("CLIENT ID")?];
    blocked.send(&["BLPOP", "jobs", "0"])?;
    wait_for_blocked(&mut admin, 1)?;
    own_port(&cluster, 1)?.send(&["SHUTDOWN"])?;
    wait_until("the replica has stopped", || Ok(cluster.connect(1).is_err()))?;
    cluster.kill(1);
    cluster.restart_node(1)?;
    cluster.wait_until_healthy()?;
    wait_until("the replica is the primary", || {
        own_port(&cluster, 1)?.command("CLUSTER FAILOVER")?;
        Ok(cluster.primaries() == [1])
    })?;
    expect(&mut admin, &[("RPUSH jobs x", ":1")])?;
    assert_eq!(next(&mut blocked)?, r#"*2 "jobs" "x""#);
    for id in ids {
        let kill = format!("CLIENT KILL ID {}", id.integer().unwrap_or(0));
        wait_until("the client is known", || {
            Ok(admin.command(&kill)?.integer() == Some(1))
        })?;
    }
    assert!(idle.receive().is_err() && local.receive().is_err());
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_script_that_stalls_its_owner_is_not_repeated() -> Result<()> {
    let setup = Setup::standalone(1, 2)
        .directive("cluster-node-timeout", "60000")
        .directive("busy-reply-threshold", "100");
    let mut cluster = Cluster::start(setup)?;
    expect(
        &mut own_port(&cluster, 2)?,
        &[("CONFIG SET replica-priority 0", "+OK")],
    )?;
    cluster.wait_until_healthy()?;
    let client = &mut cluster.connect_standalone(2)?;
    let reply = client.call(&["EVAL", "redis.call('INCR', 'n') while true do end", "0"])?;
    cluster.kill(0);
    ensure!(format!("{reply:?}").contains("It has had no effect"), "{reply:?}");
    expect(client, &[("INCR n", ":1")])
}
