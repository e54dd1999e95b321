//! Gathers the facts about all nodes over the bus, and answers such calls.
//!
//! Must not know: what is decided from the facts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base_threads::blocking;
use holdfast_cluster_shape::{Facts, Health, NodeFacts};
use holdfast_cluster_state::NodeId;
use holdfast_cluster_state::state::{Node, View};
use holdfast_replication::replica::LinkState;
use serde::{Deserialize, Serialize};

use super::sizes;
use crate::calls::{CallService, Request};
use crate::migration::table::MigrationStage;
use crate::{Cluster, failover, in_sync, slots};

/// A node that does not report within this time counts as down.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of failed connections to the primary after which a replica reports trouble. They take some seconds.
const LASTING_SYNC_FAILURES: u32 = 10;
/// Asks a node for its report, once the state with this revision is in effect.
#[derive(Debug, Serialize, Deserialize)]
struct ReportRequest {
    revision: u64,
}

/// Asks a replica for a manual failover in this epoch.
#[derive(Debug, Serialize, Deserialize)]
struct TakeOverRequest {
    epoch: u64,
}

impl Request for ReportRequest {
    const SERVICE: CallService = CallService::Report;
    type Response = Option<NodeReport>;
}

impl Request for TakeOverRequest {
    const SERVICE: CallService = CallService::TakeOver;
    type Response = Result<(), String>;
}

/// What a node says about itself. See [`NodeFacts`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeReport {
    pub version: String,
    pub feature_level: u32,
    pub keys: u64,
    pub used_bytes: u64,
    pub limit_bytes: u64,
    /// True while the node shuts down, or is a primary that loads its files or may lack its replicas' data.
    is_unavailable: bool,
    is_loading: bool,
    is_unconfirmed: bool,
    is_catching_up: bool,
    is_cleaning_up: bool,
    wants_to_leave: bool,
    /// Describes work of this node that keeps failing.
    pub trouble: Option<String>,
    /// Says why this replica cannot sync. That need not stop other work.
    pub failing_sync: Option<String>,
    /// The slots of a primary with their sizes, or `None` while it measures them.
    pub slot_bytes: Option<Vec<(u16, u64)>>,
}

/// A cluster state, and the facts that were gathered after it.
pub(super) struct Survey {
    pub view: Arc<View>,
    pub facts: Facts,
    pub reports: BTreeMap<NodeId, NodeReport>,
}

impl Survey {
    /// Asks all live nodes at once.
    pub(super) async fn take(cluster: &Arc<Cluster>) -> Self {
        let view = cluster.view();
        let request = ReportRequest {
            revision: view.state.revision,
        };
        let ask = |(id, health)| {
            (
                id,
                health,
                (health > Health::Down).then(|| cluster.calls.call(id, &request, REPORT_TIMEOUT)),
            )
        };
        let calls: Vec<_> = super::observe(cluster, &view).into_iter().map(ask).collect();
        let (mut facts, mut reports) = (Facts::default(), BTreeMap::new());
        facts.write_minimum = crate::in_sync::write_minimum(&cluster.engine.config);
        for (id, health, call) in calls {
            let mut node = NodeFacts {
                health: health.min(Health::Down),
                ..NodeFacts::default()
            };
            if let Some(call) = call
                && let Ok(Some(report)) = call.await
            {
                (node.is_loading, node.is_unconfirmed) = (report.is_loading, report.is_unconfirmed);
                if !report.is_unavailable {
                    node = report.facts(health);
                    facts.is_measured &= report.slot_bytes.is_some();
                }
                for (slot, bytes) in report.slot_bytes.iter().flatten() {
                    if let Some(size) = facts.slot_bytes.get_mut(usize::from(*slot)) {
                        *size = *bytes;
                    }
                }
                reports.insert(id, report);
            }
            facts.nodes.insert(id, node);
        }
        Self { view, facts, reports }
    }
}

impl NodeReport {
    fn facts(&self, health: Health) -> NodeFacts {
        NodeFacts {
            health,
            is_loading: self.is_loading,
            is_unconfirmed: self.is_unconfirmed,
            has_keys: self.keys > 0,
            is_catching_up: self.is_catching_up,
            is_cleaning_up: self.is_cleaning_up,
            wants_to_leave: self.wants_to_leave,
            used_bytes: self.used_bytes,
        }
    }
}

/// Makes a replica the primary of its node group, which must still be in `epoch`.
pub(super) async fn fail_over(cluster: &Arc<Cluster>, to: NodeId, epoch: u64) -> Result<(), String> {
    let timeout = cluster.engine.config.cluster_manual_failover_timeout() + REPORT_TIMEOUT;
    let call = cluster.calls.call(to, &TakeOverRequest { epoch }, timeout);
    call.await.map_err(|error| format!("the node {error}"))?
}

/// Starts to answer the requests of this module.
pub(crate) fn serve(cluster: &Arc<Cluster>) {
    let calls = &cluster.calls;
    calls.serve(cluster, |cluster, ReportRequest { revision }| async move {
        report(&cluster, revision).await
    });
    calls.serve(cluster, |cluster, TakeOverRequest { epoch }| async move {
        let fence = cluster.view().my_node_group().map(|group| group.fence());
        match fence.filter(|fence| fence.epoch == epoch) {
            Some(fence) => failover::take_over(&cluster, fence)
                .await
                .map_err(|error| error.to_string()),
            None => Err("the shard has another primary now".to_owned()),
        }
    });
}

async fn report(cluster: &Arc<Cluster>, revision: u64) -> Option<NodeReport> {
    let view = cluster
        .view_changed
        .until(|| Some(cluster.view()).filter(|view| view.state.revision >= revision))
        .await;
    cluster.view_owner.applied().await;
    let engine = &cluster.engine;
    let (is_loading, is_unconfirmed) = (engine.is_loading(), cluster.routing.is_unconfirmed(&view));
    // A load is part of a replica's sync. If the replica counted as down, the step that added it would be withdrawn.
    let is_unavailable =
        is_loading && view.is_primary() || is_unconfirmed || engine.shutdown_elapsed().is_some();
    // Read this before the keys are counted. Otherwise keys that were just deleted would look like the node's own.
    let is_deleting = cluster.is_discarding() || cluster.has_strays.load(Ordering::Acquire);
    let own = Arc::clone(engine);
    let counted = blocking(move || {
        (
            slots::total(&own.keyspace),
            !own.transactions.open_records().is_empty(),
        )
    });
    let (keys, has_transactions) = counted.await.ok()?;
    let slots = view.state.slots_of(view.my_node_group()?.id);
    let sizes = match view.is_primary() && !slots.is_empty() && !is_unavailable {
        true => sizes::of(cluster, &slots, keys).await,
        false => Some(Vec::new()),
    };
    Some(NodeReport {
        version: holdfast_engine::VERSION.to_owned(),
        feature_level: cluster.plane().group().feature_level,
        keys,
        used_bytes: cluster.used_bytes(),
        limit_bytes: engine.memory_limit(),
        is_unavailable,
        is_loading,
        is_unconfirmed,
        is_catching_up: in_sync::is_catching_up(cluster, &view),
        is_cleaning_up: view.is_primary()
            && slots.is_empty()
            && (is_deleting || has_transactions || cluster.doubtful.may_exist()),
        wants_to_leave: cluster.shape.wants_to_leave.load(Ordering::Relaxed),
        trouble: trouble(cluster, &view),
        failing_sync: failing_sync(cluster, &view),
        slot_bytes: sizes.map(|sizes| slots.iter().zip(sizes).collect()),
    })
}

fn trouble(cluster: &Cluster, view: &View) -> Option<String> {
    let mut migrations = view
        .state
        .migrations
        .keys()
        .map(|id| cluster.migrations.table.get(*id));
    match migrations.find(|status| {
        status.retries >= super::LASTING_FAILURES.into() && status.stage == MigrationStage::Waiting
    }) {
        Some(status) => Some(format!("a migration keeps failing: {}", status.last_error)),
        None => cluster.shape.failing_step.lock().clone(),
    }
}

/// Says why this replica cannot sync with a live primary.
fn failing_sync(cluster: &Cluster, view: &View) -> Option<String> {
    let (link, primary) = (
        cluster.replication.follower.link()?,
        view.my_node_group()?.primary,
    );
    let (failures, error) = link.failures();
    let name = |id| view.state.nodes.get(id).map(Node::name);
    if failures < LASTING_SYNC_FAILURES
        || link.state() == LinkState::Transfer
        || cluster.plane().peer(primary).failed
    {
        return None;
    }
    Some(format!(
        "{} cannot sync with {}: {error}",
        name(&view.me)?,
        name(&primary)?
    ))
}
