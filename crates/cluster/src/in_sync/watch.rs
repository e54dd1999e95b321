//! Tracks the replicas that must acknowledge a write before the primary replies to the client (`replication-acks`). The
//! engine's reply gate delays each reply until this module reports that all these replicas have the write. This module
//! also proposes changes to the in-sync set.
//!
//! ```text
//! REPLCONF ACK -> acknowledged -> gate: replies are sent       new view -> refresh: updates the members
//! 20 times a second: look -> rule: which replicas keep up -> a committed entry
//! ```
//!
//! Must not know: how data is sent to replicas, which replies are waiting.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::{ClusterEntry, NodeGroup, View};
use holdfast_config::ReplicationAcks;
use holdfast_engine::WaitingWrites;
use holdfast_engine::acks::{Acked, InSync};
use holdfast_engine::client::flag;
use holdfast_engine::gate::GateSource;
use holdfast_engine::wait::WaitReason;
use holdfast_replication::primary::AttachedReplica;
use parking_lot::Mutex;

use super::link_delay::LinkDelay;
use super::messages::{HeldMessages, OutgoingMessage};
use super::newcomers::Newcomers;
use super::rule::{Due, InSyncLimits, Replica, Rule};
use super::{connected, declines_promotion, required_replicas};
use crate::stall::AofProgress;
use crate::{Cluster, history};

/// Writes count as blocked once they have waited this long for the removal of a replica, in ms.
const BLOCKED_AFTER_MS: u64 = 2000;
/// Explains blocked writes in the log and in INFO.
const BLOCKED_REASON: &str = "a replica does not acknowledge and its removal from the in-sync set is not committed. Most \
    voters are unreachable or their disks hang. Repair them or set replication-acks to none";
/// Explains in INFO why the first writes of a shard wait.
const NEW_SHARD_REASON: &str = "the first replica of this shard is not in sync yet";

/// Tracks the replicas that must acknowledge a write before the client gets its reply.
#[derive(Debug, Default)]
pub struct Watch(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The node group's epoch while this node is the primary, and 0 otherwise.
    epoch: u64,
    /// The replicas that must acknowledge each write: the in-sync set, plus those about to join it.
    awaited: Vec<Awaited>,
    rule: Rule,
    newcomers: Newcomers,
    aof_progress: AofProgress,
    link_delay: LinkDelay,
    /// True while a proposal is in flight.
    is_proposing: bool,
    /// The time since which writes have been waiting for the removal of a replica, from `monotonic_ms`.
    removing_since_ms: Option<u64>,
    /// True once that wait has lasted for [`BLOCKED_AFTER_MS`].
    is_blocked: bool,
    /// The time since which this node has lacked its lease or the required replicas, from `monotonic_ms`.
    outage_since_ms: Option<u64>,
    /// True once that has lasted for `cluster-node-timeout`.
    is_long_outage: bool,
    /// True if `replication-acks` is `in-sync`.
    holds_replies: bool,
    /// The value of `min-in-sync-replicas` that applies.
    least: usize,
    /// True if that directive is `auto`. All clients then wait for a missing replica, until the outage is long.
    is_auto: bool,
    /// True if this node has no replica, and owns and imports no slot.
    is_spare: bool,
    /// True if client replies are currently delayed until replicas acknowledge.
    is_on: bool,
    messages: HeldMessages,
}

impl Watch {
    /// Queues a Pub/Sub message for the other nodes. Like a client reply, it is sent only after the replicas have
    /// received all earlier writes.
    pub fn send_message(&self, cluster: &Cluster, message: OutgoingMessage) {
        let mut inner = self.0.lock();
        inner
            .messages
            .push(cluster.engine.log.last_change_offset(), message);
        inner.release_messages(cluster);
    }

    /// Returns `true` if the message queue is large enough that publishers should be throttled.
    pub fn is_congested(&self) -> bool {
        self.0.lock().messages.is_congested()
    }

    /// Returns `true` if this primary has lost its link to a member, or keeps it only for `min-in-sync-replicas`.
    pub(super) fn is_missing(&self, node: NodeId) -> bool {
        let inner = self.0.lock();
        let is_disconnected = |awaited: &Awaited| awaited.node == node && awaited.replica.is_none();
        inner.rule.overdue().contains(&node) || inner.awaited.iter().any(is_disconnected)
    }

    /// Returns the number of replicas that are always slow.
    pub fn slow(&self) -> usize {
        self.0.lock().rule.slow().count()
    }

    /// Returns the reason why writes get no replies, if they wait for a new replica or for one that cannot be removed.
    pub fn blocked_reason(&self) -> Option<&'static str> {
        let inner = self.0.lock();
        let is_new = inner.holds_replies && inner.newcomers.are_awaited();
        (inner.is_blocked.then_some(BLOCKED_REASON)).or(is_new.then_some(NEW_SHARD_REASON))
    }

    /// Returns `true` if `node` was assigned to this primary while it was empty, and is not in sync yet.
    pub fn is_newcomer(&self, node: NodeId) -> bool {
        self.0.lock().newcomers.contains(node)
    }

    /// Returns the offset that a replica has acknowledged. Returns `Some` only for replicas that are in the in-sync set
    /// or are joining it.
    pub fn acknowledged_by(&self, node: NodeId) -> Option<u64> {
        let inner = self.0.lock();
        Some(
            inner
                .awaited
                .iter()
                .find(|awaited| awaited.node == node)?
                .received,
        )
    }
}

/// A replica that must acknowledge a write before the client gets its reply.
#[derive(Debug)]
struct Awaited {
    node: NodeId,
    /// The replica's connection. If the replica disconnects, `received` and `synced` keep their last values.
    replica: Option<Arc<AttachedReplica>>,
    received: u64,
    applied: u64,
    synced: u64,
    is_member: bool,
}

impl Awaited {
    fn note_acks(&mut self) {
        if let Some(replica) = &self.replica {
            (self.received, self.synced) = (replica.acked(), replica.synced());
            self.applied = replica.applied();
        }
    }
}

/// Reloads the in-sync set from the cluster state. Does nothing unless this node is acting as a primary.
pub fn refresh(cluster: &Cluster) {
    let mut inner = cluster.in_sync.0.lock();
    // Read the view while holding the lock, so that an older view never replaces a newer one.
    inner.follow(cluster, &cluster.view());
    inner.publish(cluster);
}

/// Records the replicas that `view` assigns to this primary, if it is empty. The caller must hold no locks.
pub fn note_newcomers(cluster: &Cluster, before: &View, view: &View) {
    let Some(node_group) = view.my_node_group().filter(|_| view.is_primary()) else {
        return;
    };
    let is_new = |node: &NodeId| {
        let old = before.state.nodes.get(node);
        old.is_none_or(|old| old.node_group != node_group.id)
    };
    let nodes: Vec<NodeId> = node_group.replicas.iter().copied().filter(is_new).collect();
    if nodes.is_empty() || cluster.engine.is_loading() || !cluster.engine.keyspace.is_empty() {
        return;
    }
    let mut inner = cluster.in_sync.0.lock();
    // Follow the view first, because a new epoch resets the state.
    inner.follow(cluster, &cluster.view());
    inner.newcomers.add(cluster, nodes);
    inner.follow(cluster, &cluster.view());
    inner.publish(cluster);
}

/// Stops tracking replicas, because this node is about to become a replica itself. Client replies that are still
/// waiting for acknowledgements are never sent. The caller must hold every stripe lock.
pub fn end(cluster: &Cluster) {
    let mut inner = cluster.in_sync.0.lock();
    if inner.is_on {
        // Disconnect each client that has messages or replies in its mailbox. Delivering them could reveal writes that
        // were never replicated. After a planned failover, there are no such writes.
        let (gate, log) = (&cluster.engine.gate, &cluster.engine.log);
        let log_end = gate.depends_on(log.last_change_offset());
        for client in cluster
            .engine
            .clients
            .all()
            .iter()
            .filter(|client| client.has_mail() && gate.open_for(client, gate.era()).wrote < log_end)
        {
            client.set_flag(flag::MAILBOX_INVALID, true);
            client.kill();
        }
    }
    inner.end_era(cluster);
    cluster
        .engine
        .acks
        .set_in_sync(&cluster.engine, InSync::default());
    cluster.engine.set_too_few_in_sync(false, WaitingWrites::None);
}

/// Handles an acknowledgement from a replica.
pub fn acknowledged(cluster: &Cluster, replica: &Arc<AttachedReplica>) {
    let mut inner = cluster.in_sync.0.lock();
    let is_same_connection =
        |awaited: &&mut Awaited| awaited.replica.as_ref().is_some_and(|r| Arc::ptr_eq(r, replica));
    match inner.awaited.iter_mut().find(is_same_connection) {
        Some(awaited) => awaited.note_acks(),
        // The acknowledgement came from an unknown connection. An in-sync replica may have reconnected, so look up the
        // replicas' connections again.
        None => {
            let view = cluster.view();
            inner.follow(cluster, &view);
            count_for_wait(cluster, &inner, &view, replica);
        }
    }
    inner.publish(cluster);
}

/// Lets WAIT count a replica that is outside the in-sync set only because it declines promotion.
fn count_for_wait(cluster: &Cluster, inner: &Inner, view: &View, replica: &AttachedReplica) {
    let is_counted = |node| {
        view.my_node_group()
            .is_some_and(|group| group.replicas.contains(&node))
            && declines_promotion(view, node)
            && !inner.awaited.iter().any(|awaited| awaited.node == node)
    };
    if replica.node.is_some_and(is_counted) {
        let acked = Acked {
            received: replica.acked(),
            synced: replica.synced(),
        };
        cluster
            .engine
            .acks
            .acknowledged(&cluster.engine, replica.client.id, acked);
    }
}

/// Evaluates the replicas and proposes a change to the in-sync set if needed. Must be called 20 times a second while
/// a replica lacks a write.
pub fn reconcile(cluster: &Arc<Cluster>) {
    let mut inner = cluster.in_sync.0.lock();
    let view = cluster.view();
    inner.follow(cluster, &view);
    let Some(node_group) = view
        .my_node_group()
        .filter(|node_group| inner.epoch == node_group.epoch)
    else {
        return;
    };
    let due = inner.evaluate_replicas(cluster, &view, node_group);
    // The order of the next steps matters. First make client replies wait for the replicas that are joining the in-sync
    // set. Then read the log's end offset, which those replicas must reach before they join. In the opposite order, a
    // replica could join without a write that was acknowledged between the two steps.
    inner.follow(cluster, &view);
    inner.publish(cluster);
    inner
        .rule
        .note_answered(cluster.engine.log.end_offset_with_barrier());
    inner.note_removals(cluster, &due.remove);
    inner.disconnect_waiting(cluster);
    // Propose no changes during shutdown. The replicas disconnect then, but they must stay in the in-sync set so that
    // one of them can take over. A manual failover adds its replica, which must not be removed again. The leader would ignore
    // an unconfirmed primary.
    if inner.is_proposing
        || cluster.routing.is_unconfirmed(&view)
        || cluster.engine.shutdown.is_cancelled()
        || cluster.engine.write_stops.is_log_closed()
    {
        return;
    }
    let (entry, removed) = match history::unrecorded(cluster, node_group) {
        Some(entry) => (entry, Vec::new()),
        None if due.is_empty() => return,
        None => {
            let Due { add, remove } = due;
            tracing::info!(
                "Replicas in sync: adding {:?}, removing {:?}",
                names(&view, &add),
                names(&view, &remove)
            );
            let (fence, removed) = (node_group.fence(), remove.clone());
            (ClusterEntry::InSync { fence, add, remove }, removed)
        }
    };
    inner.is_proposing = true;
    drop(inner);
    propose(cluster, node_group.epoch, entry, removed);
}

/// Proposes an entry for the node group's `epoch`. `removed` lists the replicas that it removes from the in-sync set.
fn propose(cluster: &Arc<Cluster>, epoch: u64, entry: ClusterEntry, removed: Vec<NodeId>) {
    let pending = cluster.plane().propose(entry);
    let cluster = Arc::clone(cluster);
    holdfast_base_threads::control::spawn(async move {
        let agreed = pending.await;
        let mut inner = cluster.in_sync.0.lock();
        inner.is_proposing = false;
        match agreed {
            Ok(_) if inner.epoch == epoch => inner.rule.removed(&removed),
            Ok(_) => {}
            Err(error) => tracing::info!("Replicas in sync: the change was not committed: {error}"),
        }
        inner.follow(&cluster, &cluster.view());
        inner.publish(&cluster);
    });
}

fn names(view: &View, nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(|node| view.state.name_of(*node)).collect()
}

impl Inner {
    /// Updates the in-sync set from the view.
    fn follow(&mut self, cluster: &Cluster, view: &View) {
        let node_group = view.my_node_group().filter(|_| view.is_primary());
        let Some(node_group) =
            node_group.filter(|_| !cluster.engine.role.is_replica() && !cluster.engine.is_loading())
        else {
            return; // `end` is called when the role changes
        };
        if self.epoch != node_group.epoch {
            if self.epoch != 0 {
                // The epoch has changed since the last update, so another node was primary for a while. Drop the state
                // of the old epoch.
                self.end_era(cluster);
            }
            self.epoch = node_group.epoch;
        }
        let config = &cluster.engine.config;
        self.holds_replies = config.replication_acks() == ReplicationAcks::InSync;
        if !self.holds_replies {
            cluster.has_skipped_acks.store(true, Ordering::Release);
        }
        cluster
            .engine
            .gate
            .set_strict_reads(self.holds_replies && !node_group.replicas.is_empty());
        self.least = required_replicas(config, view);
        self.is_auto = config.min_in_sync_replicas().is_none();
        self.is_spare = node_group.replicas.is_empty() && !view.groups_with_keys().contains(&node_group.id);
        self.newcomers.update(cluster, view, node_group);
        let candidates = self
            .rule
            .candidates()
            .filter(|node| !node_group.in_sync.contains(node));
        let members = node_group.in_sync.iter().map(|node| (*node, true));
        let wanted: Vec<_> = members.chain(candidates.map(|node| (node, false))).collect();
        let mut connected = connected(cluster, &node_group.replicas);
        let mut before = std::mem::take(&mut self.awaited);
        let awaited = wanted.into_iter().map(|(node, is_member)| {
            let known = before.iter().position(|awaited| awaited.node == node);
            let known = known.map(|at| before.swap_remove(at));
            let replica = connected.iter().position(|(id, _)| *id == node);
            let mut awaited = Awaited {
                node,
                replica: replica.map(|at| connected.swap_remove(at).1),
                received: known.as_ref().map_or(0, |known| known.received),
                applied: known.as_ref().map_or(0, |known| known.applied),
                synced: known.as_ref().map_or(0, |known| known.synced),
                is_member,
            };
            awaited.note_acks();
            if let Some(replica) = &awaited.replica {
                cluster.engine.acks.forget(replica.client.id); // WAIT must not count the replica twice
            }
            awaited
        });
        self.awaited = awaited.collect();
    }

    fn evaluate_replicas(&mut self, cluster: &Cluster, view: &View, node_group: &NodeGroup) -> Due {
        let connected = connected(cluster, &node_group.replicas);
        let replicas = node_group.replicas.iter().map(|node| {
            let connection = connected.iter().find(|(id, _)| id == node);
            let known = self.awaited.iter().find(|awaited| awaited.node == *node);
            Replica {
                node: *node,
                acked: match (connection, known) {
                    (Some((_, replica)), _) => replica.acked(),
                    (None, Some(known)) => known.received,
                    (None, None) => 0,
                },
                is_connected: connection.is_some(),
                is_member: node_group.in_sync.contains(node),
                declines_promotion: declines_promotion(view, *node),
            }
        });
        let replicas: Vec<Replica> = replicas.collect();
        let max_lag_ms = cluster.engine.config.replica_lag_max_ms();
        let limits = InSyncLimits {
            max_lag_ms,
            least: self.least,
        };
        let (clock_ms, end) = (
            holdfast_cluster_state::monotonic_ms(),
            cluster.engine.log.last_change_offset(),
        );
        let lagging = self.awaited.iter().filter(|awaited| awaited.received < end);
        let links = lagging.filter_map(|awaited| awaited.replica.as_deref());
        // Time in which this node does not serve a link is not counted as lag. With `replication-acks none`, it is
        // counted, because the primary keeps answering writes that no replica has.
        if self.link_delay.is_any_delayed(links, clock_ms, max_lag_ms) && self.holds_replies {
            self.rule.skip_to(clock_ms);
        }
        let mut due = self.rule.step(clock_ms, end, limits, &replicas);
        // A worker that waits for a hung disk sends nothing to its replicas, so they only seem late. Removing them would
        // release no reply, and would leave no replica that can take over.
        if self
            .aof_progress
            .is_stuck_for(&cluster.engine, Duration::from_millis(max_lag_ms / 2))
        {
            due.remove.clear();
        }
        // When the whole cluster stops, the replicas ask to leave. A primary that stops too keeps them if none would
        // remain. It would otherwise answer its last writes alone, and they would be lost if it returned late.
        let removes_all = node_group.in_sync.iter().all(|node| due.remove.contains(node));
        if removes_all && self.holds_replies && crate::shape::may_exit_soon(cluster, view) {
            due.remove.clear();
        }
        if self.newcomers.wait_for_voters(cluster, view) {
            due.add.clear();
        }
        due
    }

    /// Updates `is_blocked` from the replicas whose removal is due, and logs when it becomes true.
    fn note_removals(&mut self, cluster: &Cluster, due: &[NodeId]) {
        let (now_ms, end) = (
            holdfast_cluster_state::monotonic_ms(),
            cluster.engine.log.last_change_offset(),
        );
        let delays_writes = |awaited: &Awaited| awaited.received < end && due.contains(&awaited.node);
        let is_waiting = self.holds_replies && self.awaited.iter().any(delays_writes);
        self.removing_since_ms = is_waiting.then(|| self.removing_since_ms.unwrap_or(now_ms));
        let is_blocked = self
            .removing_since_ms
            .is_some_and(|since| now_ms >= since + BLOCKED_AFTER_MS);
        if is_blocked && !self.is_blocked {
            tracing::warn!("Writes are waiting, because {BLOCKED_REASON}");
        }
        self.is_blocked = is_blocked;
    }

    /// Disconnects the clients whose replies wait for too few replicas, or have waited through a long outage.
    fn disconnect_waiting(&mut self, cluster: &Cluster) {
        let now_ms = holdfast_cluster_state::monotonic_ms();
        let is_outage = self.lacks_members() || !cluster.plane().is_lease_valid();
        self.outage_since_ms = is_outage.then(|| self.outage_since_ms.unwrap_or(now_ms));
        self.is_long_outage = self.outage_since_ms.is_some_and(|since_ms| {
            Duration::from_millis(now_ms - since_ms) >= cluster.engine.config.cluster_node_timeout()
        });
        if (!self.is_auto && self.on_time().count() < self.least) || self.is_long_outage {
            cluster.engine.gate.disconnect_waiting(self.is_long_outage);
        }
    }

    /// Returns `true` if fewer members keep up than `min-in-sync-replicas` requires.
    fn lacks_members(&self) -> bool {
        self.on_time().filter(|awaited| awaited.is_member).count() < self.least
    }

    /// Returns the awaited replicas, except for the overdue members.
    fn on_time(&self) -> impl Iterator<Item = &Awaited> {
        let overdue = self.rule.overdue();
        self.awaited
            .iter()
            .filter(|awaited| !overdue.contains(&awaited.node))
    }

    /// Releases the client replies whose writes have reached all replicas in `awaited`. Also notifies clients that are
    /// waiting for acknowledgements.
    fn publish(&mut self, cluster: &Cluster) {
        cluster.engine.waits.wake(WaitReason::Replication);
        if self.epoch == 0 {
            return;
        }
        let members = self.awaited.iter().filter(|awaited| awaited.is_member).count();
        let least_of = |offset: fn(&Awaited) -> u64| self.awaited.iter().map(offset).min();
        let in_sync = InSync {
            replicas: members,
            received: least_of(|awaited| awaited.received).unwrap_or(0),
            synced: least_of(|awaited| awaited.synced).unwrap_or(0),
        };
        let has_too_few = self.lacks_members();
        let waiting = match (self.is_long_outage, self.is_auto) {
            (true, _) => WaitingWrites::None,
            (false, true) => WaitingWrites::All,
            (false, false) => WaitingWrites::StandalonePort,
        };
        cluster.engine.set_too_few_in_sync(has_too_few, waiting);
        let gate = &cluster.engine.gate;
        // A spare refuses writes too, but it logs its own changes, such as a flush. No replica will ever confirm those, so
        // waiting would close each subscriber at its next message.
        let holds_writes = (has_too_few && !self.is_spare) || self.newcomers.are_awaited();
        if !self.holds_replies || (self.awaited.is_empty() && !holds_writes) {
            let was_on = std::mem::take(&mut self.is_on);
            if was_on && self.holds_replies && has_too_few {
                // This node has just become a spare. Writes that still wait for a replica must never be acknowledged.
                gate.end_era();
            } else if was_on {
                gate.turn_off(GateSource::InSyncReplicas);
            }
        } else {
            if !std::mem::replace(&mut self.is_on, true) {
                let end = cluster.engine.log.last_change_offset();
                // The replicas may still lack earlier writes. Delay all client replies until the replicas have reached
                // offset `end`.
                gate.set_floor(end);
                gate.turn_on(
                    GateSource::InSyncReplicas,
                    if self.awaited.is_empty() {
                        end
                    } else {
                        in_sync.received
                    },
                );
            }
            // With too few in-sync replicas, read commands are still answered once the remaining replicas have received
            // every write. They do not wait for an overdue member, which may never return.
            let may_read = has_too_few && waiting != WaitingWrites::All && {
                let end = cluster.engine.log.last_change_offset();
                self.on_time().all(|awaited| awaited.received >= end)
            };
            gate.set_stuck_source(GateSource::InSyncReplicas, may_read);
            if !holds_writes {
                gate.advance(GateSource::InSyncReplicas, in_sync.received);
            }
        }
        // A read on a replica must see the writes that WAIT has confirmed, so WAIT counts only what is applied.
        let received = self
            .awaited
            .iter()
            .map(|awaited| awaited.applied)
            .min()
            .unwrap_or(0);
        cluster
            .engine
            .acks
            .set_in_sync(&cluster.engine, InSync { received, ..in_sync });
        self.release_messages(cluster);
    }

    fn release_messages(&mut self, cluster: &Cluster) {
        let received = self.on_time().map(|awaited| awaited.received).min();
        let open_to = received.filter(|_| self.holds_replies).unwrap_or(u64::MAX);
        let was_congested = self.messages.is_congested();
        while let Some(message) = self.messages.pop(open_to) {
            cluster
                .plane()
                .publish(&message.channel, &message.payload, message.is_sharded);
        }
        if was_congested && !self.messages.is_congested() {
            cluster.engine.waits.wake(WaitReason::Bus);
        }
    }

    fn end_era(&mut self, cluster: &Cluster) {
        let is_proposing = self.is_proposing;
        *self = Self {
            is_proposing,
            ..Self::default()
        };
        cluster.engine.gate.end_era();
        cluster.engine.gate.set_strict_reads(false);
        cluster.engine.waits.wake(WaitReason::Bus);
    }
}
