//! Tests that the threads of an idle node rest. The `cron` thread serves as the clock, so the load of the machine does not
//! matter.

use anyhow::{Context, Result};
use holdfast_tests::cluster::{Cluster, Node};
use holdfast_tests::wait::wait_until;

use super::bus::thread_file;

/// Number of cron ticks in one measurement.
const TICKS: u64 = 10;

/// Returns how often a thread has gone to sleep.
fn sleeps(node: &Node, thread: &str) -> Result<u64> {
    let status = thread_file(node, thread, "status")?;
    let count = status
        .lines()
        .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    Ok(count.context("the thread has a counter")?.trim().parse()?)
}

#[test]
fn an_idle_node_wakes_its_other_threads_less_often_than_cron() -> Result<()> {
    let nodes = Cluster::one_shard(0)?;
    for (node, thread) in [(0, "cluster-view"), (1, "cluster-view"), (1, "replica")] {
        let count = || anyhow::Ok((sleeps(&nodes[node], "cron")?, sleeps(&nodes[node], thread)?));
        let mut before = count()?;
        wait_until(&format!("the thread {thread} of node {node} rests"), || {
            let now = count()?;
            if now.0 < before.0 + TICKS {
                return Ok(false);
            }
            let before = std::mem::replace(&mut before, now);
            Ok(3 * (now.1 - before.1) < 2 * (now.0 - before.0))
        })?;
    }
    Ok(())
}
