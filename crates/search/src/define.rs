//! Runs the commands that change the catalog.
//!
//! Must not know: the declarations of these commands.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::spec::KeyFlags;
use holdfast_engine::admission::{Moment, Requester, admit, ensure_current_aof};
use holdfast_engine::session::{Flow, ServerError, ServerRequest, ServerResult};
use holdfast_engine::worker::Source;
use holdfast_engine::{blocking, execute};
use holdfast_resp::Reply;
use holdfast_storage::keyspace::StripeSet;

use crate::backfill;
use crate::catalog::SearchCatalog;
use crate::change::{CatalogChange, CatalogOperation};
use crate::deletion::KeyDeletion;
use crate::distributed::changes;
use crate::entries::CatalogEntries;
use crate::live::{INDEXED_DB, LiveIndex};
use crate::progress::BuildReason;
use crate::service::{CATALOG_STRIPE, SearchService, log_drop, permit, permit_dictionary};

/// The handler of every command that changes the catalog.
pub(crate) fn execute(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let arguments: Vec<&[u8]> = args.from(1).collect();
    let change = CatalogChange::parse(request.entry.spec.name, &arguments).map_err(ServerError::new)?;
    if matches!(change.operation, CatalogOperation::Create { .. }) && request.session.db != INDEXED_DB {
        return Err(ServerError::new("Cannot create index on db != 0"));
    }
    // Check and compute the change without a lock. Retry if another client changes the catalog in the meantime.
    loop {
        let before = service.catalog_for(request)?;
        permit_change(request, args, &before, &change.operation)?;
        match service.keeper.cluster() {
            Some(cluster) if request.w.source == Source::Clients => {
                return changes::define(cluster, request, &before, change);
            }
            // The cluster's definitions override those in a replayed log.
            Some(cluster) if cluster.has_definitions() => return request.ok(),
            Some(_) | None => {}
        }
        let refusal = |error| change.operation.refusal(&error, request.w.reply.library_style);
        let outcome = change.apply(before.entries()).map_err(refusal)?;
        let dropped = dropped_index(&before, &change.operation);
        if commit(service, request, args, (&before, outcome.entries), dropped)? {
            return finish(service, request, (&change.operation, dropped), outcome.count);
        }
    }
}

/// Checks that the user may read the keys of each index that the command refers to. DD and TEMPORARY delete keys, so
/// they also require permission to delete. A dictionary requires permission to write.
fn permit_change(
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
    catalog: &SearchCatalog,
    operation: &CatalogOperation,
) -> Result<(), ServerError> {
    let access = |deletes: bool| {
        if deletes {
            KeyFlags::ACCESS | KeyFlags::DELETE
        } else {
            KeyFlags::ACCESS
        }
    };
    if let CatalogOperation::Create { definition, .. } = operation {
        let is_temporary = definition.idle_limit_s.is_some();
        permit(request, (args, 1), definition, access(is_temporary))?;
    }
    if let CatalogOperation::AddTerms { dictionary, .. } | CatalogOperation::DeleteTerms { dictionary, .. } =
        operation
    {
        permit_dictionary(request, args, dictionary, KeyFlags::UPDATE)?;
    }
    let (names, deletes) = operation.indexes();
    let mut indexes = names.into_iter().filter_map(|name| catalog.index(name));
    indexes.try_for_each(|index| permit(request, (args, 1), &index.definition, access(deletes)))
}

fn dropped_index<'c>(catalog: &'c SearchCatalog, operation: &CatalogOperation) -> Option<&'c Arc<LiveIndex>> {
    let CatalogOperation::Drop { index, .. } = operation else {
        return None;
    };
    catalog.index(index)
}

/// Installs and logs the new entries. Returns `false` if `before` is no longer the current catalog.
fn commit(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
    (before, entries): (&Arc<SearchCatalog>, CatalogEntries),
    dropped: Option<&Arc<LiveIndex>>,
) -> Result<bool, ServerError> {
    let (command, mut stripes) = (request.entry, StripeSet::none());
    stripes.add(CATALOG_STRIPE);
    let is_in_transaction = request.locked.is_some();
    request.with_stripes(&stripes, |_, w| {
        admit(Moment::Run, Requester::Any, w, command, &args.frame())
            .map_err(|denial| ServerError(denial.into_text()))?;
        ensure_current_aof(w).map_err(ServerError::new)?;
        let mut update = service.keeper.lock();
        update.is_provisional = is_in_transaction;
        if !Arc::ptr_eq(&update.current, before) {
            return Ok(false);
        }
        if entries != *before.entries() {
            // Log before installing, so that any reply that reveals the change can be delayed until the change is
            // durable.
            match dropped {
                Some(index) => log_drop(w, index),
                None => execute::log_call(w, INDEXED_DB, args),
            }
            update.install(entries, BuildReason::Created);
            let (keeper, entries) = (Arc::clone(&service.keeper), before.entries().clone());
            execute::undo::on_undo(w, move |_| keeper.lock().install(entries, BuildReason::Loaded));
        }
        Ok(true)
    })
}

/// Finishes a committed change and replies: helps to index existing keys, or deletes the keys of a dropped index.
fn finish(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    (operation, dropped): (&CatalogOperation, Option<&Arc<LiveIndex>>),
    count: Option<usize>,
) -> ServerResult {
    let assist = |name: &[u8]| {
        if let Some(index) = service.catalog().index(name) {
            backfill::assist(
                &service.engine,
                &service.catalog(),
                index,
                request.locked.as_deref(),
            );
        }
    };
    match (operation, dropped) {
        (CatalogOperation::Create { definition, .. }, _) => assist(definition.name.as_bytes()),
        (CatalogOperation::Alter { index, .. }, _) => assist(index),
        (
            CatalogOperation::Drop {
                deletes_keys: true, ..
            },
            Some(index),
        ) => {
            return delete_keys(service, request, Arc::clone(index));
        }
        _ => {}
    }
    match count {
        Some(count) => request.w.reply.int(count as i64),
        None => request.w.reply.ok(),
    }
    Ok(Flow::Continue)
}

/// Deletes the keys of a dropped index, and replies when they are gone.
fn delete_keys(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    index: Arc<LiveIndex>,
) -> ServerResult {
    if !request.may_wait() {
        let deletion = KeyDeletion::new(index, service.engine.keyspace.stripe_count());
        let deleted = request.with_stripes(&StripeSet::All, |locked, w| deletion.run_locked(locked, w));
        deleted.map_err(|error| ServerError(error.to_string()))?;
        return request.ok();
    }
    // Another thread logs the deletions, so a following WAIT must wait for the whole log.
    request.w.command.written_to = 0;
    let ((waiter, blocked), engine) = (request.wait_for_job(), Arc::clone(&service.engine));
    service.delete_keys(index, move |result| {
        let mut reply = Reply::new(Vec::new(), waiter.proto);
        match result {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&error.to_string()),
        }
        blocking::unblock(&engine, None, &waiter, reply.as_bytes());
    });
    Ok(blocked)
}
