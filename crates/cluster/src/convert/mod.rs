//! A node of a Redis Cluster starts again as one of this kind: `cluster-config-file` is Redis's. It keeps its name, finds the
//! others where the file says that they were, and tells the group what it was; when all have, roles and slots are as they were.
//! Redis's file stays beside ours, as `nodes.conf.converting` until then and as `nodes.conf.redis` from then on.
//! docs/adr/0023-conversion.md has the reasons. Must not know: how nodes agree.

mod nodes_conf;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use holdfast_config::{Config, Param};
use holdfast_consensus::NodeId;
use holdfast_consensus::engine::{Address, Seeds};
use holdfast_consensus::state::{Entry, Former, View};
use holdfast_engine::routing::endpoint;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;

use super::{claim, slots};
use crate::Cluster;
use nodes_conf::{Named, NodesConf};

/// How often operators are told who is waited for.
const REMIND_MS: i64 = 10_000;
/// Nodes that a reminder names.
const NAMED_AT_ONCE: usize = 5;

/// What a node was in a Redis Cluster, until it is so again.
#[derive(Debug)]
pub struct Conversion {
    conf: NodesConf,
    /// Redis's file while this lasts, and afterwards.
    converting: PathBuf,
    kept: PathBuf,
    /// It was moved by this start.
    is_new: bool,
    reminded_ms: AtomicI64,
    /// Nodes that an operator has given up here before this node had found the others.
    gone: Mutex<BTreeSet<NodeId>>,
}

/// Whether the node that has this `cluster-config-file` was one of a Redis Cluster, and what it was. The file is ours from now on.
///
/// # Errors
/// The text is for the operator. The file is as it was.
pub fn begin(path: &Path) -> Result<Option<Conversion>, String> {
    let (converting, kept) = (beside(path, "converting"), beside(path, "redis"));
    let named =
        |error: &dyn std::fmt::Display| format!("The cluster configuration file {}: {error}", path.display());
    let is_new = move_away(path, &converting).map_err(|error| named(&error))?;
    let text = match fs::read_to_string(&converting) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| named(&error))?,
    };
    // It was read before it was moved.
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
        // That cluster never served anything.
        conversion.end();
        return Ok(None);
    }
    if is_new {
        tracing::info!(
            "{} is of a Redis Cluster: its {} nodes become one of Holdfast, with the roles and slots that they had",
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

/// The path, or another one beside it if a file of an earlier conversion stands there.
fn free(path: &Path) -> PathBuf {
    let mut free = path.to_owned();
    let mut number = 1;
    while free.exists() {
        number += 1;
        free = beside(path, &number.to_string());
    }
    free
}

/// Moves the file if it is Redis's and can be read as such, so that ours can take its place.
fn move_away(path: &Path, to: &Path) -> io::Result<bool> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let mut begin = Vec::new();
    (&file).take(64).read_to_end(&mut begin)?;
    if !nodes_conf::is_one(&begin) {
        return Ok(false);
    }
    // Redis has it as long as it runs.
    let _lock = Flock::lock(file, FlockArg::LockExclusiveNonblock)
        .map_err(|_| io::Error::other("a Redis node uses it: stop that one first"))?;
    nodes_conf::parse(&fs::read_to_string(path)?).map_err(io::Error::other)?;
    if to.exists() {
        // Of a conversion that has not ended.
        fs::rename(to, free(to))?;
    }
    fs::rename(path, to)?;
    Ok(true)
}

impl Conversion {
    /// The node's name.
    pub fn me(&self) -> NodeId {
        self.conf.me
    }

    /// The node has not started: Redis finds its file where it was.
    pub fn undo(&self, path: &Path) {
        if self.is_new
            && let Err(error) = fs::rename(&self.converting, path)
        {
            tracing::warn!("{} could not be renamed: {error}", self.converting.display());
        }
    }

    /// Where the nodes are by `cluster-seeds`, or were by the file, without those that are `gone`. That order is the same for all
    /// of them, as the first one founds the cluster. Another node in one of these places has nothing to do with it.
    ///
    /// # Errors
    /// The text is for the operator.
    pub fn seeds(&self, config: &Config, gone: &BTreeSet<NodeId>) -> Result<Seeds, String> {
        let mut at = crate::seeds::seeds(config)?;
        if at.is_empty() {
            let own_ip = endpoint::own(config).ip;
            let address = |(id, node): (&NodeId, &Named)| Address {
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
        Ok(Seeds { at, known })
    }

    /// What this node was, and the number of its keys now.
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

    /// Nodes that can be found, but for those that are `gone`.
    fn expected<'a>(&'a self, gone: &'a BTreeSet<NodeId>) -> impl Iterator<Item = (&'a NodeId, &'a Named)> {
        let nodes = self.conf.nodes.iter();
        nodes.filter(|(id, node)| **id == self.me() || !(node.host.is_empty() || gone.contains(id)))
    }

    /// Who is missing. While this node is alone, it does without those that an operator has given up.
    fn missing(&self, cluster: &Cluster, view: &View) -> Missing<'_> {
        if view.state.nodes.len() > 1 {
            return Missing::Some;
        }
        let seeds = String::from_utf8_lossy(&cluster.engine.config.text(Param::ClusterSeeds)).into_owned();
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

    /// Redis's file is not needed any more, but for the way back.
    fn end(&self) {
        if let Err(error) = fs::rename(&self.converting, free(&self.kept)) {
            tracing::warn!("{} could not be renamed: {error}", self.converting.display());
        }
    }

    /// Tells now and then who is waited for.
    fn remind(&self, view: &View, missing: &Missing<'_>, now_ms: i64) {
        if now_ms - self.reminded_ms.load(Ordering::Relaxed) < REMIND_MS {
            return;
        }
        self.reminded_ms.store(now_ms, Ordering::Relaxed);
        let awaited = &view.state.former.awaited;
        let mut names = String::new();
        for id in awaited.iter().take(NAMED_AT_ONCE) {
            let comma = if names.is_empty() { "" } else { ", " };
            let _ = match self.conf.nodes.get(id) {
                Some(node) => write!(names, "{comma}{id} ({}:{})", node.host, node.port),
                None => write!(names, "{comma}{id}"),
            };
        }
        match missing {
            Missing::Founder(id, node) => tracing::warn!(
                "The nodes of the Redis Cluster find each other by {id} ({}:{}), and it is missing. Start it. If addresses have \
                 changed, set cluster-seeds on all nodes. If it is gone for good, CLUSTER FORGET it on every node.",
                node.host,
                node.port
            ),
            Missing::Seed(first) => tracing::warn!(
                "No other node of the Redis Cluster is here; {} are missing: {names}. They find each other by the first of \
                 cluster-seeds, {first}: have one run there, and start the others.",
                awaited.len()
            ),
            Missing::Some => tracing::warn!(
                "Slots are served when all nodes of the Redis Cluster are here, and {} are missing: {names}. Start them. If \
                 addresses have changed, CLUSTER MEET them, or set cluster-seeds on all nodes. If one is gone for good, CLUSTER \
                 FORGET it.",
                awaited.len()
            ),
        }
    }
}

/// Who is waited for.
enum Missing<'a> {
    /// The node by which the others find each other.
    Founder(NodeId, &'a Named),
    /// The same, by its address in `cluster-seeds`.
    Seed(String),
    /// Those that have not told what they were.
    Some,
}

impl Cluster {
    /// Whether this node waits to be what it was in a Redis Cluster.
    pub fn is_converting(&self) -> bool {
        self.conversion.lock().is_some()
    }

    /// How Redis finds its file again, if this node has not become what it was there.
    pub fn way_back(&self) -> Option<String> {
        let conversion = self.conversion.lock().clone()?;
        let file = conversion.converting.display();
        Some(format!(
            ". The node was one of a Redis Cluster, and can be so again: its cluster-config-file is kept as {file}"
        ))
    }

    /// The node is not to be what it was (CLUSTER RESET).
    pub fn stop_converting(&self, config: &Config) {
        if let Some(conversion) = self.conversion.lock().take() {
            conversion.end();
            if let Ok(seeds) = crate::seeds::seeds(config) {
                self.plane().seek(seeds.into());
            }
        }
    }
}

/// Once a second: tells the group what this node was, until roles and slots are as they were.
pub fn look(cluster: &Arc<Cluster>) {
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
        // What a node has must not be served before it is there.
    } else if is_told(cluster, &view) {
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
        let told = cluster.plane().propose(Entry::Former {
            node: view.me,
            former: conversion.former(slots::total(&cluster.engine.keyspace)),
            others: others.collect(),
        });
        let cluster = Arc::clone(cluster);
        tokio::spawn(async move {
            if let Err(error) = told.await {
                tracing::debug!("what this node was could not be told: {error}");
            }
            cluster.forming.store(false, Ordering::Release);
        });
    }
}

/// Whether the others know what this node was, and whether it has come with its data: it may have been started again since.
fn is_told(cluster: &Cluster, view: &View) -> bool {
    let told = view.state.former.told.get(&view.me);
    told.is_some_and(|told| (told.keys > 0) == (slots::total(&cluster.engine.keyspace) > 0))
}

fn converted(cluster: &Arc<Cluster>, view: &View, conversion: &Conversion) {
    let kept = conversion.kept.display();
    let was = conversion.former(0);
    let serves = view
        .my_shard()
        .is_some_and(|shard| view.state.has_slots(shard.id));
    if serves || was.slots.is_empty() {
        tracing::info!("The cluster is what it was with Redis, whose file is kept as {kept}");
        if let Some(primary) = was.primary.filter(|_| view.is_primary()) {
            tracing::warn!(
                "{primary} is gone or has come without keys: this node, which followed it, has its slots now"
            );
        }
        let cluster = Arc::clone(cluster);
        tokio::spawn(async move { claim::unclaimed(&cluster).await });
    } else {
        tracing::warn!(
            "The cluster had slots before this node said what it was with Redis: its keys stay here and are not served. If \
             another node has them, make this one its replica (FLUSHALL, then CLUSTER REPLICATE). Redis's file is kept as {kept}."
        );
    }
}
