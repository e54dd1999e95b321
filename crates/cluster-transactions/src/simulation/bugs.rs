//! The seeded bugs. Each one breaks one rule of the protocol, at the `seeded_bug!` with its name or in [`leak`].
//!
//! Must not know: how the simulation finds them.

use std::cell::Cell;
use std::collections::VecDeque;

use crate::{Action, Barrier, Message};

macro_rules! bugs {
    ($($name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug { $($name,)* }

        impl Bug {
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

bugs! {
    // Holds
    WriterIgnoresReaders,
    NodeHoldIgnoresKeys,
    KeyHoldIgnoresNode,
    ReleasesBeforeCommit,
    PrepareIgnoresLostHolds,
    ReleaseIgnoresLostHolds,
    LastRoundSkipsReaders,
    GrantOmitsTerm,
    // Wound-wait and retries
    NeverWounds,
    YoungerOvertakesWaiter,
    WoundAbortsPrepared,
    RetryKeepsId,
    RetryLosesAge,
    // Commit
    VoteIsNotLogged,
    DecisionIsNotLogged,
    AbortIsNotLogged,
    ForgettingIsNotLogged,
    VerdictIsNotLogged,
    CommitPrecedesOwnPart,
    CommitIgnoresGrant,
    CommitIsNotRepeated,
    ForgetsAfterOneConfirmation,
    DecidesAloneAfterVote,
    ResolveDoesNotAbort,
    SilenceIsIgnored,
    // The reply gate and the lease
    ReplySkipsGate,
    CommitSkipsGate,
    AbortSkipsGate,
    ConfirmSkipsGate,
    AnswerSkipsGate,
    DrainedSkipsGate,
    ReplySkipsLease,
    AbortSkipsLease,
    ConfirmSkipsLease,
    AnswerSkipsLease,
    // Recovery
    RecordOmitsSharedHolds,
    RecoveryOmitsHolds,
    RecoveryOmitsDecisions,
    SnapshotOmitsRecords,
    // Migration
    HoldsForeignKeys,
    HandoffAdmitsHolds,
    HandoffDoesNotWait,
    HandoffIgnoresNodeHolds,
    // Limits
    NoDeadline,
    NoLimitOnHoldWait,
    NoLimitOnRequests,
    NoLimitOnParts,
    NoLimitOnBytes,
    NoLimitOnGated,
}

thread_local! {
    static ENABLED: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    pub fn is_enabled(self) -> bool {
        ENABLED.get() == Some(self)
    }

    /// Enables the bug on this thread while `run` runs.
    pub fn during<T>(self, run: impl FnOnce() -> T) -> T {
        ENABLED.set(Some(self));
        let result = run();
        ENABLED.set(None);
        result
    }
}

/// Moves the actions to `ready` that the enabled bug exempts from the reply gate or from the lease.
///
/// COMMIT and [`Action::Drained`] have no bug for the lease, because they are safe without it. A decision that has
/// passed the gate is on every member that can be promoted, and a failover cancels a handoff.
pub fn leak(
    gated: &mut VecDeque<(Barrier, Action)>,
    passed: Barrier,
    has_lease: bool,
    ready: &mut Vec<Action>,
) {
    let Some(bug) = ENABLED.get() else {
        return;
    };
    gated.retain(|(barrier, action)| {
        let has_passed = *barrier <= passed;
        let leaks = match (bug, action) {
            (Bug::ReplySkipsGate, Action::Send(_, _, Message::Reply { .. }))
            | (Bug::CommitSkipsGate, Action::Send(_, _, Message::Commit(_)))
            | (Bug::AbortSkipsGate, Action::Send(_, _, Message::Abort))
            | (Bug::ConfirmSkipsGate, Action::Send(_, _, Message::Confirm(_)))
            | (Bug::AnswerSkipsGate, Action::Answer(..))
            | (Bug::DrainedSkipsGate, Action::Drained(_)) => has_lease,
            (Bug::ReplySkipsLease, Action::Send(_, _, Message::Reply { .. }))
            | (Bug::AbortSkipsLease, Action::Send(_, _, Message::Abort))
            | (Bug::ConfirmSkipsLease, Action::Send(_, _, Message::Confirm(_)))
            | (Bug::AnswerSkipsLease, Action::Answer(..)) => has_passed,
            (_, _) => false,
        };
        if leaks {
            ready.push(action.clone());
        }
        !leaks
    });
}
