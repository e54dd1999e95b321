//! Replays a log with all stripes locked by the caller. Other clients cannot read or change the data until the replay
//! is complete.
//!
//! Must not know: files.

use std::mem;

use holdfast_commands::spec::LogRole;
use holdfast_resp::{Frame, Proto};
use holdfast_storage::keyspace::Locked;

use super::{Applier, ApplyError, BATCH_COMMANDS, Source, failed, find, wrong_arity};
use crate::execute;
use crate::registry::{CommandEntry, Run};

impl Applier {
    /// Like [`Self::command`], but the caller has already locked all stripes. After unlocking them, the caller must
    /// call [`Self::take_ready`] and serve the blocked clients.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::command`].
    pub fn command_locked(&mut self, frame: Frame<'_>, locked: &mut Locked<'_>) -> Result<(), ApplyError> {
        debug_assert!(self.w.source == Source::Replay);
        if self.in_batch == 0 {
            self.w.begin_batch();
            self.w.reply.set_proto(Proto::Resp2);
        }
        self.in_batch += 1;
        let result = match find(&frame) {
            Ok(entry) => self.dispatch_locked(entry, frame, locked),
            Err(error) => self.skip_command(error, &[]),
        };
        execute::after_unlock(&mut self.w);
        if self.in_batch >= BATCH_COMMANDS {
            self.flush();
        }
        result
    }

    fn dispatch_locked(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        locked: &mut Locked<'_>,
    ) -> Result<(), ApplyError> {
        match entry.spec.log_role {
            LogRole::Exec => match self.queue.take() {
                Some(mut queue) => match queue.failed.take() {
                    Some(error) => Err(error),
                    None => self.run_queue(&queue, locked),
                },
                None => Err(failed("exec", "ERR EXEC without MULTI")),
            },
            // The normal dispatch is safe for these commands, because it locks no stripe to run or queue them.
            LogRole::Multi | LogRole::Discard | LogRole::Select | LogRole::Link => {
                self.dispatch(entry, frame, &[])
            }
            LogRole::Ordinary if !entry.may_be_logged() => self.skip(entry, &[]),
            LogRole::Ordinary if self.queue.is_some() => self.enqueue(entry, frame, &[]),
            LogRole::Ordinary => match entry.run {
                Run::Data(_) => self.run_locked(entry, frame, locked),
                Run::Server(_) => self.serve(entry, frame, Some(locked)),
                Run::Container => Err(wrong_arity(entry)),
            },
        }
    }

    /// Returns and clears the list of ready keys. A key is ready if it was created while clients were blocked on it.
    pub fn take_ready(&mut self) -> Vec<(u32, Box<[u8]>)> {
        mem::take(&mut self.w.command.effects.ready)
    }
}
