//! Runs a query or FT.INFO on all primaries, and merges their results.
//!
//! Must not know: the options of any command.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_commands::args::Args;
use holdfast_engine::client::Client;
use holdfast_engine::memory::MemoryCharge;
use holdfast_engine::session::{ServerError, ServerRequest, ServerResult};
use holdfast_search_index::{QueryDeadline, SearchStatistics};

use super::tasks::{ForwardedQuery, NodeWork, decode_all};
use super::{AskTerms, SearchCluster, reply_later};
use crate::live::LiveIndex;
use crate::report::IndexReport;
use crate::run::meter::QueryRequester;
use crate::run::{QueryRequest, QuerySettings, QueryWarnings};
use crate::service::SearchService;

/// The reply to a query. The charge also covers its copy in the client's mailbox.
struct ChargedReply {
    bytes: Vec<u8>,
    _charge: MemoryCharge,
}

impl AsRef<[u8]> for ChargedReply {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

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
        let parts = ask_primaries(&cluster, &query, forwarded, &client).await;
        let (parts, warnings) = parts.map_err(|error| query.explain_timeout(error))?;
        // Merging can take as long as a query, so it must not run in the worker's event loop.
        let merge = holdfast_base_threads::blocking(move || {
            let requester = QueryRequester::Client(Arc::clone(&client));
            let merged = service.metered(query.meter_start(), requester, || {
                query.finish(
                    (&service, &service.catalog()),
                    &client,
                    decode_all(parts)?,
                    warnings,
                    &mut reply,
                )
            });
            merged.map_err(|error| query.explain_timeout(error.into()))?;
            let (bytes, mut charge) = (reply.into_inner(), service.query_memory.charge());
            charge.set((bytes.capacity() + bytes.len()) as u64);
            Ok(ChargedReply {
                bytes,
                _charge: charge,
            })
        });
        let panicked = |_| ServerError::new("ERR internal error in a query; see the server log");
        merge.await.map_err(panicked)?
    })
}

/// Runs a query on all primaries, and returns their encoded results with the warnings about their collection.
async fn ask_primaries(
    cluster: &Arc<dyn SearchCluster>,
    query: &QueryRequest,
    forwarded: ForwardedQuery,
    client: &Arc<Client>,
) -> Result<(Vec<Bytes>, QueryWarnings), ServerError> {
    let ask = |work: NodeWork| {
        let terms = AskTerms {
            deadline: query.phase_deadline(),
            accepts_gaps: query.settings().returns_on_timeout,
        };
        work.ask(cluster, query.index(), terms, Some(client))
    };
    let (mut statistics, mut warnings) = (None, QueryWarnings::default());
    if query.uses_statistics() {
        let results = ask(NodeWork::Statistics(forwarded.clone())).await?;
        let parts: Vec<Option<SearchStatistics>> = decode_all(results.parts)?;
        warnings.timed_out = parts.iter().any(Option::is_none);
        warnings.lacks_nodes = results.lacks_nodes;
        statistics = sum(parts);
    }
    let results = ask(NodeWork::Query(forwarded, statistics)).await?;
    warnings.lacks_nodes |= results.lacks_nodes;
    Ok((results.parts, warnings))
}

/// Replies to FT.INFO. With the mode `cluster`, the progress of the build includes the replicas.
pub(crate) fn info(
    cluster: Arc<dyn SearchCluster>,
    request: &ServerRequest<'_, '_>,
    index: Arc<LiveIndex>,
    mode: Option<&'static str>,
    accepts_gaps: bool,
) -> ServerResult {
    let timeout_ms = QuerySettings::read(&request.session.engine).timeout_ms;
    let limit = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
    let terms = move || AskTerms {
        deadline: QueryDeadline::after(limit).end(),
        accepts_gaps,
    };
    reply_later(request, |mut reply| async move {
        let mut results = NodeWork::Report.ask(&cluster, &index, terms(), None).await?;
        if mode == Some("cluster") {
            let replicas = NodeWork::Progress.ask(&cluster, &index, terms(), None).await?;
            results.parts.extend(replicas.parts);
            results.lacks_nodes |= replicas.lacks_nodes;
        }
        let parts = decode_all(results.parts)?;
        IndexReport::write_sum(parts, results.lacks_nodes, &index.definition, mode, &mut reply);
        Ok(reply.into_inner())
    })
}

fn sum(parts: Vec<Option<SearchStatistics>>) -> Option<SearchStatistics> {
    parts.into_iter().flatten().reduce(|mut total, part| {
        total.merge(part);
        total
    })
}
