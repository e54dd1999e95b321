//! The limits on time and memory, and the figures that they apply to.
//!
//! Must not know: the length of a tick.

/// Bounds the waits and the memory of one primary. A *tick* is one call of [`Primary::tick`](crate::Primary::tick).
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Time after which a request gets its answer, including all retries.
    pub request_ticks: u64,
    /// Time that one step may wait for holds.
    pub hold_wait_ticks: u64,
    /// Time without a message from the coordinator after which a participant sends RESOLVE. Must exceed 2, because a
    /// coordinator may be silent for two ticks.
    pub silence_ticks: u64,
    /// Maximum of [`Usage::coordinated`].
    pub coordinated: usize,
    /// Maximum of [`Usage::parts`].
    pub parts: usize,
    /// Maximum of [`Usage::part_bytes`].
    pub part_bytes: usize,
    /// Value of [`Usage::gated`] from which new requests are refused and new messages are dropped.
    pub gated: usize,
}

/// What a primary keeps in memory. A node group may leave the cluster only while all figures are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Running requests, plus decisions that a participant has not confirmed.
    pub coordinated: usize,
    /// Transactions that have holds on this node or wait for them.
    pub parts: usize,
    /// Estimated size of their holds and commands.
    pub part_bytes: usize,
    /// Actions that wait for the reply gate or the lease.
    pub gated: usize,
}
