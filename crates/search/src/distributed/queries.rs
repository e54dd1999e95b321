//! Runs a query or FT.INFO on all primaries, and merges their results.
//!
//! Must not know: the options of any command.

use std::sync::Arc;
use std::time::Duration;

use holdfast_commands::args::Args;
use holdfast_engine::session::{ServerError, ServerRequest, ServerResult};
use holdfast_index::{QueryDeadline, SearchStatistics};

use super::tasks::{ForwardedQuery, NodeWork, decode_all};
use super::{SearchCluster, reply_later};
use crate::live::LiveIndex;
use crate::report::IndexReport;
use crate::run::{QueryRequest, QuerySettings};
use crate::service::SearchService;

/// Replies to a query command. `query` was parsed from `args`.
pub(crate) fn query(
    service: &Arc<SearchService>,
    cluster: Arc<dyn SearchCluster>,
    request: &ServerRequest<'_, '_>,
    args: Args<'_>,
    query: QueryRequest,
) -> ServerResult {
    let service = Arc::clone(service);
    let forwarded = ForwardedQuery {
        name: request.entry.spec.name.to_owned(),
        arguments: args.from(2).map(<[u8]>::to_vec).collect(),
        settings: query.settings(),
    };
    let client = Arc::clone(&request.session.client);
    reply_later(request, |mut reply| async move {
        let parts = ask_primaries(&cluster, &query, forwarded).await;
        let parts = parts.map_err(|error| query.explain_timeout(error))?;
        let mut charge = service.query_memory.charge();
        charge.set(parts.iter().map(|part| part.capacity() as u64).sum());
        // Merging can take as long as a query, so it must not run in the worker's event loop.
        let merge = holdfast_threads::blocking(move || {
            let merged = service.metered(query.meter_start(), Some(&client), || {
                query.finish(&service, &client, decode_all(parts)?, &mut reply)
            });
            merged.map_err(|error| query.explain_timeout(error.into()))?;
            charge.set(2 * reply.len() as u64);
            Ok::<_, ServerError>((reply, charge))
        });
        let panicked = |_| ServerError::new("ERR internal error in a query; see the server log");
        let (reply, _charge) = merge.await.map_err(panicked)??;
        Ok(reply)
    })
}

/// Runs a query on all primaries, and returns their encoded results.
async fn ask_primaries(
    cluster: &Arc<dyn SearchCluster>,
    query: &QueryRequest,
    forwarded: ForwardedQuery,
) -> Result<Vec<Vec<u8>>, ServerError> {
    let (index, deadline) = (query.index(), query.deadline().end());
    let mut statistics = None;
    if query.uses_statistics() {
        let parts = NodeWork::Statistics(forwarded.clone())
            .ask(cluster, index, deadline)
            .await?;
        statistics = sum(decode_all(parts)?);
    }
    NodeWork::Query(forwarded, statistics)
        .ask(cluster, index, deadline)
        .await
}

/// Replies to FT.INFO.
pub(crate) fn info(
    cluster: Arc<dyn SearchCluster>,
    request: &ServerRequest<'_, '_>,
    index: Arc<LiveIndex>,
) -> ServerResult {
    let timeout_ms = QuerySettings::read(&request.session.engine.config).timeout_ms;
    let deadline = QueryDeadline::after((timeout_ms > 0).then(|| Duration::from_millis(timeout_ms))).end();
    reply_later(request, |mut reply| async move {
        let parts = NodeWork::Report.ask(&cluster, &index, deadline).await?;
        let mut total = IndexReport::default();
        decode_all(parts)?.into_iter().for_each(|part| total.merge(part));
        total.write(&index.definition, &mut reply);
        Ok(reply)
    })
}

fn sum(parts: Vec<Option<SearchStatistics>>) -> Option<SearchStatistics> {
    parts.into_iter().flatten().reduce(|mut total, part| {
        total.merge(part);
        total
    })
}
