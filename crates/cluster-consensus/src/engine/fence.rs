//! Tracks how long the role leases that earlier leaders granted may remain valid. This duration is called the fence time.
//!
//! The length of a lease depends on the settings of the leader that granted it, and on the network at that time. Each
//! leader therefore includes its fence time in every message. A voter saves the fence time to disk, and reports it when
//! it votes. A new leader waits for the longest fence time that was reported. A leader grants only leases that fit into
//! the fence time that a majority has saved.
//!
//! Must not know: which nodes hold leases.

use super::ConsensusEngine;

/// The fence times that leaders have announced recently. After a leader sends its last message, the leases that it
/// granted may remain valid for a while. That duration is its fence time. `NodeMeta::fence_ms` stores the longest fence
/// time that may still apply.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaseFence {
    /// When `fence_ms` increases, the new value is written to disk. This is the sequence number of the latest such
    /// write.
    written: u64,
    /// The fence time that is on disk while that write is in progress.
    saved_ms: u64,
    /// The time at which this node began to collect `longest_ms`, on the engine's `patient` clock. `longest_ms` is the
    /// longest fence time that any leader has announced since then.
    since: u64,
    longest_ms: u64,
}

impl ConsensusEngine {
    /// Makes sure that the stored `fence_ms` is at least the value that this node is configured with. `fence_ms` is how
    /// long leases may remain valid. Call this at startup, before the node's metadata is written to disk.
    pub(super) fn begin_fence(&mut self) {
        if self.meta.fence_ms < self.timing.fence_ms {
            self.fence.saved_ms = self.meta.fence_ms;
            self.meta.fence_ms = self.timing.fence_ms;
            self.fence.written = self.persist_number + 1;
        }
    }

    /// Records the fence time that a leader announced in a message. Leases granted by that leader may stay valid for
    /// `announced_ms` after the message.
    pub(super) fn note_fence(&mut self, announced_ms: u64) {
        let now = self.clock.patient;
        if announced_ms > self.meta.fence_ms {
            self.fence.saved_ms = self.saved_fence_ms();
            self.meta.fence_ms = announced_ms;
            self.persist_meta(false);
            self.fence.written = self.persist_number;
        } else if now.saturating_sub(self.fence.since) >= self.meta.fence_ms {
            // All leases granted before `since` have expired, so their durations no longer matter. `fence_ms` only has
            // to cover the longest lease that was announced after `since`.
            let longest_ms = self.fence.longest_ms.max(announced_ms);
            if longest_ms < self.meta.fence_ms {
                self.meta.fence_ms = longest_ms;
                self.persist_meta(false);
            }
            (self.fence.since, self.fence.longest_ms) = (now, 0);
        }
        self.fence.longest_ms = self.fence.longest_ms.max(announced_ms);
    }

    /// Returns the fence time that this node would report after a crash, in ms.
    pub(super) fn saved_fence_ms(&self) -> u64 {
        match self.persisted_number >= self.fence.written {
            true => self.meta.fence_ms,
            false => self.meta.fence_ms.min(self.fence.saved_ms),
        }
    }
}
