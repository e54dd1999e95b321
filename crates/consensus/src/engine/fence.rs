//! For how long leases may hold that leaders before this one have granted. They are as long as that leader's times say, and those
//! may differ from node to node: a rolling restart changes them one by one. So a leader tells it with each message, a voter
//! keeps it before it answers, and a new leader waits for what its voters know of. Must not know: who has a lease.

use super::Engine;

/// What this node has heard of lately. The longest time that may still count is in `Meta::fence_ms`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fence {
    /// The write that made it longer: no leader is answered before it is on disk.
    written: u64,
    /// The longest that was told since then, on the patient clock. What was told before is covered by what is kept.
    since: u64,
    longest_ms: u64,
}

impl Engine {
    /// This node's own leases count, too. To be called before what a node keeps is written at its start.
    pub(super) fn begin_fence(&mut self) {
        if self.meta.fence_ms < self.timing.fence_ms {
            self.meta.fence_ms = self.timing.fence_ms;
            self.fence.written = self.persist_number + 1;
        }
    }

    /// A leader tells for how long after this message leases of its may hold (0: an older version does not). Whether it may be
    /// answered: if this node restarts after that, it still has to know.
    pub(super) fn note_fence(&mut self, told_ms: u64) -> bool {
        let told_ms = told_ms.max(self.timing.fence_ms);
        let now = self.clock.patient;
        if told_ms > self.meta.fence_ms {
            self.meta.fence_ms = told_ms;
            self.persist_meta(false);
            self.fence.written = self.persist_number;
        } else if now.saturating_sub(self.fence.since) >= self.meta.fence_ms {
            // Whatever was granted before `since` is over.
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
