//! Connects the query commands to a client's session.
//!
//! Must not know: the options of any command, how rows are found or written.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::spec::KeyFlags;
use holdfast_engine::session::{Flow, ServerError, ServerRequest, ServerResult};
use holdfast_engine::wait::WaitReason;
use holdfast_resp::ModuleStyle;
use holdfast_search_aggregate::AggregateError;
use holdfast_search_index::QueryDeadline;
use holdfast_search_query::explain::explain;

use super::arguments::{QueryEnvironment, SharedArguments};
use super::cursors::{CursorOptions, QueryCursor};
use super::error::{QueryError, QueryReader};
use super::local::{IndexLookup, QueryScope};
use super::meter::QueryRequester;
use super::reply::QueryWarnings;
use super::request::QueryRequest;
use super::search;
use super::settings::QuerySettings;
use crate::distributed::queries;
use crate::service::permit_dictionary;
use crate::{SearchService, backfill};

impl From<QueryError> for ServerError {
    fn from(error: QueryError) -> Self {
        Self::new(error)
    }
}

/// Handles FT.SEARCH, FT.AGGREGATE, FT.HYBRID, FT.PROFILE, FT.TAGVALS and FT.SPELLCHECK.
pub(super) fn query(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let mut first_deadline = None;
    loop {
        if let Some(flow) = try_query(service, request, args, &mut first_deadline)? {
            return Ok(flow);
        }
    }
}

/// Runs a query command. Returns `None` if its index was replaced in the meantime. `first_deadline` is set by the first
/// such attempt, and no attempt starts after it.
fn try_query(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
    first_deadline: &mut Option<QueryDeadline>,
) -> Result<Option<Flow>, ServerError> {
    let (index, catalog) = service.open_index(request, args, 1)?;
    let settings = settings_for(service, request);
    let arguments: Vec<_> = args.from(2).collect();
    let query = QueryRequest::parse(index, settings, request.entry.spec.name, &arguments)?;
    for name in query.dictionary_names() {
        permit_dictionary(request, args, name, KeyFlags::ACCESS)?;
    }
    if !query.is_local()
        && let Some(cluster) = service.cluster_to_ask(request)?
    {
        return queries::query(service, cluster, request, args, query).map(Some);
    }
    if let Some(flow) = wait_for_build(service, request, &query)? {
        return Ok(Some(flow));
    }
    let client = &request.session.client;
    let answered = service.metered(
        query.meter_start(),
        QueryRequester::Client(Arc::clone(client)),
        || {
            let result = query.run_locally(&QueryScope {
                service,
                locked: request.locked.as_deref(),
                now_ms: request.w.now_ms,
                deadline: &query.deadline(),
                excluded_slots: (service.keeper.cluster().filter(|_| query.is_local()))
                    .map(|cluster| cluster.foreign_slots().0),
                statistics: None,
                is_only_node: true,
                lookup: Some(IndexLookup {
                    catalog: &catalog,
                    name: args.get(1),
                    reads_dictionaries: !query.dictionary_names().is_empty(),
                }),
            });
            // The query may have seen any write, and even its error may depend on one. The reply therefore waits until
            // every write that was logged so far is durable.
            request
                .w
                .record_read_dependency(service.engine.log.last_change_offset());
            if matches!(result, Err(QueryError::IndexReplaced)) {
                first_deadline.get_or_insert_with(|| query.deadline()).check()?;
            }
            query.finish(
                (service, &catalog),
                client,
                vec![result?],
                QueryWarnings::default(),
                &mut request.w.reply,
            )
        },
    );
    if matches!(answered, Err(QueryError::IndexReplaced)) {
        return Ok(None);
    }
    if let Err(
        error @ (QueryError::Memory
        | QueryError::TotalMemory(_)
        | QueryError::Unreadable(_)
        | QueryError::Step(AggregateError::MemoryLimit(_))),
    ) = &answered
    {
        request.w.command.fail_transaction(&error.to_string());
    }
    answered.map_err(|error| query.explain_timeout(error.into()))?;
    Ok(Some(Flow::Continue))
}

/// Makes a query wait for the build of its index. Returns `None` if the query can run. Otherwise the handler must return
/// the `Flow`, which runs the command again later. Fails if the query can neither wait any longer nor run.
fn wait_for_build(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    query: &QueryRequest,
) -> Result<Option<Flow>, ServerError> {
    if let Some(locked) = request.locked.as_deref().filter(|_| query.needs_build()) {
        backfill::assist(&service.engine, &service.catalog(), query.index(), Some(locked));
    }
    if !query.needs_build() {
        return Ok(None);
    }
    let limit = query
        .time_limit()
        .map(|limit| limit.saturating_sub(query.reserved_time()));
    match request.wait(WaitReason::Index, limit) {
        None if !query.accepts_incomplete_index() => Err(query.index().incomplete_error()),
        flow => Ok(flow),
    }
}

/// Handles FT.EXPLAIN.
pub(super) fn explain_as_text(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let text = explanation(service, request, args)?;
    request.w.reply.bulk(text.as_bytes());
    Ok(Flow::Continue)
}

/// Handles FT.EXPLAINCLI. As in Redis, the last line is empty.
pub(super) fn explain_as_lines(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let text = explanation(service, request, args)?;
    request.w.reply.array(text.split('\n').count());
    text.split('\n').for_each(|line| request.w.reply.simple(line));
    Ok(Flow::Continue)
}

/// Handles FT.CURSOR READ.
pub(super) fn read_cursor(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    let arguments: Vec<_> = args.from(4).collect();
    let mut reader = QueryReader::new(args.get(1), &arguments);
    let options = CursorOptions::parse(&mut reader)?;
    reader.end()?;
    let (id, cursor) = take_cursor(service, request, args)?;
    let settings = QuerySettings::read(&service.engine);
    let reply = &mut request.w.reply;
    let requester = QueryRequester::Client(Arc::clone(&request.session.client));
    service.metered(0, requester, || {
        service.reply_with_page(Some(id), cursor, options, &settings, reply)
    })?;
    Ok(Flow::Continue)
}

/// Handles FT.CURSOR DEL.
pub(super) fn delete_cursor(
    service: &Arc<SearchService>,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> ServerResult {
    take_cursor(service, request, args)?;
    request.ok()
}

fn settings_for(service: &SearchService, request: &ServerRequest<'_, '_>) -> QuerySettings {
    let mut settings = QuerySettings::read(&service.engine);
    // valkey-search has no dialect 1, so its clients send no DIALECT.
    if request.w.reply.library_style == ModuleStyle::Valkey {
        settings.dialect = settings.dialect.max(2);
    }
    settings
}

fn explanation(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> Result<String, ServerError> {
    let (index, _) = service.open_index(request, args, 1)?;
    let settings = settings_for(service, request);
    let arguments: Vec<_> = args.from(2).collect();
    let mut shared = SharedArguments::new(QueryEnvironment::of(&index, &settings));
    let search = search::parse(QueryReader::new(args.get(0), &arguments), &mut shared)?;
    Ok(explain(&search.plan.query, &index.definition))
}

/// Removes the cursor from the table and returns it with its id. Checks the user's permissions again, because they may
/// have changed since the cursor was created.
fn take_cursor(
    service: &SearchService,
    request: &mut ServerRequest<'_, '_>,
    args: Args<'_>,
) -> Result<(u64, QueryCursor), ServerError> {
    let (index, _) = service.open_index(request, args, 2)?;
    let id = args.int(3).ok().and_then(|id| u64::try_from(id).ok());
    let id = id.ok_or(QueryError::Invalid("Bad cursor ID"))?;
    let cursor = service.cursors.take(id, &index);
    Ok((id, cursor.ok_or(QueryError::UnknownCursor(id))?))
}
