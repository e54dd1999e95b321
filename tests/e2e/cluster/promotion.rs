//! Tests which member serves a shard after a failure: the rules under "Failover" in `docs/guide/cluster.md`.

use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_tests::ask::info;
use holdfast_tests::client::Client;
use holdfast_tests::faults::Failing;
use holdfast_tests::nodes::{self, Node};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::Signal;

const AOF: (&str, &str) = ("appendonly", "yes");
/// The failover time is long, because a node can stall on a busy machine, and must not be declared dead for it.
const DIRECTIVES: [(&str, &str); 3] = [
    ("repl-diskless-sync-delay", "0"),
    ("cluster-failover-time", "2000"),
    ("cluster-primary-wait-time", "forever"),
];

/// A primary with all slots, its in-sync replica, and a third voter. The key `k` has the value `first`.
struct Shard {
    primary: Node,
    replica: Node,
    voter: Node,
}

impl Shard {
    fn start(directives: &[(&str, &str)]) -> Result<Shard> {
        let all = [&DIRECTIVES, directives].concat();
        let Ok([primary, replica, voter]) = <[Node; 3]>::try_from(nodes::start(3, &all)?) else {
            anyhow::bail!("three nodes were started");
        };
        primary.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        replica.text(&["CLUSTER", "REPLICATE", &primary.text(&["CLUSTER", "MYID"])?])?;
        for node in [&primary, &replica, &voter] {
            wait_for_field(node, "cluster_raft_voters:3")?;
        }
        wait_for_field(&primary, "cluster_in_sync_replicas:1")?;
        wait_until("the primary serves", || {
            Ok(primary.call(&["SET", "k", "first"])? == Reply::ok())
        })?;
        wait_for_field(&replica, "cluster_in_sync_replicas:1")?;
        Ok(Shard {
            primary,
            replica,
            voter,
        })
    }

    fn set(&self, key: &str, value: &str) -> Result<()> {
        set(&self.primary, key, value)
    }

    /// Suspends the replica, and writes until the primary has removed it from the in-sync set.
    fn write_without_replica(&self, value: &str) -> Result<()> {
        self.replica.server()?.signal(Signal::SIGSTOP)?;
        self.set("other", value)?;
        wait_for_field(&self.primary, "cluster_in_sync_replicas:0")
    }

    fn resume_replica(&self) -> Result<()> {
        self.replica.server()?.signal(Signal::SIGCONT)
    }

    /// Waits until the leader has logged that an election is waiting. The replica may be suspended.
    fn wait_for_verdict(&self, text: &str) -> Result<()> {
        let nodes = [&self.primary, &self.replica, &self.voter];
        wait_until(text, || Ok(nodes.iter().any(|node| node.log().contains(text))))
    }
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

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for file in std::fs::read_dir(from)? {
        let file = file?;
        std::fs::copy(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}

#[test]
fn a_late_replica_replaces_a_primary_that_returns_empty_and_is_not_erased() -> Result<()> {
    let mut shard = Shard::start(&[])?;
    shard.write_without_replica("1")?;
    shard.primary.kill();
    shard.resume_replica()?;
    ensure_election_waits(&[&shard.replica, &shard.voter])?;
    shard.primary.restart()?;
    ensure_serves(&shard.replica, "first")?;
    wait_for_field(&shard.voter, "cluster_lossy_failovers:1")?;
    wait_until_follows(&shard.primary)?;
    ensure_serves(&shard.replica, "first")
}

#[test]
fn a_late_replica_does_not_replace_a_paused_primary() -> Result<()> {
    let shard = Shard::start(&[])?;
    shard.write_without_replica("1")?;
    close_replica_links(&shard.primary)?;
    shard.set("k", "second")?;
    shard.primary.server()?.signal(Signal::SIGSTOP)?;
    shard.resume_replica()?;
    ensure_election_waits(&[&shard.replica, &shard.voter])?;
    shard.primary.server()?.signal(Signal::SIGCONT)?;
    ensure_serves(&shard.primary, "second")?;
    wait_for_field(&shard.primary, "cluster_lossy_failovers:0")
}

#[test]
fn a_late_replica_is_not_promoted_while_the_in_sync_one_is_paused() -> Result<()> {
    let mut nodes = nodes::start(5, &[&DIRECTIVES[..], &[("cluster-voting", "witness")]].concat())?;
    let [primary, late, in_sync, voter, other_voter] = &mut nodes[..] else {
        anyhow::bail!("five nodes were started");
    };
    primary.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
    for replica in [&*late, in_sync] {
        replica.text(&["CLUSTER", "REPLICATE", &primary.text(&["CLUSTER", "MYID"])?])?;
    }
    for node in [&*primary, late, in_sync, voter, other_voter] {
        wait_for_field(node, "cluster_raft_voters:5")?;
    }
    wait_for_field(primary, "cluster_in_sync_replicas:2")?;
    late.server()?.signal(Signal::SIGSTOP)?;
    set(primary, "k", "first")?;
    close_replica_links(primary)?;
    set(primary, "k", "second")?;
    let only_member = format!("cluster_in_sync_ids:{}", in_sync.text(&["CLUSTER", "MYID"])?);
    wait_for_field(primary, &only_member)?;
    in_sync.server()?.signal(Signal::SIGSTOP)?;
    primary.kill();
    late.server()?.signal(Signal::SIGCONT)?;
    ensure_election_waits(&[late, voter, other_voter])?;
    in_sync.server()?.signal(Signal::SIGCONT)?;
    ensure_serves(in_sync, "second")?;
    wait_for_field(in_sync, "cluster_lossy_failovers:0")
}

#[test]
fn a_primary_that_returns_with_an_old_snapshot_waits_for_its_replica() -> Result<()> {
    let mut shard = Shard::start(&[])?;
    shard.primary.text(&["SAVE"])?;
    shard.set("k", "second")?;
    shard.write_without_replica("1")?;
    shard.primary.restart()?;
    shard.wait_for_verdict("waiting for node")?;
    ensure!(shard.primary.call(&["GET", "k"])?.is_error());
    shard.resume_replica()?;
    ensure_serves(&shard.replica, "second")
}

#[test]
fn a_waiting_primary_gains_no_offset_by_saving_and_restarting() -> Result<()> {
    let mut shard = Shard::start(&[])?;
    shard.primary.text(&["SAVE"])?;
    shard.set("k", "second")?;
    shard.write_without_replica("1")?;
    // The waiting primary gets this library from the cluster state. It is longer than the writes since the save.
    let library = format!(
        "#!lua name=long\nredis.register_function('f', function() return '{}' end)",
        "x".repeat(10_000)
    );
    for _ in 0..2 {
        shard.primary.restart()?;
        wait_until("the library is committed", || {
            Ok(!shard
                .voter
                .call(&["FUNCTION", "LOAD", "REPLACE", &library])?
                .is_error())
        })?;
        wait_until("the primary has the library", || {
            Ok(format!("{:?}", shard.primary.call(&["FUNCTION", "LIST"])?).contains("long"))
        })?;
        shard.primary.text(&["SAVE"])?;
    }
    shard.resume_replica()?;
    ensure_serves(&shard.replica, "second")
}

#[test]
fn after_a_crash_of_both_nodes_the_longer_aof_wins() -> Result<()> {
    let mut shard = Shard::start(&[AOF, ("replica-lag-max", "600000")])?;
    let (files, copy) = (shard.primary.dir().join("appendonlydir"), tempfile::tempdir()?);
    copy_folder(&files, copy.path())?;
    shard.set("k", "second")?;
    shard.primary.server()?.signal(Signal::SIGSTOP)?;
    shard.replica.kill();
    shard.primary.kill();
    std::fs::remove_dir_all(&files)?;
    copy_folder(copy.path(), &files)?;
    shard.replica.restart()?;
    shard.wait_for_verdict("waiting for node")?;
    shard.primary.restart()?;
    ensure_serves(&shard.replica, "second")?;
    wait_for_field(&shard.replica, "cluster_lossy_failovers:0")
}

#[test]
fn writes_that_a_failover_gave_up_are_saved_before_the_full_sync() -> Result<()> {
    let mut shard = Shard::start(&[AOF, ("cluster-primary-wait-time", "500")])?;
    shard.write_without_replica("1")?;
    close_replica_links(&shard.primary)?;
    shard.set("k", "second")?;
    shard.primary.kill();
    shard.resume_replica()?;
    ensure_serves(&shard.replica, "first")?;
    shard.primary.restart()?;
    wait_until_follows(&shard.primary)?;
    let dir = tempfile::tempdir()?;
    std::fs::copy(
        shard.primary.dir().join("dump.rdb.lost-writes"),
        dir.path().join("dump.rdb"),
    )?;
    let reader = Server::start(Role::Subject, &Options::new().dir(dir.path()))?;
    ensure!(reader.connect()?.text(&["GET", "k"])? == "second");
    Ok(())
}

#[test]
fn a_forced_failover_counts_and_saves_the_writes_that_it_gives_up() -> Result<()> {
    let mut shard = Shard::start(&[AOF])?;
    shard.replica.end()?;
    shard.set("k", "second")?;
    wait_for_field(&shard.primary, "cluster_in_sync_replicas:0")?;
    shard.primary.kill();
    shard.replica.restart()?;
    wait_until("the replica takes over", || {
        let _refused = shard.replica.call(&["CLUSTER", "FAILOVER", "TAKEOVER"])?;
        Ok(!shard.replica.call(&["GET", "k"])?.is_error())
    })?;
    ensure_serves(&shard.replica, "first")?;
    wait_for_field(&shard.replica, "cluster_lossy_failovers:1")?;
    shard.primary.restart()?;
    wait_until_follows(&shard.primary)?;
    ensure!(shard.primary.dir().join("dump.rdb.lost-writes").exists());
    Ok(())
}

#[test]
fn a_primary_without_files_lets_its_replica_sync_before_it_shuts_down() -> Result<()> {
    let mut shard = Shard::start(&[("shutdown-timeout", "600"), ("cluster-failover-time", "6000")])?;
    shard
        .primary
        .text(&["CONFIG", "SET", "repl-diskless-sync-delay", "600"])?;
    shard.replica.end()?;
    shard.replica.restart()?;
    wait_until("the replica waits for its full sync", || {
        Ok(shard
            .primary
            .text(&["INFO", "replication"])?
            .contains("state=wait_bgsave"))
    })?;
    wait_until("the primary knows that the replica is back", || {
        let nodes = shard.primary.text(&["CLUSTER", "NODES"])?;
        Ok(!nodes.contains("fail"))
    })?;
    shard.primary.server()?.signal(Signal::SIGTERM)?;
    shard.wait_for_verdict("for a replica to sync")?;
    shard
        .primary
        .text(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"])?;
    ensure_serves(&shard.replica, "first")
}

#[test]
fn with_a_required_replica_a_late_one_is_promoted_without_loss() -> Result<()> {
    let mut shard = Shard::start(&[AOF, ("min-in-sync-replicas", "1")])?;
    shard.replica.server()?.signal(Signal::SIGSTOP)?;
    ensure!(
        shard.primary.call(&["SET", "other", "1"]).is_err(),
        "the outcome is unknown"
    );
    wait_for_field(&shard.primary, "cluster_in_sync_replicas:0")?;
    ensure!(shard.primary.text(&["GET", "k"])? == "first");
    shard.primary.kill();
    shard.resume_replica()?;
    ensure_serves(&shard.replica, "first")?;
    wait_for_field(&shard.replica, "cluster_lossy_failovers:0")
}

#[test]
#[ignore = "needs strace"]
fn a_primary_whose_disk_hangs_is_replaced() -> Result<()> {
    let shard = Shard::start(&[AOF, ("appendfsync", "always")])?;
    let _hung = Failing::begin(
        shard.primary.server()?,
        "fsync,fdatasync",
        None,
        "delay_enter=20s",
    )?;
    let mut writer = shard.primary.connect()?;
    writer.send(&["SET", "other", "1"])?;
    ensure_serves(&shard.replica, "first")?;
    ensure!(
        shard
            .primary
            .log()
            .contains("because the append-only file takes no writes")
    );
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_primary_whose_disk_hangs_keeps_a_late_replica_in_sync() -> Result<()> {
    let shard = Shard::start(&[AOF, ("appendfsync", "always"), ("replica-lag-max", "2000")])?;
    let _hung = Failing::begin(shard.primary.server()?, "fdatasync", None, "delay_enter=60s")?;
    shard.replica.server()?.signal(Signal::SIGSTOP)?;
    let mut writer = shard.primary.connect()?;
    writer.send(&["SET", "other", "1"])?;
    shard.wait_for_verdict("because the append-only file takes no writes")?;
    shard.resume_replica()?;
    ensure_serves(&shard.replica, "first")?;
    ensure!(
        !shard.primary.log().contains("removing [\""),
        "{}",
        shard.primary.log()
    );
    Ok(())
}

#[test]
#[ignore = "needs strace"]
fn a_primary_says_why_writes_wait_while_most_disks_hang() -> Result<()> {
    let shard = Shard::start(&[AOF, ("appendfsync", "always"), ("cluster-failover-time", "6000")])?;
    let hang = |node: &Node| Failing::begin(node.server()?, "fsync,fdatasync", None, "delay_enter=20s");
    let _hung = [hang(&shard.replica)?, hang(&shard.voter)?];
    let mut writer = shard.primary.connect()?;
    writer.send(&["SET", "other", "1"])?;
    wait_until("the primary says why", || {
        let info = shard.primary.text(&["CLUSTER", "INFO"])?;
        Ok(info.contains("cluster_write_wait_reason:") && shard.primary.log().contains("Writes are waiting"))
    })?;
    shard
        .primary
        .text(&["CONFIG", "SET", "replication-acks", "none"])?;
    ensure!(shard.primary.call(&["SET", "k", "second"])? == Reply::ok());
    Ok(())
}

#[test]
fn a_primary_with_an_endless_script_is_replaced() -> Result<()> {
    let shard = Shard::start(&[("busy-reply-threshold", "100")])?;
    let mut runner = shard.primary.connect()?;
    runner.send(&["EVAL", "while true do end", "1", "k"])?;
    ensure_serves(&shard.replica, "first")
}

#[test]
fn writes_do_not_wait_for_a_replica_that_declines_promotion_or_shuts_down() -> Result<()> {
    // A write that waited for the replica would time out.
    let mut shard = Shard::start(&[("replica-lag-max", "6000000"), ("cluster-failover-time", "6000")])?;
    let decline = |value| {
        shard
            .replica
            .text(&["CONFIG", "SET", "cluster-replica-no-failover", value])
    };
    decline("yes")?;
    wait_for_field(&shard.primary, "cluster_in_sync_replicas:0")?;
    let mut writer = shard.primary.connect()?;
    shard.replica.server()?.signal(Signal::SIGSTOP)?;
    ensure!(writer.call(&["SET", "k", "second"])? == Reply::ok());
    ensure!(writer.call(&["WAIT", "1", "50"])? == Reply::Integer(0));
    shard.resume_replica()?;
    ensure!(writer.call(&["WAIT", "1", "0"])? == Reply::Integer(1));
    decline("no")?;
    wait_for_field(&shard.replica, "cluster_in_sync_replicas:1")?;
    shard.replica.end()?;
    ensure!(writer.call(&["SET", "k", "third"])? == Reply::ok());
    Ok(())
}

#[test]
fn a_planned_failover_redirects_blocked_clients() -> Result<()> {
    let shard = Shard::start(&[])?;
    for (old, new) in [(&shard.primary, &shard.replica), (&shard.replica, &shard.primary)] {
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
