//! Handles calls (requests that expect a response) from other nodes. The thread `cluster-accept` only transfers the bytes. All other
//! work runs on the control runtime.
//!
//! Must not know: the content of calls.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_cluster_state::RaftId;
use holdfast_cluster_state::state::{Node, View, ViewCell};
use tokio::sync::Semaphore;
use tonic::{Status, Streaming};

use super::chunks::{self, Chunks};
use crate::codec;
use crate::proto::CallChunk;

/// Callback that computes the response to a request, in pieces that the caller receives joined. The second argument is
/// the caller's deadline. The future is dropped at that time, or as soon as the caller gives up. It must offload slow
/// work to [`holdfast_base_threads::blocking`].
pub type Answerer =
    Box<dyn Fn(Vec<u8>, Instant) -> Pin<Box<dyn Future<Output = Vec<Bytes>> + Send>> + Send + Sync>;

/// Maximum number of requests that are being received or answered.
const MAX_ANSWERS_IN_PROGRESS: usize = 1024;
/// Maximum timeout of a call. A longer timeout is reduced to this value.
pub(super) const MAX_CALL_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The state for answering calls from other nodes.
pub(super) struct Answering {
    pub answerer: OnceLock<Answerer>,
    view: Arc<ViewCell>,
    permits: Arc<Semaphore>,
}

impl Answering {
    pub(super) fn new(view: Arc<ViewCell>) -> Self {
        Self {
            answerer: OnceLock::new(),
            view,
            permits: Arc::new(Semaphore::new(MAX_ANSWERS_IN_PROGRESS)),
        }
    }

    /// Reads an authenticated request and returns the response.
    pub(super) async fn answer(
        self: &Arc<Self>,
        mut request: Streaming<CallChunk>,
    ) -> Result<Chunks, Status> {
        let Some(first) = request.message().await? else {
            return Ok(Box::pin(tokio_stream::empty()));
        };
        if !is_for(&self.view.get(), &first.cluster, first.to) {
            return Err(Status::failed_precondition("another node has its address"));
        }
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many requests"))?;
        let deadline = Instant::now() + Duration::from_millis(first.timeout_ms).min(MAX_CALL_TIMEOUT);
        let this = Arc::clone(self);
        let work = async move {
            let _permit = permit;
            let mut bytes = first.data.to_vec();
            let append = |data: &[u8]| {
                bytes.extend_from_slice(data);
                Ok::<_, Status>(())
            };
            chunks::join(&mut request, append).await?;
            let answerer = this
                .answerer
                .get()
                .ok_or_else(|| Status::unavailable("it is starting"))?;
            Ok::<_, Status>(answerer(bytes, deadline).await)
        };
        let task = holdfast_base_threads::control::spawn_owned(async move {
            let timed = tokio::time::timeout_at(deadline.into(), work).await;
            timed.map_err(|_| Status::deadline_exceeded("no answer in time"))?
        });
        let response = task
            .await
            .map_err(|_| Status::internal("it failed to answer"))??;
        chunks::check_size(response.iter().map(Bytes::len).sum())?;
        let chunks = response
            .into_iter()
            .flat_map(|piece| chunks::split(CallChunk::default(), piece));
        Ok(Box::pin(tokio_stream::iter(chunks.map(Ok))))
    }
}

/// Returns `true` if a message is addressed to this node. A message for another node can arrive here if this node has
/// taken over that node's old address.
pub(super) fn is_for(view: &View, cluster: &str, to: RaftId) -> bool {
    let is_me = |node: &Node| node.raft_id == to;
    codec::cluster_id(cluster).is_ok_and(|cluster| cluster == view.state.cluster)
        && view.state.nodes.get(&view.me).is_some_and(is_me)
}
