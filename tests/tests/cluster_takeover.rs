//! Checks that an operator can promote a replica that the cluster would not promote automatically.

use anyhow::{Result, ensure};
use holdfast_tests::nodes;
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

#[test]
fn replica_takes_over_from_a_dead_primary() -> Result<()> {
    let mut nodes = nodes::one_shard(1)?;
    for node in &mut nodes {
        node.set("cluster-replica-no-failover", "yes");
        ensure!(node.text(&["CONFIG", "SET", "cluster-replica-no-failover", "yes"])? == "OK");
    }
    for (dead, successor, how) in [(0, 1, "FORCE"), (1, 0, "TAKEOVER")] {
        let old = nodes[dead].text(&["CLUSTER", "MYID"])?;
        nodes[dead].kill();
        wait_until("it is taken for dead", || {
            let seen = nodes[2].text(&["CLUSTER", "NODES"])?;
            Ok(seen
                .lines()
                .any(|line| line.starts_with(&old) && line.contains("fail")))
        })?;
        ensure!(
            nodes[successor]
                .text(&["INFO", "replication"])?
                .contains("role:slave")
        );
        let Reply::Error(refused) = nodes[successor].call(&["CLUSTER", "FAILOVER"])? else {
            anyhow::bail!("nobody hands over");
        };
        let refused = String::from_utf8_lossy(&refused).into_owned();
        ensure!(refused.contains("FORCE"), "{refused}");
        ensure!(
            nodes[successor].text(&["CLUSTER", "FAILOVER", how])? == "OK",
            "{how}"
        );
        wait_until("it serves", || {
            Ok(nodes[successor].call(&["SET", how, "1"])? == Reply::ok())
        })?;
        ensure!(nodes[successor].text(&["GET", "a"])? == "1");
        nodes[dead].restart()?;
        wait_until("the old primary follows", || {
            let info = nodes[dead].text(&["INFO", "replication"])?;
            Ok(info.contains("role:slave") && info.contains("master_link_status:up"))
        })?;
        wait_until("it has what came meanwhile", || {
            Ok(nodes[dead].call(&["DBSIZE"])? == nodes[successor].call(&["DBSIZE"])?)
        })?;
    }
    Ok(())
}
