//! Performs the steps, one at a time, while this node is the Raft leader. The driver remembers only its pace, so any
//! later leader can continue.
//!
//! Must not know: the rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::control;
use holdfast_cluster_shape::{BalanceHistory, Health, Plan, ShapeChange, Step, StepAction, next_step};
use holdfast_cluster_state::state::{ClusterState, Intent, MigrationPhase, Rejected};
use holdfast_cluster_state::{MigrationId, NodeId, SLOTS, monotonic_ms};
use holdfast_config::Config;

use super::survey::{self, Survey};
use crate::Cluster;
use crate::plane::PlaneError;

/// Minimum time between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time between two surveys of a cluster in which nothing changes.
const IDLE_SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The wait after a failed step doubles from one second, at most this many times.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// The pace of the steps.
#[derive(Debug, Default)]
pub(super) struct Driver {
    /// The revision and the health for which there was nothing to do, and the time of that survey.
    idle: Option<(u64, BTreeMap<NodeId, Health>, Instant)>,
    balance: BalanceHistory,
    /// For each kind of step that has failed: the failures in a row, the time of the next attempt, and the reason.
    backoff: BTreeMap<&'static str, (u32, Instant, String)>,
    /// The migration that this driver has started and not seen finish, with its step.
    migration: Option<(MigrationId, Step)>,
    failing_step: Option<String>,
    /// Number of small migrations in the present rebalancing.
    corrections: usize,
    logged_obstacle: Option<String>,
}

/// Notes the health of the nodes and, on the leader, starts the steps that are due. Called once a second.
pub fn reconcile(cluster: &Arc<Cluster>) {
    let view = cluster.view();
    let intent = &view.state.intent;
    let is_on = intent.shape.is_some()
        || intent.is_changing()
        || first_shape(&cluster.engine.config, &view.state).is_some();
    if is_on {
        super::observe(cluster, &view);
    }
    let Ok(mut driver) = Arc::clone(&cluster.shape.driver).try_lock_owned() else {
        return;
    };
    if !is_on || !may_drive(cluster) {
        *cluster.shape.failing_step.lock() = None;
        return *driver = Driver::default();
    }
    let cluster = Arc::clone(cluster);
    control::spawn(async move {
        while may_drive(&cluster) && driver.advance(&cluster).await {
            tokio::time::sleep(STEP_INTERVAL).await;
        }
        *cluster.shape.failing_step.lock() = driver.failing_step.take();
    });
}

fn may_drive(cluster: &Cluster) -> bool {
    let view = cluster.view();
    cluster.plane().group().leader == Some(view.me)
        && !view.state.intent.is_paused
        && cluster.engine.shutdown_elapsed().is_none()
}

/// Returns the step that stores the shape from `cluster-shards`, if the cluster has formed and never had one.
pub(super) fn first_shape(config: &Config, state: &ClusterState) -> Option<Step> {
    let text = config.cluster_shards();
    if text.eq_ignore_ascii_case("off") || state.intent.is_stated || state.assigned() < SLOTS.into() {
        return None;
    }
    let shards = text.parse().ok();
    let min_shards = Some(config.cluster_initial_primaries()).filter(|count| *count > 0 && shards.is_none());
    // 0 is the directive's default, which must not take the replicas from an existing cluster.
    let replicas = Some(config.cluster_replicas_per_primary()).filter(|count| *count > 0);
    let shape = ShapeChange {
        shards: Some(shards),
        min_shards,
        replicas,
    }
    .applied_to(state)
    .ok()?;
    Some(Step {
        kind: "note",
        description: format!(
            "Store the shape: shards {text}, replicas per shard {}",
            shape.replicas
        ),
        action: StepAction::Intend(Intent {
            shape: Some(shape),
            is_stated: true,
            ..state.intent.clone()
        }),
    })
}

impl Driver {
    /// Performs at most one step. Returns `true` if another one may be possible at once.
    async fn advance(&mut self, cluster: &Arc<Cluster>) -> bool {
        let (config, view) = (&cluster.engine.config, cluster.view());
        if let Some(step) = first_shape(config, &view.state) {
            return self.perform(cluster, step, view.state.revision).await;
        }
        let (health, delay) = (super::observe(cluster, &view), config.cluster_heal_delay());
        if self.idle.as_ref().is_some_and(|(revision, known, at)| {
            (*revision, known) == (view.state.revision, &health)
                && at.elapsed() < IDLE_SURVEY_INTERVAL.min(delay)
        }) {
            return false;
        }
        let Survey {
            view,
            mut facts,
            reports,
        } = Survey::take(cluster).await;
        self.follow_migration(&view.state);
        let intent = &view.state.intent;
        if !intent.is_rebalancing || !intent.growing.is_empty() || !intent.retiring.is_empty() {
            self.corrections = 0;
        }
        facts.corrections = self.corrections;
        let (state, mut balance) = (Arc::clone(&view.state), std::mem::take(&mut self.balance));
        let decided = super::compute(move || {
            facts.has_been_uneven = balance.observe(&state, &facts, monotonic_ms(), delay.as_millis() as u64);
            (
                next_step(&state, &facts).ok_or_else(|| Plan::new(&state, &facts)),
                balance,
            )
        });
        let Ok((next, balance)) = decided.await else {
            return false;
        };
        self.balance = balance;
        let plan = match next {
            Ok(step) => return self.perform(cluster, step, view.state.revision).await,
            Err(plan) => plan,
        };
        if plan.steps.is_empty() {
            if let Some(why) = plan
                .blocked
                .as_ref()
                .filter(|_| plan.blocked != self.logged_obstacle)
            {
                tracing::warn!("Cluster shape: blocked: {why}");
            }
            self.logged_obstacle = plan.blocked;
            let is_complete =
                reports.len() == health.values().filter(|health| **health > Health::Down).count();
            self.idle = is_complete.then(|| (view.state.revision, health, Instant::now()));
        }
        false
    }

    async fn perform(&mut self, cluster: &Arc<Cluster>, step: Step, revision: u64) -> bool {
        if let Some((failures, until, why)) = self.backoff.get(step.kind)
            && Instant::now() < *until
        {
            self.failing_step = (*failures >= super::LASTING_FAILURES)
                .then(|| format!("the step \"{}\" keeps failing: {why}", step.description));
            return false;
        }
        if cluster.view().state.revision != revision {
            return true;
        }
        let unique = rand::random();
        let result = if let StepAction::Failover(to, fence) = step.action {
            survey::fail_over(cluster, to, fence.epoch).await
        } else {
            match cluster.plane().propose(step.action.entry(revision, unique)).await {
                Err(PlaneError::Rejected(
                    Rejected::StateChanged | Rejected::UnknownNode(_) | Rejected::ImportsSlot(..),
                    _,
                )) => return true,
                // A node that removes itself may get no answer.
                Err(_) if !may_drive(cluster) || cluster.view().state.nodes.len() == 1 => return false,
                result => result.map(drop).map_err(|error| error.to_string()),
            }
        };
        if let Err(why) = result {
            self.back_off(&step, &why);
            return false;
        }
        tracing::info!("Cluster shape: {}", step.description);
        if matches!(step.action, StepAction::MoveSlots { .. }) {
            self.corrections += usize::from(step.is_correction());
            self.migration = Some((MigrationId::from_bytes(unique), step));
        } else {
            self.backoff.remove(step.kind);
        }
        true
    }

    fn follow_migration(&mut self, state: &ClusterState) {
        let Some((id, step)) = self
            .migration
            .take_if(|(id, _)| !state.migrations.contains_key(id))
        else {
            return;
        };
        let finished = state
            .finished_migrations
            .iter()
            .find(|migration| migration.id == id);
        if let Some(MigrationPhase::Cancelled(why)) = finished.map(|migration| &migration.phase) {
            self.back_off(&step, why);
        } else {
            self.backoff.remove(step.kind);
        }
    }

    fn back_off(&mut self, step: &Step, why: &str) {
        let failures = self
            .backoff
            .get(step.kind)
            .map_or(0, |(failures, ..)| *failures)
            .min(MAX_BACKOFF_DOUBLINGS);
        let seconds = 1 << failures;
        tracing::warn!(
            "Cluster shape: the step \"{}\" failed: {why}. Retrying in {seconds} s",
            step.description
        );
        self.backoff.insert(
            step.kind,
            (
                failures + 1,
                Instant::now() + Duration::from_secs(seconds),
                why.to_owned(),
            ),
        );
    }
}
