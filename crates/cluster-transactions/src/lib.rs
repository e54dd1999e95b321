//! Transactions over node groups: two-phase locking with wound-wait, and two-phase commit with presumed abort
//! (Mohan, Lindsay and Obermarck, "Transaction Management in the R* Distributed Database Management System", 1986).
//! ADR 0075 states the rules. Start at [`Primary`].
//!
//! ```text
//! primary      the inputs of one node group's primary      action    its outputs
//! coordinator  runs requests, decides, answers RESOLVE     message   what primaries send to each other
//! participant  takes holds, votes, commits                 records   what a node group logs
//! outbox       applies the reply gate and the lease        holds     the hold table of one stripe
//! simulation   a seeded test with faults and seeded bugs   ids       names of groups, transactions and grants
//! ```
//!
//! Must not know: I/O, clocks, threads, encodings, the meaning of keys and commands.

#![forbid(unsafe_code)]

/// Evaluates to `true` if a test has enabled the named bug. Outside tests, it is the constant `false`.
macro_rules! seeded_bug {
    ($name:ident) => {{
        #[cfg(test)]
        let is_enabled = crate::simulation::bugs::Bug::$name.is_enabled();
        #[cfg(not(test))]
        let is_enabled = false;
        is_enabled
    }};
}

mod action;
mod coordinator;
mod holds;
mod ids;
mod limits;
mod message;
mod outbox;
mod participant;
mod primary;
mod records;
#[cfg(test)]
mod simulation;

pub use action::{Action, Barrier, Failure, Job, Replies};
pub use holds::{HoldTable, Holds, Mode, Stripes, Target};
pub use ids::{Grant, GroupId, Term, TransactionId};
pub use limits::{Limits, Usage};
pub use message::{Message, Refusal, Step, Work};
pub use primary::{Primary, Verdict};
pub use records::{OpenRecords, Record};
