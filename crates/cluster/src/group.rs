//! The cluster control plane, implemented by the Raft group of `holdfast_cluster_consensus`. Must not know: clients,
//! commands, data.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use holdfast_base_net::{bind, tls};
use holdfast_cluster_consensus::engine::{
    self, ConsensusEvent, ConsensusLimits, DataPlaneReport, Founding, ProposeError,
};
use holdfast_cluster_consensus::runtime::{
    self, AnonymousTls, BusCalls, BusLinks, ClusterHandle, Published, RuntimeOptions, RuntimeStartError,
    Security,
};
use holdfast_cluster_consensus::storage::{RecordCipher, StoreError};
use holdfast_cluster_state::state::{
    Applied, ClusterEntry, Endpoint, FailoverProfile, NodeGroup, View, ViewCell,
};
use holdfast_cluster_state::{BusAddress, Feature, NEWEST_FEATURE_LEVEL, NodeGroupId, NodeId, Seeds};
use holdfast_engine::Engine;
use holdfast_engine::routing::ControlPlane;
use holdfast_engine::routing::{endpoint, failover_time};
use holdfast_engine::wait::WaitReason;
use holdfast_persistence_files::encryption::EncryptedFs;
use parking_lot::Mutex;
use rand::RngExt;
use rustls::{ClientConfig, ServerConfig};

use super::convert::Conversion;
use crate::plane::{BusLink, ClusterControl, GroupStatus, PeerStatus, Pending, PlaneError};
use crate::seeds::seeds;

/// Number of Raft log entries between compactions.
const SNAPSHOT_INTERVAL_ENTRIES: u64 = 10_000;
/// The reason that a node gives for `cluster_state:fail` while its disk keeps it from applying committed entries.
const STALE_VIEW: &str = "this node cannot write its cluster-config-file, so it does not know the current slot owners. Check its disk";
/// Maximum time for which CLUSTER RESET waits for the disk.
const RESET_TIMEOUT: Duration = Duration::from_secs(15);
const RESET_NOT_SAVED: &str = "this node has left its cluster, but has not written that to its cluster-config-file yet. \
    A restart would undo it. Check its disk";

/// The Raft-based control plane.
#[derive(Debug)]
pub struct RaftControlPlane {
    handle: Arc<ClusterHandle>,
    feature_level: u32,
    started: Instant,
    /// The nodes that the leader considers dead, and when this node learned of that.
    failed_since: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    is_flush_pending: AtomicBool,
}

impl RaftControlPlane {
    /// Starts Raft on this node. `on_event` receives the consensus events and must not block. `conversion` is the
    /// node's former Redis Cluster configuration, if any.
    ///
    /// # Errors
    /// Returns a message for the operator.
    pub fn start(
        engine: &Arc<Engine>,
        path: &Path,
        encryption: &Arc<EncryptedFs>,
        conversion: Option<&Conversion>,
        security: Security,
        on_event: impl Fn(&ConsensusEvent) + Send + 'static,
    ) -> Result<Self, String> {
        let config = &engine.config;
        let mut rng = rand::rng();
        let endpoint = endpoint::own(config);
        let name = endpoint.chosen_name.clone();
        let seeds = match conversion {
            Some(conversion) => conversion.seeds(config, &BTreeSet::new())?,
            None => Seeds {
                at: seeds(config)?,
                known: None,
                rejoins_on_restart: config.cluster_rejoin_on_restart() || config.cluster_drain_on_sigterm(),
            },
        };
        let bus_port = config
            .cluster_bus_port()
            .ok_or("there is no port for the cluster bus: set cluster-port")?;
        let feature_level = match config.cluster_feature_level() {
            0 => NEWEST_FEATURE_LEVEL,
            // A release must never claim this level, because a later version gives it a meaning.
            level if cfg!(debug_assertions) && level == Feature::Artificial.level() => level,
            level => level.min(NEWEST_FEATURE_LEVEL),
        };
        let failed_since = Arc::<Mutex<BTreeMap<NodeId, Instant>>>::default();
        let failures = Arc::clone(&failed_since);
        let on_event = move |event: &ConsensusEvent| {
            if let ConsensusEvent::Down(nodes) = event {
                let mut failures = failures.lock();
                let since = |node: &NodeId| (*node, failures.get(node).copied().unwrap_or_else(Instant::now));
                *failures = nodes.iter().map(since).collect();
            } else if let ConsensusEvent::MissedDownList = event {
                failures
                    .lock()
                    .values_mut()
                    .for_each(|since| *since = Instant::now());
            }
            on_event(event);
        };
        let options = RuntimeOptions {
            engine: engine::ConsensusConfig {
                endpoint,
                failover_ms: failover_time(config).as_millis() as u64,
                seeds,
                random: rng.random(),
                snapshot_every: SNAPSHOT_INTERVAL_ENTRIES,
                feature_level,
            },
            founding: Founding {
                node: conversion.map_or_else(|| NodeId::from_bytes(rng.random()), Conversion::me),
                node_group: NodeGroupId::from_bytes(rng.random()),
                created_ms: engine.clock.started_ms() as u64,
            },
            path: path.to_owned(),
            cipher: Some(Arc::new(CurrentKeys(Arc::clone(encryption)))),
            listen: bind::bind_bus(config, bus_port).map_err(|error| error.to_string())?,
            security,
            observer: Box::new(on_event),
            published: published(engine),
            changed: Arc::clone(engine.waits.notifier(WaitReason::Cluster)),
            publishers: Arc::clone(engine.waits.notifier(WaitReason::Bus)),
        };
        let handle = runtime::start(options).map_err(|error| start_error(&error, path))?;
        let id = handle.view().get().me;
        match name.is_empty() {
            true => tracing::info!("Cluster bus on port {bus_port}, I'm {id}"),
            false => tracing::info!("Cluster bus on port {bus_port}, I'm {name}, with the ID {id}"),
        }
        Ok(Self {
            handle: Arc::new(handle),
            feature_level,
            started: Instant::now(),
            failed_since,
            is_flush_pending: AtomicBool::new(false),
        })
    }

    /// Returns the handles for requests and for links to and from other nodes.
    pub fn bus(&self) -> (BusCalls, BusLinks) {
        (self.handle.calls().clone(), self.handle.links().clone())
    }
}

/// Returns a callback that delivers messages published on other nodes to local subscribers.
fn published(engine: &Arc<Engine>) -> Published {
    // Use a weak reference to avoid a cycle, because the server owns the Raft group that stores this callback.
    let engine = Arc::downgrade(engine);
    Arc::new(move |channel, message, sharded| {
        let Some(engine) = engine.upgrade() else { return };
        match sharded {
            true => engine.pubsub.spublish(channel, message),
            false => engine.pubsub.publish(channel, message),
        };
    })
}

fn plane_error(error: ProposeError, handle: &ClusterHandle) -> PlaneError {
    match error {
        ProposeError::Rejected(why) => PlaneError::rejected(why, &handle.view().get().state),
        ProposeError::Busy => PlaneError::Unavailable(error.to_string()),
        ProposeError::OnlyCopies => PlaneError::Failed(error.to_string()),
        ProposeError::Unknown => PlaneError::Unknown(error.to_string()),
    }
}

fn start_error(error: &RuntimeStartError, path: &Path) -> String {
    let path = path.display();
    match error {
        RuntimeStartError::Store(StoreError::InUse) => format!(
            "Sorry, the cluster configuration file {path} is already used by a different cluster node. Please make sure \
             that different nodes use different cluster configuration files."
        ),
        RuntimeStartError::Store(StoreError::Foreign) => format!(
            "The cluster configuration file {path}: neither Holdfast nor a node of a Redis Cluster has written it, or it is \
             damaged. Each node needs a file of its own."
        ),
        RuntimeStartError::Store(StoreError::Damaged(_)) | RuntimeStartError::Malformed(_) => format!(
            "The cluster configuration file {path}: {error}. Restore a copy that was taken while the node \
             was stopped. Without one, move the file away: this node then starts as a new one \
             (docs/guide/cluster.md, \"Setting one up\")."
        ),
        RuntimeStartError::Store(StoreError::Database(_)) => {
            format!("The cluster configuration file {path}: {error}")
        }
        RuntimeStartError::Io(_) => error.to_string(),
    }
}

/// Returns the time of the last contact with the leader in Unix ms, or `None` if there is no leader.
fn contact_ms(handle: &ClusterHandle) -> Option<i64> {
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .ok()?;
    let now = i64::try_from(now.as_millis()).ok()?;
    let silent = i64::try_from(handle.silent_ms()).ok()?;
    handle.status().in_contact.then_some(now - silent)
}

/// Returns the TLS settings of the cluster bus. The caller must add the access rules.
pub(crate) fn security(engine: &Arc<Engine>) -> Result<Security, String> {
    if engine.config.tls_cluster() {
        return Ok(Security::new(Arc::new(CurrentCertificates(Arc::downgrade(
            engine,
        )))));
    }
    let anonymous = AnonymousTls::new().map_err(|error| format!("The cluster bus: {error}"))?;
    let engine = Arc::downgrade(engine);
    Ok(Security::new(Arc::new(OfferedCertificates { anonymous, engine })))
}

/// Encrypts the Raft log with the keys of the server's other files.
struct CurrentKeys(Arc<EncryptedFs>);

impl RecordCipher for CurrentKeys {
    fn key_id(&self) -> Option<String> {
        self.0.keys().map(|keys| keys.first_id().to_owned())
    }

    fn encrypt(&self, record: Vec<u8>) -> io::Result<Vec<u8>> {
        self.0.encrypt_record(record)
    }

    fn decrypt(&self, stored: &[u8]) -> io::Result<(Vec<u8>, Option<String>)> {
        self.0.decrypt_record(stored)
    }
}

/// Provides the server's current TLS certificates to the cluster bus.
struct CurrentCertificates(Weak<Engine>);

impl runtime::BusTls for CurrentCertificates {
    fn configs(&self) -> io::Result<(Arc<ServerConfig>, Arc<ClientConfig>)> {
        let configs = self.0.upgrade().and_then(|engine| engine.tls.current().bus);
        configs.ok_or_else(|| io::Error::other("TLS is not configured"))
    }

    fn explain(&self, error: &io::Error) -> String {
        tls::explain(error)
    }
}

/// The TLS of a bus without `tls-cluster`. It verifies no peer, but presents the server's certificates if there are any,
/// so that the nodes can turn `tls-cluster` on one at a time (ADR 0091).
struct OfferedCertificates {
    anonymous: AnonymousTls,
    engine: Weak<Engine>,
}

impl runtime::BusTls for OfferedCertificates {
    fn configs(&self) -> io::Result<(Arc<ServerConfig>, Arc<ClientConfig>)> {
        let (mut server, mut client) = self.anonymous.configs()?;
        let own = self.engine.upgrade().map(|engine| engine.tls.current());
        if let Some((own_server, own_client)) = own.and_then(|own| own.server.zip(own.client)) {
            Arc::make_mut(&mut server).cert_resolver = Arc::clone(&own_server.cert_resolver);
            Arc::make_mut(&mut client).client_auth_cert_resolver =
                Arc::clone(&own_client.client_auth_cert_resolver);
        }
        Ok((server, client))
    }

    fn explain(&self, error: &io::Error) -> String {
        let error = self.anonymous.explain(error);
        format!(
            "{error}. If it has tls-cluster, this node needs tls-port, tls-ca-cert-file and a certificate that \
             the peer trusts"
        )
    }
}

impl RaftControlPlane {
    /// Returns `true` if this node suspects that the voter `node` is down ([`PeerStatus::suspected`]). This applies
    /// only while this node has no contact with a leader. It then contacts all voters directly, and suspects those that
    /// do not reply.
    fn suspects(&self, view: &View, node: NodeId, last_contact_ms: i64) -> bool {
        let is_voter = view.state.nodes.get(&node).is_some_and(|node| node.voter);
        if !is_voter || node == view.me || self.handle.status().in_contact {
            return false;
        }
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let now = now.map_or(0, |now| i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
        let failover_ms = self.handle.status().failover_ms as i64;
        let has_waited = self.started.elapsed().as_millis() as i64 > failover_ms;
        has_waited && now - last_contact_ms > failover_ms
    }
}

impl ControlPlane for RaftControlPlane {
    fn view(&self) -> &Arc<ViewCell> {
        self.handle.view()
    }

    fn is_lease_valid(&self) -> bool {
        let may_have_keys = || {
            let view = self.view().get();
            view.my_node_group()
                .is_some_and(|group| view.state.may_have_keys(group.id))
        };
        self.handle.is_lease_valid() && !(self.is_flush_pending() && may_have_keys())
    }

    fn has_slot_lease(&self) -> bool {
        self.handle.has_slot_lease()
    }

    fn silent_ms(&self) -> u64 {
        self.handle.silent_ms()
    }

    fn is_behind(&self) -> bool {
        self.handle.is_behind()
    }

    fn failover_ms(&self) -> u64 {
        self.handle.status().failover_ms
    }
}

impl ClusterControl for RaftControlPlane {
    fn propose(&self, entry: ClusterEntry) -> Pending<Applied> {
        let handle = Arc::clone(&self.handle);
        Box::pin(async move {
            handle
                .propose(entry)
                .await
                .map_err(|error| plane_error(error, &handle))
        })
    }

    fn recover(&self) -> Pending<Applied> {
        let handle = Arc::clone(&self.handle);
        Box::pin(async move {
            handle
                .recover()
                .await
                .map_err(|error| plane_error(error, &handle))
        })
    }

    fn meet(&self, ip: IpAddr, port: u16, bus_port: u16) -> Pending<()> {
        let handle = Arc::clone(&self.handle);
        let port = match bus_port {
            0 => port.saturating_add(holdfast_engine::routing::BUS_PORT_OFFSET),
            port => port,
        };
        Box::pin(async move {
            let host = ip.to_string();
            let met = handle.meet(BusAddress { host, port }).await;
            met.map_err(|error| PlaneError::Failed(format!("CLUSTER MEET failed: {error}")))
        })
    }

    fn seek(&self, seeds: Seeds) {
        self.handle.seek(seeds);
    }

    fn reset(&self, hard: bool) -> Pending<()> {
        let handle = Arc::clone(&self.handle);
        Box::pin(async move {
            let (node, node_group) = {
                let mut rng = rand::rng();
                let node = hard.then(|| NodeId::from_bytes(rng.random()));
                (node, NodeGroupId::from_bytes(rng.random()))
            };
            if let Some(reason) = handle.status().halted {
                return Err(PlaneError::Failed(format!(
                    "this node takes no part in the cluster: {reason}"
                )));
            }
            let saved = tokio::time::timeout(RESET_TIMEOUT, handle.reset(node, node_group));
            saved
                .await
                .map_err(|_| PlaneError::Failed(RESET_NOT_SAVED.into()))
        })
    }

    fn peer(&self, node: NodeId) -> PeerStatus {
        let peer = self.handle.peer(node);
        // Followers learn the status of other nodes from the leader.
        let leader_report_ms = || contact_ms(&self.handle).filter(|_| !peer.down).unwrap_or(0);
        let view = self.handle.view().get();
        let node_group = view
            .state
            .node_group_of(node)
            .filter(|node_group| node_group.primary != node);
        let lacks_data = |node_group: &NodeGroup| {
            !peer
                .readable
                .unwrap_or_else(|| node_group.in_sync.contains(&node))
        };
        let failed_since = self.failed_since.lock().get(&node).copied().filter(|_| peer.down);
        PeerStatus {
            last_contact_ms: leader_report_ms().max(peer.last_contact_ms as i64),
            failed: peer.down,
            failed_for_ms: failed_since.map_or(0, |since| since.elapsed().as_millis() as u64),
            suspected: self.suspects(&view, node, peer.last_contact_ms as i64),
            lacks_data: node_group.is_some_and(lacks_data),
            // Report a live peer as linked even if this node has no connection to it. Most nodes connect only to the
            // leader, and learn from the leader which peers are alive.
            linked: peer.outbound_ms.is_some()
                || peer.inbound_ms.is_some()
                || (!peer.down && self.handle.status().in_contact),
            offset: peer.offset,
        }
    }

    fn failed_nodes(&self) -> Vec<NodeId> {
        self.handle.down_nodes()
    }

    fn links(&self) -> Vec<BusLink> {
        let view = self.handle.view().get();
        let mut links = Vec::new();
        for node in view.state.nodes.keys().filter(|node| **node != view.me) {
            let peer = self.handle.peer(*node);
            let mut link = |since: Option<u64>, inbound: bool| {
                if let Some(created) = since {
                    links.push(BusLink {
                        node: *node,
                        inbound,
                        created_ms: created as i64,
                        queued_bytes: if inbound { 0 } else { peer.queued_bytes },
                    });
                }
            };
            link(peer.outbound_ms, false);
            link(peer.inbound_ms, true);
        }
        links
    }

    fn has_unsaved_settings(&self) -> bool {
        self.handle.has_unsaved_settings()
    }

    fn group(&self) -> GroupStatus {
        let status = self.handle.status();
        let [sent, received, dropped, _] = self.handle.traffic();
        GroupStatus {
            role: status.role,
            leader: status.leader,
            term: status.term,
            committed: status.commit_index,
            last: (status.last_term, status.last_index),
            is_log_failing: self.handle.is_log_failing(),
            is_joint: status.is_joint,
            feature_level: self.feature_level,
            is_confirmed: status.is_confirmed,
            was_removed: status.was_removed,
            must_join: status.must_join,
            is_first_seed: status.is_first_seed,
            fault: match status.halted {
                Some(why) => Some(why.to_string()),
                None => status.is_stale.then(|| STALE_VIEW.to_owned()),
            },
            complete_as_of_ms: status.complete_as_of_ms,
            queued_bytes: self.handle.queued_bytes(),
            dropped,
            sent,
            received,
        }
    }

    fn report(&self, report: DataPlaneReport, profile: FailoverProfile) {
        self.handle.set_profile(profile);
        self.handle.report(report);
    }

    fn set_flush_pending(&self, is_pending: bool) {
        self.is_flush_pending.store(is_pending, Ordering::Release);
    }

    fn is_flush_pending(&self) -> bool {
        self.is_flush_pending.load(Ordering::Acquire)
    }

    fn set_stalled(&self, is_stalled: bool) {
        self.handle.set_stalled(is_stalled);
    }

    fn manual_failover(&self, epoch: u64, offset: u64, is_indexing: bool) {
        self.handle.manual_failover(epoch, offset, is_indexing);
    }

    fn set_limits(&self, memory_bytes: u64, max_failover_ms: u64) {
        self.handle.set_limits(ConsensusLimits {
            memory_bytes,
            max_failover_ms,
        });
    }

    fn publish(&self, channel: &[u8], message: &[u8], sharded: bool) {
        self.handle.publish(channel, message, sharded);
    }

    fn is_congested(&self) -> bool {
        self.handle.is_congested()
    }

    fn offer(&self, to: NodeId) {
        self.handle.offer(to);
    }

    fn step_down(&self) {
        self.handle.step_down();
    }

    fn set_endpoint(&self, endpoint: Endpoint) {
        self.handle.set_endpoint(endpoint);
    }

    fn stop(&self) {
        self.handle.stop();
    }
}
