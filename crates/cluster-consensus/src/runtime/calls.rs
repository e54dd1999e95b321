//! Makes calls: sends requests to other nodes and returns their responses. Calls run on the control runtime and have
//! their own connections, so a Raft message is never queued behind them.
//!
//! Must not know: the content of calls.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base_memory::budget::{MemoryBudget, ShareExceeded};
use holdfast_base_threads::control;
use holdfast_cluster_state::{BusAddress, NodeId};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::answer::{Answerer, Answering, MAX_CALL_TIMEOUT};
use super::auth::{Purpose, Security};
use super::chunks::{self, MAX_CALL_BYTES};
use super::connect::connect;
use super::handle::DriverShared;
use super::notices::{chain, chain_of_status};
use crate::proto::CallChunk;
use crate::proto::bus_client::BusClient;

/// Interval between pings, and the shortest time after which an unanswered ping closes the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The reason why a call failed. Each message completes the sentence "The node ...".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BusCallError {
    /// The connection failed, or the node is not a member. The node may have received the request.
    #[error("is unreachable: {0}")]
    Unreachable(String),
    /// The deadline has passed.
    #[error("did not answer in time")]
    TimedOut,
    /// The node refused the request because it is answering too many others.
    #[error("is answering too many requests")]
    Busy,
    /// The request or the response exceeds [`MAX_CALL_BYTES`].
    #[error("would have to transfer more than {} MiB", MAX_CALL_BYTES >> 20)]
    TooLarge,
    /// The response exceeds its share of the caller's memory budget. Holds the share, in bytes.
    #[error("sent more than the {0} bytes for which there is memory")]
    NoMemory(u64),
}

/// The handle for requests to and from other nodes.
#[derive(Clone)]
pub struct BusCalls {
    connections: Arc<CallConnections>,
    answering: Arc<Answering>,
}

impl std::fmt::Debug for BusCalls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BusCalls").finish_non_exhaustive()
    }
}

impl BusCalls {
    /// Sends a request immediately, and returns a future for the response. Any executor may poll the future.
    /// Dropping it cancels the call on both nodes. The response is charged to `budget` until it is dropped.
    ///
    /// # Errors
    /// See [`BusCallError`]. The future completes at `deadline` at the latest.
    pub fn call(
        &self,
        node: NodeId,
        request: Bytes,
        deadline: Instant,
        budget: MemoryBudget,
    ) -> impl Future<Output = Result<Bytes, BusCallError>> + Send + use<> {
        let connections = Arc::clone(&self.connections);
        let deadline = deadline.min(Instant::now() + MAX_CALL_TIMEOUT);
        let task = control::spawn_owned(async move {
            let call = connections.call(node, request, deadline, &budget);
            let timed = tokio::time::timeout_at(deadline.into(), call).await;
            timed.map_err(|_| BusCallError::TimedOut)?
        });
        let panicked = |_| BusCallError::Unreachable("the call failed on this node".to_owned());
        async move { task.await.map_err(panicked)? }
    }

    /// Sets the callback that answers the requests of other nodes. Requests fail until it is set. A second callback is
    /// ignored.
    pub fn answer_with(&self, answerer: Answerer) {
        self.answering.answerer.get_or_init(|| answerer);
    }

    pub(super) fn new(security: Security, shared: Arc<DriverShared>) -> Self {
        Self {
            answering: Arc::new(Answering::new(Arc::clone(&shared.view))),
            connections: Arc::new(CallConnections {
                security,
                shared,
                open: Mutex::default(),
            }),
        }
    }

    pub(super) fn answering(&self) -> Arc<Answering> {
        Arc::clone(&self.answering)
    }
}

/// An authenticated connection that is opened on first use. Concurrent calls wait until it is open.
type SharedClient = Arc<OnceCell<BusClient<Channel>>>;

/// The sending side of calls: one connection for each address.
struct CallConnections {
    security: Security,
    shared: Arc<DriverShared>,
    open: Mutex<BTreeMap<BusAddress, SharedClient>>,
}

impl CallConnections {
    async fn call(
        &self,
        node: NodeId,
        request: Bytes,
        deadline: Instant,
        budget: &MemoryBudget,
    ) -> Result<Bytes, BusCallError> {
        chunks::check_size(request.len())?;
        let view = self.shared.view.get();
        let node = view.state.nodes.get(&node);
        let node = node.ok_or_else(|| Status::not_found("it has left the cluster"))?;
        let address = BusAddress::from(&node.endpoint);
        let timeout = deadline.saturating_duration_since(Instant::now());
        let first = CallChunk {
            data: Bytes::new(),
            cluster: view.state.cluster.to_string(),
            to: node.raft_id,
            timeout_ms: timeout.as_millis() as u64 + 1,
        };
        self.send(&address, first, request, budget).await
    }

    async fn send(
        &self,
        address: &BusAddress,
        first: CallChunk,
        request: Bytes,
        budget: &MemoryBudget,
    ) -> Result<Bytes, BusCallError> {
        let shared = self.client(address);
        let mut client = shared.get_or_try_init(|| self.open(address)).await?.clone();
        let exchange = async {
            let response = client
                .call(tokio_stream::iter(chunks::split(first, request)))
                .await?;
            let mut buffer = budget.pool.hold(Vec::new());
            let no_memory = |ShareExceeded(share)| BusCallError::NoMemory(share);
            let append = |data: &[u8]| budget.append(&mut buffer, data).map_err(no_memory);
            chunks::join(&mut response.into_inner(), append).await?;
            Ok(Bytes::from_owner(buffer))
        };
        let result = exchange.await;
        if matches!(result, Err(BusCallError::Unreachable(_))) {
            self.open.lock().retain(|_, other| !Arc::ptr_eq(other, &shared));
        }
        result
    }

    fn client(&self, address: &BusAddress) -> SharedClient {
        let mut open = self.open.lock();
        if let Some(client) = open.get(address) {
            return Arc::clone(client);
        }
        let view = self.shared.view.get();
        let nodes = || view.state.nodes.values();
        if open.len() >= view.state.nodes.len() {
            open.retain(|address, _| nodes().any(|node| BusAddress::from(&node.endpoint) == *address));
        }
        Arc::clone(open.entry(address.clone()).or_default())
    }

    async fn open(&self, address: &BusAddress) -> Result<BusClient<Channel>, Status> {
        let connected = connect(
            address,
            Purpose::Bulk,
            &self.security,
            &self.shared,
            KEEPALIVE_INTERVAL,
        )
        .await;
        connected.map_err(|error| Status::unavailable(chain(&error)))
    }
}

impl From<Status> for BusCallError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::DeadlineExceeded => Self::TimedOut,
            Code::ResourceExhausted => Self::Busy,
            Code::OutOfRange => Self::TooLarge,
            _ => Self::Unreachable(chain_of_status(&status)),
        }
    }
}
