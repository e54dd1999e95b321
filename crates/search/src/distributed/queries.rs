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
use super::{SearchCluster, reply_later};
use crate::live::LiveIndex;
use crate::report::IndexReport;
use crate::run::meter::QueryRequester;
use crate::run::{QueryRequest, QuerySettings};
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
        let parts = parts.map_err(|error| query.explain_timeout(error))?;
        // Merging can take as long as a query, so it must not run in the worker's event loop.
        let merge = holdfast_base_threads::blocking(move || {
            let requester = QueryRequester::Client(Arc::clone(&client));
            let merged = service.metered(query.meter_start(), requester, || {
                query.finish(&service, &client, decode_all(parts)?, &mut reply)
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

/// Runs a query on all primaries, and returns their encoded results.
async fn ask_primaries(
    cluster: &Arc<dyn SearchCluster>,
    query: &QueryRequest,
    forwarded: ForwardedQuery,
    client: &Arc<Client>,
) -> Result<Vec<Bytes>, ServerError> {
    let (index, deadline) = (query.index(), query.deadline().end());
    let mut statistics = None;
    if query.uses_statistics() {
        let parts = NodeWork::Statistics(forwarded.clone())
            .ask(cluster, index, deadline, Some(client))
            .await?;
        statistics = sum(decode_all(parts)?);
    }
    NodeWork::Query(forwarded, statistics)
        .ask(cluster, index, deadline, Some(client))
        .await
}

/// Replies to FT.INFO.
pub(crate) fn info(
    cluster: Arc<dyn SearchCluster>,
    request: &ServerRequest<'_, '_>,
    index: Arc<LiveIndex>,
    mode: Option<&'static str>,
) -> ServerResult {
    let timeout_ms = QuerySettings::read(&request.session.engine.config).timeout_ms;
    let deadline = QueryDeadline::after((timeout_ms > 0).then(|| Duration::from_millis(timeout_ms))).end();
    reply_later(request, |mut reply| async move {
        let parts = NodeWork::Report.ask(&cluster, &index, deadline, None).await?;
        IndexReport::write_sum(decode_all(parts)?, &index.definition, mode, &mut reply);
        Ok(reply.into_inner())
    })
}

fn sum(parts: Vec<Option<SearchStatistics>>) -> Option<SearchStatistics> {
    parts.into_iter().flatten().reduce(|mut total, part| {
        total.merge(part);
        total
    })
}
