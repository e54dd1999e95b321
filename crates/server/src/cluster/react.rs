//! What follows from a new view: this node's role, clients that wait for keys which are another node's now are sent there, subscribers of
//! shards' channels likewise, counters of lost slots begin anew, and their keys are removed. Must not know: why the view
//! is new.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::spec::Flags;
use holdfast_consensus::state::{Route, View};
use holdfast_consensus::{SLOTS, SlotSet};
use holdfast_resp::OwnedFrame;
use holdfast_storage::keyspace::ShardSet;
use holdfast_storage::slot::key_slot;

use super::{Cluster, endpoint, in_sync, migration, strays, wide};
use crate::blocking::{self, Waiter};
use crate::client::{Client, flag};
use crate::config::Param;
use crate::execute::{self, Caller};
use crate::registry::{Registry, Run};
use crate::replication::{Role, replica};
use crate::server::Server;
use crate::worker::Worker;

/// How long a node that has left is remembered: redis-cli tells every node to forget it, one after the other.
const REMEMBERED_MS: i64 = 60_000;

/// Takes note of the current view. Whoever changes the view calls this, and cron does, too; no lock may be held.
pub fn to_view(server: &Arc<Server>) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    let view = cluster.view();
    let mut seen = cluster.seen.lock();
    wide::to_view(server, cluster, seen.as_ref(), &view);
    if seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &view)) {
        return;
    }
    cluster.note_coverage(&view);
    cluster.tell_state(&server.config, &view);
    let before = seen.replace(Arc::clone(&view));
    let mut lost = before
        .as_ref()
        .map(|before| lost(before, &view))
        .unwrap_or_default();
    let left = migration::to_view(server, &cluster.migrations, before.as_deref(), &view);
    if let Some(before) = &before {
        note_departed(server, cluster, before, &view);
        let was_replica = before.my_shard().is_some() && !before.is_primary();
        if was_replica && before.state.cluster != view.state.cluster && view.is_primary() {
            cluster.to_empty.store(true, Ordering::Release);
        }
    }
    // Whoever has looked at the old view before he got his locks has finished, or will look again.
    for shard in 0..server.keyspace.shard_count() {
        drop(server.keyspace.lock_one(shard as u16));
    }
    server.observe.slot_stats.reset(lost.iter().collect::<Vec<u16>>());
    lost.extend_from(&left);
    if !lost.is_empty() {
        cluster.strays.lock().restart();
    }
    let mut all_lost = cluster.lost.lock();
    all_lost.extend_from(&lost);
    cluster.has_strays.store(!all_lost.is_empty(), Ordering::Release);
    drop(all_lost);
    to_waiters(server, cluster);
    to_subscribers(server, &view);
    to_role(server, before.as_deref(), &view);
    in_sync::watch::refresh(server);
    migration::follow(server);
}

/// Follows the primary of this node's shard, or follows nobody any more.
fn to_role(server: &Arc<Server>, before: Option<&View>, view: &View) {
    let Some(shard) = view.my_shard() else {
        return;
    };
    let by_tls = server.config.flag(Param::TlsReplication);
    let primary = view
        .state
        .nodes
        .get(&shard.primary)
        .filter(|node| node.id != view.me);
    let wanted = primary.map_or(Role::Primary, |node| Role::Replica {
        host: node.endpoint.ip.clone(),
        port: endpoint::port(&node.endpoint, by_tls),
        node: Some(node.id),
    });
    if server.replication.role() == wanted {
        return;
    }
    let mut all = server.keyspace.lock(&ShardSet::All);
    let functions = server.scripts.libraries.change();
    match wanted {
        Role::Primary => {
            if replica::unfollow(server, &mut all, &functions) {
                // Before anything is answered: the other replicas in sync may lack what this node has.
                in_sync::watch::refresh(server);
                tracing::info!("I'm the primary of my shard now");
            }
        }
        Role::Replica { host, port, node } => {
            tracing::info!(
                "This node is a replica of node {} ({host}:{port}) now",
                shard.primary
            );
            if before
                .and_then(View::my_shard)
                .is_some_and(|before| before.id != shard.id)
            {
                server.replication.follower.forget_data(&mut all);
            }
            in_sync::watch::end(server);
            replica::follow(server, &mut all, &functions, host, port, node);
        }
    }
}

fn note_departed(server: &Server, cluster: &Cluster, before: &View, now: &View) {
    let steady_ms = server.steady_ms();
    let mut departed = cluster.departed.lock();
    departed.retain(|_, until| *until > steady_ms);
    let gone = before
        .state
        .nodes
        .keys()
        .filter(|id| !now.state.nodes.contains_key(id));
    departed.extend(gone.map(|id| (*id, steady_ms + REMEMBERED_MS)));
}

/// Slots that this node's shard had, and has no more.
fn lost(before: &View, now: &View) -> SlotSet {
    (0..SLOTS)
        .filter(|slot| has(before, *slot) && !has(now, *slot) && !is_importing(now, *slot))
        .collect()
}

/// Whether this node's shard has the slot.
fn has(view: &View, slot: u16) -> bool {
    matches!(view.route(slot), Route::Mine { .. })
}

/// Tells clients that wait for keys where these are now, or that nobody serves them.
pub fn to_waiters(server: &Server, cluster: &Cluster) {
    let view = cluster.view();
    let rules = cluster.rules(&server.config, &view);
    let is_ok = !rules.down || rules.wait;
    for waiter in blocking::waiting_for_keys(&server.clients) {
        if let Some(text) = redirection(server, &view, is_ok, &waiter) {
            let mut reply = holdfast_resp::Reply::new(Vec::new(), waiter.proto);
            reply.error(&text);
            server.stats.note_error(server.threads, text.as_bytes());
            blocking::unblock(server, None, &waiter, reply.as_bytes());
        }
    }
}

/// What a client that waits for keys is told in place of its command's reply: another node has them now, or nobody
/// serves them. None: it may be served here.
pub fn elsewhere(server: &Server, waiter: &Waiter) -> Option<String> {
    let cluster = server.cluster.get()?;
    let view = cluster.view();
    let is_ok = cluster.is_ok(&server.config, &view);
    redirection(server, &view, is_ok, waiter)
}

/// Whether a client goes on waiting though there is something for it: its command writes, and its slot is being handed over.
/// What it took would be logged behind what the new owner gets. Its key's shard is locked. [`cron`] has it served later.
pub fn holds_back(server: &Server, waiter: &Waiter) -> bool {
    let (Some(cluster), Some(key)) = (server.cluster.get(), waiter.first_key()) else {
        return false;
    };
    let is_handed_over = || cluster.hand_over.is_sealed() || cluster.migrations.handoff.holds(key_slot(key));
    let waits = waiter.entry.is(Flags::WRITE) && is_handed_over();
    if waits {
        cluster.passed_over.store(true, Ordering::Release);
    }
    waits
}

fn redirection(server: &Server, view: &View, is_ok: bool, waiter: &Waiter) -> Option<String> {
    let slot = key_slot(waiter.first_key()?);
    if !is_ok {
        return Some("CLUSTERDOWN The cluster is down".into());
    }
    let moved = |node| {
        let preferred = endpoint::preferred(&server.config);
        let address = endpoint::address(node, preferred, waiter.client.has_flag(flag::TLS));
        Some(format!("MOVED {slot} {address}"))
    };
    let only_reads = waiter.client.has_flag(flag::READONLY) && !waiter.entry.is(Flags::WRITE);
    match view.route(slot) {
        Route::Mine { .. } if view.is_primary() || only_reads => None,
        Route::Mine { .. } => {
            let primary = view
                .my_shard()
                .and_then(|shard| view.state.nodes.get(&shard.primary))?;
            moved(primary)
        }
        Route::Elsewhere { importing: true, .. } => None,
        Route::Elsewhere { primary, .. } => moved(primary),
        Route::Unassigned { importing: true } => None,
        Route::Unassigned { importing: false } => Some("CLUSTERDOWN Hash slot not served".into()),
    }
}

/// Has the connections of those who listen to channels of other shards leave them.
fn to_subscribers(server: &Server, view: &View) {
    let foreign: Vec<Box<[u8]>> = server
        .pubsub
        .shard_channels(None)
        .into_iter()
        .filter(|channel| !has(view, key_slot(channel)))
        .collect();
    for client in server.pubsub.shard_subscribers(&foreign) {
        send_away(&client);
    }
}

/// Has a connection leave those of its shards' channels that are another shard's now.
pub fn send_away(client: &Client) {
    client.set_flag(flag::LEAVES_SHARDS, true);
    client.waker.wake();
}

/// The channels among these that are another shard's.
pub fn foreign_channels<'c>(
    server: &Server,
    channels: impl Iterator<Item = &'c Box<[u8]>>,
) -> Vec<Box<[u8]>> {
    let Some(cluster) = server.cluster.get() else {
        return Vec::new();
    };
    let view = cluster.view();
    channels
        .filter(|channel| !has(&view, key_slot(channel)))
        .cloned()
        .collect()
}

/// Once a tick of cron: follows the view and the configuration, and removes some keys of lost slots.
pub fn cron(w: &mut Worker) {
    let server = Arc::clone(&w.server);
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    to_view(&server);
    cluster.note_owners(&server.config, w.steady_ms);
    to_waiters_if_down(&server, cluster);
    if cluster.passed_over.swap(false, Ordering::AcqRel) {
        w.effects.ready.extend(blocking::awaited(&server.keyspace));
        blocking::serve_ready(w);
    }
    if cluster.to_empty.load(Ordering::Acquire) {
        empty(&server, cluster, w);
    }
    migration::follow(&server);
    if cluster.has_strays.load(Ordering::Acquire) {
        remove_strays(&server, cluster, w);
    }
}

/// Once a second: tells the control plane what the configuration says of this node's addresses.
pub fn announce(w: &mut Worker) {
    let server = Arc::clone(&w.server);
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    cluster.plane().set_endpoint(endpoint::own(&server.config));
}

/// Tells the control plane how the data stand.
pub fn report(server: &Server) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    let follows = server.replication.is_replica();
    let whole = !server.is_loading() && (!follows || server.replication.follower.is_whole());
    let offset = server.log.end_offset();
    if whole && !follows {
        // Before this node may get a lease.
        in_sync::watch::refresh(server);
    }
    cluster.plane().report(offset, whole, priority(server));
}

/// How much this node is wanted as a primary in place of a dead one; 0: never.
pub fn priority(server: &Server) -> u32 {
    // A primary with outdated files would answer writes that its restart takes away.
    let lacks_files = in_sync::acknowledges_from_file(server) && server.aof.is_outdated();
    match lacks_files || server.config.flag(Param::ClusterReplicaNoFailover) {
        true => 0,
        false => u32::try_from(server.config.int(Param::ReplicaPriority)).unwrap_or(0),
    }
}

fn to_waiters_if_down(server: &Server, cluster: &Cluster) {
    let view = cluster.view();
    let rules = cluster.rules(&server.config, &view);
    if !rules.down || rules.wait {
        return;
    }
    if server.blocking.clients() > 0 {
        to_waiters(server, cluster);
    }
    if view.is_primary() && !cluster.is_up(&server.config, &view) {
        // Another node may be the primary now, so nobody knows whether the writes count that wait for replicas.
        server.gate.end_waiting();
    }
}

/// Removes all data: those of a shard of another cluster, which this node was a replica of and has left. They are not this
/// node's, and would keep it from joining one again.
fn empty(server: &Arc<Server>, cluster: &Cluster, w: &mut Worker) {
    let Some(entry) = Registry::get().find(b"flushall") else {
        return;
    };
    let frame = OwnedFrame::from_args([&b"FLUSHALL"[..]]);
    let (Run::Data(handler), Some(frame)) = (entry.run, frame.frame()) else {
        return;
    };
    let mut all = server.keyspace.lock(&ShardSet::All);
    if server.replication.is_replica() {
        // It has joined again meanwhile: its primary's data are on their way, and are to stay when it is promoted.
        cluster.to_empty.store(false, Ordering::Release);
        return;
    }
    let caller = Caller {
        db: 0,
        may_block: false,
        no_touch: true,
        known: None,
    };
    let mark = w.reply.mark();
    execute::run_locked(w, &caller, entry, handler, Args::new(frame), &mut all);
    w.reply.truncate_to(mark);
    cluster.to_empty.store(false, Ordering::Release);
    drop(all);
    execute::react(w);
    tracing::info!("I have left my cluster, and with it its data");
}

/// Removes some keys of slots that this shard has lost: nobody reaches them, and they must not come back with the slot.
fn remove_strays(server: &Arc<Server>, cluster: &Cluster, w: &mut Worker) {
    let view = cluster.view();
    let follows = view.my_shard().is_some() && !view.is_primary();
    if !follows && !cluster.plane().lease_holds() {
        return; // what this node knows may be old
    }
    let slots = strays(cluster, &view);
    if slots.is_empty() {
        let lost = cluster.lost.lock();
        cluster.has_strays.store(!lost.is_empty(), Ordering::Release);
        return;
    }
    if follows {
        return; // its primary does it; a replica that takes its place goes on
    }
    // A slot may have come back, with keys that are wanted.
    let wanted = |slot| !is_foreign(&cluster.view(), slot);
    let mut search = cluster.strays.lock();
    if let Some(done) = search.turn(server, w, &slots, wanted) {
        let mut lost = cluster.lost.lock();
        done.iter().for_each(|slot| lost.remove(slot));
    }
}

/// Lost slots that are another shard's now. Slots that have come back, or come, are lost no more; those that nobody has
/// stay as they are until somebody gets them.
fn strays(cluster: &Cluster, view: &View) -> SlotSet {
    let coming = cluster.migrations.coming().unwrap_or_default();
    let comes = |slot| coming.contains(slot) || is_importing(view, slot);
    let mut lost = cluster.lost.lock();
    let back: Vec<u16> = lost
        .iter()
        .filter(|slot| has(view, *slot) || comes(*slot))
        .collect();
    for slot in back {
        lost.remove(slot);
    }
    lost.iter().filter(|slot| is_foreign(view, *slot)).collect()
}

/// Slots whose keys are nobody's: they are removed in the background.
pub fn abandon(cluster: &Cluster, slots: &SlotSet) {
    cluster.lost.lock().extend_from(slots);
    cluster.strays.lock().restart();
    cluster.has_strays.store(true, Ordering::Release);
}

/// Removes what is left of a slot that this node has lost. It is about to come again, key by key: what was here before would be
/// in their way, or come back with the slot.
pub async fn clear_lost(server: &Arc<Server>, slot: u16) {
    let is_lost = |cluster: &Cluster| cluster.lost.lock().contains(slot);
    if !server.cluster.get().is_some_and(is_lost) {
        return;
    }
    let own = Arc::clone(server);
    let is_wanted = move || {
        let cluster = own.cluster.get();
        cluster.is_none_or(|cluster| !is_foreign(&cluster.view(), slot))
    };
    strays::purge(
        Arc::clone(server),
        Arc::new(SlotSet::from_iter([slot])),
        is_wanted,
    )
    .await;
}

/// Whether keys of the slot come here one by one.
fn is_importing(view: &View, slot: u16) -> bool {
    matches!(
        view.route(slot),
        Route::Elsewhere { importing: true, .. } | Route::Unassigned { importing: true }
    )
}

/// Whether another shard serves the slot, and its keys are not on their way here.
fn is_foreign(view: &View, slot: u16) -> bool {
    let comes = || {
        let mut running = view.state.migrations.values();
        running.any(|m| m.slots.contains(slot) && migration::comes_here(view, m))
    };
    matches!(view.route(slot), Route::Elsewhere { importing: false, .. }) && !comes()
}
