//! Detects that this node cannot answer clients, although it is alive. A stalled primary loses its lease if a replica
//! can take over, and a stalled replica is not promoted.
//!
//! The watchdog thread calls this module, so it must not wait for any lock that a worker or the disk may hold.
//!
//! Must not know: how the failover works.

use std::time::{Duration, Instant};

use holdfast_engine::Engine;
use holdfast_engine::gate::GateSource;
use holdfast_engine::routing::failover_time;

use crate::Cluster;

/// Replies count as stuck after this multiple of `cluster-failover-time`.
const STALL_FAILOVER_TIMES: u32 = 3;

/// The state of stall detection.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    aof_progress: AofProgress,
    /// Why this node is stalled, or `None` if it is not.
    pub reason: Option<&'static str>,
}

/// While writes wait for the append-only file: the offset that the file has reached, and when it was first seen.
#[derive(Debug, Default)]
pub(crate) struct AofProgress(Option<(u64, Instant)>);

impl AofProgress {
    /// Returns `true` if writes have waited for the file in all calls of the last `time`, and the file has not grown.
    pub(crate) fn is_stuck_for(&mut self, engine: &Engine, time: Duration) -> bool {
        let confirmed = engine.gate.confirmed_by(GateSource::AppendOnlyFile);
        self.0 = confirmed
            .filter(|offset| *offset < engine.log.last_change_offset())
            .map(|offset| match self.0 {
                Some((before, since)) if before == offset => (offset, since),
                Some(_) | None => (offset, Instant::now()),
            });
        self.0.is_some_and(|(_, since)| since.elapsed() >= time)
    }
}

/// Tells the control plane whether this node is stalled, and logs changes. `slowest_batch` is the running time of the
/// slowest batch of commands. Call this several times a second.
pub fn check(cluster: &Cluster, slowest_batch: Duration) {
    let engine = &cluster.engine;
    let limit = failover_time(&engine.config) * STALL_FAILOVER_TIMES;
    // One slow command delays only the clients of its keys, so it gets more time.
    let command_limit = engine.config.cluster_node_timeout();
    let mut detector = cluster.stall.lock();
    let reason = if detector.aof_progress.is_stuck_for(engine, limit) {
        Some("the append-only file takes no writes")
    } else if slowest_batch >= limit && engine.scripts.busy.text().is_some() {
        Some("a script has run for longer than busy-reply-threshold")
    } else if slowest_batch >= limit.max(command_limit) {
        Some("a command has run for longer than cluster-node-timeout")
    } else {
        None
    };
    match (std::mem::replace(&mut detector.reason, reason), reason) {
        (None, Some(reason)) => tracing::warn!(
            "This node cannot answer clients, because {reason}. As a primary, it gives up its slots if a replica can \
             take them"
        ),
        (Some(_), None) => tracing::warn!("This node can answer clients again"),
        (None, None) | (Some(_), Some(_)) => {}
    }
    cluster.plane().set_stalled(reason.is_some());
}

/// Returns why this node cannot answer clients, or `None` if it can.
pub fn reason(cluster: &Cluster) -> Option<&'static str> {
    cluster.stall.lock().reason
}
