//! Tests that a node which has got keys of a slot by MIGRATE stays its importer, and so in the cluster, until they have moved on.

use anyhow::{Result, ensure};
use holdfast_tests::cluster::{Cluster, Formation, Node, Setup, run_redis_cli, tags};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

use super::dropping_data::wait_for_info;

const SOURCE: usize = 0;
const IMPORTER: usize = 1;
const OTHER: usize = 2;
const STABLE: &str = "CLUSTER SETSLOT 0 STABLE";

/// Starts three voting primaries. The source owns all slots, and the importer has got the key `first` of slot 0.
fn start(directives: &[(&str, &str)]) -> Result<Cluster> {
    let directives = [&[("cluster-failover-time", "3000")], directives].concat();
    let nodes = Cluster::start(Setup {
        standalone: true,
        ..Setup::nodes(3, Formation::Met, &directives)
    })?;
    for node in nodes.iter() {
        wait_for_info(node, "cluster_raft_voters:3")?;
    }
    nodes[SOURCE].ok("CLUSTER ADDSLOTSRANGE 0 16383")?;
    nodes.wait_until_ok()?;
    for name in ["first", "second", "third", "fourth"] {
        nodes[SOURCE].ok(&format!("SET {} {name}", key(name)))?;
    }
    move_key(&nodes, "first", IMPORTER)?;
    Ok(nodes)
}

fn key(name: &str) -> String {
    format!("{{{}}}{name}", tags()[0])
}

fn import(nodes: &Cluster, node: usize) -> Result<()> {
    nodes[node].ok(&format!("CLUSTER SETSLOT 0 IMPORTING {}", nodes.id(SOURCE)))
}

fn move_key(nodes: &Cluster, name: &str, to: usize) -> Result<()> {
    import(nodes, to)?;
    nodes[SOURCE].ok(&format!("CLUSTER SETSLOT 0 MIGRATING {}", nodes.id(to)))?;
    let port = nodes.address(to).port();
    nodes[SOURCE].ok(&format!("MIGRATE 127.0.0.1 {port} {} 0 60000", key(name)))
}

fn kill_and_wait(nodes: &mut Cluster, node: usize, witness: usize) -> Result<()> {
    let id = nodes.id(node).to_owned();
    nodes.kill(node);
    wait_until("the node counts as failed", || {
        let view = nodes[witness].text(&["CLUSTER", "NODES"])?;
        let line = view.lines().find(|line| line.starts_with(&id));
        Ok(line.is_some_and(|line| line.split([' ', ',']).any(|word| word == "fail")))
    })
}

fn ensure_importer_stays(nodes: &Cluster, asked: usize) -> Result<()> {
    let reply = nodes[asked].call(&["CLUSTER", "FORGET", nodes.id(IMPORTER)])?;
    ensure!(format!("{reply:?}").contains("imports slot 0"), "{reply:?}");
    Ok(())
}

fn fix_and_read(nodes: &Cluster, asked: usize, names: &[&str]) -> Result<()> {
    let address = nodes.address(asked).to_string();
    let reads = Vec::from_iter(names.iter().map(|name| vec!["GET".to_owned(), key(name)]));
    wait_until("the slot is closed", || {
        run_redis_cli(&["--cluster", "fix", &address])?;
        let views = nodes.iter().map(|node| node.text(&["CLUSTER", "NODES"]));
        Ok(!views.collect::<Result<String>>()?.contains('['))
    })?;
    let replies = nodes.client().run_each(&reads)?;
    assert_eq!(Vec::from_iter(replies.iter().filter_map(Reply::text)), names);
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn stable_does_not_end_an_import_that_has_keys() -> Result<()> {
    let nodes = start(&[])?;
    for node in [IMPORTER, SOURCE, IMPORTER] {
        nodes[node].ok(STABLE)?;
        ensure_importer_stays(&nodes, SOURCE)?;
    }
    fix_and_read(&nodes, SOURCE, &["first", "second"])?;
    nodes[SOURCE].ok(&format!("CLUSTER FORGET {}", nodes.id(IMPORTER)))
}

#[test]
#[ignore = "needs redis-cli"]
fn a_slot_can_have_two_importers() -> Result<()> {
    let nodes = start(&[])?;
    move_key(&nodes, "second", OTHER)?;
    ensure_importer_stays(&nodes, SOURCE)?;
    fix_and_read(&nodes, SOURCE, &["first", "second", "third", "fourth"])
}

#[test]
fn another_node_cannot_end_the_import_of_a_dead_one() -> Result<()> {
    let mut nodes = start(&[])?;
    kill_and_wait(&mut nodes, IMPORTER, SOURCE)?;
    import(&nodes, OTHER)?;
    for node in [OTHER, SOURCE] {
        nodes[node].ok(STABLE)?;
    }
    wait_until("a drain is refused", || {
        let reply = nodes[SOURCE].call(&["CLUSTER", "DRAIN", nodes.id(IMPORTER)])?;
        ensure!(reply.is_error(), "{reply:?}");
        Ok(format!("{reply:?}").contains("may have keys of slot 0"))
    })
}

#[test]
fn an_import_outlasts_its_source() -> Result<()> {
    let mut nodes = start(&[])?;
    kill_and_wait(&mut nodes, SOURCE, OTHER)?;
    wait_until("the source is forgotten", || {
        Ok(nodes[OTHER].call(&["CLUSTER", "FORGET", nodes.id(SOURCE)])? == Reply::ok())
    })?;
    ensure_importer_stays(&nodes, OTHER)
}

#[test]
fn the_last_copy_of_imported_keys_is_saved_when_its_replica_leaves() -> Result<()> {
    let wait_for_keys = |node: &Node, keys| {
        wait_until("the node has its keys", || {
            Ok(node.call(&["DBSIZE"])? == Reply::Integer(keys))
        })
    };
    for leave in ["CLUSTER REPLICATE NO ONE", "CLUSTER RESET"] {
        let mut nodes = start(&[("cluster-replica-no-failover", "yes")])?;
        nodes.replicate_and_wait(OTHER, IMPORTER)?;
        wait_for_keys(&nodes[OTHER], 1)?;
        kill_and_wait(&mut nodes, IMPORTER, OTHER)?;
        wait_until("the replica leaves", || {
            Ok(nodes[OTHER].connect()?.command(leave)? == Reply::ok())
        })?;
        wait_for_keys(&nodes[OTHER], 0)?;
        let saved = nodes.data_dir(OTHER).join("dump.rdb.lost-writes");
        ensure!(saved.exists(), "{leave} has deleted the last copy");
    }
    Ok(())
}

#[test]
fn a_flush_of_the_cluster_reaches_an_importer() -> Result<()> {
    let nodes = start(&[])?;
    nodes[SOURCE].ok(STABLE)?;
    assert_eq!(
        nodes.connect_standalone(SOURCE)?.command("FLUSHALL")?,
        Reply::ok()
    );
    assert_eq!(nodes[IMPORTER].call(&["DBSIZE"])?, Reply::Integer(0));
    Ok(())
}

#[test]
fn a_write_that_races_with_stable_is_redirected_or_keeps_the_mark() -> Result<()> {
    let nodes = start(&[])?;
    let mut writer = nodes[IMPORTER].connect()?;
    for _ in 0..20 {
        nodes[IMPORTER].ok("FLUSHALL")?;
        import(&nodes, IMPORTER)?;
        let is_written = std::thread::scope(|scope| {
            let stable = scope.spawn(|| nodes[IMPORTER].ok(STABLE));
            writer.command("ASKING")?;
            let reply = writer.call(&["SET", &key("new"), "1"])?;
            stable.join().expect("no panic").map(|()| reply == Reply::ok())
        })?;
        let view = nodes[IMPORTER].text(&["CLUSTER", "NODES"])?;
        ensure!(view.contains("[0-<-") == is_written, "{is_written}: {view}");
    }
    Ok(())
}
