//! Runs the commands of a client of the sentinel port. That port has a command table and a password of its own.
//!
//! Must not know: what the commands answer.

use super::{Interruption, Plan, Session};
use crate::admission::{Moment, Requester, admit};
use crate::registry::Registry;
use crate::worker::Worker;

impl Session {
    /// Returns `true` if a client of the sentinel port still has to give `sentinel-password`.
    pub fn needs_sentinel_login(&self) -> bool {
        !self.has_sentinel_login && !self.engine.config.sentinel_password().is_empty()
    }

    /// Runs a command that is declared with the flag `ONLY_SENTINEL`. Any other command is unknown.
    pub fn run_as_sentinel(&mut self, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        w.command.issuer.client_id = self.client.id;
        self.note_tracker(w);
        self.client.count_command();
        let Ok(entry) = Registry::get().resolve_for_sentinel(plan.frame) else {
            return self.reject_unknown(plan.frame, w).into_interruption();
        };
        self.note_command(entry.id);
        match admit(
            Moment::BeforeLock,
            Requester::Sentinel(self),
            w,
            entry,
            plan.frame,
        ) {
            Ok(()) => self.run(entry, plan, w),
            Err(denial) => self.deny(entry, denial, w).into_interruption(),
        }
    }
}
