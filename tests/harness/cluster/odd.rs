//! Tests a cluster under two machine faults. In the first scenario, wall clocks are off by up to a minute and jump by
//! hours. In the second, the disk that holds the Raft log fills up. Clients write with WAIT 1 throughout.
//! Each scenario fails if a write is lost, and returns the number of acknowledged writes.

use anyhow::{Context, Result, ensure};

use super::client::Routed;
use super::{Cluster, NODE_QUERY_TIMEOUT, Setup, tags};
use crate::client::Client;
use crate::clocks::ahead;
use crate::reply::Reply;
use crate::wait::wait_until;

/// How far each of the six nodes' wall clocks is ahead of the real clock, in seconds.
pub const CLOCKS: [i64; 6] = [0, 7, -7, 60, -60, 1];
/// An hour, in seconds.
const HOUR_SECONDS: i64 = 3600;
/// Size of the disk that holds a node's Raft log, in kilobytes. A new log takes up a fifth of this space.
const SMALL_DISK_KB: u32 = 4096;
/// Size in bytes of a function library. The test loads the library repeatedly to fill the Raft log.
const LIBRARY_BYTES: usize = 100_000;

/// Scenario: each node in turn has its wall clock set an hour ahead and then an hour back. All nodes must keep their
/// roles, and a key with a one-day TTL must not expire early.
///
/// # Errors
/// Fails if a role changes, writes stall, or a key has the wrong TTL.
pub fn clocks_jump(setup: Setup) -> Result<usize> {
    let cluster = Cluster::start(setup.clocks(&CLOCKS))?;
    let before = cluster.primaries();
    let mut expiring = cluster.client();
    let keys = [100u16, 8000, 16000].map(|slot| (slot, format!("{{{}}}day", tags()[usize::from(slot)])));
    for (slot, key) in &keys {
        let reply = expiring.call(*slot, &["SET", key, "1", "EX", "86400"])?;
        ensure!(reply.text() == Some("OK"), "{reply:?}");
    }
    let writers = cluster.start_writers();
    for (node, clock) in CLOCKS.iter().enumerate().take(cluster.count()) {
        for jump in [HOUR_SECONDS, -HOUR_SECONDS] {
            cluster.clock(node)?.set(clock + jump)?;
            let mut asking = cluster.connect(node)?;
            wait_until("the clock has jumped", || {
                Ok((ahead(&mut asking)? - clock - jump).abs() < HOUR_SECONDS / 2)
            })?;
            writers.iter().try_for_each(|writer| writer.wait_for(10))?;
        }
    }
    let after = cluster.primaries();
    ensure!(
        before == after,
        "primaries were {before:?} and are {after:?}\n{}",
        cluster.logs()
    );
    for (slot, key) in &keys {
        let left = expiring.call(*slot, &["TTL", key])?;
        // Every clock has been set back by an hour, so the one-day TTL now appears about an hour longer.
        let fits = left
            .integer()
            .is_some_and(|left| (86_400..86_400 + 2 * HOUR_SECONDS).contains(&left));
        ensure!(fits, "{key} lives for {left:?} s");
    }
    cluster.wait_until_healthy()?;
    cluster.verify(writers)
}

/// Scenario: node 0 is a primary, and its disk is too full for new Raft entries. The node must report the disk error,
/// and must not report those entries as committed. A replica must take over.
///
/// Once space is freed, the node must recover automatically. If it was killed in the meantime, it must recover on
/// restart.
///
/// # Errors
/// Fails if any of these expectations is not met.
pub fn log_on_a_full_disk(setup: Setup) -> Result<usize> {
    let mut cluster = Cluster::start(setup.small_disk(SMALL_DISK_KB))?;
    let writers = cluster.start_writers();
    writers.iter().try_for_each(|writer| writer.wait_for(20))?;
    let mut version = 0;
    for killed in [false, true] {
        cluster.disk()?.fill()?;
        wait_until("the log does not fit on its disk", || {
            version += 1;
            load_library(&cluster, version)?;
            Ok(cluster.cluster_info(0, "cluster_raft_last_write_status")? == "err")
        })?;
        let log = cluster.server(0)?.log();
        ensure!(log.contains("No space left on device"), "{log}");
        wait_until("others do what it did", || {
            let others = cluster.ask(1, "CLUSTER NODES")?;
            let line = others.lines().find(|line| line.starts_with(cluster.id(0)));
            let leads = cluster.cluster_info(1, "cluster_raft_leader")? == cluster.id(0);
            Ok(!leads && line.is_some_and(|line| line.contains("slave")))
        })
        .with_context(|| cluster.logs())?;
        // In the first round node 0 believes that it is a primary, and in the second round it is a replica.
        wait_until("the node stops redirecting clients by its old view", || {
            let reply = Client::connect(cluster.addresses()[0])?.call(&["GET", "a"])?;
            Ok(matches!(reply, Reply::Error(text) if text.starts_with(b"CLUSTERDOWN")))
        })?;
        let reason = cluster.cluster_info(0, "cluster_fail_reason")?;
        ensure!(
            reason.contains("cannot write its cluster-config-file"),
            "{reason}"
        );
        // Do not ask node 0 for the slot map. Its disk is full, so it still believes that it owns its old slots.
        let connect = cluster.connect_from(cluster.clients(), NODE_QUERY_TIMEOUT);
        let mut client = Routed::new(connect, cluster.addresses().split_off(1), NODE_QUERY_TIMEOUT);
        let key = format!("{{{}}}probe", tags()[100]);
        wait_until("its slots take writes", || {
            let reply = client.call(100, &["SET", &key, "1"]);
            Ok(reply.is_ok_and(|reply| reply.text() == Some("OK")))
        })
        .with_context(|| cluster.logs())?;
        version += 1;
        load_library(&cluster, version)?;
        let set = ["CONFIG", "SET", "busy-reply-threshold", "4999"];
        let response = Client::connect(cluster.addresses()[0])?.call(&set)?;
        ensure!(
            response.is_error(),
            "the node cannot know the committed state: {response:?}"
        );
        if killed {
            cluster.kill(0);
        }
        cluster.disk()?.free()?;
        cluster.disk()?.remount("size=16m")?;
        if killed {
            cluster.restart_node(0)?;
        }
        wait_until("the node knows the committed state", || {
            let response = cluster.ask(0, "FCALL_RO version 0");
            Ok(response.is_ok_and(|response| response == version.to_string()))
        })
        .with_context(|| cluster.logs())?;
        cluster.wait_until_healthy()?;
        ensure!(cluster.cluster_info(0, "cluster_raft_last_write_status")? == "ok");
    }
    cluster.verify(writers)
}

/// Loads a large function library, in order to use up space in the Raft log.
fn load_library(cluster: &Cluster, version: u64) -> Result<()> {
    let code = format!(
        "#!lua name=long\n--{}\nredis.register_function{{function_name='version', \
         callback=function() return '{version}' end, flags={{'no-writes'}}}}",
        "x".repeat(LIBRARY_BYTES)
    );
    let load = ["FUNCTION", "LOAD", "REPLACE", &code];
    let loaded = Client::connect(cluster.addresses()[1])?.call(&load)?;
    ensure!(!loaded.is_error(), "{loaded:?}\n{}", cluster.logs());
    Ok(())
}
