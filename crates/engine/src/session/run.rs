//! Decodes the commands of a session, locks their keys and runs them.
//!
//! Must not know: sockets.

use std::sync::atomic::Ordering;

use holdfast_commands::args::Args;
use holdfast_commands::ctx::Handler;
use holdfast_commands::spec::Flags;
use holdfast_resp::{ProtocolError, ReplyMark};
use holdfast_storage::keyspace::Locked;

use super::batch::LOOKAHEAD_COMMANDS;
use super::{
    BlockedCommand, Flow, Interruption, Plan, Replies, ServerError, ServerRequest, Session, WHOLE_LOG,
};
use crate::admission::{self, Moment, Requester, admit};
use crate::blocking::Blocked;
use crate::client::flag;
use crate::execute::record::{self, CommandEnd};
use crate::execute::{self, Caller, Suspension};
use crate::locking::{self, LockFailure};
use crate::observe;
use crate::registry::{CommandEntry, KeyPlan, Run};
use crate::routing::import::Importing;
use crate::worker::Worker;

impl Session {
    /// Gives the worker this client's identity, protocol and reply limit, in place of those of its previous client.
    #[inline]
    pub(super) fn prepare_worker(&self, w: &mut Worker) {
        w.reply.set_proto(self.proto);
        w.reply.library_style = self.library_style;
        w.reply.set_limit(self.engine.reply_limit(&self.client));
        w.serve(&self.client);
    }

    /// Executes the commands in `input` and advances `input` past them. Stops early if a command returns anything but
    /// `Flow::Continue`, or if the reply buffer grows beyond `reply_budget` bytes.
    pub fn process(&mut self, input: &mut &[u8], w: &mut Worker, reply_budget: usize) -> Flow {
        self.prepare_worker(w);
        let mut decoder = std::mem::take(&mut self.decoder);
        let mut scratch = std::mem::take(&mut w.scratch);
        let flow = loop {
            w.settings.decode_limits.authenticated = !self.needs_auth();
            let limits = match &self.importing {
                None => w.settings.decode_limits,
                Some(_) => Importing::decode_limits(w.settings.decode_limits),
            };
            let ahead = if limits.authenticated {
                decoder.batch(input, &mut scratch, &limits, LOOKAHEAD_COMMANDS)
            } else {
                0
            };
            let flow = if ahead > 0 {
                self.execute_batch(input, &scratch, w, reply_budget)
            } else {
                match decoder.next(input, &mut scratch, &limits) {
                    Ok(None) => break Flow::Continue,
                    Ok(Some(frame)) => self.execute(frame, w),
                    Err(error) => {
                        tracing::debug!(client = self.client.id, %error, "closing a connection");
                        if matches!(error, ProtocolError::QueryBufferLimit) {
                            w.counters.query_limit_disconnections += 1;
                        }
                        let start = w.reply.mark();
                        error.write_reply(&mut w.reply);
                        self.with_relay(|relay, _| relay.keep_order(w, start));
                        break Flow::Close;
                    }
                }
            };
            match flow {
                Flow::Continue if w.reply.len() > reply_budget => break Flow::Continue,
                Flow::Continue if ahead > 0 && input.is_empty() => break Flow::Continue,
                Flow::Continue => {}
                other => break other,
            }
        };
        if !matches!(flow, Flow::Wait(_)) {
            self.reads.clear();
        }
        decoder.release_last_command(&mut scratch);
        self.decoder = decoder;
        w.scratch = scratch;
        self.note_input(0);
        flow
    }

    /// Executes a command, and applies the connection's modes, such as CLIENT REPLY.
    #[inline(always)]
    pub(super) fn execute_planned(&mut self, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        if self.fieldsets.is_some()
            && let Some(bound) = self.with_fieldset(plan)
        {
            return self.execute(bound.frame()?, w).into_interruption();
        }
        if self.relay.is_some() {
            return self.pass_to_relay(plan, w);
        }
        let mark = w.reply.mark();
        w.command.issuer.client_id = self.client.id;
        self.note_tracker(w);
        w.command.issuer.import_source = w.settings.import_mode && self.client.has_flag(flag::IMPORT_SOURCE);
        (w.command.written_to, w.command.has_written) = (0, false);
        if self.importing.is_some() {
            return self.import(plan, w);
        }
        let (asked, tracked) = (self.asking, self.tracks);
        let flow = self.check_and_run(plan, w);
        self.note_seen(w);
        if let Some(Flow::Wait(wait)) = flow.as_deref() {
            self.delay(plan.frame, wait.reason);
        } else {
            self.client.count_command();
            if asked || self.tracks || self.replies != Replies::On {
                self.end_single_command_modes(plan.found, asked, tracked);
                self.apply_reply_mode(mark, w);
            }
        }
        flow
    }

    /// Clears ASKING and CLIENT CACHING, which last for only one command or transaction. `asked` and `tracked` are the
    /// values of `asking` and `tracks` before the command.
    #[cold]
    pub(super) fn end_single_command_modes(
        &mut self,
        command: Option<&CommandEntry>,
        asked: bool,
        tracked: bool,
    ) {
        let is = |flag| command.is_some_and(|entry| entry.is(flag));
        if asked && self.multi.is_none() {
            self.asking &= is(Flags::KEEPS_ASKING);
        }
        if self.tracks && !(tracked && is(Flags::KEEPS_CACHING)) && self.multi.is_none() {
            self.client.set_flag(flag::TRACKING_CACHING, false);
        }
    }

    /// Discards the reply that starts at `mark` if CLIENT REPLY has turned replies off.
    #[cold]
    pub(super) fn apply_reply_mode(&mut self, mark: ReplyMark, w: &mut Worker) {
        if self.replies != Replies::On {
            w.reply.truncate_to(mark);
            self.replies = match self.replies {
                Replies::On | Replies::Skip => Replies::On,
                Replies::SkipNext => Replies::Skip,
                Replies::Off => Replies::Off,
            };
        }
    }

    /// Updates `seen_to`, the log offset that this client's next WAIT will wait for. Called after each command.
    ///
    /// After a write command, WAIT waits for the offset at which that write ends. After any other command, WAIT waits
    /// for the whole log. It also waits for the whole log after a command that blocked. Another thread logs the writes
    /// of such a command, so their offset is not known here.
    ///
    /// `seen_to` can decrease, because the log may have been reset while this server was a replica.
    fn note_seen(&mut self, w: &Worker) {
        self.seen_to = if w.command.written_to == 0 {
            WHOLE_LOG
        } else {
            w.command.written_to
        };
        if w.command.has_written {
            self.wrote_in = Some(self.engine.role.replacements.load(Ordering::Relaxed));
        }
    }

    /// Executes a command that the source node of a slot migration has sent. No command gets a reply, except CLUSTER
    /// SYNCSLOTS. If a command fails, the commands after it are ignored, and the error is sent as the reply to the next
    /// CLUSTER SYNCSLOTS.
    #[cold]
    fn import(&mut self, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        if plan.found.is_some_and(|e| e.is(Flags::IMPORT_CONTROL)) {
            return self.check_and_run_imported(plan, w);
        }
        if self
            .importing
            .as_ref()
            .is_some_and(|importing| importing.has_failed())
        {
            return None;
        }
        if let (Some(entry), Some(importing)) = (plan.found, &mut self.importing)
            && !entry.may_be_logged()
        {
            let text = format!("-ERR a migration cannot contain '{}'", entry.spec.name);
            importing.fail(text.as_bytes());
            return None;
        }
        let (mark, begin, errors) = (w.reply.mark(), w.reply.len(), w.errors);
        let flow = w.with_context(
            |context| context.imports_slots = true,
            |w| self.check_and_run_imported(plan, w),
        );
        self.note_seen(w);
        if w.errors != errors
            && let Some(importing) = &mut self.importing
        {
            importing.fail(&w.reply.buffer()[begin..]);
        }
        if !matches!(flow.as_deref(), Some(Flow::Wait(_))) {
            w.reply.truncate_to(mark);
        }
        flow
    }

    /// Calls [`Self::check_and_run`] without inlining it, and keeps the command if it has to wait.
    #[inline(never)]
    fn check_and_run_imported(&mut self, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        let flow = self.check_and_run(plan, w);
        if let Some(Flow::Wait(wait)) = flow.as_deref() {
            self.delay(plan.frame, wait.reason);
        }
        flow
    }

    #[inline(always)]
    pub(super) fn run(
        &mut self,
        entry: &'static CommandEntry,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Interruption {
        if entry.may_take_long {
            w.engine.activity.note_command(w.id, entry, plan.frame);
        }
        match entry.run {
            Run::Data(handler) => self.run_data(entry, handler, plan, w),
            Run::Server(handler) => {
                let flow = self.run_server(entry, handler, Args::new(plan.frame), w, None);
                self.react(w);
                flow.into_interruption()
            }
            Run::Container => self.reject(w, entry.spec.arity_error()).into_interruption(),
        }
    }

    /// Locks the keys of a data command and runs it.
    #[inline(always)]
    fn run_data(
        &mut self,
        entry: &'static CommandEntry,
        handler: Handler,
        plan: &Plan<'_>,
        w: &mut Worker,
    ) -> Interruption {
        let Plan {
            engine, frame, keys, ..
        } = *plan;
        let args = Args::new(frame);
        if self.tracks && w.settings.maxmemory > 0 {
            self.deliver_mail_early(w);
        }
        // The stripes are unlocked at the end of this block.
        let interruption = {
            let locked = match (entry.keys, keys) {
                (KeyPlan::One(_), [key]) => engine
                    .keyspace
                    .try_lock_one(engine.keyspace.stripe_of(key.hash.slot)),
                _ => None,
            };
            let mut locked = match locked {
                Some(locked) => locked,
                None => match self.lock(entry, plan, w) {
                    Ok(locked) => locked,
                    Err(flow) => return flow.into_interruption(),
                },
            };
            let mut may_narrow = entry.may_narrow;
            if entry.may_use_links {
                let busy = &engine.scripts.busy;
                match locking::lock_links(&mut locked, &busy.flag, entry, (frame, keys), self.db) {
                    Ok(has_links) => may_narrow &= !has_links,
                    Err(_) => return self.refuse(entry, w, busy.text_now()).into_interruption(),
                }
            }
            if let Err(denial) = admit(
                Moment::Locked(&locked),
                Requester::Client(self, keys),
                w,
                entry,
                frame,
            ) {
                drop(locked);
                // The slow command that held the key has ended. Another one may hold it at the next attempt.
                if let Some(delayed) = &mut self.delayed {
                    delayed.slow_command = None;
                }
                return self.deny(entry, denial, w).into_interruption();
            }
            if may_narrow {
                locking::narrow_if_slow(&mut locked, entry, args, self.db);
            }
            let caller = Caller {
                db: self.db,
                may_block: true,
                may_wait_for_disk: self.may_wait_for_disk(),
                no_touch: self.client.has_flag(flag::NO_TOUCH),
                known: keys,
            };
            let mark = w.reply.mark();
            match execute::run_locked(w, &caller, entry, handler, args, &mut locked) {
                Some(reason) => self
                    .suspend(entry, args, *reason, &mut locked, w)
                    .into_interruption(),
                None => {
                    // Check that this node is still the primary. A blocked command is checked when it is served.
                    if w.router.is_some() && !entry.spec.keys.is_empty() {
                        admission::confirm_reply(w, entry, frame, mark, entry.is(Flags::WRITE));
                    }
                    None
                }
            }
        };
        self.react(w);
        interruption
    }

    /// Adds the client to the wait queues of its keys, or makes it wait for the disk.
    #[cold]
    fn suspend(
        &mut self,
        entry: &'static CommandEntry,
        args: Args<'_>,
        reason: Suspension,
        locked: &mut Locked<'_>,
        w: &Worker,
    ) -> Flow {
        let wait = &match reason {
            Suspension::Keys(wait) => wait,
            Suspension::Disk(reads) => return Flow::Wait(self.wait_for_disk(reads)),
        };
        let blocked = Blocked {
            entry,
            args,
            db: self.db,
            proto: self.proto,
            muted: self.replies != Replies::On,
            wait,
            steady_ms: w.steady_ms,
            receipt: w.command.issuer.receipt.as_ref(),
        };
        let waiter = self.engine.blocking.enter(locked, &self.client, &blocked);
        Flow::Blocked(BlockedCommand {
            waiter,
            timeout_ms: wait.timeout_ms,
        })
    }

    /// Moves messages from the mailbox to the reply buffer before a command runs. The server may have just evicted keys
    /// to make room for the command. If the client tracks those keys, it must receive their invalidation messages
    /// before the command's reply.
    fn deliver_mail_early(&mut self, w: &mut Worker) {
        if self.may_insert_mail() {
            let mut mail = Vec::new();
            *self.early_mail.get_or_insert(false) |= self.client.take_mail(&mut mail);
            w.reply.raw(&mail);
        }
    }

    /// Returns `true` if the mailbox has messages that may be inserted into the running command's reply.
    pub fn may_insert_mail(&self) -> bool {
        self.client.has_mail() && self.replies == Replies::On && !self.client.has_flag(flag::GUEST)
    }

    /// Locks a command's keys. On failure, returns a `Flow` that tells the connection what to do next.
    #[inline(never)]
    fn lock<'k>(
        &mut self,
        entry: &CommandEntry,
        plan: &Plan<'k>,
        w: &mut Worker,
    ) -> Result<Locked<'k>, Flow> {
        let Plan {
            engine, frame, keys, ..
        } = *plan;
        let mut awaited = self.delayed.as_ref().and_then(|delayed| delayed.slow_command);
        let waited_nanos = &mut w.counters.lock_wait_nanos;
        let locked = locking::lock(
            (&engine.keyspace, &engine.scripts.busy.flag),
            entry,
            frame,
            keys,
            &mut awaited,
            waited_nanos,
        );
        record::locked(w);
        locked.map_err(|failure| match failure {
            LockFailure::BusyScript => self.refuse(entry, w, engine.scripts.busy.text_now()),
            LockFailure::KeyInUse(wait) => {
                self.delayed.get_or_insert_default().slow_command = awaited;
                Flow::Wait(wait)
            }
        })
    }

    /// Runs one of the server's own commands. Inside EXEC or a script, `locked` holds the stripes that are already
    /// locked.
    pub fn run_server(
        &mut self,
        entry: &'static CommandEntry,
        handler: u16,
        args: Args<'_>,
        w: &mut Worker,
        locked: Option<&mut Locked<'_>>,
    ) -> Flow {
        let began = record::begin(w);
        let mark = w.reply.mark();
        let mut ended = CommandEnd {
            entry,
            args,
            db: self.db,
            failed: false,
        };
        record::feed_monitors_early(w, &ended);
        let (is_nested, was_truncated) = (locked.is_some(), w.reply.is_truncated());
        let commands = self.runner.clone();
        let run = |w: &mut Worker| {
            let request = ServerRequest {
                session: self,
                w,
                entry,
                locked,
            };
            match commands {
                Some(commands) => commands.run(handler, request, args),
                None => Err(ServerError::new("ERR the server is shutting down")),
            }
        };
        let mut result = w.with_context(|context| context.in_script |= observe::runs_script(entry), run);
        if let Some(refused) = w.reply.refusal()
            && !is_nested
            && !was_truncated
            && !w.command.has_written
        {
            w.reply.abandon(mark);
            result = Err(ServerError::new(refused));
        }
        let flow = match result {
            Ok(flow @ Flow::Wait(_)) => {
                // The command will be retried. Skip this attempt, so that statistics and MONITOR show only the last.
                w.meter.skip();
                return flow;
            }
            Ok(flow) => flow,
            Err(ServerError(error)) => {
                w.reply.truncate_to(mark);
                w.reply.error_bytes(error.as_bytes());
                w.count_error(error.as_bytes());
                ended.failed = true;
                Flow::Continue
            }
        };
        ended.db = self.db;
        record::end(w, began, &ended);
        flow
    }

    /// Publishes events, frees removed values and serves blocked clients. Called after the locks are released.
    #[inline(always)]
    pub fn react(&mut self, w: &mut Worker) {
        execute::react(w);
    }
}
