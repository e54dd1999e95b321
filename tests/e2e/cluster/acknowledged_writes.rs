//! Tests two guarantees from `docs/guide/cluster.md`:
//!
//! - With `replication-acks in-sync`, an acknowledged write survives the loss of any one cluster node.
//! - WAIT counts only the copies of a write that would survive a failover.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::info;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, FAULT_TIMEOUT, Setup, slot_of, tags};
use holdfast_tests::faults::Failing;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Role;
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_until};
use holdfast_tests::words;
use holdfast_tests::writer::{Ledger, Writer, direct};
use nix::sys::signal::Signal;

use crate::run_exclusively;

/// Configures six nodes on separate hosts. Uses long timeouts, because a node can stall on a busy machine and would
/// otherwise be declared dead.
fn setup() -> Setup {
    Setup::new(Role::Subject)
        .on_hosts()
        .directive("cluster-failover-time", "3000")
        .directive("replica-lag-max", "1500")
}

/// Picks a primary such that neither the primary nor any of its replicas is the Raft leader. Returns the primary, its
/// replicas, and a key that the primary owns.
fn follower(cluster: &Cluster) -> Result<(usize, Vec<usize>, String)> {
    let leader = cluster.leader().context("a leader")?;
    let leads = cluster.primary_of(leader)?.unwrap_or(leader);
    let primaries = cluster.primaries();
    let primary = primaries.into_iter().find(|node| *node != leads);
    let primary = primary.context("a primary beside the leader's")?;
    let all = (0..cluster.count()).filter(|node| *node != primary);
    let replicas: Vec<usize> = all
        .filter(|node| cluster.primary_of(*node).is_ok_and(|of| of == Some(primary)))
        .collect();
    let mut client = connect_with_long_timeout(cluster, primary)?;
    let tag = tags().iter().find(|tag| {
        let reply = client.call(&["EXISTS", tag]);
        reply.is_ok_and(|reply| matches!(reply, Reply::Integer(_)))
    });
    Ok((primary, replicas, tag.context("a key of this primary")?.clone()))
}

/// What makes a write count as acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AckMode {
    /// The reply to the write.
    ByReply,
    /// The reply to WAIT 1. The write itself does not wait for replicas.
    ByWait,
}

/// Increments a counter with the hash tag `tag` on `node`, from that node's host.
fn start_counting(cluster: &Cluster, node: usize, tag: &str, ack_mode: AckMode) -> Writer {
    let (connect, address) = (cluster.connect_from(node, FAULT_TIMEOUT), cluster.address(node));
    let mut ledger = Ledger::new(&format!("{{{tag}}}{ack_mode:?}")).reusing(1);
    if ack_mode == AckMode::ByWait {
        ledger = ledger.with_wait();
    }
    let connect = move || {
        let mut client = connect(address)?;
        client.set_timeout(FAULT_TIMEOUT);
        if ack_mode == AckMode::ByWait {
            ensure!(client.command("CLIENT REPLICATION-ACKS none")? == Reply::ok());
        }
        Ok(client)
    };
    Writer::start(ledger, direct(connect))
}

#[test]
#[ignore = "needs root"]
fn isolated_primary_loses_no_acknowledged_write() -> Result<()> {
    let _one = run_exclusively();
    let cluster = Cluster::start(setup())?;
    let (primary, _, key) = follower(&cluster)?;
    for ack_mode in [AckMode::ByReply, AckMode::ByWait] {
        let counting = start_counting(&cluster, primary, &key, ack_mode);
        counting.wait_for(200)?;
        cluster.network()?.isolate(primary);
        cluster.wait_until_writable()?;
        cluster.network()?.heal_all();
        cluster.wait_until_healthy()?;
        cluster.verify([counting])?;
        // Fail back, so that the next round has the same primary.
        cluster.connect(primary)?.call(&["CLUSTER", "FAILOVER"])?;
        wait_until("it is the primary again", || {
            Ok(cluster.primaries().contains(&primary))
        })?;
        cluster.wait_until_healthy()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_replica_that_is_behind_is_not_promoted() -> Result<()> {
    let _one = run_exclusively();
    let durable = setup()
        .directive("appendonly", "yes")
        .directive("appendfsync", "always");
    let mut cluster = Cluster::start(durable)?;
    let (primary, replicas, key) = follower(&cluster)?;
    let replica = replicas[0];
    let counting = start_counting(&cluster, primary, &key, AckMode::ByReply);
    counting.wait_for(50)?;
    cluster.network()?.cut(primary, replica);
    wait_until("the primary goes on alone", || {
        Ok(cluster.cluster_info(primary, "cluster_in_sync_replicas")? == "0")
    })?;
    counting.wait_for(50)?;
    cluster.kill(primary);
    cluster.network()?.heal_all();
    let id = cluster.id(primary).to_owned();
    wait_until("the primary is taken for dead", || {
        let nodes = cluster.connect(replica)?.text(&["CLUSTER", "NODES"])?;
        Ok(nodes
            .lines()
            .any(|line| line.starts_with(&id) && line.contains("fail")))
    })?;
    ensure!(info(&mut cluster.connect(replica)?, "replication", "role")? == "slave");
    cluster.restart_node(primary)?;
    cluster.wait_until_healthy()?;
    cluster.verify([counting])?;
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn with_two_replicas_no_write_is_confirmed_that_one_of_them_lacks() -> Result<()> {
    let _one = run_exclusively();
    let mut setup = setup();
    setup.replicas = 2;
    let cluster = Cluster::start(setup)?;
    let (primary, replicas, key) = follower(&cluster)?;
    let waits = start_counting(&cluster, primary, &key, AckMode::ByWait);
    let plain = start_counting(&cluster, primary, &key, AckMode::ByReply);
    waits.wait_for(50)?;
    plain.wait_for(50)?;
    let minority = [primary, replicas[0]];
    let majority: Vec<usize> = (0..cluster.count() + 2)
        .filter(|node| !minority.contains(node))
        .collect();
    cluster.network()?.part(&minority, &majority);
    cluster.wait_until_writable()?;
    cluster.network()?.heal_all();
    cluster.wait_until_healthy()?;
    cluster.verify([waits, plain]).map(drop)
}

#[test]
#[ignore = "needs root"]
fn primary_without_in_sync_replica_refuses_writes_if_configured() -> Result<()> {
    let _one = run_exclusively();
    let mut cluster = Cluster::start(setup().directive("min-in-sync-replicas", "1"))?;
    let (primary, replicas, key) = follower(&cluster)?;
    let mut client = cluster.connect(primary)?;
    ensure!(client.call(&["SET", &key, "1"])? == Reply::ok());
    cluster.kill(replicas[0]);
    let mut local_client = cluster.connect(primary)?;
    wait_until("writes are refused", || {
        // A write that was in flight when the replica died gets no reply. Its connection is closed.
        let Ok(reply) = local_client.call(&["SET", &format!("{{{key}}}x"), "2"]) else {
            local_client = cluster.connect(primary)?;
            return Ok(false);
        };
        Ok(matches!(&reply, Reply::Error(text) if text.starts_with(b"NOREPLICAS")))
    })?;
    ensure!(client.call(&["GET", &key])?.text() == Some("1"), "reads continue");
    cluster.restart_node(replicas[0])?;
    wait_until("writes are taken again", || {
        Ok(cluster.connect(primary)?.call(&["SET", &key, "3"])? == Reply::ok())
    })?;
    Ok(())
}

/// Starts a cluster with timeouts long enough that no replica is removed from the in-sync set.
fn start_with_long_timeouts(setup: Setup) -> Result<Cluster> {
    let cluster = Cluster::start(setup.directive("cluster-failover-time", "10000"))?;
    for node in 0..cluster.count() {
        ensure!(
            connect_with_long_timeout(&cluster, node)?.command("CONFIG SET replica-lag-max 600000")?
                == Reply::ok()
        );
    }
    Ok(cluster)
}

/// Fails if the client receives anything within 200 ms. On a slow machine this check may miss a bug, but it never fails
/// for a correct server.
fn ensure_silent(client: &mut Client, what: &str) -> Result<()> {
    let early = client.receive_within(Duration::from_millis(200))?;
    ensure!(
        early.is_none(),
        "{what} got {early:?} before the replica had the write"
    );
    Ok(())
}

fn connect_with_long_timeout(cluster: &Cluster, node: usize) -> Result<Client> {
    cluster.connect_from(node, WAIT_TIMEOUT)(cluster.addresses()[node])
}

#[test]
#[ignore = "needs root"]
fn nothing_shows_a_write_before_the_replica_has_it() -> Result<()> {
    let _one = run_exclusively();
    let mut cluster = start_with_long_timeouts(setup().directive("notify-keyspace-events", "E$"))?;
    let (primary, replicas, key) = follower(&cluster)?;
    let other = cluster
        .primaries()
        .into_iter()
        .find(|node| *node != primary)
        .context("another primary")?;
    let mut opted_out = connect_with_long_timeout(&cluster, primary)?;
    opted_out.command("CLIENT REPLICATION-ACKS none")?;
    cluster.stop(replicas[0])?;
    // Connects a client and sends the commands in `lines`. The reply to the last command is left unread. If the last
    // command is SUBSCRIBE, its reply is read too.
    let start = |node, lines: String| -> Result<(String, Client)> {
        let mut client = connect_with_long_timeout(&cluster, node)?;
        let mut commands: Vec<&str> = lines.split("; ").collect();
        let last = commands.pop_if(|line| !line.starts_with("SUBSCRIBE"));
        commands
            .iter()
            .try_for_each(|line| client.command(line).map(drop))?;
        last.map_or(Ok(()), |line| client.send(&words::split(line)?))?;
        Ok((format!("node {node}: {lines}"), client))
    };
    let mut held = vec![
        start(primary, "SUBSCRIBE __keyevent@0__:set".into())?,
        start(primary, "SUBSCRIBE news".into())?,
        start(other, "SUBSCRIBE news".into())?,
        start(primary, format!("BLPOP {{{key}}}queue 0"))?,
    ];
    wait_until("the pop blocks", || {
        Ok(info(&mut opted_out, "clients", "blocked_clients")? == "1")
    })?;
    held.push(start(
        primary,
        format!("MULTI; PUBLISH news 1; SET {key} 1; RPUSH {{{key}}}queue 1; EXEC"),
    )?);
    wait_until("the write has run", || {
        Ok(opted_out.call(&["GET", &key])?.text() == Some("1"))
    })?;
    for lines in [
        format!("GET {key}"),
        format!("MULTI; GET {key}; EXEC"),
        format!("EVAL \"return redis.call('GET', KEYS[1])\" 1 {key}"),
        "KEYS *".into(),
        "DBSIZE".into(),
    ] {
        held.push(start(primary, lines)?);
    }
    held.iter_mut()
        .try_for_each(|(what, client)| ensure_silent(client, what))?;
    cluster.resume(replicas[0])?;
    for (what, client) in &mut held {
        ensure!(!client.receive().context(what.clone())?.is_error(), "{what}");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn ask_waits_until_the_replica_knows_that_the_key_has_left() -> Result<()> {
    let _one = run_exclusively();
    let mut cluster = start_with_long_timeouts(setup())?;
    let (primary, replicas, key) = follower(&cluster)?;
    let other = cluster
        .primaries()
        .into_iter()
        .find(|node| *node != primary)
        .context("another primary")?;
    let mut operator = connect_with_long_timeout(&cluster, primary)?;
    operator.call(&["SET", &key, "1"])?;
    let mark = format!(
        "CLUSTER SETSLOT {} MIGRATING {}",
        slot_of(key.as_bytes()),
        cluster.id(other)
    );
    ensure!(operator.command(&mark)? == Reply::ok());
    cluster.stop(replicas[0])?;
    operator.command("CLIENT REPLICATION-ACKS none")?;
    operator.call(&["DEL", &key])?;
    let mut reader = connect_with_long_timeout(&cluster, primary)?;
    reader.send(&["GET", &key])?;
    ensure_silent(&mut reader, "GET")?;
    cluster.resume(replicas[0])?;
    ensure!(matches!(reader.receive()?, Reply::Error(text) if text.starts_with(b"ASK")));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn with_appendfsync_always_a_reply_waits_for_the_disk_of_the_replica() -> Result<()> {
    let _one = run_exclusively();
    let cluster = start_with_long_timeouts(
        setup()
            .directive("appendonly", "yes")
            .directive("appendfsync", "always"),
    )?;
    let (primary, replicas, key) = follower(&cluster)?;
    let mut writer = connect_with_long_timeout(&cluster, primary)?;
    ensure!(writer.call(&["SET", &key, "1"])? == Reply::ok());
    let failing = Failing::begin(cluster.server(replicas[0])?, "fsync,fdatasync", None, "error=EIO")?;
    writer.send(&["SET", &key, "2"])?;
    ensure_silent(&mut writer, "SET")?;
    failing.end()?;
    ensure!(writer.receive()? == Reply::ok());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_member_that_restarts_from_an_old_file_synchronizes_fully() -> Result<()> {
    let _one = run_exclusively();
    let mut cluster = start_with_long_timeouts(setup())?;
    let (primary, replicas, key) = follower(&cluster)?;
    let mut writer = connect_with_long_timeout(&cluster, primary)?;
    writer.call(&["SET", &key, "1"])?;
    ensure!(connect_with_long_timeout(&cluster, replicas[0])?.command("SAVE")? == Reply::ok());
    writer.call(&["SET", &key, "2"])?;
    let before = info(&mut writer, "stats", "sync_full")?;
    cluster.kill(replicas[0]);
    cluster.restart_node(replicas[0])?;
    cluster.wait_until_healthy()?;
    ensure!(
        info(&mut writer, "stats", "sync_full")? != before,
        "it could have been promoted with the old value"
    );
    Ok(())
}

/// Starts an endless read of `key` on a replica, which keeps the replica from applying writes to that key.
fn start_endless_read(cluster: &Cluster, replica: usize, key: &str) -> Result<Client> {
    let mut reader = connect_with_long_timeout(cluster, replica)?;
    reader.command("READONLY")?;
    reader.send(&["EVAL_RO", "while true do end", "1", key])?;
    wait_until("the script is running", || {
        Ok(connect_with_long_timeout(cluster, replica)?
            .command("PING")?
            .is_error())
    })?;
    Ok(reader)
}

#[test]
#[ignore = "needs root"]
fn a_slow_read_on_a_replica_delays_no_writer_and_loses_no_write() -> Result<()> {
    let _one = run_exclusively();
    let setup = setup()
        .directive("busy-reply-threshold", "10")
        .directive("appendonly", "yes");
    let mut cluster = Cluster::start(setup)?;
    let (primary, replicas, key) = follower(&cluster)?;
    let replica = replicas[0];
    let mut writer = connect_with_long_timeout(&cluster, primary)?;
    let mut other = connect_with_long_timeout(&cluster, replica)?;
    other.command("READONLY")?;
    ensure!(writer.command("CONFIG SET replica-lag-max 600000")? == Reply::ok());
    let add_ten = |writer: &mut Client| -> Result<()> {
        for _ in 0..5 {
            ensure!(!writer.call(&["INCR", &key])?.is_error());
        }
        let script = "for i = 1, 5 do redis.call('INCR', KEYS[1]) end";
        ensure!(!writer.call(&["EVAL", script, "1", &key])?.is_error());
        Ok(())
    };

    let mut reader = start_endless_read(&cluster, replica, &key)?;
    add_ten(&mut writer)?;
    writer.send(&["WAIT", "1", "0"])?;
    ensure_silent(&mut writer, "WAIT")?;
    ensure!(other.command("SCRIPT KILL")? == Reply::ok() && reader.receive()?.is_error());
    ensure!(writer.receive()? == Reply::Integer(1));
    assert_eq!(other.call(&["GET", &key])?.text(), Some("10"));

    let mut reader = start_endless_read(&cluster, replica, &key)?;
    add_ten(&mut writer)?;
    cluster.kill(primary);
    let witness = (0..cluster.count()).find(|node| ![primary, replica].contains(node));
    let mut witness = connect_with_long_timeout(&cluster, witness.context("a third node")?)?;
    wait_until("the replica is promoted", || {
        // On a slow machine, the replica counts as stalled first, and is promoted only after the script has ended.
        if cluster.server(replica)?.log().contains("cannot answer clients") {
            return Ok(true);
        }
        let nodes = witness.text(&["CLUSTER", "NODES"])?;
        Ok(nodes
            .lines()
            .any(|line| line.starts_with(cluster.id(replica)) && line.contains("master")))
    })?;
    ensure!(other.command("SCRIPT KILL")? == Reply::ok() && reader.receive()?.is_error());
    let mut client = connect_with_long_timeout(&cluster, replica)?;
    wait_until("the new primary serves", || {
        let reply = client.call(&["GET", &key])?;
        ensure!(reply.is_error() || reply.text() == Some("20"), "{reply:?}");
        Ok(!reply.is_error())
    })?;
    ensure!(client.command("DEBUG LOADAOF")? == Reply::ok());
    wait_until("the reloaded primary serves", || {
        Ok(client.call(&["GET", &key])?.text() == Some("20"))
    })
}

#[test]
#[ignore = "needs root"]
fn a_promoted_replica_that_fails_to_apply_a_stored_write_leaves_the_slots_to_another() -> Result<()> {
    let _one = run_exclusively();
    let mut setup = setup()
        .directive("busy-reply-threshold", "10")
        .directive("cluster-primary-wait-time", "forever");
    setup.replicas = 2;
    let mut cluster = Cluster::start(setup)?;
    let (primary, replicas, key) = follower(&cluster)?;
    let (faulty, healthy) = (replicas[0], replicas[1]);
    let mut writer = connect_with_long_timeout(&cluster, primary)?;
    let mut other = connect_with_long_timeout(&cluster, faulty)?;
    ensure!(writer.command("CONFIG SET replica-lag-max 600000")? == Reply::ok());
    ensure!(other.command("CONFIG SET replica-priority 1")? == Reply::ok());
    // Only this replica has a string with the name of the list.
    ensure!(other.command(&format!("DEBUG POPULATE 1 {{{key}}}"))? == Reply::ok());
    let list = format!("{{{key}}}:0");
    let mut reader = start_endless_read(&cluster, faulty, &key)?;
    assert_eq!(writer.call(&["LPUSH", &list, "x"])?, Reply::Integer(1));
    cluster.kill(primary);
    let mut client = connect_with_long_timeout(&cluster, healthy)?;
    // On a slow machine, the faulty replica counts as stalled, and the healthy one is promoted first.
    wait_until("a replica is promoted", || {
        let nodes = client.text(&["CLUSTER", "NODES"])?;
        let is_primary = |node| {
            nodes
                .lines()
                .any(|l| l.starts_with(cluster.id(node)) && l.contains("master"))
        };
        Ok(is_primary(faulty) || is_primary(healthy))
    })?;
    ensure!(other.command("SCRIPT KILL")? == Reply::ok() && reader.receive()?.is_error());
    wait_until("the healthy replica serves the write", || {
        Ok(client.call(&["LLEN", &list])? == Reply::Integer(1))
    })
    .with_context(|| cluster.logs())
}

#[test]
#[ignore = "needs root"]
fn a_replica_that_cannot_apply_a_write_synchronizes_again_even_after_a_restart() -> Result<()> {
    let _one = run_exclusively();
    let mut cluster = Cluster::start(setup())?;
    let (primary, replicas, key) = follower(&cluster)?;
    let replica = replicas[0];
    let mut writer = connect_with_long_timeout(&cluster, primary)?;
    let mut client = connect_with_long_timeout(&cluster, replica)?;
    ensure!(writer.command("CONFIG SET repl-diskless-sync-delay 600")? == Reply::ok());
    ensure!(writer.command("DEBUG REPLICATE NOSUCH write")? == Reply::ok());
    ensure!(writer.call(&["SET", &key, "1"])? == Reply::ok());
    wait_until("the replica has left the set", || {
        Ok(cluster.cluster_info(primary, "cluster_in_sync_replicas")? == "0")
    })?;
    wait_until("the failure is counted", || {
        Ok(info(&mut client, "stats", "unexpected_error_replies")? == "1")
    })?;
    wait_until("the failure is logged", || {
        Ok(cluster.server(replica)?.log().contains("== CRITICAL =="))
    })?;
    ensure!(client.command("SAVE")? == Reply::ok());
    cluster.kill(replica);
    cluster.restart_node(replica)?;
    let mut client = connect_with_long_timeout(&cluster, replica)?;
    assert_eq!(info(&mut client, "replication", "slave_repl_offset")?, "0");
    ensure!(
        cluster
            .server(replica)?
            .log()
            .contains("failed to apply a write before it restarted")
    );
    ensure!(writer.command("CONFIG SET repl-diskless-sync-delay 0")? == Reply::ok());
    wait_until("the replica is back in the set", || {
        Ok(cluster.cluster_info(primary, "cluster_in_sync_replicas")? == "1")
    })?;
    for file in std::fs::read_dir(cluster.server(replica)?.dir())? {
        ensure!(
            file?
                .path()
                .extension()
                .is_none_or(|extension| extension != "diverged")
        );
    }
    Ok(())
}

#[test]
fn a_shard_that_stops_as_a_whole_leaves_every_acknowledged_write_on_its_replica() -> Result<()> {
    stop_a_shard_and_start_its_replica(false)
}

#[test]
fn a_primary_that_considers_a_drain_answers_no_write_without_its_stopping_replica() -> Result<()> {
    stop_a_shard_and_start_its_replica(true)
}

fn stop_a_shard_and_start_its_replica(may_primary_drain: bool) -> Result<()> {
    let (primary, replica) = (0, 1);
    let directives = [
        ("appendonly", "yes"),
        ("cluster-failover-time", "3000"),
        ("cluster-node-timeout", "5000"),
        ("replica-lag-max", "10000"),
        (
            "cluster-drain-on-sigterm",
            if may_primary_drain { "yes" } else { "no" },
        ),
    ];
    let mut cluster = Cluster::start(Setup::one_shard(1, &directives))?;
    wait_until("the replica is in sync, and all nodes vote", || {
        Ok(cluster.cluster_info(primary, "cluster_in_sync_replicas")? == "1"
            && cluster.cluster_info(primary, "cluster_raft_voters")? == "3")
    })?;
    if may_primary_drain {
        cluster.ask(primary, "CLUSTER SHAPE SHARDS 1 REPLICAS 1")?;
    }
    let address = cluster.address(primary);
    let writer = Writer::start(Ledger::new("key:"), direct(move || Client::connect(address)));
    writer.wait_for(5)?;

    // The replica is frozen, so that it cannot leave the in-sync set before the primary has its signal.
    cluster.stop(replica)?;
    cluster.server(primary)?.signal(Signal::SIGTERM)?;
    // SIGINT never starts a drain.
    cluster.server(replica)?.signal(Signal::SIGINT)?;
    wait_until("the primary is shutting down", || {
        Ok(cluster.server(primary)?.log().contains("Received SIGTERM"))
    })?;
    cluster.resume(replica)?;
    for node in [primary, replica] {
        wait_until("the node has shut down", || {
            Ok(cluster.server(node)?.log().contains("ready to exit"))
        })?;
    }
    let logs = cluster.logs();
    cluster.kill(primary);
    cluster.kill(replica);
    let written = writer.finish()?;

    cluster.restart_node(replica)?;
    let mut client = connect_with_long_timeout(&cluster, replica)?;
    wait_until("the replica has taken over", || {
        Ok(client.command("SET probe 1")? == Reply::ok())
    })?;
    let read = |commands: &[_]| client.pipeline(commands);
    assert_eq!(written.ledger.verify(read)?, [""; 0], "{logs}");
    Ok(())
}
