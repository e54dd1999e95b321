//! Decides whether a client's writes may have been lost since WAIT last confirmed them. A primary only reports on its own
//! log, and would confirm a write that its predecessor has lost.
//!
//! A transaction can write on any shard, so every write counts for all of them.
//!
//! Must not know: links, the queue.

use std::sync::atomic::Ordering;

use holdfast_cluster::Cluster;
use holdfast_cluster_state::NodeGroupId;
use holdfast_cluster_state::state::View;
use holdfast_commands::spec::{Flags, Scope};
use holdfast_engine::client::flag;
use holdfast_engine::registry::CommandEntry;
use holdfast_engine::session::Session;
use holdfast_resp::{RespValue, decode_value};

pub(super) const MAY_BE_LOST: &[u8] =
    b"-ERR a primary has failed or restarted since this connection's unconfirmed writes, which may be lost\r\n";

/// The state of the cluster at the writes that no WAIT has confirmed.
#[derive(Debug, Default)]
pub(super) struct UnconfirmedWrites {
    /// The primaries that have not confirmed the writes. Empty if there are no such writes.
    primaries: Vec<Primary>,
    /// The index of the view for which `primaries` is complete, or 0.
    view_index: u64,
    /// The cluster's count at the first write.
    lossy_failovers: u64,
    /// The cluster's count at the first write.
    unplanned_failovers: u64,
    /// The cluster's count of unplanned failovers at the first write with `CLIENT REPLICATION-ACKS none`, if there is one.
    unplanned_at_opt_out: Option<u64>,
}

#[derive(Debug)]
struct Primary {
    group: NodeGroupId,
    /// The group's epoch, which changes with its primary.
    epoch: u64,
    /// The time of the first write that a restart may lose, in monotonic ms.
    since_ms: Option<i64>,
}

/// Returns `true` for WAIT and WAITAOF.
#[inline]
pub(super) fn is_wait(entry: &CommandEntry) -> bool {
    entry.is(Flags::BLOCKING) && matches!(entry.spec.scope, Scope::Primaries(_))
}

impl UnconfirmedWrites {
    /// Records that a write is about to run.
    #[inline]
    pub(super) fn note_write(&mut self, session: &Session, view: &View) {
        if self.view_index != view.state.index {
            self.follow(view, session.engine.steady_ms());
        }
        if session.client.has_flag(flag::NO_REPLICATION_ACKS) {
            self.unplanned_at_opt_out
                .get_or_insert(view.state.unplanned_failovers);
        }
    }

    /// Passes the writes on to the present primaries if a shard has been drained, because it will confirm nothing.
    pub(super) fn begin_wait(&mut self, view: &View, now_ms: i64) {
        let has_left = |primary: &Primary| !view.groups_with_keys().contains(&primary.group);
        if self.primaries.iter().any(has_left) {
            self.follow(view, now_ms);
        }
    }

    /// Records the reply of `group` to a WAIT or WAITAOF that follows all writes.
    pub(super) fn note_confirmation(&mut self, group: NodeGroupId, reply: &[u8]) {
        let (local, replicas) = match decode_value(reply).ok().flatten() {
            Some((RespValue::Int(replicas), _)) => (0, replicas),
            Some((RespValue::Array(counts), _))
                if let [RespValue::Int(local), RespValue::Int(replicas)] = counts[..] =>
            {
                (local, replicas)
            }
            _ => return,
        };
        self.view_index = 0;
        if replicas > 0 {
            self.primaries.retain(|primary| primary.group != group);
        } else if local > 0
            && let Some(primary) = self.primaries.iter_mut().find(|primary| primary.group == group)
        {
            primary.since_ms = None;
        }
    }

    /// Returns `true` if a failover may have lost one of the writes.
    pub(super) fn has_failed_over(&self, cluster: &Cluster, view: &View) -> bool {
        let unplanned_before = match cluster.has_skipped_acks.load(Ordering::Acquire) {
            true => Some(self.unplanned_failovers),
            false => self.unplanned_at_opt_out,
        };
        !self.primaries.is_empty()
            && (self.lossy_failovers != view.state.lossy_failovers
                || unplanned_before.is_some_and(|count| count != view.state.unplanned_failovers))
    }

    /// Returns `true` if the primary of `group`, whose process began at `started_ms`, has restarted since a write and kept its role.
    pub(super) fn has_restarted(&self, group: NodeGroupId, started_ms: i64, view: &View) -> bool {
        let epoch = view.state.node_groups.get(&group).map(|group| group.epoch);
        self.primaries.iter().any(|primary| {
            primary.group == group
                && Some(primary.epoch) == epoch
                && primary.since_ms.is_some_and(|since_ms| since_ms < started_ms)
        })
    }

    #[cold]
    fn follow(&mut self, view: &View, now_ms: i64) {
        let state = &view.state;
        if self.primaries.is_empty() {
            self.lossy_failovers = state.lossy_failovers;
            (self.unplanned_failovers, self.unplanned_at_opt_out) = (state.unplanned_failovers, None);
        }
        self.view_index = state.index;
        let groups = view.groups_with_keys().iter();
        let current = groups.filter_map(|id| state.node_groups.get(id)).map(|group| {
            let mut known = self.primaries.iter();
            let known = known.find(|primary| primary.group == group.id && primary.epoch == group.epoch);
            Primary {
                group: group.id,
                epoch: group.epoch,
                since_ms: known.and_then(|primary| primary.since_ms).or(Some(now_ms)),
            }
        });
        self.primaries = current.collect();
    }
}
