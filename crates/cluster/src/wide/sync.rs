//! Applies the cluster's users, functions and settings to this node. Also proposes the function libraries that this
//! node loaded at startup to the cluster.

use std::sync::Arc;

use holdfast_consensus::state::{ClusterEntry, View};
use holdfast_engine::routing::plane::PlaneError;

use super::{functions, settings, users};
use crate::Cluster;

/// Applies the cluster-wide state in a view. `before` is the last view applied. Calls must not overlap, and no shard
/// may be locked.
pub fn to_view(cluster: &Arc<Cluster>, before: Option<&Arc<View>>, now: &Arc<View>) {
    if before.is_none_or(|before| !Arc::ptr_eq(before, now)) {
        settings::follow(
            cluster,
            before.map(|view| &view.state.settings),
            &now.state.settings,
        );
        let acl = before.map(|view| &view.state.acl);
        users::follow(&cluster.engine, &cluster.wide, acl, &now.state.acl);
    }
    functions::follow(&cluster.engine, &cluster.wide.functions, now);
}

/// Proposes local libraries that the cluster does not know yet. Called once a second.
pub fn announce(cluster: &Arc<Cluster>) {
    if !functions::to_adopt(&cluster.engine, &cluster.view()).is_empty()
        && cluster.wide.functions.begin_adopting()
    {
        let cluster = Arc::clone(&cluster);
        tokio::spawn(async move {
            let _turn = cluster.wide.turn.lock().await;
            if let Err(error) = adopt(&cluster).await {
                tracing::debug!("Failed to publish function libraries to the cluster: {error}");
            }
            cluster.wide.functions.end_adopting();
        });
    }
}

/// Proposes this node's libraries if the cluster has committed no function change yet. The caller must hold the `turn`
/// lock.
///
/// # Errors
/// Returns an error if a proposal fails.
pub async fn adopt(cluster: &Arc<Cluster>) -> Result<(), PlaneError> {
    for (library, code) in functions::to_adopt(&cluster.engine, &cluster.view()) {
        let code = Some(code);
        cluster
            .plane()
            .propose(ClusterEntry::Function { library, code })
            .await?;
    }
    Ok(())
}
