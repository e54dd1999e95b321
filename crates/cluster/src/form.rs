//! Automatic cluster formation (`cluster-initial-primaries`).
//!
//! Once enough nodes have discovered each other through `cluster-seeds`, the Raft leader proposes which nodes become
//! primaries and which become replicas. The proposal is a single Raft entry. It takes effect only if no slot has an
//! owner yet, so a cluster is never formed twice. See docs/internals/adr/0022-cluster-formation.md for the rationale.
//!
//! Must not know: how nodes agree.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_base_threads::control;
use holdfast_cluster_state::placement::plan;
use holdfast_cluster_state::state::{ClusterEntry, Node};

use crate::{Cluster, claim};

/// Forms the cluster if that is still needed and this node is the leader. Called once a second.
pub fn form(cluster: &Arc<Cluster>) {
    let primaries = cluster.engine.config.cluster_initial_primaries();
    let view = cluster.view();
    let leads = || cluster.plane().group().leader == Some(view.me);
    let has_been_formed =
        || view.state.assigned() > 0 || !view.state.former.is_empty() || cluster.is_converting();
    if primaries == 0 || has_been_formed() || cluster.engine.is_loading() || !leads() {
        return;
    }
    if cluster.plane().group().must_join || !cluster.seed_lookup.may_form(view.state.nodes.len()) {
        return;
    }
    // The layout ignores keys, so the first seed claims their slots instead. A former member waits for its cluster.
    let defers_to_keys = cluster.plane().group().is_first_seed || claim::was_member(cluster);
    if defers_to_keys && !cluster.engine.keyspace.is_empty() {
        return;
    }
    let is_present = |node: &Node| cluster.is_present(&view, node);
    let replicas = cluster.engine.config.cluster_replicas_per_primary();
    let Some(node_groups) = plan(&view.state, primaries, replicas, is_present) else {
        return;
    };
    if cluster.forming.swap(true, Ordering::AcqRel) {
        return;
    }
    let pending = cluster.plane().propose(ClusterEntry::Layout { node_groups });
    let cluster = Arc::clone(cluster);
    control::spawn(async move {
        match pending.await {
            Ok(_) => tracing::info!(
                "Cluster formed automatically: {primaries} primaries, {replicas} replicas each"
            ),
            Err(error) => tracing::warn!("Automatic cluster formation failed: {error}"),
        }
        cluster.forming.store(false, Ordering::Release);
    });
}

/// Logs a startup warning if cluster formation is misconfigured.
pub fn warn(cluster: &Cluster) {
    let config = &cluster.engine.config;
    let seeds = !config.cluster_seeds().is_empty();
    if config.cluster_initial_primaries() > 1 && !seeds {
        tracing::warn!(
            "cluster-initial-primaries needs other nodes, but no cluster-seeds are set to discover them"
        );
    }
}
