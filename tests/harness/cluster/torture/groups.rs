//! The cluster of a torture run: node groups that span three zones, with a disk and a clock for each node.
//!
//! Must not know: the order of faults, the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::interruptions::NODE_TIMEOUT;
use super::{FaultSchedule, PersistenceMode, TortureSettings};
use crate::ask::persistence;
use crate::cluster::Setup;
use crate::cluster::machines::Machines;
use crate::server::Role;
use crate::wait::wait_until;

const DISK_MEGABYTES: u64 = 32;
const ZONES: [&str; 3] = ["a", "b", "c"];
/// Interval between two polls of all nodes.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Machines, and the group and zone of each.
pub(super) struct NodeGroups {
    machines: Machines,
    /// The nodes of each node group. No fault moves a node to another group.
    pub shards: Vec<Vec<usize>>,
    /// The zone of each node. The nodes of a node group are in different zones.
    pub zones: Vec<&'static str>,
    /// A node that has lost all its files and has not joined the cluster again.
    pub new_node: Option<usize>,
}

impl NodeGroups {
    pub fn start(settings: &TortureSettings) -> Result<Self> {
        let mut setup = setup(settings);
        let nodes = 0..setup.node_count();
        let zones: Vec<_> = nodes.clone().map(|node| zone(node, &setup)).collect();
        if setup.role == Role::Subject {
            setup.zones.clone_from(&zones);
            setup.clocks = vec![0; nodes.len()];
        }
        setup.logs = Some(settings.output.clone());
        let machines = Machines::start(setup, Some(DISK_MEGABYTES))?;
        let cluster = &machines.cluster;
        cluster.wait_until_healthy()?;
        // Read all node groups from a single node, because its view is consistent even during a failover.
        let mut shards = BTreeMap::<String, Vec<usize>>::new();
        wait_until("one node knows all shards", || {
            shards.clear();
            let view = cluster.ask(0, "CLUSTER NODES").unwrap_or_default();
            for node in nodes.clone() {
                let line = view.lines().find(|line| line.starts_with(cluster.id(node)));
                let primary = line
                    .and_then(|line| line.split(' ').nth(3))
                    .filter(|id| *id != "-");
                shards
                    .entry(primary.unwrap_or(cluster.id(node)).to_owned())
                    .or_default()
                    .push(node);
            }
            Ok(shards.len() == cluster.setup.primaries)
        })?;
        let mut shards: Vec<_> = shards.into_values().collect();
        shards.sort();
        for nodes in &shards {
            let used: BTreeSet<_> = nodes.iter().map(|node| zones[*node]).collect();
            ensure!(
                used.len() == nodes.len(),
                "the node groups {shards:?} do not span the zones {zones:?}"
            );
        }
        Ok(Self {
            machines,
            shards,
            zones,
            new_node: None,
        })
    }

    /// Returns the node that reports being the primary of the given node group.
    pub fn primary(&self, shard: usize) -> Option<usize> {
        let mut nodes = self.shards[shard].iter().copied();
        nodes.find(|node| self.cluster.is_primary(*node).unwrap_or(false))
    }

    /// Waits until every slot is served and every replica is in sync. Restarts processes that have crashed.
    pub fn recover(&mut self) -> Result<()> {
        let mut problem = None;
        let waited = wait_until("the cluster recovers", || {
            std::thread::sleep(POLL_INTERVAL);
            (0..self.cluster.count()).try_for_each(|node| self.heal(node))?;
            problem = self
                .health_problem()
                .unwrap_or_else(|error| Some(format!("{error:#}")));
            Ok(problem.is_none())
        });
        self.timeline.heal(true);
        waited.with_context(|| problem.unwrap_or_default())
    }

    fn health_problem(&self) -> Result<Option<String>> {
        if let Some(problem) = self.cluster.health_problem()? {
            return Ok(Some(problem));
        }
        for node in 0..self.cluster.count() {
            if self.cluster.cluster_info(node, "cluster_placement_at_risk")? == "1" {
                return Ok(Some(
                    self.cluster.cluster_info(node, "cluster_placement_warning")?,
                ));
            }
            // After a full sync, a replica has no durable copy until it has rewritten its AOF.
            let mut client = self.cluster.connect(node)?;
            for field in ["aof_rewrite_scheduled", "aof_rewrite_in_progress"] {
                if persistence(&mut client, field)? != "0" {
                    return Ok(Some(format!("node {node}: {field}")));
                }
            }
        }
        Ok(None)
    }
}

impl Deref for NodeGroups {
    type Target = Machines;

    fn deref(&self) -> &Machines {
        &self.machines
    }
}

impl DerefMut for NodeGroups {
    fn deref_mut(&mut self) -> &mut Machines {
        &mut self.machines
    }
}

/// Returns a node's zone. `redis-cli --cluster create` makes the first nodes primaries. It assigns the other nodes to
/// them in order, but moves the first of those to the end.
fn zone(node: usize, setup: &Setup) -> &'static str {
    let Some(replica) = node.checked_sub(setup.primaries) else {
        return ZONES[node];
    };
    let position = replica
        .checked_sub(1)
        .unwrap_or(setup.primaries * setup.replicas - 1);
    ZONES[(position / setup.replicas + 1 + position % setup.replicas) % ZONES.len()]
}

fn setup(settings: &TortureSettings) -> Setup {
    let failover_ms = settings.failover_time.as_millis().to_string();
    let required_replicas = u8::from(settings.requires_replica).to_string();
    let mut setup = match settings.other_server {
        None => Setup::new(Role::Subject)
            .directive("cluster-failover-time", &failover_ms)
            .directive("min-in-sync-replicas", &required_replicas)
            .directive("threads", "2")
            .directive("io-threads-always-active", "yes"),
        Some(_) => Setup::new(Role::Oracle)
            .directive("cluster-node-timeout", &failover_ms)
            .directive("min-replicas-to-write", &required_replicas)
            .directive("cluster-allow-replica-migration", "no"),
    };
    if setup.role == Role::Subject
        && settings.schedule == FaultSchedule::Overlapping
        && !settings.requires_replica
    {
        // By default, a replica that lacks writes is promoted if a second fault keeps its primary away for long.
        setup = setup.directive("cluster-primary-wait-time", "forever");
    }
    let setup = match settings.persistence {
        PersistenceMode::None => setup,
        PersistenceMode::SavePoints => setup.directive("save", "2 1"),
        PersistenceMode::Everysec => setup
            .directive("appendonly", "yes")
            .directive("appendfsync", "everysec"),
        PersistenceMode::Always => setup
            .directive("appendonly", "yes")
            .directive("appendfsync", "always"),
    };
    let mut setup = setup
        .on_hosts()
        .directive("auto-aof-rewrite-min-size", "128kb")
        .directive("cluster-require-full-coverage", "no");
    if settings.is_standalone {
        setup = setup.directive("cluster-node-timeout", &NODE_TIMEOUT.as_millis().to_string());
    }
    setup.directives.extend(settings.directives.iter().cloned());
    (setup.primaries, setup.replicas) = (settings.primaries, settings.replicas);
    setup.standalone = settings.is_standalone;
    setup.program.clone_from(&settings.other_server);
    setup
}
