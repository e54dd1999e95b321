//! Decides how often the `cluster-view` thread reports this node's data and evaluates its replicas. An idle node does that
//! less often. A write or a new view ends the idle time at once, so no failover and no removal of a replica waits for it.
//!
//! Must not know: what a round does.

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use holdfast_cluster_state::state::View;
use holdfast_engine::routing::failover_time;

use crate::{Cluster, in_sync};

/// Maximum interval between two reports of a busy node.
const MAX_BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The interval of an idle node is this many times longer.
const IDLE_FACTOR: u32 = 5;
/// A node is idle once nothing has changed for this long.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The times of the reports.
pub(crate) struct RoundPace {
    busy_interval: Duration,
    reported_at: Option<Instant>,
    busy_at: Instant,
    view: Arc<View>,
    /// The log offset of the last write.
    written_to: u64,
    /// Requests a round.
    waker: Waker,
}

impl RoundPace {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            busy_interval: MAX_BUSY_INTERVAL.min(failover_time(&cluster.engine.config) / 20),
            reported_at: None,
            busy_at: Instant::now(),
            view: cluster.view(),
            written_to: 0,
            waker: Arc::new(cluster.view_owner.clone()).into(),
        }
    }

    /// Calls `report` if that is due. Returns the time until the next call, unless a round is requested earlier.
    pub(crate) fn run(&mut self, cluster: &Cluster, report: impl FnOnce()) -> Duration {
        let (log, now) = (&cluster.engine.log, Instant::now());
        let end = log.end_offset();
        let (view, written_to) = (cluster.view(), log.last_change_offset());
        if !Arc::ptr_eq(&view, &self.view) || written_to != self.written_to || !is_settled(cluster, &view) {
            (self.view, self.written_to, self.busy_at) = (view, written_to, now);
        }
        let is_idle = now - self.busy_at >= IDLE_AFTER && !log.register(end, &self.waker);
        let interval = self.busy_interval * if is_idle { IDLE_FACTOR } else { 1 };
        self.reported_at.take_if(|at| now >= *at + interval);
        let reported_at = *self.reported_at.get_or_insert_with(|| {
            report();
            now
        });
        (reported_at + interval).saturating_duration_since(Instant::now())
    }
}

/// Returns `true` if this node's group has nothing to wait for.
fn is_settled(cluster: &Cluster, view: &View) -> bool {
    let Some(group) = view.my_node_group() else {
        return false;
    };
    let is_linked = match view.is_primary() {
        true => {
            let written_to = cluster.engine.log.last_change_offset();
            let connected = in_sync::connected(cluster, &group.replicas);
            let has_all = connected
                .iter()
                .filter(|(_, replica)| replica.acked() >= written_to);
            has_all.count() == group.replicas.len()
                && cluster.in_sync.slow() == 0
                && cluster.plane().is_lease_valid()
        }
        false => cluster.replication.follower.is_up(),
    };
    let has_joined = |node| group.in_sync.contains(node) || in_sync::declines_promotion(view, *node);
    is_linked
        && group.replicas.iter().all(has_joined)
        && !cluster.engine.is_loading()
        && cluster.engine.shutdown_elapsed().is_none()
}
