//! Tests that a shard keeps serving while the control plane stalls, and that late leases delay commands but do not fail them.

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
        // On a busy machine, no node may be replaced before the test begins.
        let setup = Setup::new(Role::Subject)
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
