//! Finds out whether clients are being served. In a cluster, each primary with slots is asked, because `cluster_state`
//! on one node says nothing about a full disk or a lost lease on another.
//!
//! Must not know: HTTP.

use std::collections::BTreeMap;

use holdfast_admin::{ServiceProblem, ServiceReport, ServiceState};
use holdfast_cluster::calls::{CallService, Request};
use holdfast_cluster::stall;
use holdfast_cluster_state::SLOTS;
use holdfast_config::MaxmemoryPolicy;
use holdfast_engine::Engine;
use serde::{Deserialize, Serialize};

use super::{CALL_TIMEOUT, SHUTTING_DOWN, is_shutting_down, refusal};
use crate::server::Server;

/// Asks a node for the result of [`own_problem`].
#[derive(Serialize, Deserialize)]
pub(super) struct ProblemRequest;

impl Request for ProblemRequest {
    const SERVICE: CallService = CallService::Problem;
    type Response = Option<ServiceProblem>;
}

/// Returns the state of this server, or of its whole cluster.
pub(super) async fn report(server: &Server) -> ServiceReport {
    let Some(cluster) = server.cluster.get() else {
        return ServiceReport::new(1, Vec::from_iter(own_problem(server)));
    };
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
            Some(_) if is_other && peer.failed => Some(problem(
                ServiceState::Down,
                "This primary is down, and no replica has taken over.",
            )),
            Some(call) => call
                .await
                .unwrap_or_else(|error| Some(problem(ServiceState::Down, format!("This primary {error}.")))),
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
            format!("Slots without an owner: {unassigned}."),
        ));
    }
    ServiceReport::new(owners, problems)
}

/// Returns the worst problem that the clients of this node have. Never blocks.
pub(super) fn own_problem(server: &Server) -> Option<ServiceProblem> {
    if let Some(reason) = read_obstacle(server) {
        return Some(problem(ServiceState::Down, reason));
    }
    if server.engine.role.is_replica() {
        let reason = "This replica is not connected to its primary, so its data may be old.";
        return (!server.replication.follower.is_up()).then(|| problem(ServiceState::Degraded, reason));
    }
    let wait = || {
        Some(format!(
            "Writes wait, because {}.",
            server.cluster.get()?.in_sync.blocked_reason()?
        ))
    };
    write_obstacle(&server.engine)
        .or_else(wait)
        .map(|reason| problem(ServiceState::NoWrites, reason))
}

fn read_obstacle(server: &Server) -> Option<String> {
    let engine = &server.engine;
    if engine.describe_pause().1 == "all" {
        return Some("All commands are paused.".to_owned());
    }
    refusal(engine, b"get").or_else(|| {
        let cluster = server.cluster.get()?;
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

fn problem(state: ServiceState, reason: impl Into<String>) -> ServiceProblem {
    ServiceProblem {
        node: None,
        state,
        reason: reason.into(),
    }
}
