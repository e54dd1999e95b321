//! Finds out whether clients are being served. In a cluster, each primary with slots is asked, because `cluster_state`
//! on one node says nothing about a full disk or a lost lease on another.
//! The console and CLUSTER STATUS both show this result.
//!
//! Must not know: HTTP.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_admin::{ServiceProblem, ServiceReport, ServiceState};
use holdfast_cluster_state::state::{ClusterState, View};
use holdfast_cluster_state::{NodeGroupId, NodeId, SLOTS};
use holdfast_config::MaxmemoryPolicy;
use holdfast_engine::Engine;
use holdfast_engine::registry::Registry;
use holdfast_replication::Replication;
use serde::{Deserialize, Serialize};

use crate::calls::{CallService, Request};
use crate::{Cluster, stall};

/// How long a report for an operator waits for the answer of another node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A node reports an outage only if it still exists after this time. A planned failover or a backup pauses writes for less.
const MIN_OUTAGE: Duration = Duration::from_millis(500);
/// The reason that a server gives during its shutdown.
pub const SHUTTING_DOWN: &str = "The server is shutting down.";
const NO_ANSWER: &str = "no answer, and no replica has taken over";

/// The problems of a cluster's clients.
#[derive(Debug)]
pub struct ClusterProblems {
    view: Arc<View>,
    /// Number of primaries with slots.
    owners: usize,
    /// At most one problem for each node. Those about slots without an owner and about open slots have no node.
    problems: Vec<ServiceProblem>,
}

impl ClusterProblems {
    /// Returns the console's form.
    pub fn into_report(self) -> ServiceReport {
        ServiceReport::new(self.owners, self.problems)
    }

    /// Returns the number of slots for which requests fail or wait, and one sentence for each reason.
    pub(crate) fn outages(&self) -> (usize, Vec<String>) {
        let state = &self.view.state;
        let mut unserved = usize::from(SLOTS) - state.assigned();
        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for problem in self
            .problems
            .iter()
            .filter(|problem| problem.state > ServiceState::Degraded)
        {
            let names = by_reason.entry(problem.reason.as_str()).or_default();
            let node = problem.node.as_deref().and_then(NodeId::parse);
            if let Some(group) = node.and_then(|node| state.node_group_of(node)) {
                unserved += state.slots_of(group.id).len();
                names.push(state.name_of(group.primary));
            }
        }
        let outages = by_reason
            .into_iter()
            .map(|(reason, names)| match names.is_empty() {
                true => reason.to_owned(),
                false => format!("{}: {reason}", names.join(", ")),
            });
        (unserved, outages.collect())
    }
}

/// Asks a node for the result of [`own_problem`].
#[derive(Serialize, Deserialize)]
struct ProblemRequest;

impl Request for ProblemRequest {
    const SERVICE: CallService = CallService::Problem;
    type Response = Option<ServiceProblem>;
}

/// Starts to report this node's problem to other nodes.
pub(crate) fn serve(cluster: &Arc<Cluster>) {
    cluster
        .calls
        .serve(cluster, |cluster, ProblemRequest| async move {
            let check = || own_problem(&cluster.replication, Some(&cluster));
            let first = check()?;
            if first.state <= ServiceState::Degraded {
                return Some(first);
            }
            tokio::time::sleep(MIN_OUTAGE).await;
            check()
        });
}

/// Gathers the problems of the whole cluster. Needs no worker and locks no keys.
pub async fn problems(cluster: &Cluster) -> ClusterProblems {
    let view = cluster.view();
    let groups = view.state.node_groups.values();
    let mut calls: BTreeMap<_, _> = groups
        .filter(|group| view.state.has_slots(group.id))
        .map(|group| {
            (
                group.primary,
                cluster.calls.call(group.primary, &ProblemRequest, CALL_TIMEOUT),
            )
        })
        .collect();
    let (owners, mut problems) = (calls.len(), Vec::new());
    for id in view.state.nodes.keys() {
        let peer = cluster.plane().peer(*id);
        let is_other = *id != view.me;
        let found = match calls.remove(id) {
            Some(_) if is_other && peer.failed => Some(problem(ServiceState::Down, NO_ANSWER)),
            Some(call) => call.await.unwrap_or_else(|error| {
                Some(problem(
                    ServiceState::Down,
                    format!("{NO_ANSWER}. The node {error}"),
                ))
            }),
            None if is_other && (peer.failed || peer.suspected) => {
                Some(problem(ServiceState::Degraded, "This node is down."))
            }
            None => None,
        };
        problems.extend(found.map(|found| ServiceProblem {
            node: Some(id.to_string()),
            ..found
        }));
    }
    let unassigned = usize::from(SLOTS) - view.state.assigned();
    if unassigned > 0 {
        problems.push(problem(
            ServiceState::PartlyDown,
            format!("{unassigned} slots have no owner"),
        ));
    }
    problems.extend(describe_open_slots(&view.state).map(|text| problem(ServiceState::Degraded, text)));
    ClusterProblems {
        view,
        owners,
        problems,
    }
}

/// Says which slots are marked as importing or migrating, what fails because of that, and what to do.
pub(crate) fn describe_open_slots(state: &ClusterState) -> Option<String> {
    let (slot, marks) = state.open_slots.first_key_value()?;
    let primary = |group: &NodeGroupId| Some(state.name_of(state.node_groups.get(group)?.primary));
    // A node with leftover keys is an importer too, although nothing moves to it.
    let mark = match marks.migrating_to.as_ref().and_then(primary) {
        Some(target) => format!("migrating to {target}"),
        None => {
            let importers = Vec::from_iter(marks.importers.iter().filter_map(primary));
            format!("marked as importing on {}", importers.join(" and "))
        }
    };
    let others = match state.open_slots.len() {
        1 => String::new(),
        count => format!(" It is the first of {count} open slots."),
    };
    Some(format!(
        "Slot {slot} is {mark}.{others} An open slot stops the backups of its shard, and the requests over \
         several shards that use it. If no tool is moving it, see \"Moving slots\" in docs/guide/cluster.md."
    ))
}

/// Returns the worst problem that the clients of this node have. Never blocks.
pub fn own_problem(replication: &Replication, cluster: Option<&Cluster>) -> Option<ServiceProblem> {
    let engine = &replication.engine;
    if let Some(reason) = read_obstacle(engine, cluster) {
        return Some(problem(ServiceState::Down, reason));
    }
    if engine.role.is_replica() {
        let reason = "This replica is not connected to its primary, so its data may be old.";
        return (!replication.follower.is_up()).then(|| problem(ServiceState::Degraded, reason));
    }
    let wait = || {
        Some(format!(
            "Writes wait, because {}.",
            cluster?.in_sync.blocked_reason()?
        ))
    };
    write_obstacle(engine)
        .or_else(wait)
        .map(|reason| problem(ServiceState::NoWrites, reason))
}

fn read_obstacle(engine: &Engine, cluster: Option<&Cluster>) -> Option<String> {
    if engine.describe_pause().1 == "all" {
        return Some("All commands are paused.".to_owned());
    }
    refusal(engine, b"get").or_else(|| {
        let cluster = cluster?;
        let stall = stall::reason(cluster).map(|reason| format!("This node is stalled, because {reason}."));
        stall.or_else(|| cluster.down_reason(&engine.config, &cluster.view()))
    })
}

fn write_obstacle(engine: &Engine) -> Option<String> {
    let maxmemory = engine.config.maxmemory();
    let never_evicts = engine.config.maxmemory_policy() == MaxmemoryPolicy::Noeviction;
    let reason = if is_shutting_down(engine) {
        SHUTTING_DOWN
    } else if engine.describe_pause().1 == "write" {
        "Writes are paused."
    } else if maxmemory > 0 && never_evicts && engine.lacks_room(maxmemory) {
        "The data has reached maxmemory, and maxmemory-policy is noeviction."
    } else {
        return refusal(engine, b"set");
    };
    Some(reason.to_owned())
}

/// Returns the error with which the server's state makes `command` fail, if any.
pub fn refusal(engine: &Engine, command: &[u8]) -> Option<String> {
    let error = engine.refusal(Registry::get().find(command)?, None);
    error.as_deref().or(engine.scripts.busy.text()).map(str::to_owned)
}

/// Returns `true` from the start of a shutdown.
pub fn is_shutting_down(engine: &Engine) -> bool {
    engine.shutdown.is_cancelled() || engine.shutdown_elapsed().is_some()
}

fn problem(state: ServiceState, reason: impl Into<String>) -> ServiceProblem {
    ServiceProblem {
        node: None,
        state,
        reason: reason.into(),
    }
}
