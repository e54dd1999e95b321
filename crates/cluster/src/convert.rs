//! Converts a Redis Cluster node to Holdfast. The conversion begins when Holdfast starts with a `cluster-config-file`
//! that Redis wrote. The node keeps its id, contacts the other nodes at the addresses in the file, and reports its
//! former role to the Raft group. Once all nodes have reported, the roles and slots are restored.
//!
//! Redis's file is renamed to `nodes.conf.converting` during the conversion and to `nodes.conf.redis` afterwards. See
//! docs/internals/adr/0023-redis-cluster-conversion.md for the rationale.
//!
//! Must not know: how nodes agree.

mod nodes_conf;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use holdfast_base_threads::control;
use holdfast_cluster_state::state::{ClusterEntry, Former, View};
use holdfast_cluster_state::{BusAddress, NodeId, Seeds};
use holdfast_config::Config;
use holdfast_engine::routing::endpoint;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{claim, slots};
use crate::Cluster;
use crate::plane::PlaneError;
use crate::requests::{self, NodeRequest};
use nodes_conf::{Named, NodesConf};

/// Interval between the log messages that report missing nodes, in ms.
const REMINDER_INTERVAL_MS: i64 = 10_000;
/// Maximum number of nodes listed in one reminder.
const MAX_NODES_PER_REMINDER: usize = 5;

/// The configuration that this node had in Redis Cluster. Kept until the node's role and slots are restored.
#[derive(Debug)]
pub struct Conversion {
    conf: NodesConf,
    /// The path of Redis's `nodes.conf` during the conversion. Afterwards, the file is renamed to the path in `kept`.
    converting: PathBuf,
    kept: PathBuf,
    /// True if Redis's `nodes.conf` was renamed during this startup. False if an earlier conversion is being resumed.
    is_new: bool,
    reminded_ms: AtomicI64,
    /// Peers that an operator has excluded from the conversion with CLUSTER FORGET. The command updates this set only
    /// while the local node is alone in its cluster.
    gone: Mutex<BTreeSet<NodeId>>,
}

/// Starts a conversion if Redis Cluster wrote the `cluster-config-file` at `path`, or resumes an unfinished conversion.
/// Redis's file is renamed, so that Holdfast can create its own file at `path`.
///
/// # Errors
/// Returns a message for the operator. The file is left unchanged.
pub fn begin(path: &Path) -> Result<Option<Conversion>, String> {
    let (converting, kept) = (beside(path, "converting"), beside(path, "redis"));
    let named =
        |error: &dyn std::fmt::Display| format!("The cluster configuration file {}: {error}", path.display());
    let is_new = move_redis_file_aside(path, &converting).map_err(|error| named(&error))?;
    let text = match fs::read_to_string(&converting) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| named(&error))?,
    };
    // An error is unlikely here, because the file was parsed successfully before it was renamed.
    let conf = nodes_conf::parse(&text).map_err(|error| format!("{}: {error}", converting.display()))?;
    let conversion = Conversion {
        conf,
        converting,
        kept,
        is_new,
        reminded_ms: AtomicI64::new(0),
        gone: Mutex::default(),
    };
    if conversion
        .conf
        .nodes
        .values()
        .all(|node| node.former.slots.is_empty())
    {
        // The Redis Cluster had no slots assigned, so there is nothing to convert.
        conversion.end();
        return Ok(None);
    }
    if is_new {
        tracing::info!(
            "{} belongs to a Redis Cluster: converting its {} nodes to a Holdfast cluster with the same roles and slots",
            path.display(),
            conversion.conf.nodes.len()
        );
    }
    Ok(Some(conversion))
}

fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(ending);
    name.into()
}

/// Returns `path`, or a numbered variant if a file from an earlier conversion already has that name.
fn free(path: &Path) -> PathBuf {
    let mut free = path.to_owned();
    let mut number = 1;
    while free.exists() {
        number += 1;
        free = beside(path, &number.to_string());
    }
    free
}

/// Renames the file if it is a valid Redis `nodes.conf`, to free the path for Holdfast's own file.
fn move_redis_file_aside(path: &Path, to: &Path) -> io::Result<bool> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let mut begin = Vec::new();
    (&file).take(64).read_to_end(&mut begin)?;
    if !nodes_conf::is_one(&begin) {
        return Ok(false);
    }
    // Redis holds this lock while it is running.
    let _lock = Flock::lock(file, FlockArg::LockExclusiveNonblock)
        .map_err(|_| io::Error::other("a Redis node uses it: stop that node first"))?;
    nodes_conf::parse(&fs::read_to_string(path)?).map_err(io::Error::other)?;
    if to.exists() {
        // An unfinished earlier conversion left a file at `to`. Keep that file under another name.
        fs::rename(to, free(to))?;
    }
    fs::rename(path, to)?;
    Ok(true)
}

impl Conversion {
    /// Returns this node's id.
    pub fn me(&self) -> NodeId {
        self.conf.me
    }

    /// Returns `true` if this node was a replica.
    pub(crate) fn was_replica(&self) -> bool {
        self.conf.nodes[&self.me()].former.primary.is_some()
    }

    /// Restores the original name of Redis's `nodes.conf` after a failed startup. Does nothing if an earlier startup
    /// renamed the file.
    pub fn undo(&self, path: &Path) {
        if self.is_new
            && let Err(error) = fs::rename(&self.converting, path)
        {
            tracing::warn!("{} could not be renamed: {error}", self.converting.display());
        }
    }

    /// Returns the seed addresses. They come from `cluster-seeds` if that is set. Otherwise they are the addresses of
    /// the nodes in Redis's file, except for the nodes in `gone`.
    ///
    /// The order must be identical on every node, because the first seed creates the cluster. If a node that is not in
    /// Redis's file answers at a seed address, that node is ignored.
    ///
    /// # Errors
    /// Returns a message for the operator.
    pub fn seeds(&self, config: &Config, gone: &BTreeSet<NodeId>) -> Result<Seeds, String> {
        let mut at = crate::seeds::seeds(config)?;
        if at.is_empty() {
            let own_ip = endpoint::own(config).ip;
            let address = |(id, node): (&NodeId, &Named)| BusAddress {
                host: match node.host.as_str() {
                    "" if *id == self.me() && own_ip.is_empty() => "127.0.0.1",
                    "" if *id == self.me() => &own_ip,
                    host => host,
                }
                .to_owned(),
                port: node.bus_port,
            };
            at = self.expected(gone).map(address).collect();
        }
        let known = Some(self.conf.nodes.keys().copied().collect());
        Ok(Seeds {
            at,
            known,
            ..Seeds::default()
        })
    }

    /// Returns this node's former role and slots, with its current key count.
    fn former(&self, keys: u64) -> Former {
        let nodes = &self.conf.nodes;
        let own = nodes[&self.me()].former.clone();
        match own.primary.and_then(|primary| nodes.get(&primary)) {
            Some(primary) => Former {
                epoch: primary.former.epoch,
                slots: primary.former.slots.clone(),
                keys,
                ..own
            },
            None => Former { keys, ..own },
        }
    }

    /// Returns the nodes with a known address, excluding those in `gone`.
    fn expected<'a>(&'a self, gone: &'a BTreeSet<NodeId>) -> impl Iterator<Item = (&'a NodeId, &'a Named)> {
        let nodes = self.conf.nodes.iter();
        nodes.filter(|(id, node)| **id == self.me() || !(node.host.is_empty() || gone.contains(id)))
    }

    /// Returns the nodes that the conversion from Redis Cluster is still waiting for.
    fn missing(&self, cluster: &Cluster, view: &View) -> Missing<'_> {
        if view.state.nodes.len() > 1 {
            return Missing::Some;
        }
        let seeds = cluster.engine.config.cluster_seeds();
        if let Some(first) = seeds.split([',', ' ']).find(|seed| !seed.is_empty()) {
            return Missing::Seed(first.to_owned());
        }
        let mut gone = self.gone.lock();
        gone.extend(&view.state.former.given_up);
        if !gone.is_empty()
            && let Ok(seeds) = self.seeds(&cluster.engine.config, &gone)
        {
            cluster.plane().seek(seeds);
        }
        let founder = self.expected(&gone).next().map(|(id, _)| *id);
        match founder.and_then(|id| self.conf.nodes.get_key_value(&id)) {
            Some((id, node)) if *id != self.me() => Missing::Founder(*id, node),
            _ => Missing::Some,
        }
    }

    /// Archives Redis's `nodes.conf`. After the conversion, the file is needed only for a rollback to Redis.
    fn end(&self) {
        if let Err(error) = fs::rename(&self.converting, free(&self.kept)) {
            tracing::warn!("{} could not be renamed: {error}", self.converting.display());
        }
    }

    /// Periodically logs which nodes are still missing.
    fn remind(&self, view: &View, missing: &Missing<'_>, now_ms: i64) {
        if now_ms - self.reminded_ms.load(Ordering::Relaxed) < REMINDER_INTERVAL_MS {
            return;
        }
        self.reminded_ms.store(now_ms, Ordering::Relaxed);
        let awaited = &view.state.former.awaited;
        let mut names = String::new();
        for id in awaited.iter().take(MAX_NODES_PER_REMINDER) {
            let comma = if names.is_empty() { "" } else { ", " };
            let _ = match self.conf.nodes.get(id) {
                Some(node) => write!(names, "{comma}{id} ({}:{})", node.host, node.port),
                None => write!(names, "{comma}{id}"),
            };
        }
        match missing {
            Missing::Founder(id, node) => tracing::warn!(
                "The nodes of the Redis Cluster discover each other through {id} ({}:{}), which is \
                 missing. Start it. If addresses have changed, set cluster-seeds on all nodes. If it is \
                 permanently lost, CLUSTER FORGET it on every node.",
                node.host,
                node.port
            ),
            Missing::Seed(first) => tracing::warn!(
                "No other node of the Redis Cluster has joined; {} are missing: {names}. They discover \
                 each other through the first of cluster-seeds, {first}: start a node at that address, \
                 then start the others.",
                awaited.len()
            ),
            Missing::Some => tracing::warn!(
                "Slots are served when all nodes of the Redis Cluster have joined; {} are missing: \
                 {names}. Start them. If addresses have changed, CLUSTER MEET them, or set cluster-seeds \
                 on all nodes. If one is permanently lost, CLUSTER FORGET it.",
                awaited.len()
            ),
        }
    }
}

/// The nodes that the conversion is waiting for.
enum Missing<'a> {
    /// The conversion is waiting for the node that creates the cluster. The other nodes need that node to discover each
    /// other.
    Founder(NodeId, &'a Named),
    /// The conversion is waiting for the node that creates the cluster. The string is that node's address, which is the
    /// first one in `cluster-seeds`.
    Seed(String),
    /// The conversion is waiting for some nodes to report the role that they had in Redis Cluster.
    Some,
}

impl Cluster {
    /// Returns `true` while this node is being converted from Redis Cluster. The conversion ends when the node has its
    /// previous role again.
    pub fn is_converting(&self) -> bool {
        self.conversion.lock().is_some()
    }

    /// Returns a hint on how to roll back to Redis, if the conversion is unfinished.
    pub fn rollback_hint(&self) -> Option<String> {
        let conversion = self.conversion.lock().clone()?;
        let file = conversion.converting.display();
        Some(format!(
            ". The node was converted from a Redis Cluster and can be rolled back: its cluster-config-file is kept as {file}"
        ))
    }

    /// Stops trying to restore the node's former role (CLUSTER RESET).
    pub fn stop_converting(&self, config: &Config) {
        if let Some(conversion) = self.conversion.lock().take() {
            conversion.end();
            if let Ok(seeds) = crate::seeds::seeds(config) {
                self.plane().seek(seeds.into());
            }
        }
    }
}

/// Advances the conversion. Called once a second. While roles and slots are not restored yet, makes sure that the Raft
/// group knows which role this node had in Redis Cluster.
pub fn reconcile(cluster: &Arc<Cluster>) {
    let Some(conversion) = cluster.conversion.lock().clone() else {
        return;
    };
    let view = cluster.view();
    if view.me != conversion.me() {
        cluster.stop_converting(&cluster.engine.config);
    } else if view.state.assigned() > 0 {
        cluster.stop_converting(&cluster.engine.config);
        converted(cluster, &view, &conversion);
    } else if cluster.engine.is_loading() {
        // Wait until loading has finished before reporting which slots this node had in Redis Cluster. Otherwise the
        // cluster could assign those slots to the node while its data is incomplete.
    } else if has_reported(cluster, &view) {
        let missing = conversion.missing(cluster, &view);
        conversion.remind(&view, &missing, cluster.engine.steady_ms());
    } else if !cluster.forming.swap(true, Ordering::AcqRel) {
        let gone = conversion.gone.lock().clone();
        let others = conversion
            .conf
            .nodes
            .keys()
            .copied()
            .filter(|id| !gone.contains(id));
        let report = ClusterEntry::Former {
            node: view.me,
            former: conversion.former(slots::total(&cluster.engine.keyspace)),
            others: others.collect(),
        };
        let cluster = Arc::clone(cluster);
        control::spawn(async move {
            if let Err(error) = send_report(&cluster, report).await {
                tracing::debug!("Failed to report this node's former Redis Cluster role: {error}");
            }
            cluster.forming.store(false, Ordering::Release);
        });
    }
}

/// Commits this node's function libraries through Raft. Then commits the report of the node's former Redis Cluster
/// role.
async fn send_report(cluster: &Cluster, report: ClusterEntry) -> Result<(), PlaneError> {
    let cluster_id = cluster.view().state.cluster;
    crate::cluster_wide::merge_libraries(cluster).await?;
    // Skip the report if this node joined another cluster during `merge_libraries`, because the libraries may have gone
    // to the old cluster. The next attempt sends both the libraries and the report to the new cluster.
    if cluster.view().state.cluster == cluster_id {
        cluster.plane().propose(report).await?;
    }
    Ok(())
}

/// Returns `true` if the cluster state has an up-to-date report from this node. The report gives the node's former
/// Redis Cluster role and says whether the node has any keys. A restart that loses the keys therefore makes the report
/// outdated.
fn has_reported(cluster: &Cluster, view: &View) -> bool {
    let own_report = view.state.former.reports.get(&view.me);
    own_report.is_some_and(|own_report| (own_report.keys > 0) == (slots::total(&cluster.engine.keyspace) > 0))
}

fn converted(cluster: &Arc<Cluster>, view: &View, conversion: &Conversion) {
    let kept = conversion.kept.display();
    let was = conversion.former(0);
    let serves = view
        .my_node_group()
        .is_some_and(|node_group| view.state.has_slots(node_group.id));
    if serves || was.slots.is_empty() {
        tracing::info!("Conversion from Redis Cluster complete. The Redis file is kept as {kept}");
        if let Some(primary) = was.primary.filter(|_| view.is_primary()) {
            let primary = view.state.name_of(primary);
            tracing::warn!(
                "Primary {primary} is gone or restarted without keys: this node, its former replica, now owns its slots"
            );
        }
        let cluster = Arc::clone(cluster);
        control::spawn(async move { claim::unclaimed(&cluster).await });
    } else {
        tracing::warn!(
            "The cluster had slots before this node reported its former Redis Cluster role: its keys stay \
             here and are not served. If another node has them, make this one its replica (FLUSHALL, then \
             CLUSTER REPLICATE). Redis's file is kept as {kept}."
        );
    }
}

/// How much data a node has loaded at startup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LoadedData {
    /// The fingerprint of the replication ID, and the offset. An AOF that Redis wrote has neither.
    position: Option<(u64, u64)>,
    keys: u64,
}

impl LoadedData {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let position = cluster.persistence.loading.at_start.lock().position;
        Self {
            position: position.map(|(id, offset)| (id.fingerprint(), offset)),
            keys: cluster.origin.loaded_keys.load(Ordering::Relaxed),
        }
    }

    /// Returns `true` if a primary with this data lacks nothing that its `replica` has, as far as their files tell.
    pub(crate) fn covers(&self, replica: &Self) -> bool {
        match self.position.zip(replica.position) {
            Some(((id, offset), (replica_id, replica_offset))) => {
                id == replica_id && offset >= replica_offset
            }
            None => self.keys >= replica.keys,
        }
    }
}

/// Returns `true` if the primary of this converted replica confirms that its files were not behind those of this node.
pub(crate) async fn primary_has_loaded_as_much(cluster: &Cluster) -> bool {
    let view = cluster.view();
    let Some(group) = view.my_node_group().filter(|_| !view.is_primary()) else {
        return false;
    };
    let request = NodeRequest::CheckLoaded(LoadedData::of(cluster));
    let timeout = cluster.engine.config.cluster_node_timeout();
    requests::send(cluster, group.primary, request, timeout)
        .await
        .is_ok()
}
