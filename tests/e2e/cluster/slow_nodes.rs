//! Tests that a shard keeps serving while the control plane stalls, that late leases delay commands but do not fail them,
//! and that a slow primary does not blame its replica.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Role;
use holdfast_tests::wait::wait_until;

/// Several times the failover time, and much less than `cluster-node-timeout`.
const STALL: Duration = Duration::from_secs(4);

/// Three shards of two nodes, and the members of the shard that has the key `k`.
struct Shards {
    cluster: Cluster,
    primary: usize,
    replica: usize,
}

impl Shards {
    fn start() -> Result<Self> {
        Self::start_with(Setup::new(Role::Subject))
    }

    fn start_with(setup: Setup) -> Result<Self> {
        // On a busy machine, no node may be replaced before the test begins.
        let setup = setup
            .directive("cluster-node-timeout", "60000")
            .directive("replica-lag-max", "20000");
        let cluster = Cluster::start(setup)?;
        cluster.client().run(&["SET", "k", "0"])?;
        cluster.wait_until_healthy()?;
        let owner = cluster.client().owner(slot_of(b"k"))?;
        let primary = (0..cluster.count()).find(|node| cluster.address(*node) == owner);
        let follows = |node: &usize| cluster.primary_of(*node).is_ok_and(|its| its == primary);
        let replica = (0..cluster.count()).find(follows).context("no replica")?;
        let primary = primary.context("no primary")?;
        Ok(Self {
            cluster,
            primary,
            replica,
        })
    }

    /// Freezes all nodes of the other shards, which leaves no majority.
    fn stop_others(&mut self) -> Result<()> {
        let others = (0..self.cluster.count()).filter(|node| ![self.primary, self.replica].contains(node));
        others.into_iter().try_for_each(|node| self.cluster.stop(node))
    }

    fn connect(&self) -> Result<Client> {
        let mut client = self.cluster.connect(self.primary)?;
        client.set_timeout(holdfast_tests::client::REPLY_TIMEOUT);
        Ok(client)
    }
}

#[test]
fn a_shard_serves_without_a_majority_until_the_node_timeout() -> Result<()> {
    let mut shards = Shards::start()?;
    let mut client = shards.connect()?;
    shards.stop_others()?;
    let began = Instant::now();
    wait_until("the shard has served through the stall", || {
        let reply = client.command("INCR k")?;
        ensure!(!reply.is_error(), "{reply:?} after {:?}", began.elapsed());
        Ok(began.elapsed() >= STALL)
    })?;
    // A lower timeout shortens the lease that the primary already has.
    ensure!(client.command("CONFIG SET cluster-node-timeout 1000")? == Reply::ok());
    wait_until("the slot lease expires", || {
        Ok(format!("{:?}", client.command("GET k")?).contains("CLUSTERDOWN"))
    })
}

#[test]
fn a_command_waits_for_a_late_lease() -> Result<()> {
    let mut shards = Shards::start()?;
    let mut client = shards.connect()?;
    shards.stop_others()?;
    shards.cluster.stop(shards.replica)?;
    let has_failed = || Ok(shards.cluster.cluster_info(shards.primary, "cluster_state")? == "fail");
    wait_until("the role lease expires", has_failed)?;
    client.send(&["GET", "k"])?;
    let began = Instant::now();
    wait_until("the command has waited", || {
        ensure!(
            has_failed()?,
            "the primary serves without its replica and without a leader"
        );
        Ok(began.elapsed() >= STALL)
    })?;
    shards.cluster.resume(shards.replica)?;
    let reply = client.receive()?;
    ensure!(reply.text() == Some("0"), "{reply:?}");
    Ok(())
}

/// The primary's `replica-lag-max` in the test below. Its scripts hold all threads for twice as long, until
/// those that wait get BUSY.
const MAX_LAG: Duration = Duration::from_secs(3);

#[test]
fn slow_scripts_on_all_threads_of_a_primary_do_not_make_its_replica_late() -> Result<()> {
    let setup = Setup::new(Role::Subject)
        .directive("cluster-failover-time", "5000")
        .directive("busy-reply-threshold", &(2 * MAX_LAG).as_millis().to_string())
        .directive("io-threads", "1");
    let mut shards = Shards::start_with(setup)?;
    let (mut writer, mut observer) = (shards.connect()?, shards.connect()?);
    let readers: Result<Vec<Client>> = (0..30).map(|_| shards.connect()).collect();
    let mut readers = readers?;
    let set_lag = format!("CONFIG SET replica-lag-max {}", MAX_LAG.as_millis());
    ensure!(observer.command(&set_lag)? == Reply::ok());
    ensure!(observer.command("CLIENT REPLICATION-ACKS none")? == Reply::ok());
    let log_start = shards.cluster.server(shards.primary)?.log().len();
    let log = |shards: &Shards| -> Result<String> {
        Ok(shards.cluster.server(shards.primary)?.log().split_off(log_start))
    };

    // The replica acknowledges the write only once the scripts have taken all threads.
    shards.cluster.stop(shards.replica)?;
    writer.send(&["INCR", "k"])?;
    wait_until("the write has run", || {
        Ok(observer.command("GET k")?.text() == Some("1"))
    })?;
    for reader in &mut readers {
        reader.send(&["EVAL_RO", "while true do end", "1", "k"])?;
    }
    wait_until("the scripts run", || {
        Ok(log(&shards)?.contains("A thread has been stuck"))
    })?;
    shards.cluster.resume(shards.replica)?;

    ensure!(writer.receive()? == Reply::Integer(1));
    let log = log(&shards)?;
    ensure!(!log.contains("Replicas in sync:"), "{log}");
    ensure!(log.contains("No thread has been free to serve replica"), "{log}");
    Ok(())
}

/// A replica acknowledges once per second even without news, and that also wakes the primary's link. But it is late after
/// half of that time.
#[test]
fn the_writes_of_a_slow_pipeline_reach_the_replica_several_times_per_second() -> Result<()> {
    let shards = Shards::start_with(Setup::new(Role::Subject).directive("replication-acks", "none"))?;
    let mut reader = shards.cluster.connect(shards.replica)?;
    ensure!(reader.command("READONLY")? == Reply::ok());
    let mut writer = shards.connect()?;
    writer.send_raw("INCR k\r\nDEBUG SLEEP 0.05\r\n".repeat(1000).as_bytes())?;

    let (mut value, mut changes) = (reader.command("GET k")?, Vec::new());
    wait_until(
        "the replica's value has changed four times within a second",
        || {
            let new = reader.command("GET k")?;
            if new != value {
                value = new;
                changes.push(Instant::now());
            }
            changes.retain(|at| at.elapsed() < Duration::from_secs(1));
            Ok(changes.len() >= 4)
        },
    )
}
