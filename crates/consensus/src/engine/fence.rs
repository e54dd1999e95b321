//! Tracks the fence time: how long leases granted by previous leaders may remain valid.
//!
//! Lease length depends on the granting leader's timing settings, which can differ between nodes during a rolling
//! restart. The leader therefore includes its fence time in every message, voters persist it before replying, and a new
//! leader waits out the fence times that its voters report. Must not know: which nodes hold leases.

use super::ConsensusEngine;

/// Recently announced fence times. The longest one that may still apply is in `NodeMeta::fence_ms`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseFence {
    /// Sequence number of the write that raised the fence time. This node replies to no leader until that write is on
    /// disk.
    written: u64,
    /// Start of the period that `longest_ms` covers, on the patient clock. The persisted fence time covers earlier
    /// announcements.
    since: u64,
    longest_ms: u64,
}

impl ConsensusEngine {
    /// Raises the fence time to cover the leases that this node itself grants. Call this at startup, before the node
    /// metadata is written.
    pub(super) fn begin_fence(&mut self) {
        if self.meta.fence_ms < self.timing.fence_ms {
            self.meta.fence_ms = self.timing.fence_ms;
            self.fence.written = self.persist_number + 1;
        }
    }

    /// Records a leader's fence time: how long its leases may remain valid after this message (0 from older versions).
    /// Returns `true` if this node may reply, which requires the value to be on disk so that it survives a restart.
    pub(super) fn note_fence(&mut self, told_ms: u64) -> bool {
        let told_ms = told_ms.max(self.timing.fence_ms);
        let now = self.clock.patient;
        if told_ms > self.meta.fence_ms {
            self.meta.fence_ms = told_ms;
            self.persist_meta(false);
            self.fence.written = self.persist_number;
        } else if now.saturating_sub(self.fence.since) >= self.meta.fence_ms {
            // All leases granted before `since` have expired.
            let longest_ms = self.fence.longest_ms.max(told_ms);
            if longest_ms < self.meta.fence_ms {
                self.meta.fence_ms = longest_ms;
                self.persist_meta(false);
            }
            (self.fence.since, self.fence.longest_ms) = (now, 0);
        }
        self.fence.longest_ms = self.fence.longest_ms.max(told_ms);
        self.persisted_number >= self.fence.written
    }
}
