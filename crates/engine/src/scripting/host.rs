//! Handles calls from a running script, such as `redis.call`. A command from a script must pass the admission checks
//! for scripts. It then runs like any other command.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_cluster_transactions::{Mode, Target};
use holdfast_commands::args::Args;
use holdfast_commands::key_positions::needs_all_stripes;
use holdfast_commands::spec::Flags;
use holdfast_resp::{Frame, Proto};
use holdfast_scripting::{Called, Host, LogLevel, OUT_OF_MEMORY, ScriptFlags, Tick};
use holdfast_storage::encoding::table::keys_equal;
use holdfast_storage::keyspace::{HashedKey, Locked, StripeSet};

use super::budget::ScriptMemory;
use super::busy::{RunningScript, ScriptKind, kill_command};
use super::remote::RemoteCall;
use crate::admission::{Denial, Moment, Requester, ScriptState, admit};
use crate::client::flag;
use crate::cold::command::read_values;
use crate::execute::undo;
use crate::execute::{self, Caller};
use crate::registry::{CommandEntry, KeyPlan, Registry, Run, locks_all_stripes};
use crate::routing::route::Redirect;
use crate::session::Session;
use crate::transactions::holds::{Turn, add_hold};
use crate::worker::Worker;
use crate::{acl, locking};

/// The server-side state of one script run, including its locked stripes.
pub(super) struct ScriptHost<'a, 'k> {
    pub(super) session: &'a mut Session,
    pub(super) w: &'a mut Worker,
    pub(super) locked: &'a mut Locked<'k>,
    pub(super) rules: ScriptRules<'a>,
    pub(super) seen: ScriptEffects,
    pub(super) state: ScriptState,
    /// `None` until the script is registered as long-running.
    pub(super) running: Option<Arc<RunningScript>>,
    pub(super) memory: ScriptMemory<'a>,
    /// All declared keys. Filled when a key is not among [`ScriptRules::first_keys`].
    pub(super) sorted_keys: Vec<&'a [u8]>,
    /// Index of the transaction's first log record that `logged_bytes` does not include yet. `None` before the first
    /// write, because earlier records belong to other commands of the transaction.
    pub(super) first_logged: Option<usize>,
    /// Size of the script's writes and messages, which wait in the transaction until they are logged.
    pub(super) logged_bytes: usize,
}

/// The restrictions on a script run.
pub(super) struct ScriptRules<'a> {
    pub(super) kind: ScriptKind,
    pub(super) name: &'a str,
    /// The command that runs the script.
    pub(super) command: Frame<'a>,
    /// The argument indices of the declared keys.
    pub(super) key_arguments: std::ops::Range<usize>,
    /// The database in which the script has started.
    pub(super) db: u32,
    /// Stripes of the script's declared keys.
    pub(super) declared: &'a StripeSet,
    /// The first few declared keys, so that a command on one of them need not hash it again.
    pub(super) first_keys: &'a [HashedKey<'a>],
    /// The value of `reserve-shares scripts`, in bytes.
    pub(super) memory_limit: usize,
    /// True if source analysis expects only the declared keys, and the script has used no other key so far. While this
    /// is set, a slow script keeps only these keys locked, not their stripes.
    pub are_keys_proven: bool,
}

/// Why a script was stopped. It is undone, and runs again from its start.
#[derive(Debug)]
pub(super) enum Restart {
    /// It needs a stripe that is not locked.
    WithAllStripes,
    /// It needs a key that is held, promised, on disk or on another node.
    After(Denial),
}

/// The observed behavior of a script run.
#[derive(Debug, Default)]
pub(super) struct ScriptEffects {
    /// True if the script published a message or wrote a log line.
    has_output: bool,
    /// True if the script used a key outside the stripes of its declared keys.
    pub(super) used_undeclared_key: bool,
    pub(super) restart: Option<Restart>,
    /// True if the script has caught a memory error. It is stopped at its next command.
    pub(super) has_caught_memory_error: bool,
    /// True if the script has locked all stripes, and no key was held then.
    has_whole_node: bool,
    /// True if the script runs over several nodes, declares no flags, and needed no memory for its first write.
    ignores_maxmemory: bool,
}

/// The reason why a command called by a script is not executed.
enum Refusal {
    Error(String),
    Stop,
}

impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        Self::Error(denial.into_text())
    }
}

impl From<&str> for Refusal {
    fn from(text: &str) -> Self {
        Self::Error(text.to_owned())
    }
}

impl ScriptHost<'_, '_> {
    /// Runs a command and writes its reply to the worker's buffer.
    fn run(&mut self, frame: Frame<'_>) -> Result<(), Refusal> {
        let entry = Registry::get()
            .resolve(&frame)
            .map_err(|_| "ERR Unknown Redis command called from script")?;
        admit(
            Moment::BeforeLock,
            Requester::ScriptCall(self.session, &mut self.state),
            self.w,
            entry,
            &frame,
        )?;
        let args = Args::new(&frame);
        if self.session.remote.is_some() {
            return self.run_remote(entry, frame);
        }
        match entry.run {
            Run::Data(handler) => {
                let known = self.ensure_locked(entry, &frame)?;
                self.admit_locked(entry, &frame)?;
                if self.w.engine.cold.tier.has_disk() {
                    self.restart_if_on_disk(entry, frame)?;
                }
                self.note_write(entry)?;
                if self.w.command.is_tentative()
                    && entry.is(Flags::WRITE)
                    && needs_all_stripes(entry.spec, &frame)
                {
                    self.take_whole_node()?;
                }
                let caller = Caller {
                    db: self.session.db,
                    may_block: false,
                    may_wait_for_disk: false,
                    no_touch: self.session.client.has_flag(flag::NO_TOUCH),
                    known: known.as_slice(),
                };
                execute::run_locked(self.w, &caller, entry, handler, args, self.locked);
            }
            Run::Server(handler) => {
                if locks_all_stripes(entry) {
                    self.ensure_all_locked()?;
                }
                self.check_declared_keys(entry, &frame);
                self.admit_locked(entry, &frame)?;
                self.note_write(entry)?;
                if self.w.command.is_tentative() && entry.may_replicate() && !entry.is(Flags::PUBLISHES) {
                    self.take_whole_node()?;
                }
                self.seen.has_output |= !entry.is(Flags::REPEATABLE);
                let messages = self.pending_messages();
                self.session
                    .run_server(entry, handler, args, self.w, Some(&mut *self.locked));
                if self.pending_messages() != messages {
                    self.logged_bytes += frame.iter().map(<[u8]>::len).sum::<usize>();
                }
            }
            Run::Container => return Err("ERR Unknown Redis command called from script".into()),
        }
        self.session.client.count_command();
        Ok(())
    }

    /// Stops a script that has had no effects yet if a command needs a value from disk. It runs again after the read.
    #[cold]
    fn restart_if_on_disk(&mut self, entry: &'static CommandEntry, frame: Frame<'_>) -> Result<(), Refusal> {
        let may_restart = !self.state.wrote && !self.seen.has_output && !self.state.in_exec;
        if may_restart
            && self.session.may_wait_for_disk()
            && let Err(denial @ Denial::Wait(_)) =
                read_values(self.session, self.w, [(entry, frame)].into_iter(), self.locked)
        {
            return Err(self.restart(Restart::After(denial)));
        }
        Ok(())
    }

    /// Runs a command of a script whose keys are on several nodes.
    #[cold]
    fn run_remote(&mut self, entry: &'static CommandEntry, frame: Frame<'_>) -> Result<(), Refusal> {
        // A server refuses a script at its start or first write. Here, any shard that it writes to may be the full one.
        if !self.state.wrote && self.state.flags.has(ScriptFlags::COMPAT) {
            self.seen.ignores_maxmemory = !entry.is(Flags::DENYOOM);
        }
        let call = RemoteCall {
            db: self.session.db,
            proto: self.w.reply.proto(),
            entry,
            frame: Frame::to_owned(&frame),
            may_write: self.state.may_write,
            ignores_maxmemory: self.seen.ignores_maxmemory || self.state.flags.has(ScriptFlags::ALLOW_OOM),
            has_read_time: self
                .w
                .command
                .transaction
                .as_ref()
                .is_some_and(|own| own.frozen_time.is_some()),
        };
        self.state.wrote |= entry.is(Flags::WRITE);
        match (entry.run, &mut self.session.remote) {
            (_, Some(remote)) if matches!(entry.run, Run::Data(_)) || entry.is(Flags::PUBLISHES) => {
                self.w.reply.raw(&remote.call(call).ok_or(Refusal::Stop)?);
            }
            (Run::Server(handler), _) if entry.is(Flags::NO_STRIPES) && !entry.is(Flags::WRITE) => {
                let locked = Some(&mut *self.locked);
                self.session
                    .run_server(entry, handler, Args::new(&frame), self.w, locked);
            }
            (Run::Data(_) | Run::Server(_) | Run::Container, _) => {
                let name = entry.spec.name;
                return Err(Refusal::Error(format!(
                    "ERR '{name}' cannot be used in a script over several shards"
                )));
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn admit_locked(&mut self, entry: &'static CommandEntry, frame: &Frame<'_>) -> Result<(), Refusal> {
        self.state.is_key_cleared = self.rules.are_keys_proven || self.seen.has_whole_node;
        // The source of an open slot has found only the declared keys missing, and only in the first database.
        // It may still have any other key.
        let is_asking = self.session.asking;
        self.session.asking = is_asking
            && (!self.session.is_standalone
                || (self.session.db == self.rules.db && self.declares_keys(entry, frame)));
        let requester = Requester::ScriptCall(self.session, &mut self.state);
        let admitted = admit(Moment::Locked(self.locked), requester, self.w, entry, frame);
        self.session.asking = is_asking;
        admitted.map_err(|denial| self.restart_after(denial))
    }

    /// Restarts a script that has met a held key or a key of another node, or whose command must wait for the cluster.
    #[cold]
    fn restart_after(&mut self, denial: Denial) -> Refusal {
        if let Denial::Error(_) = denial {
            return denial.into();
        }
        self.restart(Restart::After(denial))
    }

    /// Stops the script, so that it runs again. Returns an error instead if its writes cannot be undone.
    #[cold]
    fn restart(&mut self, restart: Restart) -> Refusal {
        if !self.state.can_restart(self.w) {
            self.session.drop_ticket();
            return "ERR The script uses a key that it did not declare, and its writes cannot be undone. Pass the names of all \
                    keys as KEYS."
                .into();
        }
        self.seen.restart = Some(restart);
        Refusal::Stop
    }

    /// Prepares for a command that may change any key. No key may be held or on another node.
    #[cold]
    fn take_whole_node(&mut self) -> Result<(), Refusal> {
        self.ensure_all_locked()?;
        if self.session.sees_other_nodes(self.w) {
            return Err(self.restart_after(Redirect::CrossSlot.into()));
        }
        let transactions = &self.w.engine.transactions;
        if !transactions.allows(
            Turn::Now(self.w.command.context().holder),
            &Target::Node,
            Mode::Exclusive,
        ) {
            let denial = self
                .session
                .wait_for_holds(|holds| add_hold(holds, None, Mode::Exclusive));
            return Err(self.restart_after(denial));
        }
        self.seen.has_whole_node = true;
        if let Some(transaction) = &mut self.w.command.transaction {
            transaction.is_tentative = false;
        }
        Ok(())
    }

    /// Called before each command of a script. Refuses it if the script's pending writes exceed the memory limit. The
    /// first write makes the script unkillable. If a kill has already been
    /// requested, the script is stopped before that write.
    fn note_write(&mut self, entry: &CommandEntry) -> Result<(), Refusal> {
        if entry.may_be_logged() && self.pending_log_bytes() > self.rules.memory_limit {
            let error = format!("ERR the writes of this script are too large: {OUT_OF_MEMORY}");
            self.fail_for_memory(&error);
            return Err(Refusal::Error(error));
        }
        if !entry.is(Flags::WRITE) {
            return Ok(());
        }
        if let Some(running) = &self.running {
            if running.is_killed() && !self.state.wrote {
                return Err(Refusal::Stop);
            }
            running.wrote.store(true, Ordering::Release);
        }
        self.state.wrote = true;
        Ok(())
    }

    /// Returns the size of the script's writes that are waiting to be logged.
    fn pending_log_bytes(&mut self) -> usize {
        if let Some(transaction) = &self.w.command.transaction {
            let records = &transaction.commands;
            let first = self.first_logged.replace(records.len()).unwrap_or(records.len());
            let new = records.iter().skip(first).map(|(_, record)| record.len());
            self.logged_bytes += new.sum::<usize>();
        }
        self.logged_bytes
    }

    /// Returns a value that changes when a Pub/Sub message is added to the transaction.
    fn pending_messages(&self) -> Option<usize> {
        let transaction = self.w.command.transaction.as_ref()?;
        Some(transaction.after_logging.len())
    }

    /// Checks that a command uses only declared keys, if the locks rely on that. Otherwise, locks whole stripes again.
    fn check_declared_keys(&mut self, entry: &CommandEntry, frame: &Frame<'_>) {
        if self.rules.are_keys_proven && !self.declares_keys(entry, frame) {
            self.note_undeclared_key();
        }
    }

    /// Returns `true` if the script has declared all keys of a command.
    fn declares_keys(&mut self, entry: &CommandEntry, frame: &Frame<'_>) -> bool {
        let is_declared = |key: &[u8]| {
            if self
                .rules
                .first_keys
                .iter()
                .any(|known| keys_equal(known.key, key))
            {
                return true;
            }
            if self.sorted_keys.is_empty() {
                let command = self.rules.command;
                self.sorted_keys
                    .extend(self.rules.key_arguments.clone().map(|index| command.arg(index)));
                self.sorted_keys.sort_unstable();
            }
            self.sorted_keys
                .binary_search_by(|known| (*known).cmp(key))
                .is_ok()
        };
        locking::keys_of(entry, frame).into_iter().all(is_declared)
    }

    /// Locks the whole stripes of the declared keys for the rest of the run. Other clients may have used the other keys
    /// of these stripes until now. Their commands count as running before the script, which has not used those keys.
    #[cold]
    fn note_undeclared_key(&mut self) {
        self.seen.used_undeclared_key = true;
        self.rules.are_keys_proven = false;
        self.locked.rejoin();
    }

    /// Ensures that the stripes of a command's keys are locked. For a single-key command, returns the key with its
    /// hash.
    fn ensure_locked<'f>(
        &mut self,
        entry: &CommandEntry,
        frame: &Frame<'f>,
    ) -> Result<Option<HashedKey<'f>>, Refusal> {
        let keyspace = self.locked.keyspace();
        if entry.may_use_links && entry.spec.links.applies(frame.iter()) {
            return self.ensure_all_locked().map(|()| None);
        }
        match entry.keys {
            KeyPlan::None => Ok(None),
            KeyPlan::One(i) => {
                let Some(key) = frame.get(i as usize) else {
                    return Ok(None);
                };
                let declared = self
                    .rules
                    .first_keys
                    .iter()
                    .find(|known| keys_equal(known.key, key));
                let hash = declared.map_or_else(|| keyspace.hash(key), |known| known.hash);
                if declared.is_none() {
                    self.check_declared_keys(entry, frame);
                }
                self.ensure_stripe_locked(keyspace.stripe_of(hash.slot))?;
                Ok(Some(HashedKey { key, hash }))
            }
            KeyPlan::All | KeyPlan::StripeByStripe => self.ensure_all_locked().map(|()| None),
            KeyPlan::Specs => {
                if needs_all_stripes(entry.spec, frame) {
                    return self.ensure_all_locked().map(|()| None);
                }
                self.check_declared_keys(entry, frame);
                match locking::stripes_of(keyspace, entry, frame) {
                    StripeSet::All => self.ensure_all_locked()?,
                    StripeSet::Some(stripes) => {
                        for stripe in stripes {
                            self.ensure_stripe_locked(stripe)?;
                        }
                    }
                }
                Ok(None)
            }
        }
    }

    fn ensure_stripe_locked(&mut self, stripe: u16) -> Result<(), Refusal> {
        let declared = match self.rules.declared {
            StripeSet::All => true,
            StripeSet::Some(stripes) => stripes.binary_search(&stripe).is_ok(),
        };
        self.seen.used_undeclared_key |= !declared;
        if self.locked.holds(stripe) {
            return Ok(());
        }
        Err(self.restart(Restart::WithAllStripes))
    }

    fn ensure_all_locked(&mut self) -> Result<(), Refusal> {
        self.note_undeclared_key();
        if self.locked.holds_all() {
            return Ok(());
        }
        Err(self.restart(Restart::WithAllStripes))
    }

    /// Registers the script as long-running, so that SCRIPT KILL finds it.
    fn register(&mut self, is_unkillable: bool) -> Arc<RunningScript> {
        let Self {
            rules, w, running, ..
        } = self;
        Arc::clone(running.get_or_insert_with(|| {
            let command = rules.command.iter().map(Box::from).collect();
            w.engine
                .scripts
                .busy
                .enter(rules.kind, rules.name.to_owned(), command, w.id, is_unkillable)
        }))
    }

    /// A script over several nodes makes no server busy. It can be killed at any time, because it has committed nothing.
    fn tick_remote(&mut self) -> Tick {
        if self.register(false).is_killed() {
            let command = kill_command(self.rules.kind);
            self.w.command.fail_transaction(&format!(
                "ERR Script killed by user with {command}. It has had no effect"
            ));
            return Tick::Stop;
        }
        match self.session.remote.as_ref().is_none_or(|remote| remote.is_over()) {
            true => Tick::Stop,
            false => Tick::Continue,
        }
    }

    #[cold]
    fn reject(&mut self, frame: &Frame<'_>, text: &str) {
        if let Ok(entry) = Registry::get().resolve(frame) {
            self.w.engine.stats.command(self.w.id, entry.id).reject();
        }
        self.error(text);
    }

    /// Records that the script has exceeded `reserve-shares scripts`.
    pub(super) fn fail_for_memory(&mut self, error: &str) {
        let limit = self.rules.memory_limit;
        self.w
            .command
            .fail_transaction(&format!("{error} ('reserve-shares scripts' is {limit} bytes)"));
    }

    /// Returns the reply for a script that must stop, because it has met an error that Redis cannot give.
    pub(super) fn failure(&mut self) -> Option<String> {
        undo::failure(self.w).map(str::to_owned)
    }

    fn error(&mut self, text: &str) {
        self.w.reply.error(text);
        self.w.count_error(text.as_bytes());
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, argv: Frame<'_>, proto: Proto) -> Called<'_> {
        if self.seen.has_caught_memory_error && self.failure().is_some() {
            return Called::Stop;
        }
        self.w.reply.clear();
        self.w.reply.set_proto(proto);
        match self.run(argv) {
            Ok(()) => {}
            Err(Refusal::Error(text)) => self.reject(&argv, &text),
            Err(Refusal::Stop) => return Called::Stop,
        }
        if self.w.reply.take_truncated() {
            self.w.reply.clear();
            let error = format!("ERR the reply is too large for a script: {OUT_OF_MEMORY}");
            self.fail_for_memory(&error);
            self.error(&error);
        }
        // The script must not catch such an error and continue.
        if self.failure().is_some() {
            return Called::Stop;
        }
        Called::Reply(self.w.reply.as_bytes())
    }

    fn note_caught_memory_error(&mut self) {
        self.seen.has_caught_memory_error = true;
        self.fail_for_memory(&format!("ERR {OUT_OF_MEMORY}"));
    }

    fn memory_limit(&mut self, used_bytes: usize) -> Option<usize> {
        let bytes = used_bytes + self.logged_bytes;
        Some(self.memory.update(bytes, self.rules.memory_limit))
    }

    fn may_call(&mut self, argv: Frame<'_>) -> Option<bool> {
        let entry = Registry::get().resolve(&argv).ok()?;
        Some(acl::allows(self.session, entry, &argv))
    }

    fn log(&mut self, level: LogLevel, text: &[u8]) {
        self.seen.has_output = true;
        log_line(level, text);
    }

    fn set_repl(&mut self, bits: u8) {
        self.w.command.unlogged = bits == 0;
    }

    fn tick(&mut self) -> Tick {
        if self.session.remote.is_some() {
            return self.tick_remote();
        }
        if self.rules.are_keys_proven {
            let keys = self.rules.key_arguments.clone();
            self.locked
                .narrow(keys.map(|index| self.rules.command.arg(index)));
        }
        let engine = Arc::clone(&self.w.engine);
        let wrote = self.state.wrote;
        let running = self.register(wrote);
        if running.is_killed() && !wrote {
            tracing::info!("Lua script killed by user with SCRIPT KILL.");
            return Tick::Stop;
        }
        let threshold = engine.config.busy_reply_threshold();
        engine.scripts.busy.note_slow(&running, threshold);
        let has_had_time = || {
            engine
                .shutdown_elapsed()
                .is_none_or(|time| time > SHUTDOWN_GRACE_PERIOD)
        };
        if engine.shutdown.is_cancelled() {
            if wrote && !running.is_slow() && !has_had_time() {
                return Tick::Continue;
            }
            if wrote && let Some(transaction) = &mut self.w.command.transaction {
                tracing::warn!(
                    "Shutting down during a script that has written data. None of its writes are logged."
                );
                transaction.is_void = true;
            }
            return Tick::Stop;
        }
        // At shutdown, stop the script, because the final save needs the stripes that the script has locked. Do not
        // stop it if it has written data and the AOF is on. In that case, the watchdog ends the process without saving.
        let keeps_from_saving = !wrote || !engine.gate.counts(crate::gate::GateSource::AppendOnlyFile);
        if engine.shutdown_elapsed().is_some() && keeps_from_saving && has_had_time() {
            match self.w.command.effects.journal.is_on() {
                true => tracing::warn!("Stopping a script for shutdown. Its writes are undone."),
                false => tracing::warn!("Stopping a script for shutdown. Its writes so far are kept."),
            }
            self.w
                .command
                .fail_transaction("ERR the script was stopped for a shutdown");
            return Tick::Stop;
        }
        Tick::Continue
    }
}

impl Drop for ScriptHost<'_, '_> {
    fn drop(&mut self) {
        if let Some(running) = &self.running {
            self.w.engine.scripts.busy.leave(running);
        }
    }
}

/// Grace period for a running script during shutdown.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(5);

fn log_line(level: LogLevel, text: &[u8]) {
    let text = String::from_utf8_lossy(text);
    match level {
        LogLevel::Debug => tracing::trace!("{text}"),
        LogLevel::Verbose => tracing::debug!("{text}"),
        LogLevel::Notice => tracing::info!("{text}"),
        LogLevel::Warning => tracing::warn!("{text}"),
    }
}

/// The `Host` for loading a function library. Every thread loads its own copy of the library, which would repeat each
/// log message. All threads are therefore `quiet`, except the one that received the command.
pub(super) struct LoadingHost {
    pub(super) quiet: bool,
}

impl Host for LoadingHost {
    fn call(&mut self, _: Frame<'_>, _: Proto) -> Called<'_> {
        Called::Stop
    }
    fn may_call(&mut self, _: Frame<'_>) -> Option<bool> {
        None
    }
    fn log(&mut self, level: LogLevel, text: &[u8]) {
        if !self.quiet {
            log_line(level, text);
        }
    }
    fn set_repl(&mut self, _: u8) {}
    fn tick(&mut self) -> Tick {
        Tick::Continue
    }
}
