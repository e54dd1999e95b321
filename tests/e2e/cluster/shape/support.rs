//! Nodes with a password that find each other through seeds, and a client that writes to all slots meanwhile.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::cluster::{Cluster, Formation, Node, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;
use holdfast_tests::writer::{Ledger, Writer, routed};
use serde_json::Value;

pub const PASSWORD: &str = "shape-secret";
const INITIAL_KEYS: usize = 3000;
/// Number of initial keys in one pipeline.
const BATCH_KEYS: usize = 250;
/// Time between two writes. It is long, so that the new keys do not unbalance the shards.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Forms shards with one replica each.
pub fn start(shards: usize, directives: &[(&str, &str)]) -> Result<Cluster> {
    let defaults = [
        ("threads", "1"),
        ("cluster-failover-time", "3000"),
        ("cluster-heal-delay", "3600000"),
    ];
    let mut cluster = Cluster::without_nodes(Setup {
        replicas: 1,
        // There are three seeds, even if the third node starts later or never.
        spares: 1,
        password: Some(PASSWORD.to_owned()),
        ..Setup::nodes(shards, Formation::Seeds, &[&defaults, directives].concat())
    })?;
    launch(&mut cluster, 0..2 * shards)?;
    wait_for_shape(&cluster, shards, 2 * shards)?;
    Ok(cluster)
}

/// Starts nodes with the files that they have, or adds them. Node `n` is in zone `n % 3`.
pub fn launch(cluster: &mut Cluster, nodes: impl IntoIterator<Item = usize>) -> Result<()> {
    for node in nodes {
        if node < cluster.count() {
            cluster.restart_node(node)?;
            cluster.update_id(node)?;
        } else {
            let (zone, host) = (format!("zone-{}", node % 3), format!("host-{}", node % 3));
            cluster.add_node(&[("availability-zone", &zone), ("cluster-host-id", &host)])?;
        }
    }
    Ok(())
}

fn first_running(cluster: &Cluster) -> Result<&Node> {
    cluster
        .iter()
        .find(|node| node.server().is_ok())
        .context("all nodes are down")
}

/// Returns the text of a reply or of an error.
pub fn text(node: &Node, line: &str) -> Result<String> {
    let (Reply::Simple(bytes) | Reply::Bulk(bytes) | Reply::Error(bytes)) = node.connect()?.command(line)?
    else {
        anyhow::bail!("{line} did not return text");
    };
    Ok(String::from_utf8(bytes)?)
}

/// Sends a command to the first running node until the reply contains `expected`. On a busy machine, a node can miss
/// a survey, which causes another reply.
pub fn expect(cluster: &Cluster, line: &str, expected: &str) -> Result<String> {
    let node = first_running(cluster)?;
    let mut reply = String::new();
    let waited = wait_until(line, || {
        reply = text(node, line)?;
        Ok(reply.contains(expected))
    });
    waited
        .with_context(|| format!("expected {expected} in {reply}"))
        .map(|()| reply)
}

pub fn json(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&expect(cluster, line, "\"steps\"")?)?)
}

pub fn wait_for_status(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut status = Value::Null;
    let waited = wait_until(what, || {
        status = json(cluster, "CLUSTER STATUS")?;
        Ok(holds(&status))
    });
    waited
        .with_context(|| format!("{status}\n{}", steps(cluster)))
        .map(|()| status)
}

/// Waits until nothing remains to do, and each shard has one replica in sync.
pub fn wait_for_shape(cluster: &Cluster, shards: usize, nodes: usize) -> Result<Value> {
    let first = first_running(cluster)?;
    let lines = [
        format!("cluster_size:{shards}\r"),
        format!("cluster_known_nodes:{nodes}\r"),
    ];
    wait_until("the cluster has its size", || {
        let info = text(first, "CLUSTER INFO")?;
        Ok(lines.iter().all(|line| info.contains(line)))
    })
    .with_context(|| format!("{:?}\n{}", text(first, "CLUSTER STATUS"), steps(cluster)))?;
    wait_for_status(cluster, "the cluster has its shape", |status| {
        (status["state"] == "steady" || status["state"] == "off")
            && list(&status["shards"])
                .iter()
                .map(|shard| list(&shard["replicas"]).len())
                .eq(vec![1; shards])
            && list(&status["nodes"])
                .iter()
                .map(|node| node["in_sync"] == true)
                .eq(vec![true; nodes])
    })
}

/// Returns the steps that the running nodes have logged.
pub fn steps(cluster: &Cluster) -> String {
    let logs: String = cluster.iter().map(|node| node.log() + "\n").collect();
    logs.split_inclusive('\n')
        .filter(|line| line.contains("Cluster shape:"))
        .collect()
}

pub fn node_of(cluster: &Cluster, id: &Value) -> Result<usize> {
    cluster
        .iter()
        .position(|node| id == node.id())
        .context("unknown ID")
}

/// Fills the cluster, and keeps writing until [`verify`].
pub fn write(cluster: &Cluster) -> Result<Writer> {
    let mut client = cluster.client();
    let set = |number: usize| vec!["SET".to_owned(), number.to_string(), value(number)];
    for commands in Vec::from_iter((0..INITIAL_KEYS).map(set)).chunks(BATCH_KEYS) {
        client.run_each(commands)?;
    }
    Ok(Writer::with_interval(
        WRITE_INTERVAL,
        Ledger::new("w"),
        routed(client),
    ))
}

/// Stops writing, and checks that the cluster has every acknowledged write.
pub fn verify(cluster: &Cluster, writer: Writer) -> Result<()> {
    ensure!(cluster.verify([writer])? > 0, "no write was acknowledged");
    let gets = Vec::from_iter((0..INITIAL_KEYS).map(|number| vec!["GET".to_owned(), number.to_string()]));
    for (number, reply) in cluster.client().run_each(&gets)?.iter().enumerate() {
        ensure!(
            reply.text() == Some(&value(number)),
            "key {number} is lost\n{}",
            steps(cluster)
        );
    }
    Ok(())
}

fn value(number: usize) -> String {
    format!("{number:1000}")
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
