//! Applies the cluster's users, functions and settings to this node, and shares this node's first libraries.

use std::sync::Arc;

use holdfast_consensus::state::{Entry, View};
use holdfast_engine::routing::plane::PlaneError;

use super::{functions, settings, users};
use crate::Cluster;

/// Makes this node what the view says. `before`: the view that was followed last. One call at a time; no shard may be
/// locked.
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

/// Once a second: tells the cluster of libraries that it never heard of.
pub fn announce(cluster: &Arc<Cluster>) {
    if !functions::to_adopt(&cluster.engine, &cluster.view()).is_empty()
        && cluster.wide.functions.begin_adopting()
    {
        let cluster = Arc::clone(&cluster);
        tokio::spawn(async move {
            let _turn = cluster.wide.turn.lock().await;
            if let Err(error) = adopt(&cluster).await {
                tracing::debug!("libraries of functions were not told to the cluster: {error}");
            }
            cluster.wide.functions.end_adopting();
        });
    }
}

/// Tells the cluster of this node's libraries, if it has no word on functions yet. Whoever calls has the turn.
///
/// # Errors
/// It was not agreed on.
pub async fn adopt(cluster: &Arc<Cluster>) -> Result<(), PlaneError> {
    for (library, code) in functions::to_adopt(&cluster.engine, &cluster.view()) {
        let code = Some(code);
        cluster.plane().propose(Entry::Function { library, code }).await?;
    }
    Ok(())
}
