//! Tests failures during a key-by-key reshard. Also tests Valkey's cluster commands.

use std::process::Command;

use anyhow::{Result, ensure};
use holdfast_tests::bench::reshard;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, redis_cli, run_redis_cli, tags};
use holdfast_tests::replication::{FakePrimary, follow, small_rdb};
use holdfast_tests::reply::{Reply, encode_command};
use holdfast_tests::server::{Binary, Options, Role, Server};
use holdfast_tests::wait::wait_until;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const REPLICA: usize = 2;
/// The slot at which the reshard is interrupted.
const OPEN_SLOT: usize = 8;

/// Starts three nodes: the source of a slot migration, its target, and a replica of the source.
fn start() -> Result<Cluster> {
    let directives = [("appendonly", "yes"), ("cluster-failover-time", "3000")];
    let nodes = Cluster::one_owner(3, &directives)?;
    nodes.replicate_and_wait(REPLICA, SOURCE)?;
    let mut source = nodes[SOURCE].connect()?;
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

/// Moves the slots below `OPEN_SLOT` one by one, as redis-cli does. Then starts to move `OPEN_SLOT`, and stops after the
/// first of its two keys. Returns all keys that this function wrote.
fn begin_reshard(nodes: &Cluster) -> Result<Vec<String>> {
    let (from, to) = (&nodes[SOURCE], &nodes[TARGET]);
    let (mut source, mut target) = (from.connect()?, to.connect()?);
    let mut keys = Vec::new();
    for slot in 0..=OPEN_SLOT {
        let [first, second] = ["first", "second"].map(|name| key(slot, name));
        ok(&mut source, &format!("MSET {first} 1 {second} 1"))?;
        let set = |action: &str, id: &str| format!("CLUSTER SETSLOT {slot} {action} {id}");
        let migrate = |key: &str| format!("MIGRATE 127.0.0.1 {} {key} 0 60000", to.address().port());
        ok(&mut target, &set("IMPORTING", from.id()))?;
        ok(&mut source, &set("MIGRATING", to.id()))?;
        ok(&mut source, &migrate(&first))?;
        if slot != OPEN_SLOT {
            ok(&mut source, &migrate(&second))?;
            ok(&mut target, &set("NODE", to.id()))?;
            ok(&mut source, &set("NODE", to.id()))?;
        }
        keys.extend([first, second]);
    }
    Ok(keys)
}

/// Sends a command and follows ASK and MOVED redirections. After any other error, sends the command again.
fn routed(nodes: &Cluster, line: &str) -> Result<Reply> {
    let mut client = nodes[REPLICA].connect()?;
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

fn ensure_readable(nodes: &Cluster, keys: &[String]) -> Result<()> {
    for key in keys {
        ensure!(
            routed(nodes, &format!("GET {key}"))?.text() == Some("1"),
            "{key} is lost"
        );
    }
    Ok(())
}

/// Interrupts a reshard by calling `fault`. Checks that only the slot in progress is open, and that no write is lost
/// before or after `redis-cli --cluster fix`.
fn survives(fault: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let mut nodes = start()?;
    let mut keys = begin_reshard(&nodes)?;
    fault(&mut nodes)?;
    for key in (OPEN_SLOT - 1..=OPEN_SLOT + 1).map(|slot| key(slot, "after")) {
        routed(&nodes, &format!("SET {key} 1"))?;
        keys.push(key);
    }
    ensure_readable(&nodes, &keys)?;
    let shown = nodes[TARGET].connect()?.text(&["CLUSTER", "NODES"])?;
    let slots = format!(" 0-{} [{OPEN_SLOT}-<-", OPEN_SLOT - 1);
    ensure!(
        shown.contains(&slots) && shown.matches('[').count() == 1,
        "{shown}"
    );
    let address = nodes[TARGET].address().to_string();
    wait_until("no slot is open", || {
        run_redis_cli(&["--cluster", "fix", &address])?;
        Ok(run_redis_cli(&["--cluster", "check", &address])?.1)
    })?;
    ensure_readable(&nodes, &keys)
}

#[test]
#[ignore = "needs redis-cli"]
fn no_write_is_lost_if_the_source_fails_over() -> Result<()> {
    survives(|nodes| {
        nodes.kill(SOURCE);
        routed(nodes, &format!("GET {}", key(16_000, "")))?;
        nodes.restart_node(SOURCE)
    })
}

#[test]
#[ignore = "needs redis-cli"]
fn no_write_is_lost_if_all_nodes_restart() -> Result<()> {
    survives(|nodes| {
        (0..nodes.count()).for_each(|node| nodes.kill(node));
        (0..nodes.count()).try_for_each(|node| nodes.restart_node(node))
    })
}

#[test]
#[ignore = "needs redis-cli"]
fn no_write_is_lost_in_a_planned_failover() -> Result<()> {
    survives(|nodes| {
        let mut replica = nodes[REPLICA].connect()?;
        ok(&mut replica, "CLUSTER FAILOVER")?;
        wait_until("the replica is promoted", || {
            Ok(replica.text(&["INFO", "replication"])?.contains("role:master"))
        })
    })
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_moves_every_key_and_finds_the_cluster_consistent() -> Result<()> {
    reshard::measure(Role::Subject, 40, 25).map(drop)
}

#[test]
fn no_node_takes_a_slot_from_an_owner_that_has_keys_in_it() -> Result<()> {
    let nodes = Cluster::one_owner(
        3,
        &[("cluster-databases", "4"), ("cluster-failover-time", "3000")],
    )?;
    let (from, to) = (&nodes[SOURCE], &nodes[TARGET]);
    let (mut source, mut target) = (from.connect()?, to.connect()?);
    let key = key(0, "");
    let assign = format!("CLUSTER SETSLOT 0 NODE {}", to.id());
    for db in [0, 3] {
        ok(&mut source, &format!("SELECT {db}"))?;
        ok(&mut source, &format!("SET {key} {db}"))?;
    }
    ok(&mut target, &format!("CLUSTER SETSLOT 0 IMPORTING {}", from.id()))?;
    ok(&mut source, &format!("CLUSTER SETSLOT 0 MIGRATING {}", to.id()))?;
    for db in [0, 3] {
        for node in nodes.iter().rev() {
            let reply = format!("{:?}", node.connect()?.command(&assign)?);
            ensure!(reply.contains("I still hold keys"), "{reply}");
        }
        ok(&mut source, &format!("SELECT {db}"))?;
        let port = to.address().port();
        ok(&mut source, &format!("MIGRATE 127.0.0.1 {port} {key} {db} 60000"))?;
    }
    ok(&mut target, &assign)?;
    ok(&mut target, "SELECT 3")?;
    wait_until("the target serves the key", || {
        Ok(target.call(&["GET", &key])?.text() == Some("3"))
    })
}

#[test]
fn a_slot_stays_open_while_its_importer_has_keys_in_another_database() -> Result<()> {
    let nodes = Cluster::one_owner(
        2,
        &[("cluster-databases", "4"), ("cluster-failover-time", "3000")],
    )?;
    let (from, to) = (&nodes[SOURCE], &nodes[TARGET]);
    let (mut source, mut target) = (from.connect()?, to.connect()?);
    let key = key(0, "");
    let migrate = |port: u16| format!("MIGRATE 127.0.0.1 {port} {key} 3 60000");
    ok(&mut source, "SELECT 3")?;
    ok(&mut target, "SELECT 3")?;
    ok(&mut source, &format!("SET {key} kept"))?;
    ok(&mut source, &format!("CLUSTER SETSLOT 0 MIGRATING {}", to.id()))?;
    // This comes second, so that the target knows both marks.
    ok(&mut target, &format!("CLUSTER SETSLOT 0 IMPORTING {}", from.id()))?;
    ok(&mut source, &migrate(to.address().port()))?;
    for action in ["STABLE", &format!("NODE {}", from.id())] {
        ok(&mut target, &format!("CLUSTER SETSLOT 0 {action}"))?;
        let view = to.text(&["CLUSTER", "NODES"])?;
        ensure!(view.contains("[0-<-"), "after {action}: {view}");
    }
    wait_until("the source has stopped migrating", || {
        Ok(!from.text(&["CLUSTER", "NODES"])?.contains("[0->-"))
    })?;
    ok(&mut target, &migrate(from.address().port()))?;
    ok(&mut target, "CLUSTER SETSLOT 0 STABLE")?;
    ensure!(!to.text(&["CLUSTER", "NODES"])?.contains('['));
    ensure!(source.call(&["GET", &key])?.text() == Some("kept"));
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_stops_at_a_slot_with_keys_in_another_database() -> Result<()> {
    reshard_with_another_database(true)
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_fixes_a_slot_whose_other_databases_have_been_moved_by_hand() -> Result<()> {
    reshard_with_another_database(false)
}

/// With `is_fixed_early`, the operator runs `fix` also before the keys of the other database have moved.
fn reshard_with_another_database(is_fixed_early: bool) -> Result<()> {
    let nodes = Cluster::one_owner(
        2,
        &[("cluster-databases", "4"), ("cluster-failover-time", "3000")],
    )?;
    let (from, to) = (&nodes[SOURCE], &nodes[TARGET]);
    let (mut source, key) = (from.connect()?, key(0, ""));
    for db in [0, 3] {
        ok(&mut source, &format!("SELECT {db}"))?;
        ok(&mut source, &format!("SET {key} {db}"))?;
    }
    let run = |line: &str| run_redis_cli(&line.split(' ').collect::<Vec<_>>());
    let reshard = format!(
        "--cluster reshard {} --cluster-from {} --cluster-to {} --cluster-slots 1 --cluster-yes",
        from.address(),
        from.id(),
        to.id()
    );
    let fix = format!("--cluster fix {}", from.address());
    for line in std::iter::once(&reshard).chain(is_fixed_early.then_some(&fix)) {
        let (output, has_succeeded) = run(line)?;
        ensure!(!has_succeeded && output.contains("database 3"), "{output}");
    }
    let port = to.address().port();
    ok(&mut source, &format!("MIGRATE 127.0.0.1 {port} {key} 3 60000"))?;
    wait_until("no slot is open", || {
        run(&fix)?;
        Ok(run(&format!("--cluster check {}", from.address()))?.1)
    })?;
    let mut target = to.connect()?;
    for db in ["0", "3"] {
        ok(&mut target, &format!("SELECT {db}"))?;
        wait_until("the target serves the key", || {
            Ok(target.call(&["GET", &key])?.text() == Some(db))
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn valkey_cli_reshards_and_rebalances_with_atomic_migration_needs_oracles() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    let (from, to) = (&nodes[SOURCE], &nodes[TARGET]);
    for slot in [5, 5000] {
        ok(&mut from.connect()?, &format!("SET {} 1", key(slot, "")))?;
    }
    let cli = Binary::find(Role::Valkey9)?.path().with_file_name("valkey-cli");
    let reshard = format!(
        "reshard {} --cluster-from {} --cluster-to {} --cluster-slots 10",
        from.address(),
        from.id(),
        to.id()
    );
    for (line, keys) in [(reshard, 1), (format!("rebalance {}", from.address()), 2)] {
        let line = format!("--cluster {line} --cluster-yes --cluster-use-atomic-slot-migration");
        let output = Command::new(&cli).args(line.split(' ')).output()?;
        ensure!(output.status.success(), "{output:?}");
        ensure!(to.connect()?.command("DBSIZE")?.integer() == Some(keys));
        wait_until("the nodes agree", || {
            Ok(redis_cli(&["--cluster", "check", &to.address().to_string()]).is_ok())
        })?;
    }
    Ok(())
}

#[test]
fn flushslot_is_replicated_and_a_detached_replica_is_empty() -> Result<()> {
    let nodes = start()?;
    let (mut primary, mut replica) = (nodes[SOURCE].connect()?, nodes[REPLICA].connect()?);
    // Both slots are in the same stripe.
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
    ];
    let nodes = Cluster::one_owner(2, &directives)?;
    nodes.replicate_and_wait(1, 0)?;
    let mut client = nodes[1].connect()?;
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
    nodes.kill(TARGET);
    nodes.kill(REPLICA);
    let line = format!("CLUSTER SETSLOT 1 MIGRATING {} TIMEOUT 10", nodes[TARGET].id());
    let reply = format!("{:?}", nodes[SOURCE].connect()?.command(&line)?);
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
