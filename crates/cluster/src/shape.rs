//! Keeps the cluster in its stated shape (ADR 0081). `holdfast_cluster_shape` decides the steps.
//!
//! ```text
//! survey   asks all nodes for their facts      sizes   measures this node's slots
//! driver   performs steps on the Raft leader   leave   `cluster-drain-on-sigterm`
//! status   the replies for operators
//! ```
//!
//! Must not know: the rules, the syntax of commands.

mod driver;
mod leave;
mod sizes;
mod status;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use holdfast_base_threads::blocking;
use holdfast_cluster_shape::{Health, HealthHistory, Plan, StepAction, predecessors};
pub use holdfast_cluster_shape::{ShapeChange, ShapeRequest};
use holdfast_cluster_state::state::{ClusterEntry, Rejected, View, Voting};
use holdfast_cluster_state::{NodeId, monotonic_ms};
use parking_lot::Mutex;

pub use driver::reconcile;
pub(crate) use leave::may_exit_soon;
pub use leave::{StopNotice, drain_before_exit};
pub use status::{plan_json, status_json};
pub(crate) use survey::serve;

use crate::Cluster;
use crate::plane::PlaneError;
use survey::Survey;

/// Number of times that a request is planned before the client is told to try again.
const REQUEST_ATTEMPTS: usize = 20;
/// Number of failures in a row after which CLUSTER STATUS reports a step as blocked.
const LASTING_FAILURES: u32 = 5;

/// This node's part in keeping the shape.
#[derive(Debug, Default)]
pub(crate) struct ShapeKeeper {
    /// Every node keeps this history, so a new leader does not start its waits again.
    history: Mutex<HealthHistory>,
    sizes: sizes::SlotSizes,
    /// Locked while a task performs steps.
    driver: Arc<tokio::sync::Mutex<driver::Driver>>,
    /// Locked while a plan is computed for a client, so that many clients cannot occupy all threads.
    planning: tokio::sync::Mutex<()>,
    /// Like `planning`, but for CLUSTER STATUS, which must not delay a request.
    reporting: tokio::sync::Mutex<()>,
    /// Describes the step that the driver has to delay because it keeps failing.
    failing_step: Mutex<Option<String>>,
    wants_to_leave: AtomicBool,
    /// The time of the last SIGTERM that may lead to a drain.
    signalled_at: Mutex<Option<Instant>>,
}

/// Checks a request and, unless `is_dry_run`, commits it. Returns the plan that follows from it.
///
/// # Errors
/// Fails if the request is refused, or the cluster cannot commit it.
pub async fn request(
    cluster: &Arc<Cluster>,
    request: &ShapeRequest,
    is_dry_run: bool,
) -> Result<Plan, PlaneError> {
    // The client may have seen a change on another node that this one has not applied yet.
    let barrier = cluster.plane().propose(ClusterEntry::Barrier).await;
    barrier.map_err(|error| match error {
        PlaneError::Unknown(reason) => PlaneError::Unavailable(format!("Nothing was changed: {reason}")),
        error => error,
    })?;
    let _turn = cluster.shape.planning.lock().await;
    for _ in 0..REQUEST_ATTEMPTS {
        let Survey { view, facts, .. } = Survey::take(cluster).await;
        if request.needs_sizes() && !facts.is_measured {
            continue;
        }
        let (revision, request) = (view.state.revision, request.clone());
        let checked = compute(move || request.check(&view.state, &facts)).await?;
        if checked.is_err() && cluster.view().state.revision != revision {
            continue;
        }
        let (intent, plan) = checked.map_err(PlaneError::Failed)?;
        if is_dry_run {
            return Ok(plan);
        }
        match cluster
            .plane()
            .propose(StepAction::Intend(intent).entry(revision, rand::random()))
            .await
        {
            Err(PlaneError::Rejected(Rejected::StateChanged, _)) => {}
            result => return result.map(|_| plan),
        }
    }
    Err(PlaneError::TryAgain(
        "The cluster is still measuring its slots, or keeps changing",
    ))
}

/// Returns how many live nodes the shards lack for the stated shape.
pub fn missing_replicas(cluster: &Cluster, view: &View) -> usize {
    holdfast_cluster_shape::missing_replicas(&view.state, |id| cluster.is_up(view, id))
}

/// Returns `true` while this node has yet to fill a gap in the shape: as a missing replica, or in the place of its former
/// ID. A rolling restart must not stop the next node until then.
pub fn is_awaited(cluster: &Cluster, view: &View) -> bool {
    let state = &view.state;
    let Some(me) = state.nodes.get(&view.me).filter(|_| state.intent.shape.is_some()) else {
        return false;
    };
    let is_spare = view.is_primary()
        && !state.has_slots(me.node_group)
        && me.endpoint.placement.voting != Voting::Witness;
    // The view shows the new voters before Raft stops counting the former ones.
    predecessors(state, me).any(|old| is_spare || old.voter || cluster.plane().group().is_joint)
        || is_spare && missing_replicas(cluster, view) > 0
}

/// Updates the history of the nodes' health, and returns their health.
fn observe(cluster: &Cluster, view: &View) -> BTreeMap<NodeId, Health> {
    let delay_ms = cluster.engine.config.cluster_heal_delay().as_millis() as u64;
    cluster.shape.history.lock().observe(
        &view.state,
        |id| cluster.is_up(view, id),
        monotonic_ms(),
        delay_ms,
    )
}

/// Runs the planner outside the control runtime.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, PlaneError> {
    blocking(work)
        .await
        .map_err(|error| PlaneError::Failed(format!("Planning failed: {error}")))
}
