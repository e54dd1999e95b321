//! Applies a new cluster view to this node:
//!
//! - Updates the node's role.
//! - Redirects blocked clients and sharded Pub/Sub subscribers whose slots have moved.
//! - Resets the statistics of slots that the node no longer owns, and removes their keys if a migration has moved them.
//!
//! Must not know: why the view changed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_cluster_state::election::{DataPlaneReport, LAST_RESORT_PRIORITY};
use holdfast_cluster_state::state::{Dropped, Observed, Route, View};
use holdfast_cluster_state::{NodeId, SLOTS, SlotSet};
use holdfast_commands::args::Args;
use holdfast_engine::Engine;
use holdfast_engine::blocking;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::execute::{self, Caller};
use holdfast_engine::registry::{Registry, Run};
use holdfast_engine::routing::endpoint;
use holdfast_engine::routing::waiters::{has, is_migrating, redirection};
use holdfast_engine::rows::RowOwner;
use holdfast_engine::transactions::records;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_replication::{ConfiguredRole, replica};
use holdfast_resp::OwnedFrame;
use holdfast_storage::keyspace::{Locked, StripeSet};
use holdfast_storage::slot::key_slot;

use super::{claim, cluster_wide, doubtful_keys, history, in_sync, migration, obsolete, stray_keys};
use crate::Cluster;
use crate::plane::PlaneError;

/// How long a node is remembered after it leaves the cluster, in ms. redis-cli sends CLUSTER FORGET to every node in
/// turn, so the command can arrive after the node has already been removed.
const DEPARTED_NODE_TTL_MS: i64 = 60_000;

/// Applies the current view, and retries the steps that had to be deferred. `applied` is the view that was applied last.
/// Only the [`ViewOwner`](crate::ViewOwner) calls this.
pub(crate) fn apply(cluster: &Arc<Cluster>, applied: &mut Option<Arc<View>>) {
    // The status comes first, so that the view is at least as recent as the status says.
    let status = cluster.plane().group();
    let view = cluster.view();
    let before = applied.replace(Arc::clone(&view));
    cluster_wide::on_view_change(cluster, before.as_ref(), &view);
    cluster_wide::rights::renew_lease(&cluster.engine, &status);
    if before.as_ref().is_none_or(|before| !Arc::ptr_eq(before, &view)) {
        on_view_change(cluster, before.as_deref(), &view);
        cluster.view_changed.notify();
        cluster.persistence.snapshots.wake_waiting(); // a waiting migration may have ended
    } else if view.is_primary() && cluster.engine.role.is_replica() {
        update_role(cluster, None, &view); // retry a promotion that this node has left to others
    }
    migration::follow(cluster);
}

fn on_view_change(cluster: &Arc<Cluster>, before: Option<&View>, view: &View) {
    // This comes first, because a new cluster accepts writes as soon as its slots are noted as covered.
    if let Some(before) = before {
        in_sync::watch::note_newcomers(cluster, before, view);
    }
    cluster.routing.note_coverage(view);
    cluster.log_state_change(&cluster.engine.config, view);
    let mut lost = before.map(|before| lost(before, view)).unwrap_or_default();
    let left = migration::on_view_change(
        &cluster.engine,
        &cluster.routing,
        &cluster.migrations,
        before,
        view,
    );
    if let Some(before) = before {
        note_departed(cluster, before, view);
        disconnect_if_left(&cluster.engine, before, view);
        obsolete::on_view_change(cluster, before, view);
        history::on_view_change(cluster, before, view);
        if view.state.lossy_failovers > before.state.lossy_failovers {
            tracing::warn!(
                "A failover may have lost acknowledged writes (cluster_lossy_failovers is now {}). See \"Failover\" in \
                 docs/guide/cluster.md",
                view.state.lossy_failovers
            );
        }
    }
    // Wait for the running commands to finish by locking each stripe once. A command that takes its locks after that is
    // routed again with the new view.
    for stripe in 0..cluster.engine.keyspace.stripe_count() {
        drop(cluster.engine.keyspace.lock_one(stripe as u16));
    }
    cluster
        .engine
        .observe
        .slot_stats
        .reset(lost.iter().collect::<Vec<u16>>());
    lost.extend_from(&left);
    if let Some(before) = before {
        note_strays(cluster, before, view, &lost);
    }
    invalidate_leaving_keys(&cluster.engine, view, &lost);
    drop_moved_subscriptions(cluster, view);
    // Request the flush before the role changes, so that no write is accepted in between.
    if before.is_some_and(|before| has_left_as_replica(before, view)) {
        cluster.plane().set_flush_pending(true);
    }
    update_role(cluster, before, view);
    if view.is_primary() && before.is_some_and(|before| !before.is_primary()) {
        claim::promoted(cluster, view);
    }
    redirect_waiters(cluster);
    cluster.engine.waits.wake_all();
    in_sync::watch::refresh(cluster);
}

/// Disconnects the clients of the standalone port when this node has left its cluster, so that they find another node. Their
/// requests would otherwise wait for an owner, and subscribers would get nothing.
fn disconnect_if_left(engine: &Engine, before: &View, view: &View) {
    if before.state.cluster != view.state.cluster && before.state.assigned() > 0 && view.state.assigned() == 0
    {
        engine
            .clients
            .open()
            .filter(|client| client.has_flag(flag::STANDALONE))
            .for_each(|client| client.kill());
    }
}

/// Invalidates the cached keys that another node may change from now on. Removing a slot's keys would not reach a client that
/// has cached a missing key.
fn invalidate_leaving_keys(engine: &Engine, view: &View, lost: &SlotSet) {
    let mut leaving = lost.clone();
    for slot in view.state.open_slots.keys() {
        leaving.insert(*slot);
    }
    if !leaving.is_empty() && engine.tracking.is_used() {
        engine
            .tracking
            .forget_where(&engine.clients, |key| leaving.contains(key_slot(key)));
    }
}

/// Schedules the keys of the `lost` slots for removal if a migration has moved them. Other keys are kept, and
/// so are those of an import that has ended without the slot.
fn note_strays(cluster: &Cluster, before: &View, view: &View, lost: &SlotSet) {
    let group_of = |view: &View| view.my_node_group().map(|group| (view.state.cluster, group.id));
    let Some((_, group)) = group_of(view).filter(|group| Some(*group) == group_of(before)) else {
        // A node that leaves its group gives up all its keys at once (see `obsolete`).
        *cluster.doubtful.slots.lock() = SlotSet::new();
        return;
    };
    let mut strays = SlotSet::new();
    let mut doubtful = cluster.doubtful.slots.lock();
    // The end of an import can be committed after its proposal has timed out, and a key may have arrived by then.
    for slot in before.state.imported_slots(group) {
        if !has(view, slot) && !is_importing(view, slot) {
            doubtful.insert(slot);
        }
    }
    for slot in lost.iter().filter(|slot| !has(view, *slot)) {
        let dropped = Dropped::Strays { group, slot };
        if view.state.check_drop(dropped, Observed::NOTHING).is_err() {
            doubtful.insert(slot);
            continue;
        }
        strays.insert(slot);
        // A cancelled import says nothing about the keys that were here before it.
        if has(before, slot) {
            doubtful.remove(slot);
        }
    }
    drop(doubtful);
    if !strays.is_empty() {
        abandon(cluster, &strays);
    }
}

/// Returns `true` if this node was a replica, and has left its node group or its cluster. Its data must then be flushed.
fn has_left_as_replica(before: &View, now: &View) -> bool {
    let was_replica = before.my_node_group().is_some() && !before.is_primary();
    // A replica can become the primary of a different node group in two ways:
    // - It was detached from its group. Its new group neither owns nor imports slots, and its data must be flushed.
    // - It joined another group and was promoted there. That group does, and the data must be kept.
    let is_detached = before
        .my_node_group()
        .zip(now.my_node_group())
        .is_some_and(|(old, new)| old.id != new.id && !now.state.may_have_keys(new.id));
    was_replica && (is_detached || before.state.cluster != now.state.cluster) && now.is_primary()
}

/// Starts replicating from the node group's primary, or stops replicating if this node is the primary.
fn update_role(cluster: &Arc<Cluster>, before: Option<&View>, view: &View) {
    let Some(shard) = view.my_node_group() else {
        return;
    };
    let by_tls = cluster.engine.config.tls_replication();
    let primary = view
        .state
        .nodes
        .get(&shard.primary)
        .filter(|node| node.id != view.me);
    let wanted = primary.map_or(ConfiguredRole::Primary, |node| ConfiguredRole::Replica {
        host: node.endpoint.ip.clone(),
        port: endpoint::port(&node.endpoint, by_tls),
        node: Some(node.id),
    });
    if cluster.replication.role() == wanted {
        return;
    }
    // A replica first applies all that it has acknowledged.
    let is_promoted = wanted == ConfiguredRole::Primary;
    let _finished = is_promoted.then(|| replica::finish_applying(&cluster.replication));
    if is_promoted && history::leaves_promotion_to_others(cluster, shard) {
        return;
    }
    let (mut all, _applied) = cluster.engine.lock_all_applied();
    let functions = cluster.engine.scripts.libraries.change();
    match wanted {
        ConfiguredRole::Primary => {
            if replica::unfollow(&cluster.replication, &mut all, &functions) {
                // This new primary may have writes that its in-sync replicas lack. Load the in-sync set now, so that no
                // client gets a reply before those replicas have the writes.
                in_sync::watch::refresh(cluster);
                tracing::info!("This node is now the primary of its node group");
            }
        }
        ConfiguredRole::Replica { host, port, node } => {
            tracing::info!(
                "This node is now a replica of node {}",
                view.state.name_of(shard.primary)
            );
            if before
                .and_then(View::my_node_group)
                .is_some_and(|before| before.id != shard.id)
            {
                cluster.replication.follower.mark_data_incomplete(&mut all);
            }
            // A full sync replaces the data now. A flush that stayed pending would delete the new data after a promotion.
            cluster.plane().set_flush_pending(false);
            in_sync::watch::end(cluster);
            // Redirect blocked clients between these two steps. The first closes connections that have unsent replies,
            // and the second closes connections that are still blocked.
            redirect_waiters_with(cluster, Some(&mut all));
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
    departed.extend(gone.map(|id| (*id, steady_ms + DEPARTED_NODE_TTL_MS)));
}

/// Returns the slots that this node group no longer owns.
fn lost(before: &View, now: &View) -> SlotSet {
    // This function must be fast, because resharding calls it several times per slot. Compare the owners of a whole
    // slot range at once, and skip the unchanged ranges.
    const RANGE_SLOTS: usize = 256;
    let group_of = |view: &View| view.my_node_group().map(|group| group.number);
    let has_new_group = group_of(before) != group_of(now);
    let owners = before
        .state
        .owners()
        .chunks(RANGE_SLOTS)
        .zip(now.state.owners().chunks(RANGE_SLOTS));
    (0..SLOTS)
        .step_by(RANGE_SLOTS)
        .zip(owners)
        .filter(|(_, (old, new))| has_new_group || old != new)
        .flat_map(|(first, _)| (first..).take(RANGE_SLOTS))
        .filter(|slot| has(before, *slot) && !has(now, *slot) && !is_importing(now, *slot))
        .collect()
}

/// Sends a redirect or an error to each blocked client whose keys have moved or are no longer served.
pub fn redirect_waiters(cluster: &Cluster) {
    redirect_waiters_with(cluster, None);
}

/// Implements [`redirect_waiters`]. The caller holds either all stripes, as `all`, or none.
fn redirect_waiters_with(cluster: &Cluster, mut all: Option<&mut Locked<'_>>) {
    let view = cluster.view();
    let rules = cluster.routing.rules(&cluster.engine.config, &view);
    let is_ok = !rules.down || rules.wait;
    for waiter in blocking::waiting_for_keys(&cluster.engine.clients) {
        // A missing key of a migrating slot is created on the target, so a client of the standalone port waits there.
        if is_migrating(&view, &waiter) && blocking::refuse(&cluster.engine, all.as_deref_mut(), &waiter) {
            continue;
        }
        if let Some(text) = redirection(&cluster.engine.config, &view, is_ok, &waiter)
            && !blocking::refuse(&cluster.engine, all.as_deref_mut(), &waiter)
        {
            let mut reply = holdfast_resp::Reply::new(Vec::new(), waiter.proto);
            reply.error(&text);
            cluster
                .engine
                .stats
                .note_error(cluster.engine.rows.of(RowOwner::Shared), text.as_bytes());
            blocking::unblock(&cluster.engine, all.as_deref_mut(), &waiter, reply.as_bytes());
        }
    }
}

/// Unsubscribes clients from sharded channels that belong to other node groups.
fn drop_moved_subscriptions(cluster: &Cluster, view: &View) {
    let foreign: Vec<Box<[u8]>> = cluster
        .engine
        .pubsub
        .shard_channels(None)
        .into_iter()
        .filter(|channel| !has(view, key_slot(channel)))
        .collect();
    for client in cluster.engine.pubsub.shard_subscribers(&foreign) {
        request_shard_unsubscribe(&client);
    }
}

/// Tells a connection to unsubscribe from the sharded channels that now belong to another node group.
pub fn request_shard_unsubscribe(client: &Client) {
    client.set_flag(flag::SHARD_CHANNELS_MOVED, true);
    client.waker.wake();
}

/// Handles the effects of time and of the configuration on routing, and deletes data that this node no longer owns.
/// Called on every cron tick, possibly while a view is being applied.
pub fn cron(cluster: &Arc<Cluster>, w: &mut Worker) {
    cluster.note_owners(&cluster.engine.config, w.steady_ms);
    obsolete::note_failures(cluster);
    crate::events::observe(cluster);
    fail_waiters_if_down(cluster);
    if cluster.routing.has_deferred_waiters.swap(false, Ordering::AcqRel) {
        w.command
            .effects
            .ready
            .extend(blocking::awaited(&cluster.engine.keyspace));
        blocking::serve_ready(w);
    }
    if obsolete::reconcile(cluster) {
        return;
    }
    if cluster.is_flush_pending() {
        empty(cluster, w);
    }
    if cluster.has_strays.load(Ordering::Acquire) && !claim::is_checking_strays(cluster) {
        remove_strays(cluster, w);
    }
    doubtful_keys::reconcile(cluster);
}

/// Passes the memory limit and the longest failover time to the control plane. Called once a second.
pub fn set_limits(cluster: &Arc<Cluster>) {
    let node_timeout_ms = cluster.engine.config.cluster_node_timeout_ms();
    cluster
        .plane()
        .set_limits(cluster.engine.memory_limit(), node_timeout_ms);
}

/// Tells the control plane the state of this node's data, and its settings that decide failovers.
pub fn report(cluster: &Cluster) {
    let follows = cluster.engine.role.is_replica();
    let whole = !cluster.engine.is_loading() && (!follows || cluster.replication.follower.is_whole());
    let (source, position) = history::data(cluster);
    if whole && !follows {
        // The leader may answer this report by letting this node serve clients. The in-sync set must be up to date by
        // then, so refresh it first.
        in_sync::watch::refresh(cluster);
    }
    let report = DataPlaneReport {
        source,
        position,
        ready: whole && (!follows || history::has_caught_up(cluster, position)),
        priority: priority(cluster),
    };
    cluster.plane().report(report, history::profile(cluster));
}

/// Returns this node's priority for replacing a failed primary. A node with priority 0 is never chosen.
pub fn priority(cluster: &Cluster) -> u32 {
    // Do not promote a node whose AOF is outdated. As primary, it would acknowledge writes and then lose them on
    // restart.
    let lacks_files = cluster.replication.acks_after_aof_write() && cluster.persistence.aof.is_outdated();
    let lacks_data = lacks_files || cluster.replication.lacks_valid_data();
    match cluster.engine.config.replica_priority() {
        _ if lacks_data || cluster.engine.config.cluster_replica_no_failover() => 0,
        1.. if is_too_small(cluster, &cluster.view(), cluster.view().me) => LAST_RESORT_PRIORITY,
        priority => priority,
    }
}

/// Returns `true` if `replica`, a member of this node's group, would evict or refuse writes where its primary does not.
pub(crate) fn is_too_small(cluster: &Cluster, view: &View, replica: NodeId) -> bool {
    let limit = |node| Some(view.state.nodes.get(&node)?.profile.memory_limit_bytes);
    let of_primary = view.my_node_group().and_then(|group| limit(group.primary));
    limit(replica) < of_primary.min(Some(cluster.used_bytes()))
}

fn fail_waiters_if_down(cluster: &Cluster) {
    let view = cluster.view();
    let rules = cluster.routing.rules(&cluster.engine.config, &view);
    if !rules.down || rules.wait {
        return;
    }
    if cluster.engine.blocking.clients() > 0 {
        redirect_waiters(cluster);
    }
    if view.is_primary() && !cluster.routing.is_up(&cluster.engine.config, &view) {
        // Disconnect the clients whose writes are still waiting for replicas. Another node may be the primary now, so
        // this node cannot tell whether those writes will survive.
        cluster.engine.gate.disconnect_waiting(false);
    }
}

/// Runs FLUSHALL on a node that has left its node group. The keys belong to that group, and this node cannot join a
/// cluster again while it has them.
fn empty(cluster: &Arc<Cluster>, w: &mut Worker) {
    let Some(entry) = Registry::get().find(b"flushall") else {
        return;
    };
    let frame = OwnedFrame::from_args([&b"FLUSHALL"[..]]);
    let (Run::Data(handler), Some(frame)) = (entry.run, frame.frame()) else {
        return;
    };
    let mut all = cluster.engine.keyspace.lock(&StripeSet::All);
    let is_saved = !cluster.obsolete.exist.load(Ordering::Acquire);
    if !cluster.is_flush_pending() || cluster.engine.role.is_replica() || !is_saved {
        return;
    }
    // Another copy of the former group could otherwise resume from this log, and replay the flush. A full sync lets it save
    // its keys first.
    cluster.replication.change_id();
    cluster.replication.disconnect_replicas();
    let caller = Caller {
        db: 0,
        may_block: false,
        may_wait_for_disk: false,
        no_touch: true,
        known: &[],
    };
    let mark = w.reply.mark();
    execute::run_locked(w, &caller, entry, handler, Args::new(&frame), &mut all);
    w.reply.truncate_to(mark);
    records::discard_all(w, &mut all);
    cluster.plane().set_flush_pending(false);
    cluster.engine.waits.wake(WaitReason::Cluster);
    drop(all);
    execute::react(w);
    tracing::info!("This node left its node group and discarded the group's data");
}

/// Removes a batch of keys from slots that this node group no longer owns. Clients cannot reach these keys, but the
/// keys would reappear if the node group regained the slot.
fn remove_strays(cluster: &Arc<Cluster>, w: &mut Worker) {
    let view = cluster.view();
    let follows = cluster.engine.role.is_replica() || (view.my_node_group().is_some() && !view.is_primary());
    if !follows && !cluster.plane().is_lease_valid() {
        return; // this node's view may be stale
    }
    let slots = stray_slots(cluster, &view);
    if slots.is_empty() {
        let lost = cluster.lost.lock();
        cluster.has_strays.store(!lost.is_empty(), Ordering::Release);
        return;
    }
    if follows {
        return; // only a primary removes keys; a replica starts once it is promoted
    }
    let wanted = |slot| must_keep(cluster, slot);
    let mut search = cluster.stray_keys.lock();
    if let Some(done) = search.turn(&cluster.engine, w, &slots, wanted) {
        let mut lost = cluster.lost.lock();
        done.iter().for_each(|slot| lost.remove(slot));
    }
}

/// Returns the slots in `cluster.lost` that another node group now owns. Their keys can be deleted. The keys of an
/// unassigned slot are kept until the slot gets an owner.
///
/// If this group owns a slot again or is importing it, the slot is removed from `cluster.lost`.
fn stray_slots(cluster: &Cluster, view: &View) -> SlotSet {
    let incoming_slots = cluster.routing.incoming_slots().unwrap_or_default();
    let comes = |slot| incoming_slots.contains(slot) || is_importing(view, slot);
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

/// Schedules the keys in these slots for removal in the background.
pub fn abandon(cluster: &Cluster, slots: &SlotSet) {
    cluster.stray_keys.lock().restart();
    let mut lost = cluster.lost.lock();
    lost.extend_from(slots);
    cluster.has_strays.store(true, Ordering::Release);
}

/// Removes the keys that remain from an earlier time when this node owned `slot`. Call this before importing the slot
/// key by key. Otherwise the old keys would conflict with the incoming keys, or reappear once this node serves the
/// slot.
///
/// # Errors
/// Returns [`PlaneError::TryAgain`] if such keys have to be saved first, and that takes too long.
pub async fn clear_lost(cluster: &Arc<Cluster>, slot: u16) -> Result<(), PlaneError> {
    claim::wait_for_stray_check(cluster).await?;
    if !cluster.lost.lock().contains(slot) {
        return Ok(());
    }
    let own = Arc::clone(cluster);
    let is_wanted = move || must_keep(&own, slot);
    stray_keys::purge(
        Arc::clone(&cluster.engine),
        Arc::new(SlotSet::from_iter([slot])),
        is_wanted,
    )
    .await;
    Ok(())
}

/// Returns `true` if the keys of a slot in `cluster.lost` are no strays, because the group has regained the slot since.
fn must_keep(cluster: &Cluster, slot: u16) -> bool {
    let is_doubtful = cluster.doubtful.slots.lock().contains(slot);
    is_doubtful || !is_foreign(&cluster.view(), slot)
}

/// Returns `true` if the slot is being imported key by key.
pub(crate) fn is_importing(view: &View, slot: u16) -> bool {
    matches!(
        view.route(slot),
        Route::Elsewhere { importing: true, .. } | Route::Unassigned { importing: true }
    )
}

/// Returns `true` if another node group owns the slot and this node is not importing it.
fn is_foreign(view: &View, slot: u16) -> bool {
    let comes = || {
        let mut running = view.state.migrations.values();
        running.any(|m| m.slots.contains(slot) && migration::is_incoming(view, m))
    };
    matches!(view.route(slot), Route::Elsewhere { importing: false, .. }) && !comes()
}
