//! Keeps the cluster at a feature level that all members understand (ADR 0052).
//!
//! Must not know: the features of a level.

use holdfast_cluster_state::state::{ClusterEntry, Endpoint};

use super::{ConsensusEngine, ConsensusEvent, HaltReason};
use crate::proto::{self, envelope::Payload};

impl ConsensusEngine {
    /// Halts this node if it does not understand the cluster's feature level `cluster`.
    pub(super) fn require_level(&mut self, cluster: u32) {
        let own = self.config.feature_level;
        if cluster > own {
            self.halt(HaltReason::FeatureLevel { cluster, own });
        }
    }

    /// Returns `false` if the message must be ignored, because its sender or this node is below the cluster's level.
    pub(super) fn accepts_level(
        &mut self,
        envelope: &proto::Envelope,
        at: &Endpoint,
        payload: &Payload,
    ) -> bool {
        self.require_level(envelope.cluster_level);
        if self.halted.is_some() {
            return false;
        }
        let (cluster, theirs) = (self.state.feature_level, envelope.feature_level);
        if theirs < cluster && !matches!(payload, Payload::Refusal(_)) {
            self.out.events.push(ConsensusEvent::Excluded(format!(
                "The node {} supports only feature level {theirs}, but the cluster uses level {cluster}",
                at.name()
            )));
            self.reply_at(envelope.from, at, Payload::Refusal(proto::Refusal::default()));
        }
        theirs >= cluster
    }

    /// Proposes a higher level if every member is running and understands it. A member that is down blocks this, because
    /// it may return with its old version.
    pub(super) fn raise_level(&mut self) {
        let Some(leadership) = &self.leadership else {
            return;
        };
        if self.state.feature_level >= self.config.feature_level || self.proposals.len() > 0 {
            return;
        }
        let others = self.state.nodes.values().filter(|node| node.id != self.meta.node);
        let levels = others.map(|node| {
            let is_alive = leadership.alive(node.raft_id, self.clock.patient, &self.timing);
            let process = leadership.processes.get(&node.raft_id).filter(|_| is_alive);
            process.map_or(0, |process| process.feature_level)
        });
        let level = levels.fold(self.config.feature_level, u32::min);
        if level > self.state.feature_level {
            self.proposals
                .add(None, ClusterEntry::RaiseLevel { level }, self.ticks);
        }
    }
}
