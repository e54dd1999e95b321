//! Applies the cluster's users, functions and settings to this node. If this node loaded function libraries at startup,
//! this module also proposes them to the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_base_threads::control;
use holdfast_cluster_state::state::{ClusterEntry, Rejected, View};

use super::{functions, rights, settings, users};
use crate::Cluster;
use crate::plane::PlaneError;

/// Applies the cluster's users, functions, settings and search definitions to this node. The arguments `before` and
/// `now` are the old view and the new view. The caller must hold no stripe lock.
pub fn on_view_change(cluster: &Arc<Cluster>, before: Option<&Arc<View>>, now: &Arc<View>) {
    let reconfigured = cluster.engine.acl.configured.take_changed();
    if before.is_none_or(|before| !Arc::ptr_eq(before, now)) {
        settings::follow(
            &cluster.replication,
            before.map(|view| &view.state.settings),
            &now.state.settings,
        );
        let acl = before.map(|view| &view.state.acl);
        let has_joined = before.is_some_and(|view| view.state.cluster != now.state.cluster);
        users::follow(
            &cluster.engine,
            &cluster.cluster_wide,
            acl,
            &now.state.acl,
            has_joined,
        );
        if now.state.nodes.len() > 1 {
            let is_founder =
                !has_joined && before.is_some_and(|view| view.state.nodes.contains_key(&view.me));
            users::discard_leftovers(&cluster.engine, &cluster.cluster_wide, &now.state.acl, is_founder);
        }
        rights::note_departures(cluster, before.map(|view| &**view), now);
        if let Some(search) = cluster.search.get() {
            search.install(now);
        }
    }
    if before.is_some() {
        users::reapply(
            &cluster.engine,
            &cluster.cluster_wide,
            &reconfigured,
            &now.state.acl,
        );
    }
    // Skip this step during a conversion from Redis Cluster. The node must first add its own function libraries to the
    // cluster state, or they would be lost.
    if !cluster.is_converting() {
        functions::follow(&cluster.engine, &cluster.cluster_wide.functions, now);
    }
}

/// Proposes this node's function libraries and search definitions if the cluster does not have them yet. Called once a
/// second.
pub fn announce(cluster: &Arc<Cluster>) {
    if let Some(search) = cluster.search.get() {
        search.adopt();
    }
    if !functions::libraries_to_adopt(&cluster.engine, &cluster.view()).is_empty()
        && cluster.cluster_wide.functions.begin_adopting()
    {
        let cluster = Arc::clone(cluster);
        control::spawn(async move {
            let _turn = cluster.cluster_wide.turn.lock().await;
            if let Err(error) = adopt(&cluster).await {
                tracing::debug!("Failed to publish function libraries to the cluster: {error}");
            }
            cluster.cluster_wide.functions.end_adopting();
        });
    }
}

/// Proposes to add this node's function libraries to the cluster state. Does nothing if the libraries in the cluster
/// state have ever been changed. The caller must hold the `turn` lock, which serializes changes to cluster-wide state.
///
/// # Errors
/// Returns an error if a proposal fails.
pub async fn adopt(cluster: &Arc<Cluster>) -> Result<(), PlaneError> {
    let libraries = BTreeMap::from_iter(functions::libraries_to_adopt(&cluster.engine, &cluster.view()));
    if libraries.is_empty() {
        return Ok(());
    }
    // One entry has them all, because a node discards its other libraries after the first.
    let entry = ClusterEntry::Guarded {
        revision: 0,
        entry: Box::new(ClusterEntry::ReplaceFunctions { libraries }),
    };
    let outcome = cluster.plane().propose(entry).await;
    cluster.view_owner.applied().await;
    match outcome {
        Ok(_) | Err(PlaneError::Rejected(Rejected::StateChanged, _)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Adds this node's function libraries to the cluster state. A library is skipped if the state already has one with
/// that name. This is needed when a Redis Cluster is converted, because each of its primaries can have different
/// libraries.
pub(crate) async fn merge_libraries(cluster: &Cluster) -> Result<(), PlaneError> {
    for (library, code) in functions::local_only(&cluster.engine, &cluster.view()) {
        let code = Some(code);
        cluster
            .plane()
            .propose(ClusterEntry::Function { library, code })
            .await?;
    }
    Ok(())
}
