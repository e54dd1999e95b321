//! Supports a replica whose log is ahead of its data
//! ([ADR 0055](../../../../docs/internals/adr/0055-stalled-replica-acknowledgements.md)).
//!
//! Must not know: sockets, acknowledgements.

use holdfast_commands::spec::{Flags, LogRole};
use holdfast_replication_log::UnappliedPause;
use holdfast_resp::{Frame, parse_i64};
use holdfast_storage::keyspace::{Locked, StripeSet};

use super::find;
use crate::Engine;

/// How [`super::Applier::command`] will log a command of the primary's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamCommand {
    /// Starts a transaction, which is logged as a whole.
    Multi,
    /// Ends a transaction.
    Exec,
    /// Selects this database.
    Select(u32),
    /// May change data.
    Change,
    /// Changes no data, so the AOF omits it.
    Control,
}

impl StreamCommand {
    /// Classifies a command without running it. Returns `None` if the command would be skipped or is certain to fail.
    pub fn of(engine: &Engine, frame: &Frame<'_>) -> Option<Self> {
        let entry = find(frame).ok()?;
        match entry.spec.log_role {
            LogRole::Multi => Some(Self::Multi),
            LogRole::Exec => Some(Self::Exec),
            LogRole::Select => {
                let db = u32::try_from(parse_i64(frame.arg(1))?).ok()?;
                (db < engine.keyspace.databases()).then_some(Self::Select(db))
            }
            LogRole::Link => Some(Self::Control),
            LogRole::Discard => None,
            LogRole::Ordinary if entry.is(Flags::PUBLISHES) => Some(Self::Control),
            LogRole::Ordinary => entry.may_be_logged().then_some(Self::Change),
        }
    }
}

impl Engine {
    /// Locks all stripes at a moment when the data contains the whole log. This stays true as long as both guards
    /// exist. The caller must hold no locks.
    pub fn lock_all_applied(&self) -> (Locked<'_>, UnappliedPause<'_>) {
        // Lock first, so that a replica keeps acknowledging while this thread waits for a slow command.
        let mut all = self.keyspace.lock(&StripeSet::All);
        let pause = self.log.pause_unapplied();
        if self.log.has_unapplied() {
            drop(all);
            pause.wait_until_applied();
            all = self.keyspace.lock(&StripeSet::All);
        }
        (all, pause)
    }
}
