//! Decides whether this node can still serve a blocked client or a shard channel's subscriber.

use std::sync::atomic::Ordering;

use holdfast_cluster_state::state::{Route, View};
use holdfast_commands::spec::Flags;
use holdfast_config::Config;
use holdfast_storage::slot::key_slot;

use super::route::{Redirect, is_settled};
use super::{SlotRouting, endpoint};
use crate::client::{Waiter, flag};
use crate::locking::keys_of;
use crate::write_stop::WriteStops;

/// Returns the error for a blocked client if its keys have moved or are no longer served. Returns `None` if this node
/// can still serve the client.
pub fn elsewhere(cluster: &SlotRouting, config: &Config, waiter: &Waiter) -> Option<String> {
    let view = cluster.view();
    let is_ok = cluster.is_ok(config, &view);
    redirection(config, &view, is_ok, waiter)
}

/// Returns `true` if a blocked write command, such as BLPOP, must keep waiting because its slot is about to change
/// owner. The new owner would miss a write that ran now. A periodic job retries the command later. The caller must have
/// locked the key's stripe.
pub fn must_wait(cluster: &SlotRouting, stops: &WriteStops, waiter: &Waiter) -> bool {
    let Some(key) = waiter.first_key() else {
        return false;
    };
    let waits = waiter.entry.is(Flags::WRITE) && stops.would_lose(key_slot(key));
    if waits {
        cluster.has_deferred_waiters.store(true, Ordering::Release);
    }
    waits
}

/// Returns `true` if a tool is moving the slot of a blocked client away from this node, key by key.
pub fn is_migrating(view: &View, waiter: &Waiter) -> bool {
    let route = waiter.first_key().map(|key| view.route(key_slot(key)));
    matches!(
        route,
        Some(Route::Mine {
            migrating_to: Some(_)
        })
    )
}

/// Returns an error reply if `view` shows that this node cannot serve the blocked client. `is_ok` is true if the
/// cluster is up.
pub fn redirection(config: &Config, view: &View, is_ok: bool, waiter: &Waiter) -> Option<String> {
    let slot = key_slot(waiter.first_key()?);
    if !is_ok {
        return Some("CLUSTERDOWN The cluster is down".into());
    }
    if waiter.client.has_flag(flag::STANDALONE)
        && let Some(frame) = waiter.frame.frame()
    {
        let slots: Vec<u16> = keys_of(waiter.entry, &frame).into_iter().map(key_slot).collect();
        if slots.iter().any(|other| *other != slot) && !slots.iter().all(|slot| is_settled(view, *slot)) {
            return Some(Redirect::CrossSlot.text());
        }
    }
    let moved = |node| {
        let preferred = endpoint::preferred(config);
        let address = endpoint::address(node, preferred, endpoint::ClientNetwork::of(&waiter.client));
        Some(format!("MOVED {slot} {address}"))
    };
    let only_reads = waiter.client.has_flag(flag::READONLY) && !waiter.entry.is(Flags::WRITE);
    match view.route(slot) {
        Route::Mine { .. } if view.is_primary() || only_reads => None,
        Route::Mine { .. } => {
            let primary = view
                .my_node_group()
                .and_then(|node_group| view.state.nodes.get(&node_group.primary))?;
            moved(primary)
        }
        Route::Elsewhere { importing: true, .. } => None,
        Route::Elsewhere { primary, .. } => moved(primary),
        Route::Unassigned { importing: true } => None,
        Route::Unassigned { importing: false } => Some("CLUSTERDOWN Hash slot not served".into()),
    }
}

/// Returns the shard channels whose slots belong to neither this node nor its primary.
pub fn foreign_channels<'c>(view: &View, channels: impl Iterator<Item = &'c Box<[u8]>>) -> Vec<Box<[u8]>> {
    channels
        .filter(|channel| !has(view, key_slot(channel)))
        .cloned()
        .collect()
}

/// Returns `true` if this node or its primary owns the slot.
pub fn has(view: &View, slot: u16) -> bool {
    view.group_owns(slot)
}
