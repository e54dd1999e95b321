//! Changes the catalog on all cluster nodes, for a client's command, after a flush, or because a TEMPORARY index has expired.
//!
//! Must not know: how nodes agree.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Weak};

use holdfast_engine::session::{ServerError, ServerRequest, ServerResult};
use holdfast_engine::wait::WaitReason;
use holdfast_resp::ModuleStyle;

use super::tasks::{NodeWork, decode_all};
use super::{AskTerms, SearchCluster, cannot_wait, reply_later};
use crate::catalog::SearchCatalog;
use crate::change::{CatalogChange, CatalogOperation};
use crate::draft::ChangeOutcome;
use crate::entries::{CatalogEntries, CatalogEntryKind, IndexRecord};
use crate::keeper::CatalogKeeper;
use crate::live::LiveIndex;
use crate::service::SearchService;

/// Commits a client's change and replies. The user's permissions were checked against `catalog`.
pub(crate) fn define(
    cluster: Arc<dyn SearchCluster>,
    request: &ServerRequest<'_, '_>,
    catalog: &SearchCatalog,
    change: CatalogChange,
) -> ServerResult {
    if !request.may_wait() {
        return Err(cannot_wait(request));
    }
    let (names, deletes_keys) = change.operation.indexes();
    let known = |name: &[u8]| (name.to_vec(), catalog.index(name).cloned());
    let must_not_change = deletes_keys || !request.session.is_unrestricted();
    let indexes = names.into_iter().filter(|_| must_not_change).map(known).collect();
    reply_later(request, |mut reply| async move {
        match commit(cluster, change, indexes, reply.library_style).await?.count {
            Some(count) => reply.int(count as i64),
            None => reply.ok(),
        }
        Ok(reply.into_inner())
    })
}

/// Drops `flushed` from the catalog, because a client of the standalone port has flushed the indexed database. Only the
/// owner of slot 0 does so. It runs all FT commands of such clients, and makes them wait meanwhile.
pub(crate) fn drop_after_flush(keeper: &Weak<CatalogKeeper>, flushed: &CatalogEntries) {
    let Some(keeper) = keeper.upgrade().filter(|_| !flushed.is_empty()) else {
        return;
    };
    let Some(cluster) = keeper
        .cluster()
        .filter(|cluster| !cluster.foreign_slots().0.contains(0))
    else {
        return;
    };
    let flushed = flushed.clone();
    let edit = move |entries: &CatalogEntries| {
        let mut entries = entries.clone();
        entries.retain(|name, entry| flushed.get(name) != Some(entry));
        Ok(ChangeOutcome { entries, count: None })
    };
    keeper.pending_drops.fetch_add(1, SeqCst);
    holdfast_base_threads::control::spawn(async move {
        if let Err(ServerError(error)) = cluster.define(Box::new(edit)).await {
            tracing::warn!("The search indexes were emptied, but not dropped. Repeat the flush: {error}");
        }
        keeper.pending_drops.fetch_sub(1, SeqCst);
        if let Some(engine) = keeper.engine.upgrade() {
            engine.waits.wake(WaitReason::Cluster);
        }
    });
}

/// Drops a TEMPORARY index with its keys, unless another primary has used it recently.
pub(crate) fn expire(service: &Arc<SearchService>, cluster: &Arc<dyn SearchCluster>, index: &Arc<LiveIndex>) {
    if index.contents.is_expiring.swap(true, Relaxed) {
        return;
    }
    let (service, cluster, index) = (Arc::clone(service), Arc::clone(cluster), Arc::clone(index));
    holdfast_base_threads::control::spawn(async move {
        if let Err(ServerError(error)) = drop_if_idle(&service, cluster, &index).await {
            tracing::debug!("Cannot expire search index {}: {error}", index.definition.name);
        }
        index.contents.is_expiring.store(false, Relaxed);
    });
}

async fn drop_if_idle(
    service: &SearchService,
    cluster: Arc<dyn SearchCluster>,
    index: &Arc<LiveIndex>,
) -> Result<(), ServerError> {
    let results = NodeWork::IdleTime
        .ask(&cluster, index, AskTerms::default(), None)
        .await?;
    let idle_times_ms: Vec<i64> = decode_all(results.parts)?;
    let now_ms = service.engine.steady_ms();
    for idle_ms in idle_times_ms {
        index
            .contents
            .last_used_ms
            .fetch_max(now_ms.saturating_sub(idle_ms), Relaxed);
    }
    if index.has_expired(now_ms) {
        let name = index.definition.name.as_bytes().to_vec();
        let operation = CatalogOperation::Drop {
            index: name.clone(),
            deletes_keys: index.may_expire_keys(true),
        };
        let change = CatalogChange {
            operation,
            is_conditional: false,
        };
        commit(
            cluster,
            change,
            vec![(name, Some(Arc::clone(index)))],
            ModuleStyle::Redis,
        )
        .await?;
        tracing::info!("Temporary search index {} has expired", index.definition.name);
    }
    Ok(())
}

/// Commits a change to the cluster. `indexes` pairs names with the indexes that they referred to when the caller
/// checked them. Fails if any of these names now refers to a different index.
///
/// Keys are deleted before their index is dropped. If a primary fails in between, the client can repeat the command.
async fn commit(
    cluster: Arc<dyn SearchCluster>,
    change: CatalogChange,
    indexes: Vec<(Vec<u8>, Option<Arc<LiveIndex>>)>,
    style: ModuleStyle,
) -> Result<ChangeOutcome, ServerError> {
    let (_, deletes_keys) = change.operation.indexes();
    if let (true, [(_, Some(index))]) = (deletes_keys, &indexes[..]) {
        NodeWork::DeleteKeys
            .ask(&cluster, index, AskTerms::default(), None)
            .await?;
    }
    let edit = move |entries: &CatalogEntries| {
        let outcome = change
            .apply(entries)
            .map_err(|error| change.operation.refusal(&error, style))?;
        let is_replaced = |(name, known): &(Vec<u8>, Option<Arc<LiveIndex>>)| {
            index_id(entries, name).is_some_and(|id| known.as_ref().is_none_or(|known| known.id != id))
        };
        match indexes.iter().any(is_replaced) {
            true => Err(ServerError::new(
                "TRYAGAIN Another client has just replaced the index",
            )),
            false => Ok(outcome),
        }
    };
    cluster.define(Box::new(edit)).await
}

/// Returns the id of the index with this name or alias.
fn index_id(entries: &CatalogEntries, name: &[u8]) -> Option<u64> {
    let find = |kind: CatalogEntryKind, name: &[u8]| entries.get(&kind.entry_name(name));
    let aliased = || find(CatalogEntryKind::Index, find(CatalogEntryKind::Alias, name)?);
    let entry = find(CatalogEntryKind::Index, name).or_else(aliased)?;
    Some(IndexRecord::decode(entry).ok()?.id)
}
