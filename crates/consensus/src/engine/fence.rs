//! Tracks the fence time: how long leases granted by previous leaders may remain valid.
//!
//! Lease length depends on the granting leader's timing settings, which can differ between nodes during a rolling
//! restart. The leader therefore includes its fence time in every message. Voters persist that time before replying and
//! report it when they vote. A new leader waits until all reported times have passed.
//!
//! Must not know: which nodes hold leases.

use super::ConsensusEngine;

/// The fence times that leaders have announced recently. A fence time is how long a leader's leases may remain valid
/// after its last message. The longest time that may still apply is stored in `NodeMeta::fence_ms`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseFence {
    /// Sequence number of the disk write that last increased the stored lease duration (`fence_ms`). This node replies
    /// to a leader only after that write completes.
    written: u64,
    /// Start of the current observation period, on the engine's `patient` clock. `longest_ms` is the longest lease
    /// duration that any leader has announced in this period.
    since: u64,
    longest_ms: u64,
}

impl ConsensusEngine {
    /// Raises the stored `fence_ms` (how long leases may remain valid) to at least this node's configured value. Call
    /// this at startup, before the node metadata is written.
    pub(super) fn begin_fence(&mut self) {
        if self.meta.fence_ms < self.timing.fence_ms {
            self.meta.fence_ms = self.timing.fence_ms;
            self.fence.written = self.persist_number + 1;
        }
    }

    /// Records the fence time from a leader's message. The fence time is how long that leader's leases may remain valid
    /// after the message. Older versions send 0.
    ///
    /// Returns `true` if the fence time is on disk. This node must not reply before then, because the value must
    /// survive a restart.
    pub(super) fn note_fence(&mut self, announced_ms: u64) -> bool {
        let announced_ms = announced_ms.max(self.timing.fence_ms);
        let now = self.clock.patient;
        if announced_ms > self.meta.fence_ms {
            self.meta.fence_ms = announced_ms;
            self.persist_meta(false);
            self.fence.written = self.persist_number;
        } else if now.saturating_sub(self.fence.since) >= self.meta.fence_ms {
            // All leases granted before `since` have expired. The stored lease duration can therefore be lowered to the
            // longest duration announced after that time.
            let longest_ms = self.fence.longest_ms.max(announced_ms);
            if longest_ms < self.meta.fence_ms {
                self.meta.fence_ms = longest_ms;
                self.persist_meta(false);
            }
            (self.fence.since, self.fence.longest_ms) = (now, 0);
        }
        self.fence.longest_ms = self.fence.longest_ms.max(announced_ms);
        self.persisted_number >= self.fence.written
    }
}
