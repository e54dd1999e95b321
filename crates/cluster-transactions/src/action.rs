//! What a primary asks the server to do.
//!
//! Must not know: how the server does it.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Grant, GroupId, Message, Record, Target, TransactionId};

/// The opaque reply of each node group.
pub type Replies = BTreeMap<GroupId, Bytes>;

/// An output of [`Primary::poll`](crate::Primary::poll). The server starts the actions in order.
///
/// An action with a [`Job`] may take any time, and ends with one call of [`Primary::finish`](crate::Primary::finish).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a message to the primary of a node group. A failure needs no report.
    Send(GroupId, TransactionId, Message),
    /// Append a record to the log, before the next action starts.
    Log(Record),
    /// Note the current end of the log. When the reply gate allows a write's reply at that offset, call
    /// [`Primary::gate_passed`](crate::Primary::gate_passed).
    AwaitGate(Barrier),
    /// Run commands under their holds, and leave no change. The same commands may be read again.
    Read(Job, Bytes),
    /// Check everything that could refuse these commands, such as WATCH, ACL and memory. Do not run them. The commands
    /// are empty if the transaction has none for this node group.
    Check(Job, Bytes),
    /// Run checked commands, which nothing may refuse. Log their effects and the record in one atomic block.
    Commit(Job, Bytes, Option<Record>),
    /// Continue a request with the replies to its [`Primary::read`](crate::Primary::read). The replies are provisional:
    /// nothing derived from them may reach a client before [`Action::Answer`] reports success.
    Continue(TransactionId, Replies),
    /// Discard what a request has read, route it again, and run it from the start under this new id.
    Retry(TransactionId),
    /// End a request. `Ok` means that it has committed, and has the replies to its
    /// [`Primary::commit`](crate::Primary::commit). A participant's reply is missing if its first confirmation was lost
    /// or late. `Err` means that the request has no effect.
    Answer(TransactionId, Result<Replies, Failure>),
    /// Continue the handoff with this number. Its slots have no holds, and no failover can restore one.
    Drained(u64),
}

/// Identifies a piece of work that the server does for a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    /// The transaction that the work belongs to.
    pub id: TransactionId,
    pub(crate) grant: Grant,
    pub(crate) round: u32,
}

/// Identifies one wait for the reply gate. A barrier that has passed implies all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Barrier(pub(crate) u64);

/// Why a request ended without effect. A conflict is never a reason, because the coordinator retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A participant's server rejected the commands with this opaque error.
    Rejected(Bytes),
    /// The target stayed held for [`Limits::hold_wait_ticks`](crate::Limits::hold_wait_ticks).
    Held(Target),
    /// The request was not decided within [`Limits::request_ticks`](crate::Limits::request_ticks).
    TimedOut,
    /// The coordinator or a participant has reached a limit on memory.
    Full,
    /// The server called [`Primary::cancel`](crate::Primary::cancel).
    Cancelled,
}
