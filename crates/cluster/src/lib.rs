//! This server as a node of a cluster (`cluster-enabled yes`).
//!
//! ```text
//! plane      what is asked of the control plane           group    the one there is: a Raft group
//! in_sync    which replicas have what clients were told
//! route      may a command run here, by its slots         check    the same for a session, with the data at hand
//! endpoint   which addresses clients are told             react    what follows from a new view
//! handover   a primary gives way
//! slots      the keys of a slot                           claim    slots of keys that were loaded
//! form       a cluster that forms itself                   convert  a Redis Cluster becomes one of this kind
//! wide       users, functions, settings of all nodes
//! migration  slots travel with their keys                 strays   keys of slots that are not wanted
//! trouble    why this node does not serve
//! ```
//!
//! Must not know: how nodes agree.

#![forbid(unsafe_code)]

pub mod claim;
pub mod convert;
pub mod form;
mod group;
pub mod handover;
pub mod in_sync;
pub mod migration;
pub mod react;
pub mod slots;
pub mod strays;

mod seeds;
mod start;
pub mod testing;
mod trouble;
pub mod wide;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use holdfast_config::{Config, Param};
use holdfast_consensus::state::View;
use holdfast_consensus::{NodeId, SlotSet};
use holdfast_engine::Engine;
use holdfast_engine::routing::SlotRouting;
use holdfast_engine::routing::plane::ControlPlane;
use holdfast_persistence::Persistence;
use holdfast_replication::Replication;
use parking_lot::Mutex;

use handover::HandOver;

pub use start::{attach, start};

/// The cluster as this node has it.
#[derive(Debug)]
pub struct Cluster {
    /// The data and the clients.
    pub engine: Arc<Engine>,
    /// The files.
    pub persistence: Arc<Persistence>,
    /// The links to the primary and to the replicas.
    pub replication: Arc<Replication>,
    /// The part of this state that commands are routed by.
    pub routing: Arc<SlotRouting>,
    settings: Weak<dyn ApplySetting>,
    /// Since when owners of slots count as dead, by the steady clock in ms.
    dead_owners: Mutex<BTreeMap<NodeId, i64>>,
    /// What the log was told last: why this node does not serve, or that it does.
    told: Mutex<Option<Option<String>>>,
    /// The view that [`react`] has seen last; held while it reacts.
    seen: Mutex<Option<Arc<View>>>,
    /// Keys of lost slots can be removed.
    has_strays: AtomicBool,
    /// Slots that this node has lost while they may have had keys.
    lost: Mutex<SlotSet>,
    /// How far the removal of their keys is.
    strays: Mutex<strays::Search>,
    /// Slots that travel with their keys.
    pub migrations: migration::Migrations,
    /// Nodes that have left while this one looked, until when that is remembered, by the steady clock in ms.
    departed: Mutex<BTreeMap<NodeId, i64>>,
    /// The replicas that replies wait for.
    pub in_sync: in_sync::watch::Watch,
    /// This primary's giving way to a replica.
    pub hand_over: Arc<HandOver>,
    /// The data are those of a cluster that this node, a replica there, has left: they are to go.
    to_empty: AtomicBool,
    /// The first layout, or what it is to be made of, is on its way.
    forming: AtomicBool,
    /// What this node was in a Redis Cluster, until it is so again.
    conversion: Mutex<Option<Arc<convert::Conversion>>>,
    /// Users, functions and settings of all nodes.
    pub wide: wide::Wide,
}

/// Applies the settings that the cluster has committed. The `server` crate implements it.
pub trait ApplySetting: Send + Sync {
    /// Sets one directive on this node, like CONFIG SET.
    ///
    /// # Errors
    /// Returns the text with which CONFIG SET would refuse the value.
    fn apply(self: Arc<Self>, name: &[u8], value: &[u8]) -> Result<(), String>;
}

impl Cluster {
    /// Returns the control plane.
    pub fn plane(&self) -> &dyn ControlPlane {
        self.routing.plane()
    }

    /// Returns the newest committed state that this node knows.
    pub fn view(&self) -> Arc<View> {
        self.routing.view()
    }

    /// A node with this control plane.
    fn new(
        replication: &Arc<Replication>,
        settings: Weak<dyn ApplySetting>,
        plane: Box<dyn ControlPlane>,
        hand_over: Arc<HandOver>,
    ) -> Self {
        Self {
            engine: Arc::clone(&replication.engine),
            persistence: Arc::clone(&replication.persistence),
            replication: Arc::clone(replication),
            routing: Arc::new(SlotRouting::new(plane)),
            settings,
            dead_owners: Mutex::default(),
            told: Mutex::default(),
            seen: Mutex::new(None),
            has_strays: AtomicBool::new(false),
            lost: Mutex::default(),
            strays: Mutex::default(),
            migrations: migration::Migrations::default(),
            departed: Mutex::default(),
            in_sync: in_sync::watch::Watch::default(),
            hand_over,
            to_empty: AtomicBool::new(false),
            forming: AtomicBool::new(false),
            conversion: Mutex::default(),
            wide: wide::Wide::default(),
        }
    }

    /// Whether data that are not this node's any more are about to go.
    pub fn is_emptying(&self) -> bool {
        self.to_empty.load(Ordering::Acquire)
    }

    /// Whether a node has left the cluster a short while ago.
    pub fn has_departed(&self, node: NodeId, now_ms: i64) -> bool {
        self.departed
            .lock()
            .get(&node)
            .is_some_and(|until| *until > now_ms)
    }

    /// Looks which owners of slots are dead. Usually another node takes their place at once; where nobody does for
    /// `cluster-node-timeout`, their slots are not covered.
    fn note_owners(&self, config: &Config, now_ms: i64) {
        let view = self.view();
        let mut dead = self.dead_owners.lock();
        let is_dead = |owner| owner != view.me && self.plane().peer(owner).failed;
        let shards = view.state.shards.values();
        *dead = shards
            .filter(|shard| is_dead(shard.primary) && view.state.has_slots(shard.id))
            .map(|shard| {
                let since = dead.get(&shard.primary).copied().unwrap_or(now_ms);
                (shard.primary, since)
            })
            .collect();
        let patience = config.int(Param::ClusterNodeTimeout);
        let deserted = dead.values().any(|since| now_ms - since >= patience);
        self.routing.set_deserted(deserted);
        self.tell_state(config, &view);
    }

    /// Tells the log whether this node serves, and why not, when that has changed. The state also changes with a lost majority, when
    /// no view comes.
    fn tell_state(&self, config: &Config, view: &View) {
        let trouble = self.trouble(config, view);
        let mut told = self.told.lock();
        if told.as_ref() != Some(&trouble) {
            match &trouble {
                None => tracing::warn!("Cluster state changed: ok"),
                Some(why) => tracing::warn!("Cluster state changed: fail: {why}"),
            }
            *told = Some(trouble);
        }
    }
}
