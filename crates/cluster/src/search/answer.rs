//! Handles search requests from the node that coordinates a query. The coordinator may be this node.
//!
//! Must not know: the other answers.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use holdfast_base_notify::Subscription;
use holdfast_cluster_state::SLOTS;
use holdfast_cluster_state::state::View;
use holdfast_engine::wait::WaitReason;
use holdfast_search::{ExcludedSlots, NodeRefusal, NodeScope};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::messages::{NodeRequest, NodeResponse};
use super::{SearchNode, coverage};

/// A response header and its body.
pub(super) type NodeAnswer = (NodeResponse, Bytes);

impl SearchNode {
    /// Carries out a request. The caller must drop the future at `deadline`. Dropping it stops the query.
    pub(super) async fn answer(
        self: Arc<Self>,
        request: NodeRequest,
        body: Bytes,
        deadline: Instant,
    ) -> NodeAnswer {
        let done = (NodeResponse::Done, Bytes::new());
        let answered = match request {
            NodeRequest::CatchUp { index } => {
                let has_arrived = || (self.routing.view().state.index >= index).then_some(());
                self.view_changed.until(has_arrived).await;
                self.view_owner.applied().await;
                crate::cluster_wide::saved(&self.engine, &*self.plane).await;
                Ok(done)
            }
            NodeRequest::Query {
                definitions,
                holds_moves,
            } => {
                self.installed.reach(definitions).await;
                self.run_query(body, holds_moves, deadline).await
            }
            NodeRequest::Inspect { definitions } => {
                self.installed.reach(definitions).await;
                let thread = Arc::clone(&self.query_threads).acquire_owned().await;
                let result = self
                    .run_task(thread.ok(), body, ExcludedSlots::from_iter([]), deadline)
                    .await;
                result.map(|result| (NodeResponse::Done, result))
            }
            NodeRequest::HoldMoves(id) => {
                self.moves.hold(id, deadline).await;
                Ok(done)
            }
            NodeRequest::ReleaseMoves(id) if self.moves.release(id) => Ok(done),
            NodeRequest::ReleaseMoves(_) => Err(retry("moved keys with MIGRATE during the query")),
        };
        answered.unwrap_or_else(|refusal| match refusal {
            NodeRefusal::Building(_) => (
                NodeResponse::Retry("is building the index".to_owned()),
                Bytes::new(),
            ),
            NodeRefusal::Retry(reason) => (NodeResponse::Retry(reason), Bytes::new()),
            NodeRefusal::Failed(error) => (NodeResponse::Failed(error), Bytes::new()),
        })
    }

    /// Runs a query, waiting here if its index is still being built. Asking the coordinator to retry instead would make
    /// all other nodes repeat the query.
    async fn run_query(
        &self,
        query: Bytes,
        holds_moves: bool,
        deadline: Instant,
    ) -> Result<NodeAnswer, NodeRefusal> {
        let mut builds = Subscription::new(self.engine.waits.notifier(WaitReason::Index).as_ref());
        let mut wait_until = deadline;
        loop {
            let _timed_out = tokio::time::timeout_at(wait_until.into(), builds.changed()).await;
            match self.try_query(query.clone(), holds_moves, deadline).await {
                Err(NodeRefusal::Building(until)) => wait_until = until,
                result => return result,
            }
        }
    }

    async fn try_query(
        &self,
        query: Bytes,
        holds_moves: bool,
        deadline: Instant,
    ) -> Result<NodeAnswer, NodeRefusal> {
        let thread = Arc::clone(&self.query_threads).acquire_owned().await;
        let (era, view) = (self.engine.gate.era(), self.routing.view());
        self.check_serving(&view)?;
        let (excluded, mut coverage) = self.own_slots[usize::from(holds_moves)].get(&view, || {
            let (slots, coverage) = coverage::included_slots(&view, holds_moves);
            (
                (0..SLOTS).filter(|slot| !slots.contains(*slot)).collect(),
                coverage,
            )
        });
        let result = self.run_task(thread.ok(), query, excluded, deadline).await?;
        coverage.since_last_move = self.moves.since_last_move();
        self.check_serving(&view)?;
        self.wait_for_replication(era).await?;
        Ok((NodeResponse::Answered(coverage), result))
    }

    /// Runs a task on a query thread, and releases that thread's permit afterwards. Dropping the future stops the task.
    async fn run_task(
        &self,
        thread: Option<OwnedSemaphorePermit>,
        task: Bytes,
        excluded: ExcludedSlots,
        deadline: Instant,
    ) -> Result<Bytes, NodeRefusal> {
        let search = Arc::clone(&self.search);
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let run = holdfast_base_threads::blocking(move || {
            let _thread = thread;
            search.answer(&task, &NodeScope::new(excluded, deadline, cancelled))
        });
        let panicked =
            |_| NodeRefusal::Failed("ERR internal error in a query; see the server log".to_owned());
        run.await.map_err(panicked)?
    }

    /// Checks that this node is a primary with a valid lease, and that it has not lost any keys since the query
    /// started. `first` is the cluster view from the start of the query.
    fn check_serving(&self, first: &View) -> Result<(), NodeRefusal> {
        if self.engine.is_loading() {
            return Err(retry("is loading its data"));
        }
        if !first.is_primary() || self.engine.role.is_replica() {
            return Err(retry("is not a primary"));
        }
        if !self.plane.is_lease_valid() {
            return Err(retry("has no lease"));
        }
        if !coverage::kept_its_keys(first, &self.routing.view()) {
            return Err(retry("lost slots during the query"));
        }
        Ok(())
    }

    /// Waits until the reply gate has released all writes made so far, because the query may have seen any of them (ADR
    /// 0026). Fails if this node's role has changed since `era` was read.
    async fn wait_for_replication(&self, era: u64) -> Result<(), NodeRefusal> {
        let gate = &self.engine.gate;
        let offset = gate.depends_on(self.engine.log.last_change_offset());
        match gate.wait_for_reads(offset, era).await {
            true => Ok(()),
            false => Err(retry("changed its role during the query")),
        }
    }
}

fn retry(reason: &str) -> NodeRefusal {
    NodeRefusal::Retry(reason.to_owned())
}
