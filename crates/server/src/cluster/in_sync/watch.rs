//! The replicas that a primary's replies wait for (`replication-acks`): notes what each acknowledges, opens the gate as far as
//! all have the log, and has changes of the in-sync set agreed on.
//!
//! ```text
//! REPLCONF ACK -> acknowledged -> gate: replies leave          new view -> refresh: who is in the set
//! 20 times a second: look -> rule: who keeps up, who does not -> an entry that all nodes agree on
//! ```
//!
//! Must not know: how replicas are fed, which replies wait.

use std::sync::Arc;

use holdfast_consensus::NodeId;
use holdfast_consensus::state::{Entry, Fence, Shard, View};
use parking_lot::Mutex;

use super::connected;
use super::messages::{HeldMessages, OutgoingMessage};
use super::rule::{Due, Replica, Rule};
use crate::acks::InSync;
use crate::client::flag;
use crate::config::{Param, ReplicationAcks};
use crate::gate::Source;
use crate::replication::primary::Attached;
use crate::server::Server;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Watch(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The shard's epoch in which this node is its primary; 0: it is none.
    epoch: u64,
    /// The agreed set, and the candidates for it.
    awaited: Vec<Awaited>,
    rule: Rule,
    /// An entry is being agreed on.
    is_proposing: bool,
    /// `replication-acks in-sync`.
    holds_replies: bool,
    /// `min-in-sync-replicas`.
    least: usize,
    /// The gate counts replicas.
    is_on: bool,
    messages: HeldMessages,
}

impl Watch {
    /// Sends a message to the other nodes once the awaited replicas have everything that is logged now.
    pub fn send_message(&self, server: &Server, message: OutgoingMessage) {
        let mut inner = self.0.lock();
        inner.messages.push(server.log.changed_to(), message);
        inner.release_messages(server);
    }

    /// Returns `true` if so many messages wait that publishers should be throttled.
    pub fn is_crowded(&self) -> bool {
        self.0.lock().messages.is_crowded()
    }

    /// Returns the offset that a replica has acknowledged, if replies wait for it.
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

/// A replica that replies wait for.
#[derive(Debug)]
struct Awaited {
    node: NodeId,
    /// Its connection. Without one it keeps what it has acknowledged before.
    replica: Option<Arc<Attached>>,
    received: u64,
    synced: u64,
    is_member: bool,
}

impl Awaited {
    fn note_acks(&mut self) {
        if let Some(replica) = &self.replica {
            (self.received, self.synced) = (replica.acked(), replica.synced());
        }
    }
}

/// Takes note of the current view. Nothing happens on a node that is no primary, or is not one yet.
pub fn refresh(server: &Server) {
    if let Some(cluster) = server.cluster.get() {
        let mut inner = cluster.in_sync.0.lock();
        // Read with the lock held: an older view never replaces a newer one.
        inner.follow(server, &cluster.view());
        inner.publish(server);
    }
}

/// This node is about to become a replica: what waits for replicas is never answered. Every shard is locked.
pub fn end(server: &Server) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    let mut inner = cluster.in_sync.0.lock();
    if inner.is_on {
        // Replies to blocked commands, and messages, that their connections have not taken yet.
        for client in server.clients.all().iter().filter(|client| client.has_mail()) {
            client.set_flag(flag::MAIL_IS_VOID, true);
            client.kill();
        }
    }
    inner.end_era(server);
    server.acks.set_in_sync(server, InSync::default());
    server.set_too_few_in_sync(false);
}

/// A replica has acknowledged something.
pub fn acknowledged(server: &Server, replica: &Arc<Attached>) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    let mut inner = cluster.in_sync.0.lock();
    let is_its = |awaited: &&mut Awaited| awaited.replica.as_ref().is_some_and(|r| Arc::ptr_eq(r, replica));
    match inner.awaited.iter_mut().find(is_its) {
        Some(awaited) => awaited.note_acks(),
        // It may be a new connection of one of them.
        None => inner.follow(server, &cluster.view()),
    }
    inner.publish(server);
}

/// Judges the replicas, and has a change of the set agreed on if one is due. To be called 20 times a second, inside a
/// runtime.
pub fn look(server: &Arc<Server>) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    let mut inner = cluster.in_sync.0.lock();
    let view = cluster.view();
    inner.follow(server, &view);
    let Some(shard) = view.my_shard().filter(|shard| inner.epoch == shard.epoch) else {
        return;
    };
    let due = inner.judge(server, shard);
    // Replies wait for new candidates from here on. The log's lock orders this: a reply that found the gate open depends on
    // no more than the end that is read now.
    inner.follow(server, &view);
    inner.publish(server);
    inner.rule.note_answered(server.log.extent().end);
    if inner.awaited.len() < inner.least {
        server.gate.end_waiting();
    }
    // While this server ends its replicas leave, and one of them is to take over.
    if due.is_empty() || inner.is_proposing || server.shutdown.is_cancelled() {
        return;
    }
    inner.is_proposing = true;
    drop(inner);
    propose(server, shard, due);
}

fn propose(server: &Arc<Server>, shard: &Shard, due: Due) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    tracing::info!(
        "Replicas in sync: adding {:?}, removing {:?}",
        names(&due.add),
        names(&due.remove)
    );
    let fence = Fence {
        shard: shard.id,
        epoch: shard.epoch,
    };
    let (add, remove) = (due.add, due.remove.clone());
    let pending = cluster.plane().propose(Entry::InSync { fence, add, remove });
    let server = Arc::clone(server);
    tokio::spawn(async move {
        let agreed = pending.await;
        let Some(cluster) = server.cluster.get() else {
            return;
        };
        let mut inner = cluster.in_sync.0.lock();
        inner.is_proposing = false;
        match agreed {
            Ok(_) if inner.epoch == fence.epoch => inner.rule.removed(&due.remove),
            Ok(_) => {}
            Err(error) => tracing::info!("Replicas in sync: the change was not agreed on: {error}"),
        }
        inner.follow(&server, &cluster.view());
        inner.publish(&server);
    });
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(ToString::to_string).collect()
}

impl Inner {
    /// Takes the set from the view.
    fn follow(&mut self, server: &Server, view: &View) {
        let shard = view.my_shard().filter(|_| view.is_primary());
        let Some(shard) = shard.filter(|_| !server.replication.is_replica() && !server.is_loading()) else {
            return; // `end` is called when the role changes
        };
        if self.epoch != shard.epoch {
            if self.epoch != 0 {
                // Another node was the primary meanwhile.
                self.end_era(server);
            }
            self.epoch = shard.epoch;
        }
        let config = &server.config;
        self.holds_replies = config.replication_acks() == ReplicationAcks::InSync;
        server
            .gate
            .set_strict_reads(self.holds_replies && !shard.replicas.is_empty());
        self.least = usize::try_from(config.int(Param::MinInSyncReplicas)).unwrap_or(0);
        let candidates = self
            .rule
            .candidates()
            .filter(|node| !shard.in_sync.contains(node));
        let members = shard.in_sync.iter().map(|node| (*node, true));
        let wanted: Vec<_> = members.chain(candidates.map(|node| (node, false))).collect();
        let mut connected = connected(server, &shard.replicas);
        let mut before = std::mem::take(&mut self.awaited);
        let awaited = wanted.into_iter().map(|(node, is_member)| {
            let known = before.iter().position(|awaited| awaited.node == node);
            let known = known.map(|at| before.swap_remove(at));
            let replica = connected.iter().position(|(id, _)| *id == node);
            let mut awaited = Awaited {
                node,
                replica: replica.map(|at| connected.swap_remove(at).1),
                received: known.as_ref().map_or(0, |known| known.received),
                synced: known.as_ref().map_or(0, |known| known.synced),
                is_member,
            };
            awaited.note_acks();
            awaited
        });
        self.awaited = awaited.collect();
    }

    fn judge(&mut self, server: &Server, shard: &Shard) -> Due {
        let connected = connected(server, &shard.replicas);
        let replicas = shard.replicas.iter().map(|node| {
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
                is_member: shard.in_sync.contains(node),
            }
        });
        let replicas: Vec<Replica> = replicas.collect();
        let max_lag_ms = u64::try_from(server.config.int(Param::ReplicaLagMax)).unwrap_or(0);
        let clock_ms = holdfast_consensus::runtime::monotonic_ms();
        self.rule
            .step(clock_ms, server.log.changed_to(), max_lag_ms, &replicas)
    }

    /// Opens the gate as far as all awaited replicas have the log, and tells those who wait for acknowledgements.
    fn publish(&mut self, server: &Server) {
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
        let has_too_few = members < self.least;
        server.set_too_few_in_sync(has_too_few);
        let gate = &server.gate;
        if !self.holds_replies || (self.awaited.is_empty() && !has_too_few) {
            if std::mem::take(&mut self.is_on) {
                gate.turn_off(Source::InSyncReplicas);
            }
        } else {
            if !std::mem::replace(&mut self.is_on, true) {
                let end = server.log.changed_to();
                // Data that others wrote before are known to all replicas once these have the log up to here.
                gate.set_floor(end);
                gate.turn_on(
                    Source::InSyncReplicas,
                    if self.awaited.is_empty() {
                        end
                    } else {
                        in_sync.received
                    },
                );
            }
            // A remaining replica may be promoted, so reads pass only once it has what they may see.
            let may_read = self.awaited.is_empty() || in_sync.received >= server.log.changed_to();
            gate.set_stuck_source(Source::InSyncReplicas, has_too_few && may_read);
            if !has_too_few {
                gate.advance(Source::InSyncReplicas, in_sync.received);
            }
        }
        server.acks.set_in_sync(server, in_sync);
        self.release_messages(server);
    }

    fn release_messages(&mut self, server: &Server) {
        let received = self.awaited.iter().map(|awaited| awaited.received).min();
        let open_to = received.filter(|_| self.holds_replies).unwrap_or(u64::MAX);
        while let Some(cluster) = server.cluster.get()
            && let Some(message) = self.messages.pop(open_to)
        {
            cluster
                .plane()
                .publish(&message.channel, &message.payload, message.is_sharded);
        }
    }

    fn end_era(&mut self, server: &Server) {
        let is_proposing = self.is_proposing;
        *self = Self {
            is_proposing,
            ..Self::default()
        };
        server.gate.end_era();
        server.gate.set_strict_reads(false);
    }
}
