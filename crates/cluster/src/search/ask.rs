//! Sends a query to every primary that may have keys. The query is retried until the answers together cover each key
//! exactly once, or until it times out. A query that accepts gaps leaves out the nodes that cannot answer.
//!
//! Must not know: how a node computes its answer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::control;
use holdfast_cluster_consensus::runtime::BusCallError;
use holdfast_cluster_state::NodeId;
use holdfast_engine::client::Client;
use holdfast_engine::session::ServerError;
use holdfast_engine::wait::WaitReason;
use holdfast_search::{AskTerms, NodeResults, QueryError};

use super::SearchNode;
use super::answer::NodeAnswer;
use super::coverage::{self, CoverageError, KeyHolders};
use super::messages::{NodeRequest, NodeResponse, SlotCoverage};
use crate::calls::CallError;

/// The pause before the first retry. It doubles with each further retry.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(1);
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time for which a query that accepts gaps is still retried, because a slot that moves leaves only a brief gap.
const GAP_RETRY_TIME: Duration = Duration::from_millis(100);
/// Time limit for a query that has no timeout of its own.
const LONGEST_QUERY: Duration = Duration::from_secs(24 * 60 * 60);
/// Time limit for telling the nodes to allow MIGRATE again after a failed attempt.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why one attempt to run a query failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    #[error("node {0} {1}")]
    Call(String, BusCallError),
    #[error("node {0} {1}")]
    Refused(String, String),
    #[error(transparent)]
    Coverage(#[from] CoverageError),
    #[error("MIGRATE is moving keys")]
    KeysMove,
    /// The query failed. The text is the complete error reply for the client.
    #[error("{0}")]
    Failed(String),
}

impl AttemptError {
    fn may_pass(&self) -> bool {
        match self {
            Self::Call(_, BusCallError::Unreachable(_))
            | Self::Refused(..)
            | Self::Coverage(_)
            | Self::KeysMove => true,
            Self::Call(..) | Self::Failed(_) => false,
        }
    }

    /// Returns `true` if the error only means that the keys of some slots cannot be searched.
    fn is_gap(&self) -> bool {
        match self {
            Self::Call(_, BusCallError::Unreachable(_) | BusCallError::TimedOut)
            | Self::Refused(..)
            | Self::Coverage(CoverageError::Missing(_) | CoverageError::MissingSome) => true,
            Self::Call(..) | Self::Coverage(_) | Self::KeysMove | Self::Failed(_) => false,
        }
    }

    fn into_reply(self) -> ServerError {
        ServerError(match &self {
            Self::Failed(_) => self.to_string(),
            Self::Call(_, BusCallError::NoMemory(share)) => QueryError::TotalMemory(*share).to_string(),
            Self::Call(_, BusCallError::TimedOut) => format!("Timeout limit was reached: {self}"),
            Self::Call(..) | Self::Refused(..) | Self::Coverage(_) | Self::KeysMove => {
                format!("ERR The cluster cannot answer for all slots: {self}")
            }
        })
    }
}

/// The nodes that one attempt asks.
struct AskedNodes {
    holders: Arc<KeyHolders>,
    /// The nodes of `holders` that are not marked as failed.
    running: Vec<NodeId>,
    /// The time from which a node of `running` that cannot answer is left out, or `None` if all must answer.
    gaps_from: Option<Instant>,
}

impl SearchNode {
    /// Runs `query` on every primary that may have keys, and returns their results. Without a deadline, retries
    /// stop after `cluster-node-timeout`. The query stops on all nodes if `client` is killed.
    pub(super) async fn ask(
        self: &Arc<Self>,
        query: Vec<u8>,
        terms: AskTerms,
        client: Option<Arc<Client>>,
    ) -> Result<NodeResults, ServerError> {
        let killed = async {
            match &client {
                Some(client) => client.killed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            results = self.ask_until_complete(query, terms) => results,
            () = killed => Err(QueryError::Killed.into()),
        }
    }

    /// Runs `task` once on every replica, and returns their results. Without a deadline, it waits for
    /// `cluster-node-timeout`.
    pub(super) async fn inspect_replicas(
        self: &Arc<Self>,
        task: &[u8],
        terms: AskTerms,
    ) -> Result<NodeResults, ServerError> {
        let deadline = terms.deadline.unwrap_or_else(|| self.end_of_node_timeout());
        let request = NodeRequest::Inspect {
            definitions: self.installed.version(),
        };
        let view = self.routing.view();
        let replicas = view.state.node_groups.values().flat_map(|group| &group.replicas);
        let send = |&node: &NodeId| match self.failed_node(&[node]) {
            Some(node) => Err(self.down_error(node)),
            None => Ok(self.send(node, request, task, deadline)),
        };
        let calls: Vec<_> = replicas.map(send).collect();
        let mut results = NodeResults::default();
        for call in calls {
            match async { call?.await }.await {
                Ok((_, part)) => results.parts.push(part),
                Err(error) if terms.accepts_gaps && error.is_gap() => results.lacks_nodes = true,
                Err(AttemptError::Failed(error)) => return Err(ServerError(error)),
                Err(error) => {
                    return Err(ServerError(format!(
                        "ERR Not all replicas have answered: {error}"
                    )));
                }
            }
        }
        Ok(results)
    }

    fn end_of_node_timeout(&self) -> Instant {
        Instant::now() + self.engine.config.cluster_node_timeout().min(LONGEST_QUERY)
    }

    async fn ask_until_complete(
        self: &Arc<Self>,
        query: Vec<u8>,
        terms: AskTerms,
    ) -> Result<NodeResults, ServerError> {
        let busy = |_| ServerError::new("ERR Too many queries are waiting for other nodes");
        let _asking = self.asking.try_acquire().map_err(busy)?;
        let retry_until = terms.deadline.unwrap_or_else(|| self.end_of_node_timeout());
        let deadline = terms.deadline.unwrap_or_else(|| Instant::now() + LONGEST_QUERY);
        let gaps_from = terms.accepts_gaps.then(|| Instant::now() + GAP_RETRY_TIME);
        let (mut pause, mut keys_move) = (MIN_RETRY_PAUSE, false);
        loop {
            let error = match self.attempt(&query, keys_move, gaps_from, deadline).await {
                Ok(results) => return Ok(results),
                Err(error) => error,
            };
            // Give up if there is too little time for another attempt, because a timeout error would hide the real
            // cause.
            if !error.may_pass() || Instant::now() + 2 * pause >= retry_until {
                return Err(error.into_reply());
            }
            keys_move |= matches!(error, AttemptError::KeysMove);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY_PAUSE);
        }
    }

    /// Sends a request immediately, and returns a future for the response. The future completes no later than
    /// `deadline`. Dropping it cancels the request.
    pub(super) fn send(
        self: &Arc<Self>,
        node: NodeId,
        request: NodeRequest,
        body: &[u8],
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeAnswer, AttemptError>> + use<> {
        let call = self
            .calls
            .call_with_body(node, &request, body, deadline, self.search.query_budget());
        let routing = Arc::clone(&self.routing);
        async move {
            let name = || routing.view().state.name_of(node);
            let refused = |reason: &str| AttemptError::Refused(name(), reason.to_owned());
            let response = call.await.map_err(|error| match error {
                CallError::Bus(error) => AttemptError::Call(name(), error),
                CallError::NotAnswered => refused(&error.to_string()),
            });
            match response? {
                (NodeResponse::Retry(reason), _) => Err(refused(&reason)),
                (NodeResponse::Failed(error), _) => Err(AttemptError::Failed(error)),
                answer @ (NodeResponse::Done | NodeResponse::Answered(_), _) => Ok(answer),
            }
        }
    }

    fn down_error(&self, node: NodeId) -> AttemptError {
        AttemptError::Refused(self.routing.view().state.name_of(node), "is down".to_owned())
    }

    /// Asks the primaries once. If `gaps_from` is set, it leaves out those that are marked as failed.
    async fn attempt(
        self: &Arc<Self>,
        query: &[u8],
        keys_move: bool,
        gaps_from: Option<Instant>,
        deadline: Instant,
    ) -> Result<NodeResults, AttemptError> {
        let view = self.routing.view();
        let holders = self.holders.get(&view, || Arc::new(KeyHolders::of(&view.state)));
        let needs_all = self.engine.config.cluster_require_full_coverage();
        if holders.nodes.is_empty() || (needs_all && !holders.own_all_slots()) {
            return Err(AttemptError::Failed(
                "CLUSTERDOWN Hash slot not served".to_owned(),
            ));
        }
        let mut running = holders.nodes.clone();
        while let Some(node) = self.failed_node(&running) {
            running.retain(|other| *other != node);
            if gaps_from.is_none() || running.is_empty() {
                return Err(self.down_error(node));
            }
        }
        let asked = AskedNodes {
            holders,
            running,
            gaps_from,
        };
        let work = async {
            if keys_move || !view.state.open_slots.is_empty() {
                return self.collect_holding_moves(&asked, query, deadline).await;
            }
            let began = Instant::now();
            let (coverages, results) = self.collect(&asked, query, false, deadline).await?;
            match coverage::may_have_moved(&coverages, began.elapsed()) {
                true => Err(AttemptError::KeysMove),
                false => Ok(results),
            }
        };
        tokio::select! {
            results = work => results,
            error = self.until_a_node_fails(&asked.running) => Err(error),
        }
    }

    /// Runs the query on the running nodes, and checks that their answers cover each slot exactly once, apart from the
    /// gaps that the query accepts. At least one node must answer.
    async fn collect(
        self: &Arc<Self>,
        asked: &AskedNodes,
        query: &[u8],
        holds_moves: bool,
        deadline: Instant,
    ) -> Result<(Vec<SlotCoverage>, NodeResults), AttemptError> {
        let request = NodeRequest::Query {
            definitions: self.installed.version(),
            holds_moves,
        };
        let send = |node: &NodeId| self.send(*node, request, query, deadline);
        let calls: Vec<_> = asked.running.iter().map(send).collect();
        let (mut coverages, mut parts, mut gap) = (Vec::new(), Vec::new(), None);
        for call in calls {
            match call.await {
                Ok((NodeResponse::Answered(coverage), part)) => {
                    coverages.push(coverage);
                    parts.push(part);
                }
                Ok(_) => {}
                Err(error) if asked.gaps_from.is_some() && error.is_gap() => gap = Some(error),
                Err(error) => return Err(error),
            }
        }
        let skips_failed = asked.running.len() < asked.holders.nodes.len();
        let uncovered = asked.holders.check(&coverages).err().map(AttemptError::from);
        // Retrying cannot close the gap that a failed node leaves.
        let is_final =
            (skips_failed && gap.is_none()) || asked.gaps_from.is_some_and(|from| Instant::now() >= from);
        let lacks_nodes = match (gap, uncovered) {
            (_, Some(error)) if !error.is_gap() => return Err(error),
            (Some(error), _) | (None, Some(error)) if !is_final || parts.is_empty() => return Err(error),
            (None, None) => skips_failed,
            (Some(_), _) | (None, Some(_)) => true,
        };
        Ok((coverages, NodeResults { parts, lacks_nodes }))
    }

    /// Blocks MIGRATE on the running nodes, runs the query, and unblocks MIGRATE. Fails if a MIGRATE ran anyway.
    async fn collect_holding_moves(
        self: &Arc<Self>,
        asked: &AskedNodes,
        query: &[u8],
        deadline: Instant,
    ) -> Result<NodeResults, AttemptError> {
        let mut holds = MoveHolds {
            asker: self,
            id: rand::random(),
            nodes: Vec::new(),
        };
        // All queries block MIGRATE on the nodes in the same order, so two queries cannot deadlock.
        for &node in &asked.running {
            holds.nodes.push(node);
            self.send(node, NodeRequest::HoldMoves(holds.id), &[], deadline)
                .await?;
        }
        let (_, results) = self.collect(asked, query, true, deadline).await?;
        // Keep the nodes in `holds` until all have answered, because an error cancels the remaining requests.
        for release in holds.release(deadline) {
            release.await?;
        }
        holds.nodes.clear();
        Ok(results)
    }

    /// Waits until any of `nodes` is marked as failed. Without this check, a query would keep waiting for a
    /// frozen node even after a replica had taken over.
    async fn until_a_node_fails(&self, nodes: &[NodeId]) -> AttemptError {
        let changes = self.engine.waits.notifier(WaitReason::Cluster);
        self.down_error(changes.until(|| self.failed_node(nodes)).await)
    }

    fn failed_node(&self, nodes: &[NodeId]) -> Option<NodeId> {
        nodes.iter().copied().find(|node| self.plane.peer(*node).failed)
    }
}

/// A guard for the nodes on which a query has blocked MIGRATE. Dropping it unblocks them.
struct MoveHolds<'a> {
    asker: &'a Arc<SearchNode>,
    id: u64,
    nodes: Vec<NodeId>,
}

impl MoveHolds<'_> {
    fn release(
        &self,
        deadline: Instant,
    ) -> Vec<impl Future<Output = Result<NodeAnswer, AttemptError>> + use<>> {
        let request = NodeRequest::ReleaseMoves(self.id);
        let nodes = self.nodes.iter().copied();
        nodes
            .map(|node| self.asker.send(node, request, &[], deadline))
            .collect()
    }
}

impl Drop for MoveHolds<'_> {
    fn drop(&mut self) {
        for release in self.release(Instant::now() + RELEASE_TIMEOUT) {
            control::spawn(release);
        }
    }
}
