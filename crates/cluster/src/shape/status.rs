//! The JSON replies of CLUSTER STATUS and of the commands that return a plan. docs/guide/cluster-shape.md lists the fields.
//!
//! Must not know: RESP.

use std::sync::Arc;

use holdfast_cluster_shape::{Health, Plan, Step, StepAction, next_step, risks};
use holdfast_cluster_state::state::{Node, Observed, Voting};
use holdfast_cluster_state::{NodeGroupId, NodeId};
use holdfast_engine::routing::endpoint;
use serde_json::{Value, json};

use super::survey::Survey;
use crate::Cluster;
use crate::plane::PlaneError;
use crate::service::{self, ClusterProblems};

/// Number of surveys after which the status is reported although the state keeps changing.
const MAX_SURVEYS: usize = 3;

/// Returns the reply to an accepted request.
pub fn plan_json(plan: &Plan) -> String {
    json!({ "steps": steps(plan), "blocked": plan.blocked, "warnings": plan.warnings }).to_string()
}

/// Returns the reply to CLUSTER STATUS. With `by_tls`, the addresses of the nodes have their TLS ports.
///
/// # Errors
/// Fails if no thread can be started.
pub async fn status_json(cluster: &Arc<Cluster>, by_tls: bool) -> Result<String, PlaneError> {
    let _turn = cluster.shape.reporting.lock().await;
    let mut survey = Survey::take(cluster).await;
    for _ in 1..MAX_SURVEYS {
        if survey.view.state.revision != cluster.view().state.revision {
            survey = Survey::take(cluster).await;
        }
    }
    let problems = service::problems(cluster).await;
    let leader = cluster.plane().group().leader;
    let first = super::driver::first_shape(&cluster.engine.config, &survey.view.state);
    super::compute(move || survey.status(&problems, first, leader, by_tls).to_string()).await
}

fn steps(plan: &Plan) -> Value {
    let step = |step: &Step| {
        let (slots, bytes) = if let StepAction::MoveSlots { slots, bytes, .. } = &step.action {
            (slots.len(), *bytes)
        } else {
            (0, 0)
        };
        json!({ "kind": step.kind, "description": step.description, "slots": slots, "bytes": bytes })
    };
    plan.steps.iter().map(step).collect()
}

impl Survey {
    /// Returns the reason why the cluster makes no progress on its plan, as in CLUSTER STATUS. Runs the planner.
    pub(super) fn obstacle(&self) -> Option<String> {
        let (plan, is_working) = self.outlook(None);
        plan.blocked.filter(|_| !is_working)
    }

    /// Returns the plan, which failing steps and syncs also block, and whether the cluster makes progress on it.
    fn outlook(&self, first: Option<Step>) -> (Plan, bool) {
        let state = &self.view.state;
        let mut plan = Plan::new(state, &self.facts);
        plan.steps.splice(..0, first);
        let trouble = self.reports.values().find_map(|report| report.trouble.clone());
        let mut has_steps = !plan.steps.is_empty();
        if let Some(failure) = self
            .reports
            .values()
            .find_map(|report| report.failing_sync.as_ref())
        {
            // The plan assumes that every sync succeeds.
            has_steps = next_step(state, &self.facts).is_some();
            let others = plan
                .blocked
                .map(|reason| format!("{reason}. Also, "))
                .unwrap_or_default();
            plan.blocked = Some(others + failure);
        }
        let is_working = trouble.is_none() && (has_steps || !self.running().is_empty());
        plan.blocked = trouble.or(plan.blocked);
        (plan, is_working)
    }

    fn status(
        &self,
        problems: &ClusterProblems,
        first: Option<Step>,
        leader: Option<NodeId>,
        by_tls: bool,
    ) -> Value {
        let (state, intent) = (&self.view.state, &self.view.state.intent);
        let (plan, is_working) = self.outlook(first);
        let summary = if intent.is_paused {
            "paused"
        } else if is_working {
            "working"
        } else if plan.blocked.is_some() {
            "blocked"
        } else if intent.shape.is_some() {
            "steady"
        } else {
            "off"
        };
        let (unserved_slots, outages) = problems.outages();
        let mut shards = Vec::from_iter(state.first_slots());
        shards.sort_by_key(|(_, first_slot)| *first_slot);
        json!({
            "serving": unserved_slots == 0,
            "unserved_slots": unserved_slots,
            "outages": outages,
            "open_slots": service::describe_open_slots(state),
            "state": summary,
            "shape": intent.shape.map(|shape| json!({
                "replicas": shape.replicas,
                "min_shards": shape.min_shards,
                "max_shards": shape.max_shards,
            })),
            "paused": intent.is_paused,
            "leader": leader.as_ref().map(NodeId::as_str),
            "feature_level": state.feature_level,
            "min_replicas": self.facts.write_minimum.replicas(state),
            "blocked": plan.blocked,
            "running": self.running(),
            "steps": steps(&plan),
            "risks": risks(state, &self.facts),
            "shards": Value::from_iter(shards.iter().map(|(id, _)| self.shard(*id))),
            "nodes": Value::from_iter(state.nodes.values().map(|node| self.node(node, by_tls))),
        })
    }

    /// Describes the migrations and syncs between live nodes, and the nodes that load their data.
    fn running(&self) -> Vec<String> {
        let state = &self.view.state;
        let is_up = |node: &&Node| self.facts.of(node.id).health > Health::Down;
        let primary = |group| {
            Some(&state.nodes[&state.node_groups[&group].primary])
                .filter(is_up)
                .map(Node::name)
        };
        let migrations = state.migrations.values().filter_map(|migration| {
            let (from, to) = (primary(migration.from)?, primary(migration.to)?);
            let wait = match state.check_drop(migration.dropped(), Observed::NOTHING) {
                Ok(_) => String::new(),
                Err(refusal) => format!(", but {refusal}"),
            };
            Some(format!(
                "Moving {} slots from {from} to {to}{wait}",
                migration.slots.len()
            ))
        });
        let behind = state
            .nodes
            .values()
            .filter(is_up)
            .filter(|node| {
                self.reports
                    .get(&node.id)
                    .is_none_or(|report| report.failing_sync.is_none())
            })
            .filter(|node| !self.facts.is_copy(state, node) && !self.facts.of(node.id).is_loading);
        let syncs = behind.filter_map(|node| {
            Some(format!(
                "{} is syncing with {}",
                node.name(),
                primary(node.node_group)?
            ))
        });
        let loading = state
            .nodes
            .values()
            .filter(|node| self.facts.of(node.id).is_loading);
        let loads = loading.map(|node| format!("{} is loading its data", node.name()));
        migrations.chain(syncs).chain(loads).collect()
    }

    fn shard(&self, id: NodeGroupId) -> Value {
        let (group, slots) = (&self.view.state.node_groups[&id], self.view.state.slots_of(id));
        let report = self.reports.get(&group.primary);
        let is_measured =
            report.is_some_and(|report| report.slot_bytes.as_ref().is_some_and(|sizes| !sizes.is_empty()));
        json!({
            "id": id.as_str(),
            "primary": group.primary.as_str(),
            "replicas": Value::from_iter(group.replicas.iter().map(NodeId::as_str)),
            "slots": slots.len(),
            "ranges": slots.ranges(),
            "keys": report.map(|report| report.keys),
            "data_bytes": is_measured.then(|| self.facts.bytes(&slots)),
        })
    }

    fn node(&self, node: &Node, by_tls: bool) -> Value {
        let (state, report) = (&self.view.state, self.reports.get(&node.id));
        let group = &state.node_groups[&node.node_group];
        let is_in_shard = state.has_slots(group.id)
            || !group.replicas.is_empty()
            || state.intent.growing.contains(&group.id);
        let role = match is_in_shard {
            true if group.primary == node.id => "primary",
            true => "replica",
            false if node.endpoint.placement.voting == Voting::Witness => "witness",
            false => "spare",
        };
        json!({
            "id": node.id.as_str(),
            "name": node.name(),
            "address": format!("{}:{}", node.endpoint.ip, endpoint::port(&node.endpoint, by_tls)),
            "hostname": node.endpoint.hostname,
            "zone": node.zone(),
            "host": node.host(),
            "role": role,
            "shard": is_in_shard.then(|| group.id.as_str()),
            "up": report.is_some(),
            "in_sync": self.facts.is_copy(state, node),
            "voter": node.voter,
            "draining": state.intent.is_draining(node.id),
            "keys": report.map(|report| report.keys),
            "used_memory": report.map(|report| report.used_bytes),
            "memory_limit": report.map(|report| report.limit_bytes),
            "version": report.map(|report| &report.version),
            "feature_level": report.map(|report| report.feature_level),
        })
    }
}
