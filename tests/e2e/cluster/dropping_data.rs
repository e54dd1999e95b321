//! Tests that a node drops data only while other nodes have enough copies of it, and sets it aside otherwise.

mod seeds;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::cluster::{Cluster, Formation, Node, Setup, have_settled, run_redis_cli, slot_of};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::{wait_for, wait_until};

const SOURCE: usize = 0;
const TARGET: usize = 1;

pub(super) fn wait_for_info(node: &Node, text: &str) -> Result<()> {
    wait_until(text, || Ok(node.text(&["CLUSTER", "INFO"])?.contains(text)))
}

fn set(nodes: &Cluster, key: &str, value: &str) -> Result<()> {
    nodes.client().run(&["SET", key, value]).map(drop)
}

/// Takes a slot from a dead primary. The nodes may be electing a leader.
fn take_slot(node: &Node, slot: u16) -> Result<()> {
    ["DELSLOTS", "ADDSLOTS"].into_iter().try_for_each(|change| {
        wait_until(change, || {
            Ok(node.ok(&format!("CLUSTER {change} {slot}")).is_ok())
        })
    })
}

/// Writes 6 MB to the source, and leaves `node` room for half of that.
fn overfill(nodes: &Cluster, node: usize) -> Result<()> {
    let value = "v".repeat(100_000);
    (0..60).try_for_each(|n| set(nodes, &format!("fill:{n}"), &value))?;
    let mut client = nodes[node].connect()?;
    let used = number(&mut client, "memory", "used_memory")?;
    let maxmemory = used - number(&mut client, "memory", "mem_not_counted_for_evict")? + (3 << 20);
    nodes[node].ok(&format!("CONFIG SET maxmemory {maxmemory}"))
}

fn ensure_migration_lacks_memory(nodes: &Cluster) -> Result<()> {
    let name = nodes.migrate(SOURCE, TARGET, 0, 16383)?;
    assert_eq!(nodes.wait_for_migration(SOURCE, &name)?, "failed");
    let row = nodes.migration(SOURCE, &name)?.context("it is known")?;
    ensure!(row["message"].contains("95 % of 'maxmemory'"), "{row:?}");
    assert_eq!(nodes[SOURCE].call(&["DBSIZE"])?, Reply::Integer(60));
    Ok(())
}

#[test]
fn a_migration_stops_instead_of_evicting() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[("maxmemory-policy", "allkeys-lru")])?;
    overfill(&nodes, TARGET)?;
    ensure_migration_lacks_memory(&nodes)?;
    assert_eq!(number(&mut nodes[TARGET].connect()?, "stats", "evicted_keys")?, 0);
    Ok(())
}

/// Starts two primaries with a replica each. The replica of the target is the last node.
fn start_two_shards() -> Result<Cluster> {
    let nodes = Cluster::one_owner(4, &[("cluster-failover-time", "3000")])?;
    for primary in [SOURCE, TARGET] {
        nodes.replicate_and_wait(primary + 2, primary)?;
    }
    for node in nodes.iter() {
        wait_for_info(node, "cluster_in_sync_replicas:1")?;
        wait_for_info(node, "cluster_raft_voters:3")?;
    }
    Ok(nodes)
}

#[test]
fn a_migration_needs_memory_on_the_replica_of_its_target() -> Result<()> {
    let nodes = start_two_shards()?;
    // A source that has removed its replica needs only one copy on the target.
    nodes[SOURCE].ok("CONFIG SET replica-lag-max 600000")?;
    overfill(&nodes, 3)?;
    // No command shows the memory limit in the cluster state. The node announces it together with this flag.
    for (value, is_shown) in [("yes", true), ("no", false)] {
        nodes[3].ok(&format!("CONFIG SET cluster-replica-no-failover {value}"))?;
        wait_until("the target knows the settings of its replica", || {
            Ok(nodes[TARGET].text(&["CLUSTER", "NODES"])?.contains("nofailover") == is_shown)
        })?;
    }
    ensure_migration_lacks_memory(&nodes)
}

#[test]
fn migrate_does_not_move_a_key_from_two_copies_to_one() -> Result<()> {
    let mut nodes = start_two_shards()?;
    set(&nodes, "k", "v")?;
    let (slot, port) = (slot_of(b"k"), nodes.address(TARGET).port().to_string());
    nodes[TARGET].ok(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", nodes.id(SOURCE)))?;
    nodes[SOURCE].ok(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", nodes.id(TARGET)))?;
    let host = nodes.address(TARGET).ip().to_string();
    let migrate = ["MIGRATE", &host, &port, "k", "0", "2000", "REPLACE"];
    // A transfer that is not confirmed leaves no copy that could outlive the key.
    nodes[TARGET].ok("ACL SETUSER mover on >pw ~* +@all -wait")?;
    let reply = nodes[SOURCE].call(&[&migrate[..], &["AUTH2", "mover", "pw"]].concat())?;
    ensure!(matches!(&reply, Reply::Error(_)), "{reply:?}");
    assert_eq!(nodes[TARGET].call(&["DBSIZE"])?, Reply::Integer(0));

    nodes.terminate(3)?;
    let reply = nodes[SOURCE].call(&migrate)?;
    ensure!(
        matches!(&reply, Reply::Error(text) if text.starts_with(b"NOREPLICAS")),
        "{reply:?}"
    );
    assert_eq!(nodes[SOURCE].text(&["GET", "k"])?, "v");

    nodes.restart_node(3)?;
    wait_until("the key moves", || {
        Ok(nodes[SOURCE].call(&migrate)? == Reply::ok())
    })?;
    assert_eq!(nodes[3].call(&["DBSIZE"])?, Reply::Integer(1));
    Ok(())
}

#[test]
fn migrate_counts_the_replicas_of_the_importer_that_it_sends_to() -> Result<()> {
    let (replica, without_replica) = (3, 4);
    let mut nodes = Cluster::one_owner(5, &[("cluster-failover-time", "3000")])?;
    for primary in [SOURCE, TARGET] {
        nodes.replicate_and_wait(primary + 2, primary)?;
        wait_for_info(&nodes[primary], "cluster_in_sync_replicas:1")?;
    }
    wait_for_info(&nodes[SOURCE], "cluster_raft_voters:3")?;
    set(&nodes, "k", "v")?;
    let slot = slot_of(b"k");
    for importer in [TARGET, without_replica] {
        nodes[importer].ok(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", nodes.id(SOURCE)))?;
    }
    let mark =
        |nodes: &Cluster, to| nodes[SOURCE].ok(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", nodes.id(to)));
    let migrate = |nodes: &Cluster, host: &str, to| {
        let port = nodes.address(to).port().to_string();
        nodes[SOURCE].call(&["MIGRATE", host, &port, "k", "0", "2000"])
    };
    mark(&nodes, without_replica)?;
    nodes.terminate(replica)?;
    // No node announces the second name.
    for host in ["127.0.0.1", "localhost"] {
        let reply = migrate(&nodes, host, TARGET)?;
        ensure!(
            matches!(&reply, Reply::Error(text) if text.starts_with(b"NOREPLICAS")),
            "{host}: {reply:?}"
        );
    }
    mark(&nodes, TARGET)?;
    assert_eq!(migrate(&nodes, "127.0.0.1", without_replica)?, Reply::ok());
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn the_keys_of_a_slot_that_is_reassigned_are_kept_for_a_repair() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[])?;
    set(&nodes, "k", "v")?;
    let slot = slot_of(b"k");
    nodes[TARGET].ok(&format!("CLUSTER DELSLOTS {slot}"))?;
    nodes[TARGET].ok(&format!("CLUSTER ADDSLOTS {slot}"))?;
    wait_until("the former owner imports the slot", || {
        let is_marked = nodes[SOURCE]
            .text(&["CLUSTER", "NODES"])?
            .contains(&format!("[{slot}-<-"));
        let keys = nodes[SOURCE].call(&["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()])?;
        ensure!(keys == Reply::Integer(1), "the key was deleted");
        Ok(is_marked)
    })?;
    let (output, _) = run_redis_cli(&["--cluster", "fix", &nodes.address(SOURCE).to_string()])?;
    assert_eq!(nodes.client().run(&["GET", "k"])?.text(), Some("v"), "{output}");
    ensure!(nodes[SOURCE].log().contains("Run redis-cli --cluster fix"));
    Ok(())
}

#[test]
fn an_import_that_never_began_deletes_no_keys() -> Result<()> {
    let mut nodes = Cluster::one_owner(3, &[("appendonly", "yes"), ("cluster-node-timeout", "3000")])?;
    wait_for_info(&nodes[TARGET], "cluster_raft_voters:3")?;
    set(&nodes, "k", "v")?;
    let slot = slot_of(b"k");
    nodes.kill(SOURCE);
    take_slot(&nodes[TARGET], slot)?;
    let migrate = format!(
        "CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}",
        nodes.id(SOURCE)
    );
    wait_until("the migration begins", || Ok(nodes[TARGET].ok(&migrate).is_ok()))?;
    nodes[TARGET].ok("CLUSTER CANCELSLOTMIGRATIONS")?;
    nodes.restart_node(SOURCE)?;
    wait_until("the former owner imports the slot", || {
        let is_marked = nodes[SOURCE]
            .text(&["CLUSTER", "NODES"])?
            .contains(&format!("[{slot}-<-"));
        ensure!(
            nodes[SOURCE].call(&["DBSIZE"])? != Reply::Integer(0),
            "the key was deleted"
        );
        Ok(is_marked)
    })
}

#[test]
fn a_replica_that_leaves_saves_its_data_only_if_its_primary_is_down() -> Result<()> {
    let mut nodes = Cluster::one_owner(3, &[("cluster-replica-no-failover", "yes")])?;
    set(&nodes, "k", "v")?;
    let wait_for_keys = |node: &Node, keys| {
        wait_until("the node has its keys", || {
            Ok(node.call(&["DBSIZE"])? == Reply::Integer(keys))
        })
    };
    for replica in [1, 2] {
        wait_for_info(&nodes[replica], "cluster_raft_voters:3")?;
        nodes.replicate_and_wait(replica, SOURCE)?;
        wait_for_keys(&nodes[replica], 1)?;
    }
    nodes[1].ok("CLUSTER REPLICATE NO ONE")?;
    ensure!(!has_saved(&nodes, 1));

    nodes.kill(SOURCE);
    wait_for_info(&nodes[2], "cluster_slots_fail:16384")?;
    wait_until("the replica leaves", || {
        Ok(nodes[2].call(&["CLUSTER", "REPLICATE", "NO", "ONE"])? == Reply::ok())
    })?;
    wait_for_keys(&nodes[2], 0)?;
    ensure!(has_saved(&nodes, 2), "the last copy was deleted");
    Ok(())
}

#[test]
fn a_replica_that_leaves_before_its_primary_counts_as_failed_saves_its_data() -> Result<()> {
    // The first node leads. An election would last until the primary counts as failed.
    let (other, primary, replica) = (0, 1, 2);
    let ways = [
        "leaves",
        "moves",
        "moves and leaves",
        "moves and restarts",
        "moves, restarts and leaves",
        "moves, restarts and is drained",
    ];
    for way in ways {
        let directives = [
            ("cluster-failover-time", "10000"),
            ("cluster-replica-no-failover", "yes"),
            ("appendonly", "yes"),
            // Otherwise the wrong password below would also cut the bus.
            ("cluster-bus-secret", "a secret for the bus"),
        ];
        let mut nodes = Cluster::without_slots(3, &directives)?;
        nodes[primary].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
        nodes.wait_until_ok()?;
        nodes[primary].ok("SET k v")?;
        wait_for_info(&nodes[replica], "cluster_raft_voters:3")?;
        nodes.replicate_and_wait(replica, primary)?;
        // The next sync fails for now.
        nodes[replica].ok("CONFIG SET masterauth wrong")?;
        nodes.set_at_next_start(replica, "masterauth", "wrong");
        nodes.kill(primary);
        wait_until("the link is down", || {
            Ok(nodes[replica]
                .text(&["INFO", "replication"])?
                .contains("master_link_status:down"))
        })?;
        if way.contains("moves") {
            replicate(&nodes[replica], nodes.id(other))?;
        }
        if way.contains("restarts") {
            nodes.terminate(replica)?;
            nodes.restart_node(replica)?;
        }
        if way.contains("leaves") {
            replicate(&nodes[replica], "NO ONE")?;
        }
        if way.contains("drained") {
            nodes[other].text(&["CLUSTER", "DRAIN", nodes.id(replica)])?;
            wait_until("the replica is released", || {
                Ok(nodes[replica]
                    .text(&["INFO", "replication"])?
                    .contains("role:master"))
            })?;
        }
        nodes[replica].text(&["CONFIG", "SET", "masterauth", ""])?;
        wait_until("the keys are gone", || {
            Ok(nodes[replica].call(&["DBSIZE"])? == Reply::Integer(0))
        })?;
        let saved = nodes.data_dir(replica).join("dump.rdb.lost-writes");
        ensure!(saved.exists(), "a replica that {way} has deleted the last copy");
    }
    Ok(())
}

/// Sends CLUSTER REPLICATE until it succeeds, because the nodes may be electing a leader.
fn replicate(node: &Node, primary: &str) -> Result<()> {
    let command = format!("CLUSTER REPLICATE {primary}");
    wait_until(&command, || Ok(node.connect()?.command(&command)? == Reply::ok()))
}

/// Returns the number of keys in the node's `dump.rdb.lost-writes`, which must exist.
fn saved_keys(nodes: &Cluster, node: usize) -> Result<Reply> {
    let (file, directory) = (
        nodes.data_dir(node).join("dump.rdb.lost-writes"),
        tempfile::tempdir()?,
    );
    std::fs::copy(file, directory.path().join("dump.rdb")).context("the last copy was not saved")?;
    let options = Options::new().directive("dir", &directory.path().to_string_lossy());
    Server::start(Role::Subject, &options)?
        .connect()?
        .command("DBSIZE")
}

#[test]
fn the_last_copy_is_saved_if_it_follows_a_former_replica_of_its_shard() -> Result<()> {
    let (first, last) = (1, 2);
    let directives = [
        ("cluster-replica-no-failover", "yes"),
        // A PING would take the last replica past the offset at which the first one left.
        ("repl-ping-replica-period", "3600"),
    ];
    let mut nodes = Cluster::one_owner(3, &directives)?;
    set(&nodes, "k", "v")?;
    for replica in [first, last] {
        wait_for_info(&nodes[replica], "cluster_raft_voters:3")?;
        nodes.replicate_and_wait(replica, SOURCE)?;
    }
    set(&nodes, "k", "w")?;
    wait_until("both replicas have the whole log", || {
        let offset = |node: &Node| number(&mut node.connect()?, "replication", "master_repl_offset");
        let offsets = nodes.iter().map(offset).collect::<Result<Vec<_>>>()?;
        Ok(offsets.iter().all(|offset| *offset == offsets[SOURCE]))
    })?;
    // The log of the first replica now continues the shard's history with a FLUSHALL.
    replicate(&nodes[first], "NO ONE")?;
    nodes.kill(SOURCE);
    wait_for_info(&nodes[last], "cluster_slots_fail:16384")?;
    replicate(&nodes[last], nodes.id(first))?;
    nodes.wait_until_empty(last)?;
    assert_eq!(saved_keys(&nodes, last)?, Reply::Integer(1));
    Ok(())
}

/// The nodes of [`with_a_delayed_save`].
const LEAVER: usize = 1;
const OTHER: usize = 2;
const OLD_KEYS: i64 = 1000;

/// Lets the last copy of [`OLD_KEYS`] keys leave its shard, and runs `action` while it waits to save them. The slot of the key
/// `new` has no owner.
fn with_a_delayed_save(action: impl FnOnce(&Cluster) -> Result<()>) -> Result<Cluster> {
    let directives = [
        ("cluster-replica-no-failover", "yes"),
        ("cluster-require-full-coverage", "no"),
        // A command waits this long for the flush.
        ("cluster-node-timeout", "180000"),
    ];
    let mut nodes = Cluster::one_owner(3, &directives)?;
    nodes[SOURCE].ok(&format!("CLUSTER DELSLOTS {}", slot_of(b"new")))?;
    let pairs = String::from_iter((0..OLD_KEYS).map(|n| format!(" {{old}}{n} v")));
    nodes[SOURCE].ok(&format!("MSET{pairs}"))?;
    wait_for_info(&nodes[LEAVER], "cluster_raft_voters:3")?;
    nodes.replicate_and_wait(LEAVER, SOURCE)?;
    nodes.kill(SOURCE);
    wait_for_info(&nodes[LEAVER], "cluster_slots_fail:16383")?;
    nodes[LEAVER].ok("CONFIG SET rdb-key-save-delay 100000")?;
    nodes[LEAVER].text(&["BGSAVE"])?;
    // The reply waits for the save.
    let mut clients = Vec::new();
    wait_until("the replica leaves", || {
        clients
            .push_mut(nodes[LEAVER].connect()?)
            .send(&["CLUSTER", "REPLICATE", "NO", "ONE"])?;
        Ok(nodes[LEAVER]
            .text(&["INFO", "replication"])?
            .contains("role:master"))
    })?;
    action(&nodes)?;
    // Cron deletes keys, and also samples this rate.
    let (mut client, mut rates) = (nodes[LEAVER].connect()?, Vec::new());
    wait_until("cron has run twice", || {
        rates.push(number(&mut client, "stats", "instantaneous_ops_per_sec")?);
        rates.dedup();
        Ok(rates.len() > 2)
    })?;
    assert_eq!(nodes[LEAVER].call(&["DBSIZE"])?, Reply::Integer(OLD_KEYS));
    nodes[LEAVER].ok("CONFIG SET rdb-key-save-delay 0")?;
    wait_until("the keys are saved", || {
        Ok(nodes[LEAVER].log().contains("Its data was saved"))
    })?;
    Ok(nodes)
}

#[test]
fn the_last_copy_is_saved_if_its_node_gets_a_replica_meanwhile() -> Result<()> {
    let nodes = with_a_delayed_save(|nodes| replicate(&nodes[OTHER], nodes.id(LEAVER)))?;
    [LEAVER, OTHER]
        .into_iter()
        .try_for_each(|node| nodes.wait_until_empty(node))?;
    assert_eq!(saved_keys(&nodes, LEAVER)?, Reply::Integer(OLD_KEYS));
    Ok(())
}

#[test]
fn the_last_copy_is_saved_before_its_node_imports_a_slot() -> Result<()> {
    let (slot, mut name) = (slot_of(b"old"), String::new());
    let nodes = with_a_delayed_save(|nodes| {
        take_slot(&nodes[OTHER], slot)?;
        name = nodes.migrate(OTHER, LEAVER, slot, slot)?;
        wait_until("the import is postponed", || {
            let row = nodes.migration(OTHER, &name)?.context("it is known")?;
            ensure!(
                row["state"] != "success",
                "the import has deleted keys that are not saved"
            );
            Ok(row["message"].contains("keys of its former shard"))
        })
    })?;
    assert_eq!(nodes.wait_for_migration(OTHER, &name)?, "success");
    assert_eq!(saved_keys(&nodes, LEAVER)?, Reply::Integer(OLD_KEYS));
    Ok(())
}

#[test]
fn a_node_that_gets_a_slot_serves_it_only_after_its_flush() -> Result<()> {
    let mut writer = None;
    let nodes = with_a_delayed_save(|nodes| {
        let command = format!("CLUSTER ADDSLOTS {}", slot_of(b"new"));
        wait_until(&command, || Ok(nodes[LEAVER].ok(&command).is_ok()))?;
        writer.insert(nodes[LEAVER].connect()?).send(&["SET", "new", "v"])
    })?;
    assert_eq!(writer.context("it has connected")?.receive()?, Reply::ok());
    assert_eq!(nodes[LEAVER].text(&["GET", "new"])?, "v");
    assert_eq!(nodes[LEAVER].call(&["DBSIZE"])?, Reply::Integer(1));
    assert_eq!(saved_keys(&nodes, LEAVER)?, Reply::Integer(OLD_KEYS));
    Ok(())
}

/// Moves the slot of the key `k` from the source to the target, after `saver` has saved a snapshot with that key.
fn migrate_after_a_snapshot(nodes: &Cluster, saver: usize) -> Result<()> {
    set(nodes, "k", "v")?;
    wait_until("the key has arrived", || {
        Ok(nodes[saver].call(&["DBSIZE"])? == Reply::Integer(1))
    })?;
    nodes[saver].ok("SAVE")?;
    let name = nodes.migrate(SOURCE, TARGET, slot_of(b"k"), slot_of(b"k"))?;
    assert_eq!(nodes.wait_for_migration(SOURCE, &name)?, "success");
    nodes.wait_until_empty(saver)
}

#[test]
fn a_source_that_starts_from_an_older_snapshot_saves_the_migrated_keys() -> Result<()> {
    let mut nodes = Cluster::one_owner(3, &[("save", "")])?;
    migrate_after_a_snapshot(&nodes, SOURCE)?;
    for node in [SOURCE, TARGET] {
        nodes.kill(node);
        nodes.restart_node(node)?;
    }
    nodes.wait_until_empty(SOURCE)?;
    assert_eq!(saved_keys(&nodes, SOURCE)?, Reply::Integer(1));
    Ok(())
}

#[test]
fn a_slot_returns_to_its_source_only_after_that_has_saved_the_migrated_keys() -> Result<()> {
    let (mut nodes, slot) = (Cluster::one_owner(3, &[("save", "")])?, slot_of(b"k"));
    migrate_after_a_snapshot(&nodes, SOURCE)?;
    // The save fails, because it cannot rename an earlier file to the name of a folder.
    let earlier = nodes.data_dir(SOURCE).join("dump.rdb.lost-writes");
    for suffix in ["", "1", "2"] {
        std::fs::write(earlier.with_added_extension(suffix), "")?;
    }
    let obstacle = earlier.with_added_extension("3");
    std::fs::create_dir(&obstacle)?;
    nodes.kill(SOURCE);
    nodes.restart_node(SOURCE)?;
    wait_until("the save has failed", || {
        Ok(nodes[SOURCE].log().contains("keeps the keys of migrated slots"))
    })?;

    let import = format!("CLUSTER SETSLOT {slot} IMPORTING {}", nodes.id(TARGET));
    let reply = nodes[SOURCE].connect()?.command(&import)?;
    ensure!(format!("{reply:?}").contains("TRYAGAIN"), "{reply:?}");
    nodes.client().run(&["DEL", "k"])?;
    let name = nodes.migrate(TARGET, SOURCE, slot, slot)?;
    wait_until("the import is postponed", || {
        let row = nodes.migration(TARGET, &name)?.context("it is known")?;
        ensure!(
            row["state"] != "success",
            "the import has deleted keys that are not saved"
        );
        Ok(row["message"].contains("has loaded"))
    })?;

    std::fs::remove_dir(obstacle)?;
    assert_eq!(nodes.wait_for_migration(TARGET, &name)?, "success");
    assert_eq!(saved_keys(&nodes, SOURCE)?, Reply::Integer(1));
    assert_eq!(nodes[SOURCE].call(&["DBSIZE"])?, Reply::Integer(0));
    Ok(())
}

#[test]
fn a_promoted_replica_removes_keys_that_migrated_before_it_started() -> Result<()> {
    let replica = 2;
    let mut nodes = Cluster::one_owner(3, &[("save", ""), ("cluster-primary-wait-time", "forever")])?;
    wait_for_info(&nodes[replica], "cluster_raft_voters:3")?;
    nodes.replicate_and_wait(replica, SOURCE)?;
    wait_for_info(&nodes[SOURCE], "cluster_in_sync_replicas:1")?;
    migrate_after_a_snapshot(&nodes, replica)?;
    nodes.kill(SOURCE);
    nodes.kill(replica);
    // The replica has loaded its snapshot before the election can end.
    nodes.restart_node(replica)?;
    nodes.restart_node(SOURCE)?;
    wait_until("the replica is promoted", || {
        Ok(nodes[replica]
            .text(&["INFO", "replication"])?
            .contains("role:master"))
    })?;
    nodes.wait_until_empty(replica)
}

#[test]
fn data_that_was_set_aside_is_not_replaced_by_the_next_event() -> Result<()> {
    let mut nodes = Cluster::one_owner(3, &[("cluster-replica-no-failover", "yes")])?;
    set(&nodes, "k", "v")?;
    wait_for_info(&nodes[1], "cluster_raft_voters:3")?;
    nodes.replicate_and_wait(1, SOURCE)?;
    let file = |suffix: &str| nodes.data_dir(1).join(format!("dump.rdb.lost-writes{suffix}"));
    let (newest, earlier) = (file(""), file(".1"));
    std::fs::write(&newest, "earlier")?;
    nodes.kill(SOURCE);
    wait_for_info(&nodes[1], "cluster_slots_fail:16384")?;
    wait_until("the replica leaves", || {
        Ok(nodes[1].call(&["CLUSTER", "REPLICATE", "NO", "ONE"])? == Reply::ok())
    })?;
    ensure!(std::fs::read(newest)?.starts_with(b"REDIS") && std::fs::read(earlier)? == b"earlier");
    Ok(())
}

#[test]
fn a_replica_that_would_evict_is_promoted_last() -> Result<()> {
    for is_planned in [false, true] {
        let mut nodes = Cluster::one_owner(3, &[("maxmemory-policy", "allkeys-lru")])?;
        let [small, large] = [1, 2];
        let value = "v".repeat(100_000);
        (0..200).try_for_each(|n| set(&nodes, &format!("fill:{n}"), &value))?;
        nodes[small].ok("CONFIG SET maxmemory 16mb replica-priority 1")?;
        for replica in [small, large] {
            nodes.replicate_and_wait(replica, SOURCE)?;
        }
        wait_for_info(&nodes[SOURCE], "cluster_in_sync_replicas:2")?;
        wait_for_info(&nodes[SOURCE], "cluster_raft_voters:3")?;
        match is_planned {
            true => nodes.terminate(SOURCE)?,
            false => nodes.kill(SOURCE),
        }
        wait_until("a replica is promoted", || Ok(!nodes.primaries().is_empty()))?;
        assert_eq!(nodes.primaries(), [large]);
    }
    Ok(())
}

#[test]
fn a_shape_with_two_replicas_acknowledges_no_write_with_one_copy() -> Result<()> {
    let directives = [
        ("cluster-failover-time", "3000"),
        ("cluster-node-timeout", "4000"),
    ];
    let nodes = Cluster::one_owner(3, &directives)?;
    for replica in [1, 2] {
        nodes.replicate_and_wait(replica, SOURCE)?;
    }
    wait_for_info(&nodes[SOURCE], "cluster_in_sync_replicas:2")?;
    wait_until("the shape is stated", || {
        Ok(!nodes[SOURCE]
            .call(&["CLUSTER", "SHAPE", "REPLICAS", "2"])?
            .is_error())
    })?;
    // The replicas keep their votes, but cannot log in to the primary.
    for replica in [1, 2] {
        nodes[replica].ok("CONFIG SET masteruser unknown masterauth wrong")?;
        nodes[replica].call(&["CLIENT", "KILL", "TYPE", "master"])?;
    }
    wait_until("both links are closed", || {
        Ok(nodes[SOURCE]
            .text(&["INFO", "replication"])?
            .contains("connected_slaves:0"))
    })?;
    wait_until("writes are refused", || {
        // The first write gets no reply, because its outcome is unknown.
        let reply = nodes[SOURCE].call(&["SET", "k", "v"]).ok();
        ensure!(
            reply != Some(Reply::ok()),
            "a write with one copy was acknowledged"
        );
        Ok(matches!(reply, Some(Reply::Error(text)) if text.starts_with(b"NOREPLICAS")))
    })?;
    nodes[SOURCE].ok("CONFIG SET min-in-sync-replicas 0")?;
    wait_until("the operator's choice applies", || {
        Ok(nodes[SOURCE].call(&["SET", "k", "v"])? == Reply::ok())
    })
}

#[test]
fn an_idle_primary_does_not_count_a_dead_replica() -> Result<()> {
    let mut nodes = Cluster::one_shard(1)?;
    wait_for_info(&nodes[SOURCE], "cluster_in_sync_replicas:1")?;
    nodes.kill(1);
    wait_until("the replica is known to be dead", || {
        Ok(nodes[SOURCE].text(&["CLUSTER", "NODES"])?.contains("slave,fail "))
    })?;
    assert_eq!(nodes.cluster_info(SOURCE, "cluster_in_sync_replicas")?, "0");
    Ok(())
}

#[test]
fn a_shutdown_that_waits_for_a_second_copy_can_be_aborted() -> Result<()> {
    let nodes = Cluster::one_owner(2, &[("save", ""), ("shutdown-timeout", "1000")])?;
    set(&nodes, "k", "v")?;
    nodes[0].ok("ACL SETUSER default -psync")?;
    nodes.replicate(1, 0)?;
    wait_until("the primary knows its replica", || {
        Ok(nodes.ask(0, "CLUSTER NODES")?.contains("slave"))
    })?;
    let mut client = nodes[0].connect()?;
    client.send(&["SHUTDOWN"])?;
    wait_until("the shutdown waits", || {
        Ok(nodes[0].log().contains("has the only copy"))
    })?;
    nodes[0].ok("SHUTDOWN ABORT")?;
    nodes[0].ok("ACL SETUSER default +psync")?;
    wait_for_info(&nodes[0], "cluster_in_sync_replicas:1")?;
    nodes[0].ok("SET k w")
}

#[test]
fn a_node_that_restarts_with_an_old_view_keeps_the_keys_of_a_regained_slot() -> Result<()> {
    let mut nodes = Cluster::one_owner(3, &[("appendonly", "yes"), ("cluster-node-timeout", "3000")])?;
    wait_for_info(&nodes[TARGET], "cluster_raft_voters:3")?;
    set(&nodes, "k", "v")?;
    let (slot, file) = (slot_of(b"k"), nodes.data_dir(SOURCE).join("nodes.conf"));
    // With the first file, the node sees the slot leave while it catches up. In the second, the slot has left.
    let mut old_files = Vec::new();
    for (from, to) in [(SOURCE, TARGET), (TARGET, SOURCE)] {
        nodes.stop(SOURCE)?;
        old_files.push(std::fs::read(&file)?);
        nodes.resume(SOURCE)?;
        let name = nodes.migrate(from, to, slot, slot)?;
        assert_eq!(nodes.wait_for_migration(from, &name)?, "success");
        nodes.wait_until_empty(from)?;
    }
    for old_file in old_files {
        nodes.kill(SOURCE);
        std::fs::write(&file, old_file)?;
        (1..3).try_for_each(|node| nodes.stop(node))?;
        nodes.restart_node(SOURCE)?;
        wait_for_info(&nodes[SOURCE], "voters are unreachable")?;
        (1..3).try_for_each(|node| nodes.resume(node))?;
        let reply = wait_for("the node serves the slot", || {
            Ok(Some(nodes[SOURCE].call(&["GET", "k"])?).filter(|reply| !reply.is_error()))
        })?;
        assert_eq!(reply.text(), Some("v"));
    }
    Ok(())
}

#[test]
fn a_snapshot_that_fails_to_load_after_a_promotion_stays_on_disk() -> Result<()> {
    let directives = [("repl-diskless-load", "disabled"), ("rdbcompression", "no")];
    let nodes = Cluster::one_owner(2, &directives)?;
    // The snapshot must be larger than what the replica reads ahead.
    let value = "v".repeat(4000);
    let writes: Vec<_> = (0..4000)
        .map(|n| vec!["SET".to_owned(), format!("{{a}}{n}"), value.clone()])
        .collect();
    nodes.client().call_all(slot_of(b"a"), &writes)?;
    let replica = &nodes[1];
    let has_info = |text| Ok(replica.text(&["INFO"])?.contains(text));
    replica.ok("CONFIG SET key-load-delay 100000")?;
    nodes.replicate(1, 0)?;
    wait_until("the load begins", || has_info("\nloading:1"))?;
    nodes[0].ok(&format!("CLUSTER FORGET {}", replica.id()))?;
    wait_until("the replica is a primary", || has_info("role:master"))?;
    let spool = format!("temp-sync-{}.rdb", replica.server()?.pid());
    std::fs::File::create(replica.dir().join(spool))?;
    replica.ok("CONFIG SET key-load-delay 0")?;
    wait_until("the load fails", || has_info("\nloading:0"))?;
    assert!(
        replica.dir().join("dump.rdb.unloaded").exists(),
        "{}",
        replica.log()
    );
    Ok(())
}

fn has_saved(nodes: &Cluster, node: usize) -> bool {
    nodes.data_dir(node).join("dump.rdb.lost-writes").exists()
}

/// Waits until the node has saved `count` keys and then dropped them.
fn wait_until_set_aside(nodes: &Cluster, node: usize, count: i64) -> Result<()> {
    nodes.wait_until_empty(node)?;
    assert_eq!(saved_keys(nodes, node)?, Reply::Integer(count));
    Ok(())
}

/// Runs a standalone server on the files of a killed node, sets `key`, and kills the server.
fn set_outside_the_cluster(nodes: &Cluster, node: usize, key: &str, value: &str) -> Result<()> {
    let options = Options::new()
        .dir(&nodes.data_dir(node))
        .directive("appendonly", "yes");
    let server = Server::start(Role::Subject, &options)?;
    ensure!(server.connect()?.call(&["SET", key, value])? == Reply::ok());
    Ok(())
}

#[test]
fn a_node_with_keys_saves_them_when_the_layout_makes_it_a_replica() -> Result<()> {
    let mut nodes = Cluster::without_slots(2, &[("appendonly", "yes")])?;
    // The layout makes the node with the lowest port the primary.
    let replica = usize::from(nodes.address(0).port() < nodes.address(1).port());
    (0..2).for_each(|node| nodes.kill(node));
    set_outside_the_cluster(&nodes, replica, "k", "v")?;
    let layout = [
        ("cluster-initial-primaries", "1"),
        ("cluster-replicas-per-primary", "2"),
    ];
    for node in 0..2 {
        for (name, value) in layout {
            nodes.set_at_next_start(node, name, value);
        }
        nodes.restart_node(node)?;
    }
    let last = nodes.add_node(&layout)?;
    nodes.meet(last, 0)?;
    wait_until_set_aside(&nodes, replica, 1)?;
    ensure!(!has_saved(&nodes, 1 - replica) && !has_saved(&nodes, last));
    Ok(())
}

/// The voter that misses changes, and later recovers the cluster alone.
const SURVIVOR: usize = 2;

/// Starts three voters, of which the first owns all slots and the key `k`.
fn start_three_voters() -> Result<Cluster> {
    let nodes = Cluster::one_owner(3, &[("appendonly", "yes"), ("cluster-node-timeout", "3000")])?;
    set(&nodes, "k", "v")?;
    Ok(nodes)
}

/// Kills the survivor once it has the current state, and waits until the others can change that.
fn kill_survivor(nodes: &mut Cluster) -> Result<()> {
    wait_until("all have the state", || {
        have_settled(nodes, &["cluster_raft_voters:3"])
    })?;
    nodes.kill(SURVIVOR);
    wait_until("the others have a leader", || {
        Ok(nodes[SOURCE].ok("ACL SETUSER probe").is_ok())
    })
}

fn move_key(nodes: &Cluster, from: usize, to: usize) -> Result<()> {
    let name = nodes.migrate(from, to, slot_of(b"k"), slot_of(b"k"))?;
    assert_eq!(nodes.wait_for_migration(from, &name)?, "success");
    nodes.wait_until_empty(from)
}

/// Recovers the cluster with the survivor's state. The node `paused` sees that without a restart.
fn recover_with_older_state(nodes: &mut Cluster, paused: Option<usize>) -> Result<()> {
    for node in [SOURCE, TARGET] {
        match paused == Some(node) {
            true => nodes.stop(node)?,
            false => nodes.kill(node),
        }
    }
    nodes.restart_node(SURVIVOR)?;
    nodes[SURVIVOR].ok("CLUSTER FAILOVER TAKEOVER")?;
    for node in [SOURCE, TARGET] {
        match paused == Some(node) {
            true => nodes.resume(node)?,
            false => nodes.restart_node(node)?,
        }
    }
    Ok(())
}

#[test]
fn a_primary_saves_its_keys_when_a_recovery_makes_it_a_replica_again() -> Result<()> {
    let mut nodes = start_three_voters()?;
    nodes.replicate_and_wait(TARGET, SOURCE)?;
    wait_for_info(&nodes[SOURCE], "cluster_in_sync_replicas:1")?;
    kill_survivor(&mut nodes)?;
    nodes[TARGET].ok("CLUSTER REPLICATE NO ONE")?;
    nodes.wait_until_empty(TARGET)?;
    move_key(&nodes, SOURCE, TARGET)?;
    // The recovered state has the target in the in-sync set. Its higher offset must not win the election.
    set(&nodes, "k", &"x".repeat(10_000))?;
    set(&nodes, "other", "v")?;
    set(&nodes, "another", "v")?;
    recover_with_older_state(&mut nodes, Some(TARGET))?;
    wait_until("one node has synced from the other", || {
        let is_up = |node: usize| {
            anyhow::Ok(
                nodes[node]
                    .text(&["INFO", "replication"])?
                    .contains("master_link_status:up"),
            )
        };
        Ok(is_up(SOURCE)? || is_up(TARGET)?)
    })?;
    assert_eq!(nodes[SOURCE].call(&["DBSIZE"])?, Reply::Integer(2));
    assert_eq!(saved_keys(&nodes, TARGET)?, Reply::Integer(1));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_primary_saves_its_writes_when_a_recovery_undoes_its_promotion() -> Result<()> {
    let nodes =
        Cluster::start(Setup::nodes(3, Formation::Met, &[("cluster-node-timeout", "3000")]).on_hosts())?;
    nodes[SOURCE].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
    nodes.wait_until_ok()?;
    set(&nodes, "k", "v")?;
    nodes.replicate(TARGET, SOURCE)?;
    wait_for_info(&nodes[SOURCE], "cluster_in_sync_replicas:1")?;
    wait_until("all have the state", || {
        have_settled(&nodes, &["cluster_raft_voters:3"])
    })?;
    nodes.network()?.part(&[SOURCE], &[TARGET, 2]);
    wait_until("the replica has taken over", || {
        Ok(nodes[TARGET].ok("SET newer v").is_ok())
    })?;
    nodes[SOURCE].ok("CLUSTER FAILOVER TAKEOVER")?;
    wait_until("the old primary serves again", || {
        Ok(nodes[SOURCE].ok("SET k w").is_ok())
    })?;
    nodes.network()?.heal_all();
    wait_until("the newer primary has synced", || {
        Ok(nodes[TARGET].call(&["DBSIZE"])? == Reply::Integer(1))
    })?;
    assert_eq!(saved_keys(&nodes, TARGET)?, Reply::Integer(2));
    Ok(())
}

#[test]
fn a_drained_primary_becomes_a_replica_without_saving() -> Result<()> {
    let nodes = Cluster::one_owner(3, &[])?;
    nodes[SOURCE].ok("DEBUG POPULATE 20000")?;
    let name = nodes.migrate(SOURCE, TARGET, 0, 16383)?;
    assert_eq!(nodes.wait_for_migration(SOURCE, &name)?, "success");
    nodes.replicate_and_wait(SOURCE, TARGET)?;
    ensure!(!has_saved(&nodes, SOURCE));
    Ok(())
}

#[test]
fn a_recovery_does_not_make_strays_of_keys_that_have_migrated_back() -> Result<()> {
    for paused in [None, Some(SOURCE)] {
        let mut nodes = start_three_voters()?;
        move_key(&nodes, SOURCE, TARGET)?;
        let target = nodes.address(TARGET).to_string();
        wait_until("the survivor knows the new owner", || {
            Ok(format!("{:?}", nodes[SURVIVOR].call(&["GET", "k"])?).contains(&target))
        })?;
        kill_survivor(&mut nodes)?;
        move_key(&nodes, TARGET, SOURCE)?;
        recover_with_older_state(&mut nodes, paused)?;
        let mark = format!("[{}-<-", slot_of(b"k"));
        wait_until("the node with the key imports its slot", || {
            Ok(nodes[SOURCE].text(&["CLUSTER", "NODES"])?.contains(&mark))
        })?;
        assert_eq!(nodes[SOURCE].call(&["DBSIZE"])?, Reply::Integer(1));
    }
    Ok(())
}
