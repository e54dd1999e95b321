//! Scenario: all nodes are killed and then restart with each other's addresses, as can happen with containers. Some
//! nodes restart later than the others. All keys must survive, and every slot must be served once the last node is back.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{Cluster, NodeLocation, Setup, slot_of};
use crate::reply::Reply;
use crate::wait::wait_until;

/// Number of keys written per round.
const KEYS: usize = 60;

/// The results of a series of restarts with swapped addresses.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of keys written.
    pub keys: usize,
    /// Keys that are missing or have the wrong value.
    pub lost: Vec<String>,
}

/// Runs one round per seed on a new cluster. Some nodes restart late: they stay down until the other nodes have
/// marked them as failed.
///
/// # Errors
/// Fails if the cluster does not form or does not fully recover after a round.
pub fn campaign(setup: Setup, seeds: impl Iterator<Item = u64>) -> Result<Report> {
    // Ensure that all data is on disk when a node is killed.
    let setup = setup
        .directive("appendonly", "yes")
        .directive("appendfsync", "always");
    let mut cluster = Cluster::start(setup)?;
    let mut written = BTreeMap::new();
    let mut report = Report::default();
    for seed in seeds {
        write(&cluster, seed, &mut written)?;
        cluster.wait_until_healthy()?;
        let round = Round::new(&cluster, seed);
        round
            .run(&mut cluster)
            .with_context(|| format!("seed {seed}: {round:?}"))?;
        cluster
            .wait_until_healthy()
            .and_then(|()| wait_until_equal(&cluster))
            .with_context(|| format!("seed {seed}: {round:?}"))?;
        let lost = lost(&cluster, &written)?;
        report.lost.extend(
            lost.into_iter()
                .map(|key| format!("{key} after seed {seed}: {round:?}")),
        );
    }
    report.keys = written.len();
    Ok(report)
}

/// The plan for one restart of the whole cluster.
#[derive(Debug)]
struct Round {
    /// The nodes in restart order, each with its new address.
    order: Vec<(usize, NodeLocation)>,
    /// Number of nodes that restart late.
    late: usize,
}

impl Round {
    fn new(cluster: &Cluster, seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut order: Vec<usize> = (0..cluster.count()).collect();
        let mut places: Vec<NodeLocation> = order.iter().map(|node| cluster.place(*node)).collect();
        order.shuffle(&mut random);
        places.shuffle(&mut random);
        Self {
            order: order.into_iter().zip(places).collect(),
            late: random.random_range(0..=2),
        }
    }

    /// Runs the round, and waits until every slot accepts a write.
    fn run(&self, cluster: &mut Cluster) -> Result<()> {
        (0..cluster.count()).for_each(|node| cluster.kill(node));
        let in_time = self.order.len() - self.late;
        for (number, (node, place)) in self.order.iter().enumerate() {
            if number == in_time {
                self.wait_until_missed(cluster)?;
            }
            cluster.start_at(*node, *place)?;
        }
        cluster.wait_until_writable()
    }

    /// Waits until the restarted nodes have found each other and have marked all remaining nodes as failed.
    fn wait_until_missed(&self, cluster: &Cluster) -> Result<()> {
        let (back, missing) = self.order.split_at(self.order.len() - self.late);
        wait_until("the late nodes are missed", || {
            let Ok(nodes) = cluster.ask(back[0].0, "CLUSTER NODES") else {
                return Ok(false);
            };
            let is_missed = |id: &str| {
                let mut lines = nodes.lines();
                lines.any(|line| line.starts_with(id) && line.contains("fail"))
            };
            Ok(missing.iter().all(|(node, _)| is_missed(cluster.id(*node))))
        })
        .with_context(|| cluster.logs())
    }
}

fn write(cluster: &Cluster, seed: u64, written: &mut BTreeMap<String, String>) -> Result<()> {
    let mut client = cluster.client();
    for number in 0..KEYS {
        let (key, value) = (format!("moved:{number}"), format!("{seed}"));
        let reply = client.call(slot_of(key.as_bytes()), &["SET", &key, &value])?;
        ensure!(reply == Reply::ok(), "{key}: {reply:?}");
        written.insert(key, value);
        let (key, value) = (format!("moved:{seed}:{number}"), format!("{number}"));
        let reply = client.call(slot_of(key.as_bytes()), &["SET", &key, &value])?;
        ensure!(reply == Reply::ok(), "{key}: {reply:?}");
        written.insert(key, value);
    }
    Ok(())
}

fn lost(cluster: &Cluster, written: &BTreeMap<String, String>) -> Result<Vec<String>> {
    let mut client = cluster.client();
    let mut lost = Vec::new();
    for (key, value) in written {
        let reply = client.call(slot_of(key.as_bytes()), &["GET", key])?;
        if reply.text() != Some(value) {
            lost.push(format!("{key}: {reply:?}"));
        }
    }
    Ok(lost)
}

/// Waits until every replica has as many keys as its primary.
fn wait_until_equal(cluster: &Cluster) -> Result<()> {
    let size = |node: usize| cluster.connect(node)?.call(&["DBSIZE"]);
    wait_until("replicas have the keys of their primaries", || {
        for node in 0..cluster.count() {
            let primary = cluster.primary_of(node)?.unwrap_or(node);
            if size(node)? != size(primary)? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}
