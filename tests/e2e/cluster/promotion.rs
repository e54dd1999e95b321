//! Tests which member serves a shard after a failure: the rules under "Failover" in `docs/guide/cluster.md`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::info;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Node, Setup};
use holdfast_tests::faults::Failing;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Binary, Options, Role, Server, copy_folder};
use holdfast_tests::wait::{wait_for, wait_until};
use nix::sys::signal::Signal;

const AOF: (&str, &str) = ("appendonly", "yes");
/// The failover time is long, because a node can stall on a busy machine, and must not be declared dead for it.
const DIRECTIVES: [(&str, &str); 2] = [
    ("cluster-failover-time", "2000"),
    ("cluster-primary-wait-time", "forever"),
];

const PRIMARY: usize = 0;
const REPLICA: usize = 1;
const VOTER: usize = 2;

/// Starts a primary with all slots, its in-sync replica, and a third voter. The key `k` has the value `first`.
fn start_shard(directives: &[(&str, &str)]) -> Result<Cluster> {
    let shard = Cluster::start(Setup::one_shard(1, &[&DIRECTIVES, directives].concat()))?;
    set(&shard[PRIMARY], "k", "first")?;
    wait_for_field(&shard[REPLICA], "cluster_in_sync_replicas:1")?;
    Ok(shard)
}

/// Suspends the replica, and writes until the primary has removed it from the in-sync set.
fn write_without_replica(shard: &mut Cluster, value: &str) -> Result<()> {
    shard.stop(REPLICA)?;
    set(&shard[PRIMARY], "other", value)?;
    wait_for_field(&shard[PRIMARY], "cluster_in_sync_replicas:0")
}

/// Waits until the leader has logged that an election is waiting. The replica may be suspended.
fn wait_for_verdict(shard: &Cluster, text: &str) -> Result<()> {
    wait_until(text, || Ok(shard.iter().any(|node| node.log().contains(text))))
}

/// Writes on a primary. Retries, because its lease can lapse on a busy machine.
fn set(primary: &Node, key: &str, value: &str) -> Result<()> {
    wait_until("the write succeeds", || {
        Ok(primary.call(&["SET", key, value])? == Reply::ok())
    })
}

/// Closes the replicas' connections. A suspended replica would otherwise find the next small write in its socket.
fn close_replica_links(primary: &Node) -> Result<()> {
    let links = || {
        let clients = primary.text(&["CLIENT", "LIST", "TYPE", "replica"])?;
        let ids = clients.lines().filter_map(|line| line.split(' ').next());
        anyhow::Ok(ids.map(str::to_owned).collect::<Vec<_>>())
    };
    let old = links()?;
    primary.call(&["CLIENT", "KILL", "TYPE", "replica"])?;
    wait_until("the links are closed", || {
        Ok(links()?.iter().all(|link| !old.contains(link)))
    })
}

/// Waits until the leader among `nodes` has logged a verdict, and checks that it waits for a missing member.
fn ensure_election_waits(nodes: &[&Node]) -> Result<()> {
    wait_until("the election waits", || {
        let logs: String = nodes.iter().map(|node| node.log()).collect();
        ensure!(!logs.contains("may lack acknowledged writes"), "{logs}");
        Ok(logs.contains("waiting for node"))
    })
}

fn wait_for_field(node: &Node, line: &str) -> Result<()> {
    wait_until(line, || {
        Ok(node
            .text(&["CLUSTER", "INFO"])?
            .lines()
            .any(|found| found == line))
    })
}

/// Waits until `node` serves as the primary, and checks its value of `k`.
fn ensure_serves(node: &Node, value: &str) -> Result<()> {
    let mut reply = Reply::ok();
    wait_until("the node serves", || {
        reply = node.call(&["GET", "k"])?;
        Ok(!reply.is_error())
    })?;
    ensure!(reply.text() == Some(value), "{reply:?}\n{}", node.log());
    Ok(())
}

fn wait_until_follows(node: &Node) -> Result<()> {
    wait_until("the node follows", || {
        Ok(node
            .text(&["INFO", "replication"])?
            .contains("master_link_status:up"))
    })
}

/// Waits for the end of an election after which both members run, and checks that the other one follows `winner`.
fn ensure_winner(shard: &Cluster, winner: usize) -> Result<()> {
    let loser = wait_for("a member follows the other", || {
        let follows = |node: &usize| {
            let fields = shard[*node].text(&["INFO", "replication"]);
            fields.is_ok_and(|fields| fields.contains("master_link_status:up"))
        };
        Ok([PRIMARY, REPLICA].into_iter().find(follows))
    })?;
    ensure!(loser != winner, "the other member has won");
    Ok(())
}

fn rewrite_aof(node: &Node) -> Result<()> {
    wait_until("a rewrite begins", || {
        Ok(!node.call(&["BGREWRITEAOF"])?.is_error())
    })?;
    wait_until("the rewrite has finished", || {
        let fields = node.text(&["INFO", "persistence"])?;
        Ok(fields.contains("aof_rewrite_in_progress:0") && fields.contains("aof_rewrite_scheduled:0"))
    })
}

#[test]
fn a_late_replica_replaces_a_primary_that_returns_empty_and_is_not_erased() -> Result<()> {
    let mut shard = start_shard(&[])?;
    write_without_replica(&mut shard, "1")?;
    shard.kill(PRIMARY);
    shard.resume(REPLICA)?;
    ensure_election_waits(&[&shard[REPLICA], &shard[VOTER]])?;
    shard.restart_on_new_port(PRIMARY)?;
    ensure_serves(&shard[REPLICA], "first")?;
    wait_for_field(&shard[VOTER], "cluster_lossy_failovers:1")?;
    wait_until_follows(&shard[PRIMARY])?;
    ensure_serves(&shard[REPLICA], "first")
}

#[test]
fn a_late_replica_keeps_its_position_through_a_crash_a_rewrite_and_a_restart() -> Result<()> {
    let mut shard = start_shard(&[AOF])?;
    write_without_replica(&mut shard, "1")?;
    shard.kill(PRIMARY);
    std::fs::remove_dir_all(shard.data_dir(PRIMARY).join("appendonlydir"))?;
    shard.restart_on_new_port(REPLICA)?;
    rewrite_aof(&shard[REPLICA])?;
    shard.terminate(REPLICA)?;
    shard.restart_on_new_port(REPLICA)?;
    shard.restart_on_new_port(PRIMARY)?;
    ensure_winner(&shard, REPLICA)?;
    ensure_serves(&shard[REPLICA], "first")
}

#[test]
fn a_late_replica_does_not_replace_a_paused_primary() -> Result<()> {
    let mut shard = start_shard(&[])?;
    write_without_replica(&mut shard, "1")?;
    close_replica_links(&shard[PRIMARY])?;
    set(&shard[PRIMARY], "k", "second")?;
    shard.stop(PRIMARY)?;
    shard.resume(REPLICA)?;
    ensure_election_waits(&[&shard[REPLICA], &shard[VOTER]])?;
    shard.resume(PRIMARY)?;
    ensure_serves(&shard[PRIMARY], "second")?;
    wait_for_field(&shard[PRIMARY], "cluster_lossy_failovers:0")
}

#[test]
fn a_late_replica_is_not_promoted_while_the_in_sync_one_is_paused() -> Result<()> {
    let mut nodes = Cluster::without_slots(5, &[&DIRECTIVES[..], &[("cluster-voting", "witness")]].concat())?;
    let [primary, late, in_sync] = [0, 1, 2].map(|node| &nodes[node]);
    primary.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    for replica in [late, in_sync] {
        replica.text(&["CLUSTER", "REPLICATE", primary.id()])?;
    }
    for node in nodes.iter() {
        wait_for_field(node, "cluster_raft_voters:5")?;
    }
    wait_for_field(primary, "cluster_in_sync_replicas:2")?;
    late.server()?.signal(Signal::SIGSTOP)?;
    set(primary, "k", "first")?;
    close_replica_links(primary)?;
    set(primary, "k", "second")?;
    // The primary may have proposed to remove this replica too, while its link was closed. A later entry follows that one.
    primary.text(&["ACL", "SETUSER", "later"])?;
    let only_member = format!("cluster_in_sync_ids:{}", in_sync.text(&["CLUSTER", "MYID"])?);
    wait_for_field(primary, &only_member)?;
    in_sync.server()?.signal(Signal::SIGSTOP)?;
    nodes.kill(PRIMARY);
    let [late, in_sync, voter, other_voter] = [1, 2, 3, 4].map(|node| &nodes[node]);
    late.server()?.signal(Signal::SIGCONT)?;
    ensure_election_waits(&[late, voter, other_voter])?;
    in_sync.server()?.signal(Signal::SIGCONT)?;
    ensure_serves(in_sync, "second").with_context(|| nodes.logs())?;
    wait_for_field(in_sync, "cluster_lossy_failovers:0")
}

#[test]
fn a_primary_that_returns_with_an_old_snapshot_waits_for_its_replica() -> Result<()> {
    let mut shard = start_shard(&[])?;
    shard[PRIMARY].text(&["SAVE"])?;
    set(&shard[PRIMARY], "k", "second")?;
    write_without_replica(&mut shard, "1")?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_for_verdict(&shard, "waiting for node")?;
    ensure!(shard[PRIMARY].call(&["GET", "k"])?.is_error());
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "second")
}

#[test]
fn a_primary_that_returns_empty_does_not_finish_its_migration() -> Result<()> {
    let mut shard = start_shard(&[])?;
    shard[PRIMARY].ok("CONFIG SET cluster-slot-migration-max-rate 1")?;
    let name = shard.migrate(PRIMARY, VOTER, 0, 16383)?;
    shard.stop(REPLICA)?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_for_verdict(&shard, "waiting for node")?;
    wait_until("the migration waits", || {
        let row = shard.migration(PRIMARY, &name)?;
        ensure!(
            row.as_ref().is_none_or(|row| row["state"] != "success"),
            "the slots have moved without their keys"
        );
        Ok(row.is_some_and(|row| row["message"].contains("does not serve its data yet")))
    })?;
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "first")
}

/// Restarts the primary without its data while its replica is suspended, and resumes the replica after `action`.
fn with_an_unconfirmed_primary(
    mut shard: Cluster,
    action: impl FnOnce(&Cluster) -> Result<()>,
) -> Result<()> {
    write_without_replica(&mut shard, "1")?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_for_verdict(&shard, "waiting for node")?;
    action(&shard)?;
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "first")
}

#[test]
fn an_unconfirmed_primary_neither_logs_a_write_nor_gives_up_its_slots() -> Result<()> {
    let shard = start_shard(&[("cluster-node-timeout", "4000")])?;
    with_an_unconfirmed_primary(shard, |shard| {
        for (command, code) in [
            (&["FLUSHALL"][..], "CLUSTERDOWN"),
            (&["CLUSTER", "FLUSHSLOT", "0"], "CLUSTERDOWN"),
            (&["EVAL", "return redis.call('FLUSHDB')", "0"], "ERR"),
            (&["CLUSTER", "FLUSHSLOTS"], "TRYAGAIN"),
            (&["CLUSTER", "DECIDE", "1", "ABORT"], "TRYAGAIN"),
        ] {
            let reply = shard[PRIMARY].call(command)?;
            let is_refused = matches!(&reply, Reply::Error(text) if text.starts_with(code.as_bytes()));
            ensure!(is_refused, "{command:?}: {reply:?}");
        }
        Ok(())
    })
}

#[test]
fn an_unconfirmed_primary_counts_as_a_voter_but_not_as_a_copy() -> Result<()> {
    with_an_unconfirmed_primary(start_shard(&[])?, |shard| {
        let status: serde_json::Value = serde_json::from_str(&shard[PRIMARY].text(&["CLUSTER", "STATUS"])?)?;
        let mut nodes = status["nodes"].as_array().context("it lists the nodes")?.iter();
        let primary = nodes.find(|node| node["id"] == shard.id(PRIMARY));
        ensure!(primary.is_some_and(|node| node["in_sync"] == false), "{status}");
        ensure!(
            !status["risks"].to_string().contains("has no majority"),
            "{status}"
        );
        Ok(())
    })
}

#[test]
fn a_restore_does_not_take_an_unconfirmed_primary_for_an_empty_shard() -> Result<()> {
    let store = tempfile::tempdir()?;
    let shard = start_shard(&[("backup-destination", &store.path().to_string_lossy())])?;
    let name = shard[PRIMARY].text(&["HF.BACKUP", "START", "WAIT"])?;
    with_an_unconfirmed_primary(shard, |shard| {
        let port = shard.address(PRIMARY).port().to_string();
        let mut tool = Command::new(Binary::find(Role::Subject)?.path());
        tool.arg("restore").arg(store.path());
        let output = tool
            .args(["--name", &name, "--port", &port, "--timeout", "10"])
            .output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            !output.status.success() && errors.contains("does not serve yet"),
            "{errors}"
        );
        Ok(())
    })
}

#[test]
fn an_unconfirmed_primary_imports_nothing() -> Result<()> {
    let shard = start_shard(&[])?;
    let name = shard.migrate(PRIMARY, VOTER, 0, 0)?;
    assert_eq!(shard.wait_for_migration(PRIMARY, &name)?, "success");
    with_an_unconfirmed_primary(shard, |shard| {
        let name = shard.migrate(VOTER, PRIMARY, 0, 0)?;
        wait_until("the import is refused", || {
            ensure!(
                !shard[PRIMARY].log().contains("importing 1 slots"),
                "it has begun"
            );
            let row = shard.migration(VOTER, &name)?.context("it is known")?;
            Ok(row["message"].contains("does not serve its data yet"))
        })
    })
}

#[test]
fn an_old_snapshot_does_not_win_as_the_base_of_a_new_aof() -> Result<()> {
    let mut shard = start_shard(&[AOF])?;
    let standalone = Server::start(Role::Subject, &Options::new())?;
    for command in ["SET k old", "SAVE"] {
        assert_eq!(standalone.connect()?.command(command)?, Reply::ok());
    }
    shard.stop(REPLICA)?;
    shard.kill(PRIMARY);
    shard.kill(REPLICA);
    std::fs::remove_dir_all(shard.data_dir(PRIMARY).join("appendonlydir"))?;
    std::fs::copy(
        standalone.dir().join("dump.rdb"),
        shard.data_dir(PRIMARY).join("dump.rdb"),
    )?;
    for _ in 0..2 {
        shard.restart_on_new_port(PRIMARY)?;
        wait_until("the AOF is written", || {
            let fields = shard[PRIMARY].text(&["INFO", "persistence"])?;
            Ok([
                "loading:0",
                "aof_rewrite_in_progress:0",
                "aof_rewrite_scheduled:0",
            ]
            .iter()
            .all(|field| fields.lines().any(|line| line == *field)))
        })?;
    }
    shard.restart_on_new_port(REPLICA)?;
    wait_until("a node serves", || {
        let replies = [PRIMARY, REPLICA].map(|node| shard[node].call(&["GET", "k"]));
        let value = replies.into_iter().flatten().find(|reply| !reply.is_error());
        ensure!(
            value.as_ref().is_none_or(|value| value.text() == Some("first")),
            "{value:?}"
        );
        Ok(value.is_some())
    })
}

#[test]
fn a_waiting_primary_gains_no_offset_by_saving_and_restarting() -> Result<()> {
    let mut shard = start_shard(&[])?;
    shard[PRIMARY].text(&["SAVE"])?;
    set(&shard[PRIMARY], "k", "second")?;
    write_without_replica(&mut shard, "1")?;
    // The waiting primary gets this library from the cluster state. It is longer than the writes since the save.
    let library = format!(
        "#!lua name=long\nredis.register_function('f', function() return '{}' end)",
        "x".repeat(10_000)
    );
    for _ in 0..2 {
        shard.restart_on_new_port(PRIMARY)?;
        wait_until("the library is committed", || {
            Ok(!shard[VOTER]
                .call(&["FUNCTION", "LOAD", "REPLACE", &library])?
                .is_error())
        })?;
        wait_until("the primary has the library", || {
            Ok(format!("{:?}", shard[PRIMARY].call(&["FUNCTION", "LIST"])?).contains("long"))
        })?;
        shard[PRIMARY].text(&["SAVE"])?;
    }
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "second")
}

#[test]
fn after_a_crash_of_both_nodes_the_longer_aof_wins() -> Result<()> {
    let mut shard = start_shard(&[AOF, ("replica-lag-max", "600000")])?;
    let (files, copy) = (shard[PRIMARY].dir().join("appendonlydir"), tempfile::tempdir()?);
    copy_folder(&files, copy.path())?;
    set(&shard[PRIMARY], "k", "second")?;
    shard.stop(PRIMARY)?;
    shard.kill(REPLICA);
    shard.kill(PRIMARY);
    std::fs::remove_dir_all(&files)?;
    copy_folder(copy.path(), &files)?;
    shard.restart_on_new_port(REPLICA)?;
    wait_for_verdict(&shard, "waiting for node")?;
    shard.restart_on_new_port(PRIMARY)?;
    ensure_serves(&shard[REPLICA], "second")?;
    wait_for_field(&shard[REPLICA], "cluster_lossy_failovers:0")
}

#[test]
fn a_base_of_commands_has_a_position() -> Result<()> {
    let mut shard = start_shard(&[AOF, ("aof-use-rdb-preamble", "no")])?;
    write_without_replica(&mut shard, "1")?;
    shard.kill(REPLICA);
    shard[PRIMARY].ok("FLUSHALL")?;
    rewrite_aof(&shard[PRIMARY])?;
    shard.restart_on_new_port(PRIMARY)?;
    shard.restart_on_new_port(REPLICA)?;
    ensure_winner(&shard, PRIMARY)
}

#[test]
fn a_snapshot_of_another_shard_does_not_win() -> Result<()> {
    let mut other = Cluster::one_owner(1, &[AOF])?;
    set(&other[0], "k", &"long ".repeat(10_000))?;
    other[0].ok("SAVE")?;
    other.kill(0);
    let mut shard = start_shard(&[("replica-lag-max", "600000")])?;
    shard[PRIMARY].ok("SAVE")?;
    shard.stop(PRIMARY)?;
    shard.kill(REPLICA);
    shard.kill(PRIMARY);
    // A replica that has come from another shard has such a file until its next save.
    std::fs::copy(
        other.data_dir(0).join("dump.rdb"),
        shard.data_dir(REPLICA).join("dump.rdb"),
    )?;
    shard.restart_on_new_port(REPLICA)?;
    shard.restart_on_new_port(PRIMARY)?;
    ensure_winner(&shard, PRIMARY)?;
    ensure_serves(&shard[PRIMARY], "first")
}

#[test]
fn a_snapshot_wins_although_its_history_is_not_recorded() -> Result<()> {
    let mut shard = start_shard(&[("rdbchecksum", "no"), ("rdbcompression", "no")])?;
    shard[REPLICA].ok("SAVE")?;
    shard.kill(REPLICA);
    set(&shard[PRIMARY], "k", "second")?;
    shard[PRIMARY].ok("SAVE")?;
    let id = info(&mut shard[PRIMARY].connect()?, "replication", "master_replid")?;
    shard.kill(PRIMARY);
    // A primary leaves such a file if all nodes stop right after its promotion.
    let path = shard.data_dir(PRIMARY).join("dump.rdb");
    let mut snapshot = std::fs::read(&path)?;
    let at = snapshot
        .windows(id.len())
        .position(|bytes| bytes == id.as_bytes());
    snapshot[at.context("the replication ID")?..][..id.len()].fill(b'a');
    std::fs::write(&path, snapshot)?;
    shard.restart_on_new_port(REPLICA)?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_until("a node follows", || {
        let follows = |node: &Node| {
            anyhow::Ok(
                node.text(&["INFO", "replication"])?
                    .contains("master_link_status:up"),
            )
        };
        Ok(follows(&shard[PRIMARY])? || follows(&shard[REPLICA])?)
    })?;
    ensure!(shard.primary_of(REPLICA)? == Some(PRIMARY), "the replica has won");
    ensure_serves(&shard[PRIMARY], "second")
}

#[test]
fn a_primary_whose_aof_lacks_its_last_writes_waits_for_a_paused_replica() -> Result<()> {
    let mut shard = start_shard(&[
        AOF,
        ("replica-lag-max", "600000"),
        ("cluster-node-timeout", "3000"),
    ])?;
    let (files, copy) = (shard[PRIMARY].dir().join("appendonlydir"), tempfile::tempdir()?);
    copy_folder(&files, copy.path())?;
    set(&shard[PRIMARY], "k", "second")?;
    shard.stop(REPLICA)?;
    shard.kill(PRIMARY);
    std::fs::remove_dir_all(&files)?;
    copy_folder(copy.path(), &files)?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_until("the leader considers the replica dead", || {
        Ok(shard[VOTER].text(&["CLUSTER", "NODES"])?.contains("slave,fail"))
    })?;
    let reply = shard[PRIMARY].call(&["GET", "k"])?;
    ensure!(reply.is_error(), "{reply:?}");
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "second")
}

#[test]
fn writes_that_a_failover_gave_up_are_saved_before_the_full_sync() -> Result<()> {
    let mut shard = start_shard(&[AOF, ("cluster-primary-wait-time", "500")])?;
    write_without_replica(&mut shard, "1")?;
    close_replica_links(&shard[PRIMARY])?;
    set(&shard[PRIMARY], "k", "second")?;
    shard.kill(PRIMARY);
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "first")?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_until_follows(&shard[PRIMARY])?;
    let dir = tempfile::tempdir()?;
    std::fs::copy(
        shard[PRIMARY].dir().join("dump.rdb.lost-writes"),
        dir.path().join("dump.rdb"),
    )?;
    let reader = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    ensure!(reader.connect()?.text(&["GET", "k"])? == "second");
    Ok(())
}

#[test]
fn a_forced_failover_counts_and_saves_the_writes_that_it_gives_up() -> Result<()> {
    let mut shard = start_shard(&[AOF])?;
    shard.terminate(REPLICA)?;
    set(&shard[PRIMARY], "k", "second")?;
    wait_for_field(&shard[PRIMARY], "cluster_in_sync_replicas:0")?;
    shard.kill(PRIMARY);
    shard.restart_on_new_port(REPLICA)?;
    wait_until("the replica takes over", || {
        let _refused = shard[REPLICA].call(&["CLUSTER", "FAILOVER", "TAKEOVER"])?;
        Ok(!shard[REPLICA].call(&["GET", "k"])?.is_error())
    })?;
    ensure_serves(&shard[REPLICA], "first")?;
    wait_for_field(&shard[REPLICA], "cluster_lossy_failovers:1")?;
    shard.restart_on_new_port(PRIMARY)?;
    wait_until_follows(&shard[PRIMARY])?;
    ensure!(shard[PRIMARY].dir().join("dump.rdb.lost-writes").exists());
    Ok(())
}

#[test]
fn a_primary_without_files_lets_its_replica_sync_before_it_shuts_down() -> Result<()> {
    let mut shard = start_shard(&[("shutdown-timeout", "600"), ("cluster-failover-time", "6000")])?;
    shard[PRIMARY].text(&["CONFIG", "SET", "repl-diskless-sync-delay", "600"])?;
    shard.terminate(REPLICA)?;
    shard.restart_on_new_port(REPLICA)?;
    wait_until("the replica waits for its full sync", || {
        Ok(shard[PRIMARY]
            .text(&["INFO", "replication"])?
            .contains("state=wait_bgsave"))
    })?;
    wait_until("the primary knows that the replica is back", || {
        let nodes = shard[PRIMARY].text(&["CLUSTER", "NODES"])?;
        Ok(!nodes.contains("fail"))
    })?;
    shard[PRIMARY].server()?.signal(Signal::SIGTERM)?;
    wait_for_verdict(&shard, "for a replica to sync")?;
    shard[PRIMARY].text(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    ensure_serves(&shard[REPLICA], "first")
}

#[test]
fn with_a_required_replica_a_late_one_is_promoted_without_loss() -> Result<()> {
    let mut shard = start_shard(&[AOF, ("min-in-sync-replicas", "1")])?;
    shard.stop(REPLICA)?;
    ensure!(
        shard[PRIMARY].call(&["SET", "other", "1"]).is_err(),
        "the outcome is unknown"
    );
    wait_for_field(&shard[PRIMARY], "cluster_in_sync_replicas:0")?;
    ensure!(shard[PRIMARY].text(&["GET", "k"])? == "first");
    shard.kill(PRIMARY);
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "first")?;
    wait_for_field(&shard[REPLICA], "cluster_lossy_failovers:0")
}

#[test]
#[ignore = "needs strace"]
fn a_primary_whose_disk_hangs_is_replaced() -> Result<()> {
    let shard = start_shard(&[AOF, ("appendfsync", "always")])?;
    let _hung = Failing::begin(
        shard[PRIMARY].server()?,
        "fsync,fdatasync",
        None,
        "delay_enter=20s",
    )?;
    let mut writer = shard[PRIMARY].connect()?;
    writer.send(&["SET", "other", "1"])?;
    ensure_serves(&shard[REPLICA], "first")?;
    ensure!(
        shard[PRIMARY]
            .log()
            .contains("because the append-only file takes no writes")
    );
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_primary_whose_disk_hangs_keeps_a_late_replica_in_sync() -> Result<()> {
    let mut shard = start_shard(&[AOF, ("appendfsync", "always"), ("replica-lag-max", "2000")])?;
    let _hung = Failing::begin(shard[PRIMARY].server()?, "fdatasync", None, "delay_enter=60s")?;
    shard.stop(REPLICA)?;
    let mut writer = shard[PRIMARY].connect()?;
    writer.send(&["SET", "other", "1"])?;
    wait_for_verdict(&shard, "because the append-only file takes no writes")?;
    shard.resume(REPLICA)?;
    ensure_serves(&shard[REPLICA], "first")?;
    ensure!(
        !shard[PRIMARY].log().contains("removing [\""),
        "{}",
        shard[PRIMARY].log()
    );
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_primary_says_why_writes_wait_while_most_disks_hang() -> Result<()> {
    let shard = start_shard(&[AOF, ("appendfsync", "always"), ("cluster-failover-time", "6000")])?;
    let hang = |node: &Node| Failing::begin(node.server()?, "fsync,fdatasync", None, "delay_enter=20s");
    let _hung = [hang(&shard[REPLICA])?, hang(&shard[VOTER])?];
    let mut writer = shard[PRIMARY].connect()?;
    writer.send(&["SET", "other", "1"])?;
    wait_until("the primary says why", || {
        let info = shard[PRIMARY].text(&["CLUSTER", "INFO"])?;
        Ok(
            info.contains("cluster_write_wait_reason:")
                && shard[PRIMARY].log().contains("Writes are waiting"),
        )
    })?;
    shard[PRIMARY].text(&["CONFIG", "SET", "replication-acks", "none"])?;
    ensure!(shard[PRIMARY].call(&["SET", "k", "second"])? == Reply::ok());
    Ok(())
}

#[test]
fn a_primary_with_an_endless_script_is_replaced() -> Result<()> {
    let shard = start_shard(&[("busy-reply-threshold", "100")])?;
    let mut runner = shard[PRIMARY].connect()?;
    runner.send(&["EVAL", "while true do end", "1", "k"])?;
    ensure_serves(&shard[REPLICA], "first")
}

#[test]
fn writes_do_not_wait_for_a_replica_that_declines_promotion_or_shuts_down() -> Result<()> {
    // A write that waited for the replica would time out.
    let mut shard = start_shard(&[("replica-lag-max", "6000000"), ("cluster-failover-time", "6000")])?;
    let decline = |shard: &Cluster, value| {
        shard[REPLICA].text(&["CONFIG", "SET", "cluster-replica-no-failover", value])
    };
    decline(&shard, "yes")?;
    wait_for_field(&shard[PRIMARY], "cluster_in_sync_replicas:0")?;
    let mut writer = shard[PRIMARY].connect()?;
    shard.stop(REPLICA)?;
    ensure!(writer.call(&["SET", "k", "second"])? == Reply::ok());
    ensure!(writer.call(&["WAIT", "1", "50"])? == Reply::Integer(0));
    shard.resume(REPLICA)?;
    ensure!(writer.call(&["WAIT", "1", "0"])? == Reply::Integer(1));
    decline(&shard, "no")?;
    wait_for_field(&shard[REPLICA], "cluster_in_sync_replicas:1")?;
    shard.terminate(REPLICA)?;
    ensure!(writer.call(&["SET", "k", "third"])? == Reply::ok());
    Ok(())
}

#[test]
fn a_planned_failover_redirects_blocked_clients() -> Result<()> {
    let shard = start_shard(&[])?;
    for (old, new) in [
        (&shard[PRIMARY], &shard[REPLICA]),
        (&shard[REPLICA], &shard[PRIMARY]),
    ] {
        let mut clients: Vec<Client> = (0..16).map(|_| old.connect()).collect::<Result<_>>()?;
        clients
            .iter_mut()
            .try_for_each(|client| client.send(&["BLPOP", "q", "0"]))?;
        wait_until("all clients block", || {
            Ok(info(&mut old.connect()?, "clients", "blocked_clients")? == "16")
        })?;
        new.text(&["CLUSTER", "FAILOVER"])?;
        for client in &mut clients {
            let reply = client.receive()?;
            ensure!(
                matches!(&reply, Reply::Error(text) if text.starts_with(b"MOVED")),
                "{reply:?}"
            );
        }
        ensure_serves(new, "first")?;
        wait_for_field(old, "cluster_catching_up:0")?;
    }
    Ok(())
}
