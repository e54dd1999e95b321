//! Tests failures during a reshard that batches its Raft commits (ADR 0037). Also tests Valkey's cluster commands.
//!
//! A *mark* is a slot's IMPORTING or MIGRATING state. To save commits, a node *reserves* the next slots of a reshard:
//! it commits their marks in advance and hides them. It later *releases* (removes) the marks that were not used.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{redis_cli, run_redis_cli, tags};
use holdfast_tests::replication::{FakePrimary, follow, small_rdb};
use holdfast_tests::reply::{Reply, encode_command};
use holdfast_tests::server::{Binary, Options, Role, Server};
use holdfast_tests::slots::{Nodes, reshard};
use holdfast_tests::wait::wait_until;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const REPLICA: usize = 2;

/// Starts three nodes: the source of a slot migration, its target, and a replica of the source.
fn start() -> Result<Nodes> {
    let directives = [
        ("appendonly", "yes"),
        ("repl-diskless-sync-delay", "0"),
        ("cluster-failover-time", "3000"),
    ];
    let nodes = Nodes::start(3, &directives)?;
    nodes.replicate(REPLICA, SOURCE)?;
    let mut source = nodes.nodes[SOURCE].connect()?;
    wait_until("the replica is in sync and votes", || {
        let info = source.text(&["CLUSTER", "INFO"])?;
        Ok(info.contains("in_sync_replicas:1") && info.contains("raft_voters:3"))
    })?;
    Ok(nodes)
}

fn ok(client: &mut Client, line: &str) -> Result<()> {
    let reply = client.command(line)?;
    ensure!(reply == Reply::ok(), "{line}: {reply:?}");
    Ok(())
}

fn key(slot: usize, name: &str) -> String {
    format!("{{{}}}{name}", tags()[slot])
}

/// Runs a command. Returns `true` if the node answered it without a Raft commit.
fn skips_commit(client: &mut Client, line: &str) -> Result<bool> {
    let index = |client: &mut Client| {
        let info = client.text(&["CLUSTER", "INFO"])?;
        let line = info.lines().find(|line| line.starts_with("cluster_raft_applied"));
        line.map(str::to_owned).context("no index")
    };
    let before = index(client)?;
    ok(client, line)?;
    Ok(index(client)? == before)
}

/// Moves slots one by one as redis-cli does, until the nodes start to batch their Raft commits. Returns the first slot
/// that needed no separate commit. Also returns the keys that this function wrote.
fn move_until_batched(nodes: &Nodes) -> Result<(usize, Vec<String>)> {
    let (from, to) = (&nodes.nodes[SOURCE], &nodes.nodes[TARGET]);
    let (mut source, mut target) = (from.connect()?, to.connect()?);
    let mut keys = Vec::new();
    for slot in 0..2000 {
        // The source marks slots as MIGRATING ahead of time, so that it needs fewer Raft commits. It may already have
        // marked `slot` and `slot + 1`. Check that it still accepts new keys in both, because the test has not sent
        // CLUSTER SETSLOT for them yet.
        keys.extend([key(slot, "late"), key(slot + 1, "early")]);
        for key in &keys[keys.len() - 2..] {
            ok(&mut source, &format!("SET {key} 1"))?;
        }
        let set = |action: &str, id: &str| format!("CLUSTER SETSLOT {slot} {action} {id}");
        let mut is_batched = skips_commit(&mut target, &set("IMPORTING", &from.id))?;
        is_batched &= skips_commit(&mut source, &set("MIGRATING", &to.id))?;
        let (port, early, late) = (to.address.port(), key(slot, "early"), key(slot, "late"));
        ok(
            &mut source,
            &format!("MIGRATE 127.0.0.1 {port} \"\" 0 60000 KEYS {early} {late}"),
        )?;
        let created = source.command(&format!("SET {} 1", key(slot, "new")))?;
        ensure!(
            matches!(&created, Reply::Error(text) if text.starts_with(b"ASK")),
            "{created:?}"
        );
        is_batched &= skips_commit(&mut target, &set("NODE", &to.id))?;
        ok(&mut source, &set("NODE", &to.id))?;
        if is_batched {
            return Ok((slot, keys));
        }
    }
    bail!("every slot needed a commit")
}

/// Sends a command and follows ASK and MOVED redirections. After any other error, sends the command again.
fn routed(nodes: &Nodes, line: &str) -> Result<Reply> {
    let mut client = nodes.nodes[REPLICA].connect()?;
    holdfast_tests::wait::wait_for(line, || {
        let reply = client.command(line)?;
        let Reply::Error(error) = &reply else {
            return Ok(Some(reply));
        };
        let error = String::from_utf8_lossy(error);
        if let [kind @ ("ASK" | "MOVED"), _, address] = error.split(' ').collect::<Vec<_>>()[..]
            && let Ok(next) = Client::connect(address.parse()?)
        {
            client = next;
            if kind == "ASK" {
                ok(&mut client, "ASKING")?;
            }
        }
        Ok(None)
    })
}

fn ensure_readable(nodes: &Nodes, keys: &[String]) -> Result<()> {
    for key in keys {
        ensure!(
            routed(nodes, &format!("GET {key}"))?.text() == Some("1"),
            "{key} is lost"
        );
    }
    Ok(())
}

/// Interrupts a reshard by calling `fault`. Then writes one key to the slot that was moved last, and one to the
/// following slot. Checks that all keys still exist, runs `redis-cli --cluster fix`, and checks again.
fn survives(fault: impl FnOnce(&mut Nodes) -> Result<()>) -> Result<()> {
    let mut nodes = start()?;
    let (slot, mut keys) = move_until_batched(&nodes)?;
    fault(&mut nodes)?;
    for key in [key(slot, "after"), key(slot + 1, "after")] {
        routed(&nodes, &format!("SET {key} 1"))?;
        keys.push(key);
    }
    ensure_readable(&nodes, &keys)?;
    let address = nodes.nodes[TARGET].address.to_string();
    wait_until("no slot is open", || {
        run_redis_cli(&["--cluster", "fix", &address])?;
        Ok(run_redis_cli(&["--cluster", "check", &address])?.1)
    })?;
    ensure_readable(&nodes, &keys)
}

#[test]
fn no_write_is_lost_if_the_source_fails_over() -> Result<()> {
    survives(|nodes| {
        nodes.nodes[SOURCE].kill();
        routed(nodes, &format!("GET {}", key(16_000, "")))?;
        nodes.nodes[SOURCE].restart()
    })
}

#[test]
fn no_write_is_lost_if_all_nodes_restart() -> Result<()> {
    survives(|nodes| {
        nodes.nodes.iter_mut().for_each(|node| node.kill());
        nodes.nodes.iter_mut().try_for_each(|node| node.restart())
    })
}

#[test]
fn a_planned_failover_leaves_no_slot_open() -> Result<()> {
    let nodes = start()?;
    let (_, keys) = move_until_batched(&nodes)?;
    ok(&mut nodes.nodes[REPLICA].connect()?, "CLUSTER FAILOVER")?;
    nodes.wait_for_all("no slot is open", |client| {
        Ok(!client.text(&["CLUSTER", "NODES"])?.contains('['))
    })?;
    ensure_readable(&nodes, &keys)
}

#[test]
fn later_commands_see_the_new_owner_and_no_reserved_mark() -> Result<()> {
    let nodes = start()?;
    let (slot, _) = move_until_batched(&nodes)?;
    let mut source = nodes.nodes[SOURCE].connect()?;
    let shown = source.text(&["CLUSTER", "NODES"])?;
    ensure!(
        shown.contains(&format!(" 0-{slot}\n")) && !shown.contains('['),
        "{shown}"
    );
    let (next, target) = (slot + 1, &nodes.nodes[TARGET].id);
    ok(
        &mut source,
        &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {next} {next} NODE {target}"),
    )
}

fn mark(nodes: &Nodes, node: usize, slot: usize, action: &str) -> Result<()> {
    let partner = match action {
        "IMPORTING" => &nodes.nodes[SOURCE].id,
        "MIGRATING" => &nodes.nodes[TARGET].id,
        _ => "",
    };
    ok(
        &mut nodes.nodes[node].connect()?,
        format!("CLUSTER SETSLOT {slot} {action} {partner}").trim_end(),
    )
}

fn asking(client: &mut Client, line: &str) -> Result<Reply> {
    ok(client, "ASKING")?;
    client.command(line)
}

fn migrate(nodes: &Nodes, key: &str) -> Result<Reply> {
    let port = nodes.nodes[TARGET].address.port();
    nodes.nodes[SOURCE]
        .connect()?
        .command(&format!("MIGRATE 127.0.0.1 {port} {key} 0 60000"))
}

/// Returns three slots that are stuck as IMPORTING on the target, although no client asked to import them. First, the
/// target marks the slots in advance, so that it needs fewer Raft commits. Then the test sets them to MIGRATING on the
/// source, which prevents the target from removing its marks.
fn unreleased_slots(nodes: &Nodes) -> Result<[usize; 3]> {
    let mut target = nodes.nodes[TARGET].connect()?;
    for first in (0..2000).step_by(20) {
        let slots = [first + 3, first + 5, first + 7];
        (first..first + 3).try_for_each(|slot| mark(nodes, TARGET, slot, "IMPORTING"))?;
        slots
            .iter()
            .try_for_each(|slot| mark(nodes, SOURCE, *slot, "MIGRATING"))?;
        // Make sure that the target has applied the source's changes above. Raft entries are applied in order, so it is
        // enough to commit one more entry through the target.
        mark(nodes, TARGET, first, "IMPORTING")?;
        if !asking(&mut target, &format!("GET {}", key(slots[2], "")))?.is_error() {
            return Ok(slots);
        }
    }
    bail!("the target always released its marks first")
}

#[test]
fn overdue_marks_are_released_unless_they_are_in_use() -> Result<()> {
    let nodes = Nodes::start(2, &[])?;
    let slots @ [written, requested, unused] = unreleased_slots(&nodes)?;
    let mut target = nodes.nodes[TARGET].connect()?;
    ensure!(
        target
            .command(&format!("TRIMSLOTS RANGES 1 {written} {written}"))?
            .is_error()
    );
    // The target marked these slots as IMPORTING before any client asked it to, so CLUSTER NODES does not show that
    // state at first. The target must accept normal commands for the slots after ASKING. Until CLUSTER NODES shows the
    // state, the target must reject RESTORE-ASKING, which MIGRATE uses to send keys.
    ensure!(asking(&mut target, &format!("SET {} 1", key(written, "")))? == Reply::ok());
    let restored = target.command(&format!("RESTORE-ASKING {} 0 x", key(unused, "")))?;
    let mut is_open = |slot: usize| {
        anyhow::Ok(
            target
                .text(&["CLUSTER", "NODES"])?
                .contains(&format!("[{slot}-<")),
        )
    };
    ensure!(format!("{restored:?}").contains("MOVED") || is_open(unused)?);
    wait_until("the marks are overdue", || is_open(unused))?;
    mark(&nodes, TARGET, requested, "IMPORTING")?;
    slots
        .iter()
        .try_for_each(|slot| mark(&nodes, SOURCE, *slot, "STABLE"))?;
    // Check that the slot is no longer IMPORTING or MIGRATING. CLUSTER NODES may hide these states, so start an atomic
    // migration instead. The migration is refused if the slot is still in either state.
    let line = format!(
        "CLUSTER MIGRATESLOTS SLOTSRANGE {unused} {unused} NODE {}",
        nodes.nodes[TARGET].id
    );
    let mut source = nodes.nodes[SOURCE].connect()?;
    wait_until("the unused mark is released", || {
        Ok(!is_open(unused)? && source.command(&line)? == Reply::ok())
    })?;
    ensure!(is_open(written)? && is_open(requested)?);
    Ok(())
}

#[test]
fn migrate_does_not_move_a_key_of_a_reserved_slot() -> Result<()> {
    let nodes = start()?;
    let (slot, mut keys) = move_until_batched(&nodes)?;
    ensure!(migrate(&nodes, &key(slot + 1, "early"))?.is_error());
    // Repeat the check with a slot that only the target has prepared. The slot is IMPORTING on the target, but not
    // MIGRATING on the source.
    let key = key(5003, "");
    ok(&mut nodes.nodes[SOURCE].connect()?, &format!("SET {key} 1"))?;
    (5000..5003).try_for_each(|slot| mark(&nodes, TARGET, slot, "IMPORTING"))?;
    ensure!(migrate(&nodes, &key)?.is_error());
    ensure!(asking(&mut nodes.nodes[TARGET].connect()?, &format!("SET {key} 2"))?.is_error());
    keys.push(key);
    ensure_readable(&nodes, &keys)
}

#[test]
fn a_second_target_waits_until_the_source_releases_its_mark() -> Result<()> {
    const SECOND_TARGET: usize = 2;
    let nodes = Nodes::start(3, &[])?;
    mark(&nodes, TARGET, 1, "IMPORTING")?;
    mark(&nodes, SOURCE, 1, "MIGRATING")?;
    // Make sure that the second target has applied the two changes above. Raft entries are applied in order, so it is
    // enough to commit one more entry through that node.
    mark(&nodes, SECOND_TARGET, 9, "IMPORTING")?;
    let mut second = nodes.nodes[SECOND_TARGET].connect()?;
    second.send(&[
        "CLUSTER",
        "SETSLOT",
        "1",
        "IMPORTING",
        &nodes.nodes[SOURCE].id,
        "TIMEOUT",
        "60000",
    ])?;
    ensure!(second.receive_within(Duration::from_millis(200))?.is_none());
    mark(&nodes, SOURCE, 1, "STABLE")?;
    ensure!(second.receive()? == Reply::ok());
    Ok(())
}

#[test]
fn redis_cli_moves_every_key_and_finds_the_cluster_consistent() -> Result<()> {
    reshard::measure(Role::Subject, 40, 25).map(drop)
}

#[test]
fn valkey_cli_reshards_and_rebalances_with_atomic_migration_needs_oracles() -> Result<()> {
    let nodes = Nodes::start(2, &[])?;
    let (from, to) = (&nodes.nodes[SOURCE], &nodes.nodes[TARGET]);
    for slot in [5, 5000] {
        ok(&mut from.connect()?, &format!("SET {} 1", key(slot, "")))?;
    }
    let cli = Binary::find(Role::Valkey9)?.path().with_file_name("valkey-cli");
    let reshard = format!(
        "reshard {} --cluster-from {} --cluster-to {} --cluster-slots 10",
        from.address, from.id, to.id
    );
    for (line, keys) in [(reshard, 1), (format!("rebalance {}", from.address), 2)] {
        let line = format!("--cluster {line} --cluster-yes --cluster-use-atomic-slot-migration");
        let output = Command::new(&cli).args(line.split(' ')).output()?;
        ensure!(output.status.success(), "{output:?}");
        ensure!(to.connect()?.command("DBSIZE")?.integer() == Some(keys));
        wait_until("the nodes agree", || {
            Ok(redis_cli(&["--cluster", "check", &to.address.to_string()]).is_ok())
        })?;
    }
    Ok(())
}

#[test]
fn flushslot_is_replicated_and_a_detached_replica_is_empty() -> Result<()> {
    let nodes = start()?;
    let (mut primary, mut replica) = (nodes.nodes[SOURCE].connect()?, nodes.nodes[REPLICA].connect()?);
    // Both slots are in the same keyspace shard.
    for slot in [1, 513] {
        ok(&mut primary, &format!("SET {} 1", key(slot, "")))?;
    }
    ok(&mut primary, "CLUSTER FLUSHSLOT 1")?;
    ensure!(replica.command("CLUSTER FLUSHSLOT 513")?.is_error());
    ensure!(replica.command("DBSIZE")?.integer() == Some(1));
    ok(&mut replica, "CLUSTER REPLICATE NO ONE")?;
    ensure!(replica.command("DBSIZE")?.integer() == Some(0));
    ensure!(replica.text(&["INFO", "replication"])?.contains("role:master"));
    Ok(())
}

#[test]
fn only_clients_use_the_announced_client_address() -> Result<()> {
    let directives = [
        ("cluster-announce-client-ipv4", "192.0.2.1"),
        ("cluster-announce-client-port", "99"),
        ("repl-diskless-sync-delay", "0"),
    ];
    let nodes = Nodes::start(2, &directives)?;
    nodes.replicate(1, 0)?;
    let mut client = nodes.nodes[1].connect()?;
    for line in ["GET a", "CLUSTER NODES", "CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let reply = format!("{:?}", client.command(line)?);
        ensure!(
            reply.contains("192.0.2.1") && !reply.contains("127.0.0.1"),
            "{line}: {reply}"
        );
    }
    ensure!(format!("{:?}", client.command("GET a")?).contains("192.0.2.1:99"));
    Ok(())
}

#[test]
fn setslot_times_out_without_a_majority() -> Result<()> {
    let mut nodes = start()?;
    nodes.nodes[TARGET].kill();
    nodes.nodes[REPLICA].kill();
    let line = format!(
        "CLUSTER SETSLOT 1 MIGRATING {} TIMEOUT 10",
        nodes.nodes[TARGET].id
    );
    let reply = format!("{:?}", nodes.nodes[SOURCE].connect()?.command(&line)?);
    ensure!(reply.contains("the timeout has expired"), "{reply}");
    Ok(())
}

#[test]
fn the_migration_commands_of_redis_and_valkey_are_applied_from_a_log() -> Result<()> {
    let mut log = Vec::new();
    for line in [
        "FLUSHALL",
        "CLUSTER SYNCSLOTS ESTABLISH SOURCE x NAME y SLOTSRANGE 0 1",
        "MSET a 1 b 1 c 1",
        "TRIMSLOTS RANGES 2 0 9 15495 15495",
        "MULTI",
        "TRIMSLOTS RANGES 1 3300 3300",
        "CLUSTER SYNCSLOTS FINISH STATE SUCCESS NAME y",
        "SET end 1",
        "EXEC",
    ] {
        encode_command(&line.split(' ').collect::<Vec<_>>(), &mut log);
    }
    let check = |server: &Server| {
        let mut client = server.connect()?;
        wait_until("the log is applied", || {
            Ok(client.command("EXISTS c end")?.integer() == Some(2))
        })?;
        ensure!(client.command("DBSIZE")?.integer() == Some(2));
        Ok(())
    };
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("appendonly.aof"), &log)?;
    let options = Options::new().dir(dir.path()).directive("appendonly", "yes");
    check(&Server::start(Role::Subject, &options)?)?;

    let primary = FakePrimary::start(move |_, link, _| {
        if link.perform_handshake().is_some() {
            link.full_sync(&"0".repeat(40), 0, &small_rdb(2));
            link.send(&log);
            link.wait_for_close();
        }
    })?;
    let replica = Server::subject()?;
    follow(&replica, primary.address())?;
    check(&replica)
}
