//! Applies logged commands to the data: the append-only file at startup, or the primary's stream on a replica.
//!
//! These commands have already run once, here or on another server, and must have the same effect again. They are
//! therefore never blocked, and never rejected for lack of permissions or memory. Keys do not expire either, because
//! the log contains a DEL for each expiry.
//!
//! Only data commands and commands declared as `LOGGED` are applied. Other commands change no data and are skipped.
//! Running them could do harm: SAVE would wait for stripes that this thread holds, and SHUTDOWN would stop the server.
//!
//! Must not know: files, sockets, where the commands come from.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use holdfast_acl::Login;
use holdfast_commands::args::Args;
use holdfast_commands::spec::{Flags, LogRole};
use holdfast_resp::{Frame, OwnedFrame, Proto, parse_i64};
use holdfast_storage::cold::ColdError;
use holdfast_storage::keyspace::{Keyspace, Locked, StripeSet};
use holdfast_storage::user_data;

use crate::acl::Acl;
use crate::client::Client;
use crate::execute::{self, Caller, Change, ChangeKind};
use crate::locking::{self, add_stripes_of_queue};
use crate::registry::{CommandEntry, KeyPlan, LookupError, Registry, Run, locks_all_stripes};
use crate::session::{ServerCommands, Session};
use crate::worker::Worker;
use crate::{Engine, blocking, memory};

pub use crate::worker::Source;
pub use ahead::StreamCommand;

/// Why a logged command could not be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// This server does not have the command.
    #[error("Unknown command '{0}'")]
    Unknown(String),
    /// The command returned an error on this server.
    #[error("the command '{command}' failed: {text}")]
    Failed {
        /// The command name.
        command: String,
        /// The error reply.
        text: String,
    },
    /// The command needs a value that cannot be read from disk. Unlike other failures, this one is never harmless.
    #[error("a command failed: {0}")]
    Unreadable(ColdError),
    /// The command uses a database that this server lacks. The commands behind it would change another one.
    #[error(
        "a command uses a database that this server does not have. Raise `databases`, or `cluster-databases` in a cluster"
    )]
    NoDatabase,
    /// A transaction exceeds the size limit.
    #[error("a transaction of more than {MAX_QUEUED_BYTES} bytes")]
    TooLong,
    /// Replication from this log has stopped. Neither this command nor any later one is applied.
    #[error("replication from this log has stopped")]
    Stopped,
}

/// Maximum memory for one transaction's commands, in bytes. Guards against a corrupt log that never sends EXEC.
const MAX_QUEUED_BYTES: usize = 8 << 30;
/// Number of commands per batch. After each batch, the clock is reread, counters are published and log readers are
/// woken.
const BATCH_COMMANDS: usize = 256;
/// Minimum interval between log messages about skipped commands.
const SKIPPED_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// A transaction that is being received.
#[derive(Debug, Default)]
struct LoggedTransaction {
    commands: Vec<(&'static CommandEntry, OwnedFrame)>,
    memory: usize,
    /// The error for the first command that could not be queued.
    failed: Option<ApplyError>,
    /// The transaction's raw bytes. A replica copies them to its own replication log.
    raw: Vec<u8>,
    /// The arguments of the PINGs, which may be [receipts](crate::receipts) or [records](crate::transactions::records).
    records: Vec<Vec<u8>>,
}

/// Applies the commands of one log, in order. It belongs to one thread.
#[derive(Debug)]
pub struct Applier {
    w: Worker,
    session: Session,
    queue: Option<LoggedTransaction>,
    /// True after a SELECT of a missing database, until the next SELECT.
    lacks_database: bool,
    in_batch: usize,
    /// A flag that tells the applier to stop. The thread that sets it must hold all stripe locks.
    stop: Option<Arc<AtomicBool>>,
    /// Number of skipped commands. `skipped_logged_at` is when they were last reported.
    skipped: u64,
    skipped_logged_at: Option<Instant>,
}

impl Applier {
    /// Creates an applier. `row` is the calling thread's index in the statistics. [`Source::Replay`] logs nothing and
    /// sends no notifications. [`Source::Mirror`] copies each applied command to this server's replication log.
    pub fn new(
        engine: &Arc<Engine>,
        commands: &Weak<dyn ServerCommands>,
        row: usize,
        source: Source,
    ) -> Self {
        let mut w = Worker::new(Arc::clone(engine), row);
        w.set_source(source);
        let id = engine.clients.next_id();
        let client = Client::new(id, String::new(), String::new(), -1, engine.steady_ms(), false);
        Self::of(engine, commands, w, Arc::new(client))
    }

    /// Creates an applier for a primary's stream. `client` is the connection to the primary. To stop the applier, set
    /// `stop` while holding all stripe locks. This guarantees that no further command is applied.
    pub fn mirror(
        engine: &Arc<Engine>,
        commands: &Weak<dyn ServerCommands>,
        row: usize,
        client: Arc<Client>,
        stop: Arc<AtomicBool>,
    ) -> Self {
        let mut w = Worker::new(Arc::clone(engine), row);
        w.set_source(Source::Mirror);
        let mut applier = Self::of(engine, commands, w, client);
        applier.stop = Some(stop);
        applier
    }

    fn of(engine: &Arc<Engine>, commands: &Weak<dyn ServerCommands>, w: Worker, client: Arc<Client>) -> Self {
        let mut session = Session::new(Arc::clone(engine), Weak::clone(commands), client);
        let own = Acl::internal_account(&engine.config);
        session.client.set_account(Arc::clone(&own));
        session.login = Login::new(own);
        session.authenticated = true;
        Self {
            w,
            session,
            queue: None,
            lacks_database: false,
            in_batch: 0,
            stop: None,
            skipped: 0,
            skipped_logged_at: None,
        }
    }

    /// Returns the client that the commands run as. It is not in the client list unless the caller adds it.
    pub fn client(&self) -> &Arc<Client> {
        &self.session.client
    }

    /// Returns the currently selected database. A SELECT in the log changes it.
    pub fn db(&self) -> u32 {
        self.session.db
    }

    /// Selects a database. Used when the database number is given separately instead of by a SELECT in the log.
    ///
    /// # Errors
    /// Returns an error if the database does not exist.
    pub fn select(&mut self, db: u32) -> Result<(), ApplyError> {
        self.lacks_database = db >= self.w.engine.keyspace.databases();
        if self.lacks_database {
            return Err(ApplyError::NoDatabase);
        }
        self.session.select(db);
        Ok(())
    }

    /// Returns `true` if a transaction is open.
    pub fn in_transaction(&self) -> bool {
        self.queue.is_some()
    }

    /// Discards an open transaction whose EXEC will never arrive.
    pub fn discard_transaction(&mut self) {
        self.queue = None;
    }

    /// Applies one command, or queues it if a transaction is open.
    ///
    /// `raw` holds the command's bytes as received, and is not needed for an AOF replay. A replica appends these bytes
    /// to its own log even if the command fails, because they count toward the replication offset.
    ///
    /// # Errors
    /// See [`ApplyError`]. The caller can still continue with the next command.
    pub fn command(&mut self, frame: Frame<'_>, raw: &[u8]) -> Result<(), ApplyError> {
        self.command_before(frame, raw, &[])
    }

    /// Like [`Self::command`]. `upcoming` holds the bytes of the next commands, so that their values can be read from
    /// disk in parallel.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub fn command_before(
        &mut self,
        frame: Frame<'_>,
        raw: &[u8],
        upcoming: &[u8],
    ) -> Result<(), ApplyError> {
        if self.in_batch == 0 {
            self.w.begin_batch();
            self.w.reply.set_proto(Proto::Resp2);
        }
        self.in_batch += 1;
        let result = match find(&frame) {
            Ok(entry) => {
                let has_disk = self.w.engine.cold.tier.has_disk();
                let _reads = has_disk.then(|| self.wait_for_disk(entry, frame, upcoming));
                self.dispatch(entry, frame, raw)
            }
            Err(error) => self.skip_command(error, raw),
        };
        if self.w.packing.is_due() {
            self.pack_written_values(None);
        }
        if self.in_batch >= BATCH_COMMANDS {
            self.flush();
        }
        result
    }

    /// Ends the current batch: publishes counters and wakes log readers.
    pub fn flush(&mut self) {
        if mem::take(&mut self.in_batch) > 0 {
            self.w.end_batch();
        }
    }

    /// Handles commands in the stream that change no data, such as PING and REPLCONF. A replica still appends their
    /// bytes to its own log, at the same offset as on the primary.
    pub fn aside(&mut self, raw: &[u8]) {
        if let Some(queue) = &mut self.queue {
            queue.raw.extend_from_slice(raw);
        } else if self.w.source == Source::Mirror {
            let engine = Arc::clone(&self.w.engine);
            let _role_stays = engine.keyspace.lock_one(0);
            if self.is_stopped() {
                return;
            }
            engine.log.append_applied(None, raw);
            self.w.logged = true;
            self.w.notify_log();
        }
    }

    /// Returns `true` if the applier has been told to stop. The result cannot change while the caller holds a stripe
    /// lock.
    fn is_stopped(&self) -> bool {
        self.stop
            .as_ref()
            .is_some_and(|stop| stop.load(Ordering::Acquire))
    }

    /// Swaps in `twin`, a separately loaded keyspace, as the server's data. Notifies the affected clients. All stripes
    /// must be locked.
    pub fn exchange(&mut self, mut locked: Locked<'_>, twin: Keyspace) {
        self.w.begin_batch();
        let change = Change::begin(&mut self.w, ChangeKind::Write);
        locked.exchange(twin, &mut self.w.command.effects);
        self.w.counters.dirty += 1;
        self.w.engine.receipts.reset(self.w.steady_ms);
        change.commit(&mut self.w, &mut locked);
        drop(locked);
        self.react();
        self.w.end_batch();
    }

    /// Removes all keys and releases their memory before it returns. All stripes must be locked.
    pub fn discard(&mut self, mut locked: Locked<'_>) {
        self.w.begin_batch();
        let change = Change::begin(&mut self.w, ChangeKind::Write);
        locked.exchange(locked.keyspace().twin(), &mut self.w.command.effects);
        self.w.engine.receipts.reset(self.w.steady_ms);
        change.commit(&mut self.w, &mut locked);
        drop(locked);
        self.w.command.effects.garbage.clear();
        self.react();
        self.w.end_batch();
        memory::purge();
    }

    fn dispatch(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        raw: &[u8],
    ) -> Result<(), ApplyError> {
        match entry.spec.log_role {
            LogRole::Multi => self.multi(raw),
            LogRole::Exec => self.exec(raw),
            LogRole::Discard => {
                // A discarded transaction changes no data, but its bytes still count toward the replication offset.
                let mut all = self.queue.take().unwrap_or_default().raw;
                all.extend_from_slice(raw);
                self.aside(&all);
                Ok(())
            }
            LogRole::Link => {
                match (&mut self.queue, frame.get(1)) {
                    (Some(queue), record) => {
                        queue.memory += record.map_or(0, <[u8]>::len) + size_of::<Vec<u8>>();
                        if queue.memory > MAX_QUEUED_BYTES {
                            return Err(ApplyError::TooLong);
                        }
                        queue.records.extend(record.map(<[u8]>::to_vec));
                    }
                    (None, record) => self.apply_receipt(record),
                }
                self.aside(raw);
                Ok(())
            }
            LogRole::Ordinary if !entry.may_be_logged() => self.skip(entry, raw),
            LogRole::Ordinary if self.lacks_database => self.skip_command(ApplyError::NoDatabase, raw),
            LogRole::Ordinary | LogRole::Select if self.queue.is_some() => self.enqueue(entry, frame, raw),
            LogRole::Select => {
                let result = self.run_select(frame);
                self.log_without_applying(raw);
                result
            }
            LogRole::Ordinary if entry.is(Flags::PUBLISHES) => {
                let result = self.serve(entry, frame, None);
                self.aside(raw);
                result
            }
            LogRole::Ordinary => match entry.run {
                Run::Data(_) => self.run_data(entry, frame, raw),
                Run::Server(_) => self.run_server(entry, frame, raw),
                Run::Container => self.skip_command(wrong_arity(entry), raw),
            },
        }
    }

    fn run_select(&mut self, frame: Frame<'_>) -> Result<(), ApplyError> {
        let db = parse_i64(frame.arg(1)).and_then(|db| u32::try_from(db).ok());
        self.select(db.unwrap_or(u32::MAX))
    }

    /// Skips a command that is not allowed in an AOF or replication stream. Returns an error if it is a write command,
    /// because data is then lost.
    fn skip(&mut self, entry: &CommandEntry, raw: &[u8]) -> Result<(), ApplyError> {
        match entry.run {
            Run::Container => return self.skip_command(wrong_arity(entry), raw),
            Run::Data(_) | Run::Server(_) if entry.is(Flags::WRITE) => {
                let error = failed(entry.spec.name, "ERR a log cannot contain this command");
                return self.skip_command(error, raw);
            }
            Run::Data(_) | Run::Server(_) => {}
        }
        self.skipped += 1;
        if self
            .skipped_logged_at
            .is_none_or(|at| at.elapsed() >= SKIPPED_LOG_INTERVAL)
        {
            self.skipped_logged_at = Some(Instant::now());
            tracing::warn!(
                skipped = self.skipped,
                "Skipping the command '{}' of {}: it changes no data",
                entry.spec.name,
                match self.w.source {
                    Source::Mirror => "the master's stream",
                    Source::Replay | Source::Clients => "the append only file",
                }
            );
        }
        self.aside(raw);
        Ok(())
    }

    /// Skips a command that cannot be applied, and keeps it out of this server's append-only file too.
    fn skip_command(&mut self, error: ApplyError, raw: &[u8]) -> Result<(), ApplyError> {
        match &mut self.queue {
            Some(queue) => {
                queue.raw.extend_from_slice(raw);
                queue.failed.get_or_insert_with(|| error.clone());
            }
            None => self.aside(raw),
        }
        Err(error)
    }

    fn multi(&mut self, raw: &[u8]) -> Result<(), ApplyError> {
        if let Some(queue) = &mut self.queue {
            queue.raw.extend_from_slice(raw);
            return Err(failed("multi", "ERR MULTI calls can not be nested"));
        }
        let mut queue = LoggedTransaction::default();
        if self.w.source == Source::Mirror {
            queue.raw.extend_from_slice(raw);
        }
        self.queue = Some(queue);
        Ok(())
    }

    fn enqueue(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        raw: &[u8],
    ) -> Result<(), ApplyError> {
        let mirror = self.w.source == Source::Mirror;
        let Some(queue) = &mut self.queue else {
            return Ok(());
        };
        let owned = frame.to_owned();
        queue.memory += owned.memory() + raw.len();
        if queue.memory > MAX_QUEUED_BYTES {
            return Err(ApplyError::TooLong);
        }
        queue.commands.push((entry, owned));
        if mirror {
            queue.raw.extend_from_slice(raw);
        }
        Ok(())
    }

    fn exec(&mut self, raw: &[u8]) -> Result<(), ApplyError> {
        let Some(mut queue) = self.queue.take() else {
            return self.skip_command(failed("exec", "ERR EXEC without MULTI"), raw);
        };
        queue.raw.extend_from_slice(raw);
        if let Some(error) = queue.failed.take() {
            // An error occurred while the commands were being queued. Skip the whole transaction, as EXEC does for a
            // client.
            return self.skip_command(error, &queue.raw);
        }
        let stripes = add_stripes_of_queue(&self.w.engine.keyspace, &queue.commands, StripeSet::none());
        self.apply(stripes, &queue.raw, |this, locked| this.run_queue(&queue, locked))
    }

    /// Calls `run` with `stripes` locked, and appends `raw` to a replica's log before it unlocks them.
    fn apply(
        &mut self,
        stripes: StripeSet,
        raw: &[u8],
        run: impl FnOnce(&mut Self, &mut Locked<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        let engine = self.w.engine_handle();
        let mut locked = engine.keyspace.lock(&self.at_least_one(stripes));
        if self.is_stopped() {
            return Err(ApplyError::Stopped);
        }
        let change = Change::begin(&mut self.w, ChangeKind::Group);
        let result = run(self, &mut locked);
        self.log(raw);
        change.commit(&mut self.w, &mut locked);
        drop(locked);
        self.react();
        result
    }

    /// Runs a transaction's commands. Returns the first error, if any.
    fn run_queue(&mut self, queue: &LoggedTransaction, locked: &mut Locked<'_>) -> Result<(), ApplyError> {
        let mut result = Ok(());
        for (entry, owned) in &queue.commands {
            let Some(frame) = owned.frame() else { continue };
            let one = match entry.run {
                Run::Data(_) => self.run_locked(entry, frame, locked),
                Run::Server(_) if entry.spec.log_role == LogRole::Select => self.run_select(frame),
                Run::Server(_) => self.serve(entry, frame, Some(&mut *locked)),
                Run::Container => Err(wrong_arity(entry)),
            };
            if one == Err(ApplyError::NoDatabase) {
                self.lacks_database = true;
                return one;
            }
            if result.is_ok() || matches!(one, Err(ApplyError::Unreadable(_))) {
                result = one;
            }
        }
        for record in &queue.records {
            self.apply_receipt(Some(record));
            self.w.engine.transactions.apply(record);
        }
        result
    }

    /// Passes a record to the receipts, unless it comes from a file. Its age would then be unknown.
    fn apply_receipt(&self, record: Option<&[u8]>) {
        if let Some(record) = record.filter(|_| self.w.source == Source::Mirror && !self.is_stopped()) {
            self.w.engine.receipts.apply(record, self.w.steady_ms);
        }
    }

    /// Makes a replica lock at least one stripe, by adding stripe 0 to an empty `set`. A snapshot needs every stripe
    /// lock to start. Holding one lock therefore keeps a snapshot from starting while the command is being logged.
    fn at_least_one(&self, mut set: StripeSet) -> StripeSet {
        if let StripeSet::Some(stripes) = &set
            && stripes.is_empty()
            && self.w.source == Source::Mirror
        {
            set.add(0);
        }
        set
    }

    fn run_data(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        raw: &[u8],
    ) -> Result<(), ApplyError> {
        let stripes = locking::stripes_of(&self.w.engine.keyspace, entry, &frame);
        self.apply(stripes, raw, |this, locked| this.run_locked(entry, frame, locked))
    }

    fn run_locked(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        locked: &mut Locked<'_>,
    ) -> Result<(), ApplyError> {
        let Run::Data(handler) = entry.run else {
            return Ok(());
        };
        let caller = Caller {
            db: self.session.db,
            may_block: false,
            may_wait_for_disk: false,
            no_touch: false,
            known: &[],
        };
        // SWAPDB would move the values that wait to be packed to another database.
        if self.w.source == Source::Replay && matches!(entry.keys, KeyPlan::All) {
            self.pack_written_values(Some(locked));
        }
        self.w.command.issuer.client_id = 0;
        self.w.command.issuer.tracker = None;
        loop {
            let _never_waits =
                execute::run_locked(&mut self.w, &caller, entry, handler, Args::new(&frame), locked);
            match self.check_reply(entry) {
                Err(ApplyError::Unreadable(error)) if self.should_retry(error) => {}
                result => return result,
            }
        }
    }

    fn run_server(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        raw: &[u8],
    ) -> Result<(), ApplyError> {
        if self.w.source != Source::Mirror {
            let result = self.serve(entry, frame, None);
            self.react();
            return result;
        }
        let stripes = match locks_all_stripes(entry) {
            true => StripeSet::All,
            false => StripeSet::none(),
        };
        self.apply(stripes, raw, |this, locked| {
            this.serve(entry, frame, Some(locked))
        })
    }

    fn serve(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        locked: Option<&mut Locked<'_>>,
    ) -> Result<(), ApplyError> {
        let Run::Server(handler) = entry.run else {
            return Ok(());
        };
        self.w.command.issuer.client_id = 0;
        self.w.command.issuer.tracker = None;
        let _its_own = self
            .session
            .run_server(entry, handler, Args::new(&frame), &mut self.w, locked);
        self.check_reply(entry)
    }

    /// Clears the reply buffer. Returns an error if the command replied with one.
    fn check_reply(&mut self, entry: &CommandEntry) -> Result<(), ApplyError> {
        let (reply, error) = (self.w.reply.as_bytes(), self.w.command.apply_error.take());
        let result = match reply.first() {
            Some(b'-' | b'!') => {
                let text = reply.split(|b| *b == b'\r').next().unwrap_or_default();
                let text = String::from_utf8_lossy(&text[1..]);
                Err(error.unwrap_or_else(|| failed(entry.spec.name, &user_data::redact(text))))
            }
            Some(_) | None => Ok(()),
        };
        self.w.reply.clear();
        result
    }

    /// Appends a command to the replica's own log. Used for commands that change state outside the keyspace.
    fn log_without_applying(&mut self, raw: &[u8]) {
        if self.w.source == Source::Mirror {
            let engine = Arc::clone(&self.w.engine);
            let _no_cut = engine.keyspace.lock_one(0);
            if !self.is_stopped() {
                self.log(raw);
            }
        }
    }

    /// Appends a command to the replica's own log. The caller must hold a stripe lock. The offset is not noted in the
    /// stripes, because a replica's readers do not wait at the reply gate for the primary's writes.
    fn log(&mut self, raw: &[u8]) {
        if self.w.source == Source::Mirror {
            self.w.engine.log.append_applied(Some(self.session.db), raw);
            self.w.logged = true;
        }
    }

    fn react(&mut self) {
        execute::after_unlock(&mut self.w);
        if !self.w.command.effects.ready.is_empty() {
            // The blocked commands come from clients, not from the log. Reset `source` to its default while they run.
            let source = mem::take(&mut self.w.source);
            blocking::serve_ready(&mut self.w);
            (self.w.source, self.w.command.apply_error) = (source, None);
        }
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        self.flush();
    }
}

fn find(frame: &Frame<'_>) -> Result<&'static CommandEntry, ApplyError> {
    let unknown = || ApplyError::Unknown(String::from_utf8_lossy(&shown(frame)).into_owned());
    let entry = match Registry::get().resolve_logged(frame) {
        Ok(entry) => entry,
        Err(LookupError::Unknown | LookupError::UnknownSub(_)) => return Err(unknown()),
    };
    if !entry.spec.arity_ok(frame.len()) {
        return Err(wrong_arity(entry));
    }
    Ok(entry)
}

/// Returns the command name, truncated for use in messages.
fn shown(frame: &Frame<'_>) -> Vec<u8> {
    const MAX_NAME_BYTES: usize = 128;
    let name = frame.name();
    name[..name.len().min(MAX_NAME_BYTES)].to_vec()
}

fn wrong_arity(entry: &CommandEntry) -> ApplyError {
    failed(entry.spec.name, "ERR wrong number of arguments")
}

fn failed(command: &str, text: &str) -> ApplyError {
    ApplyError::Failed {
        command: command.to_owned(),
        text: text.to_owned(),
    }
}

mod ahead;
mod cold;
mod held;
