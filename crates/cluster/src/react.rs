//! What follows from a new view: this node's role, clients that wait for keys which are another node's now are sent there, subscribers of
//! shards' channels likewise, counters of lost slots begin anew, and their keys are removed. Must not know: why the view
//! is new.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_config::Param;
use holdfast_consensus::state::{Route, View};
use holdfast_consensus::{SLOTS, SlotSet};
use holdfast_engine::blocking;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::execute::{self, Caller};
use holdfast_engine::registry::{Registry, Run};
use holdfast_engine::routing::endpoint;
use holdfast_engine::routing::waiters::{has, redirection};
use holdfast_engine::worker::Worker;
use holdfast_replication::{Role, replica};
use holdfast_resp::OwnedFrame;
use holdfast_storage::keyspace::ShardSet;
use holdfast_storage::slot::key_slot;

use super::{in_sync, migration, strays, wide};
use crate::Cluster;

/// How long a node that has left is remembered: redis-cli tells every node to forget it, one after the other.
const REMEMBERED_MS: i64 = 60_000;

/// Takes note of the current view. Whoever changes the view calls this, and cron does, too; no lock may be held.
pub fn to_view(cluster: &Arc<Cluster>) {
    let view = cluster.view();
    let mut seen = cluster.seen.lock();
    wide::to_view(cluster, seen.as_ref(), &view);
    if seen.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &view)) {
        return;
    }
    cluster.routing.note_coverage(&view);
    cluster.tell_state(&cluster.engine.config, &view);
    let before = seen.replace(Arc::clone(&view));
    let mut lost = before
        .as_ref()
        .map(|before| lost(before, &view))
        .unwrap_or_default();
    let left = migration::to_view(
        &cluster.engine,
        &cluster.routing,
        &cluster.migrations,
        before.as_deref(),
        &view,
    );
    if let Some(before) = &before {
        note_departed(cluster, before, &view);
        let was_replica = before.my_shard().is_some() && !before.is_primary();
        if was_replica && before.state.cluster != view.state.cluster && view.is_primary() {
            cluster.to_empty.store(true, Ordering::Release);
        }
    }
    // Whoever has looked at the old view before he got his locks has finished, or will look again.
    for shard in 0..cluster.engine.keyspace.shard_count() {
        drop(cluster.engine.keyspace.lock_one(shard as u16));
    }
    cluster
        .engine
        .observe
        .slot_stats
        .reset(lost.iter().collect::<Vec<u16>>());
    lost.extend_from(&left);
    if !lost.is_empty() {
        cluster.strays.lock().restart();
    }
    let mut all_lost = cluster.lost.lock();
    all_lost.extend_from(&lost);
    cluster.has_strays.store(!all_lost.is_empty(), Ordering::Release);
    drop(all_lost);
    to_waiters(cluster);
    to_subscribers(cluster, &view);
    to_role(cluster, before.as_deref(), &view);
    in_sync::watch::refresh(cluster);
    migration::follow(cluster);
}

/// Follows the primary of this node's shard, or follows nobody any more.
fn to_role(cluster: &Arc<Cluster>, before: Option<&View>, view: &View) {
    let Some(shard) = view.my_shard() else {
        return;
    };
    let by_tls = cluster.engine.config.flag(Param::TlsReplication);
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
    if cluster.replication.role() == wanted {
        return;
    }
    let mut all = cluster.engine.keyspace.lock(&ShardSet::All);
    let functions = cluster.engine.scripts.libraries.change();
    match wanted {
        Role::Primary => {
            if replica::unfollow(&cluster.replication, &mut all, &functions) {
                // Before anything is answered: the other replicas in sync may lack what this node has.
                in_sync::watch::refresh(cluster);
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
                cluster.replication.follower.forget_data(&mut all);
            }
            in_sync::watch::end(cluster);
            replica::follow(&cluster.replication, &mut all, &functions, host, port, node);
        }
    }
}

fn note_departed(cluster: &Cluster, before: &View, now: &View) {
    let steady_ms = cluster.engine.steady_ms();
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

/// Tells clients that wait for keys where these are now, or that nobody serves them.
pub fn to_waiters(cluster: &Cluster) {
    let view = cluster.view();
    let rules = cluster.routing.rules(&cluster.engine.config, &view);
    let is_ok = !rules.down || rules.wait;
    for waiter in blocking::waiting_for_keys(&cluster.engine.clients) {
        if let Some(text) = redirection(&cluster.engine, &view, is_ok, &waiter) {
            let mut reply = holdfast_resp::Reply::new(Vec::new(), waiter.proto);
            reply.error(&text);
            cluster
                .engine
                .stats
                .note_error(cluster.engine.threads, text.as_bytes());
            blocking::unblock(&cluster.engine, None, &waiter, reply.as_bytes());
        }
    }
}

/// Has the connections of those who listen to channels of other shards leave them.
fn to_subscribers(cluster: &Cluster, view: &View) {
    let foreign: Vec<Box<[u8]>> = cluster
        .engine
        .pubsub
        .shard_channels(None)
        .into_iter()
        .filter(|channel| !has(view, key_slot(channel)))
        .collect();
    for client in cluster.engine.pubsub.shard_subscribers(&foreign) {
        send_away(&client);
    }
}

/// Has a connection leave those of its shards' channels that are another shard's now.
pub fn send_away(client: &Client) {
    client.set_flag(flag::LEAVES_SHARDS, true);
    client.waker.wake();
}

/// Once a tick of cron: follows the view and the configuration, and removes some keys of lost slots.
pub fn cron(cluster: &Arc<Cluster>, w: &mut Worker) {
    to_view(&cluster);
    cluster.note_owners(&cluster.engine.config, w.steady_ms);
    to_waiters_if_down(&cluster);
    if cluster.routing.passed_over.swap(false, Ordering::AcqRel) {
        w.effects
            .ready
            .extend(blocking::awaited(&cluster.engine.keyspace));
        blocking::serve_ready(w);
    }
    if cluster.to_empty.load(Ordering::Acquire) {
        empty(&cluster, w);
    }
    migration::follow(&cluster);
    if cluster.has_strays.load(Ordering::Acquire) {
        remove_strays(&cluster, w);
    }
}

/// Once a second: tells the control plane what the configuration says of this node's addresses.
pub fn announce(cluster: &Arc<Cluster>) {
    cluster
        .plane()
        .set_endpoint(endpoint::own(&cluster.engine.config));
}

/// Tells the control plane how the data stand.
pub fn report(cluster: &Cluster) {
    let follows = cluster.engine.role.is_replica();
    let whole = !cluster.engine.is_loading() && (!follows || cluster.replication.follower.is_whole());
    let offset = cluster.engine.log.end_offset();
    if whole && !follows {
        // Before this node may get a lease.
        in_sync::watch::refresh(cluster);
    }
    cluster.plane().report(offset, whole, priority(cluster));
}

/// How much this node is wanted as a primary in place of a dead one; 0: never.
pub fn priority(cluster: &Cluster) -> u32 {
    match cluster.engine.config.flag(Param::ClusterReplicaNoFailover) {
        true => 0,
        false => u32::try_from(cluster.engine.config.int(Param::ReplicaPriority)).unwrap_or(0),
    }
}

fn to_waiters_if_down(cluster: &Cluster) {
    let view = cluster.view();
    let rules = cluster.routing.rules(&cluster.engine.config, &view);
    if !rules.down || rules.wait {
        return;
    }
    if cluster.engine.blocking.clients() > 0 {
        to_waiters(cluster);
    }
    if view.is_primary() && !cluster.routing.is_up(&cluster.engine.config, &view) {
        // Another node may be the primary now, so nobody knows whether the writes count that wait for replicas.
        cluster.engine.gate.end_waiting();
    }
}

/// Removes all data: those of a shard of another cluster, which this node was a replica of and has left. They are not this
/// node's, and would keep it from joining one again.
fn empty(cluster: &Arc<Cluster>, w: &mut Worker) {
    let Some(entry) = Registry::get().find(b"flushall") else {
        return;
    };
    let frame = OwnedFrame::from_args([&b"FLUSHALL"[..]]);
    let (Run::Data(handler), Some(frame)) = (entry.run, frame.frame()) else {
        return;
    };
    let mut all = cluster.engine.keyspace.lock(&ShardSet::All);
    if cluster.engine.role.is_replica() {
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
fn remove_strays(cluster: &Arc<Cluster>, w: &mut Worker) {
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
    if let Some(done) = search.turn(&cluster.engine, w, &slots, wanted) {
        let mut lost = cluster.lost.lock();
        done.iter().for_each(|slot| lost.remove(slot));
    }
}

/// Lost slots that are another shard's now. Slots that have come back, or come, are lost no more; those that nobody has
/// stay as they are until somebody gets them.
fn strays(cluster: &Cluster, view: &View) -> SlotSet {
    let coming = cluster.routing.coming().unwrap_or_default();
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
pub async fn clear_lost(cluster: &Arc<Cluster>, slot: u16) {
    if !cluster.lost.lock().contains(slot) {
        return;
    }
    let own = Arc::clone(cluster);
    let is_wanted = move || !is_foreign(&own.view(), slot);
    strays::purge(
        Arc::clone(&cluster.engine),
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
