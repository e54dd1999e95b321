//! Lets a command that uses no search index, such as TS.MRANGE, read the keys of all primaries. Like a query, it sees
//! each key exactly once while slots move and primaries fail.
//!
//! Must not know: the content of a request or a result.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_engine::Engine;
use holdfast_engine::session::{ServerError, ServerRequest, ServerResult};
use holdfast_resp::Reply;

use super::tasks::{NodeTask, NodeWork, encode, keep};
use super::{AskTerms, NodeScope, reply_later};
use crate::service::SearchService;

/// Computes this node's result for a request, or the error reply. It may block, and is called without stripe locks.
pub(crate) type KeyScanner = fn(&Engine, &[u8], &NodeScope) -> Result<Vec<u8>, String>;

impl SearchService {
    /// Sets the function that answers the requests of [`Self::scan_primaries`]. A second call is ignored.
    pub fn answer_scans_with(&self, scanner: KeyScanner) {
        self.scanner.get_or_init(|| scanner);
    }

    /// Returns `true` if a command for all keys must use [`Self::scan_primaries`].
    ///
    /// # Errors
    /// Returns the error reply if other nodes are needed inside a transaction or script.
    pub fn needs_primaries(&self, request: &mut ServerRequest<'_, '_>) -> Result<bool, ServerError> {
        Ok(self.cluster_to_ask(request)?.is_some())
    }

    /// Sends `scan` to all primaries, and blocks the client until `merge` has written the reply from their results.
    ///
    /// # Errors
    /// Fails if this server is not in a cluster.
    pub fn scan_primaries(
        &self,
        request: &ServerRequest<'_, '_>,
        scan: Vec<u8>,
        merge: impl FnOnce(Vec<Bytes>, &mut Reply) -> Result<(), ServerError> + Send + 'static,
    ) -> ServerResult {
        let cluster =
            (self.keeper.cluster()).ok_or_else(|| ServerError::new("ERR the cluster has stopped"))?;
        let client = Arc::clone(&request.session.client);
        let task = encode(&NodeTask {
            index: String::new(),
            index_id: 0,
            work: NodeWork::Scan(scan),
        });
        let budget = self.query_budget();
        reply_later(request, |mut reply| async move {
            let results = cluster
                .ask_primaries(task, AskTerms::default(), Some(client))
                .await?;
            let merged = holdfast_base_threads::blocking(move || {
                merge(results.parts, &mut reply)?;
                keep(&budget, reply.into_inner()).map_err(ServerError)
            });
            let panicked = |_| ServerError::new("ERR internal error in a query; see the server log");
            merged.await.map_err(panicked)?
        })
    }

    pub(super) fn scan(&self, request: &[u8], scope: &NodeScope) -> Result<Vec<u8>, String> {
        let scanner = self
            .scanner
            .get()
            .ok_or("LOADING A node of the cluster is starting")?;
        scanner(&self.engine, request, scope)
    }
}
