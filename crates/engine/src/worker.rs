//! Per-thread state for executing commands. Nothing here is held across an await.
//!
//! | type | contents | changes |
//! |---|---|---|
//! | [`Worker`] | the buffers, clocks and counters that the thread's connections share | with each batch |
//! | [`Settings`] | a copy of the directives that commands read | after CONFIG SET |
//! | [`RunningCommand`] | the command's client, its effects, and its entries for the log | with each command |

use std::cell::RefCell;
use std::sync::Arc;

use holdfast_base_memory::data::Provisional;
use holdfast_base_memory::{allocated, request};
use holdfast_cluster_transactions::TransactionId;
use holdfast_commands::ctx::Port;
use holdfast_commands::ctx::Propagation;
use holdfast_commands::limits::Limits;
use holdfast_replication_log::LogWriter;
use holdfast_resp::{DecodeLimits, DecodeScratch, Proto, Reply};
use holdfast_storage::access::AccessPolicy;
use holdfast_storage::data::Data;
use holdfast_storage::effects::Effects;
use holdfast_storage::evict::{EvictionPolicy, Evictor};
use holdfast_storage::keyspace::Locked;
use rand::rngs::SmallRng;

use crate::apply::ApplyError;
use crate::client::Client;
use crate::clock::SteadyClock;
use crate::cold::replay::PackingBatch;
use crate::engine::eviction::Headroom;

use crate::observe::Meter;
use crate::receipts::PendingReceipt;
use crate::routing::router::Router;
use crate::stats::Counters;
use crate::{Engine, crash};

/// Maximum size of one socket read, in bytes. This also limits how much input is processed before the replies are sent.
pub const READ_BUFFER: usize = 64 << 10;

/// Where the commands of a thread come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// The commands come from clients. Changes are logged, and expired keys are removed.
    #[default]
    Clients,
    /// The commands come from the append-only file at startup. Nothing is logged and no notifications are sent.
    Replay,
    /// The commands come from the primary. The stream is copied unchanged to this server's log, so the commands'
    /// effects are not logged separately.
    Mirror,
}

/// A thread's state for executing commands.
#[derive(Debug)]
pub struct Worker {
    /// The shared server state.
    pub engine: Arc<Engine>,
    local_engine: Arc<LocalEngine>,
    /// This thread's index in the per-thread statistics.
    pub id: usize,
    /// Where the commands come from.
    pub source: Source,
    /// The cached settings.
    pub settings: Settings,
    /// The command that is running.
    pub command: RunningCommand,
    /// The reply buffer.
    pub reply: Reply,
    /// The log offset that must be durable before this batch's replies are sent. Stored as offset + 1, so that 0 can
    /// mean "none". See [`Worker::record_read_dependency`].
    seen: u64,
    /// A counter of role changes, copied at the start of the batch. The [reply gate](crate::gate) compares it with the
    /// current count to detect a role change.
    pub era: u64,
    /// True if data has been appended to the log but the log's readers have not been woken yet.
    pub logged: bool,
    /// This thread's handle for appending to the replication log.
    pub(crate) log: LogWriter,
    /// Buffer for encoding commands before they are logged.
    pub log_buf: Vec<u8>,
    /// The random number generator.
    pub rng: SmallRng,
    /// Scratch space for the decoder.
    pub(crate) scratch: DecodeScratch,
    /// Cached Unix time in ms. Refreshed for each batch and after a slow command.
    pub now_ms: i64,
    /// The monotonic clock in ms, cached together with `now_ms`. Use it to measure durations. See [`crate::clock`].
    pub steady_ms: i64,
    steady: SteadyClock,
    /// Number of error replies since the thread started.
    pub(crate) errors: u64,
    /// Chooses the keys to evict.
    pub(crate) evictor: Evictor,
    /// The values that a replay has yet to pack.
    pub(crate) packing: PackingBatch,
    /// The result of this thread's last comparison of memory use with `maxmemory`.
    pub headroom: Headroom,
    /// This worker's counters. They have not been added to the server's statistics yet.
    pub counters: Counters,
    /// The command timer.
    pub(crate) meter: Meter,
    /// The mapping from slots to nodes, in cluster mode.
    pub router: Option<Router>,
    /// True while a batch is running.
    in_batch: bool,
    /// Sequence number of the latest batch of commands.
    batches: u64,
}

/// A thread's copy of the directives that commands read. [`Worker::refresh`] updates it.
#[derive(Debug, Default)]
pub struct Settings {
    /// The result of `Engine::settings_version` when the copy was made.
    version: Option<u64>,
    /// Configured size limits for handlers.
    pub limits: Limits,
    /// Configured protocol limits.
    pub(crate) decode_limits: DecodeLimits,
    /// Configured policy for recording key accesses.
    pub access: AccessPolicy,
    /// `maxmemory`, 0 for none.
    pub maxmemory: u64,
    /// `maxmemory-policy`.
    pub policy: EvictionPolicy,
    /// `tracking-table-max-keys`, 0 for no limit.
    pub tracking_max_keys: usize,
    /// `cool-after-every-command`.
    pub cools_after_every_command: bool,
    /// `import-mode`.
    pub(crate) import_mode: bool,
}

/// The state of the command, transaction or script that a thread is running.
#[derive(Debug, Default)]
pub struct RunningCommand {
    /// The client on whose behalf the command executes.
    pub(crate) issuer: Issuer,
    context: ExecutionContext,
    /// The command's effects.
    pub effects: Effects,
    /// The form in which the command is logged.
    pub(crate) propagation: Propagation,
    /// The transaction's pending log entries.
    pub transaction: Option<Transaction>,
    /// The log offset just after the command's last write. 0 if the command wrote nothing.
    pub written_to: u64,
    /// True if the command has changed data, even if the log is not in use.
    pub(crate) has_written: bool,
    /// True if a script has asked for its writes not to be logged.
    pub(crate) unlogged: bool,
    /// The last failure that the applier of a log must not skip. Only the applier reads this, and clears it.
    pub(crate) apply_error: Option<ApplyError>,
    /// True inside a group of changes. See [`crate::execute::ChangeKind::Group`].
    pub(crate) in_group: bool,
    /// How many of `effects.touched` each listener has received.
    pub(crate) reported: crate::changes::Reported,
}

/// The circumstances in which commands run. Only [`Worker::with_context`] changes them, and it restores them.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExecutionContext {
    /// The port on which the commands have arrived.
    pub port: Port,
    /// True if a script calls them.
    pub in_script: bool,
    /// True if they come from a slot migration. The source node then decides when keys expire.
    pub imports_slots: bool,
    /// True if they will be undone, and only what they log takes effect (ADR 0076).
    pub is_only_effect: bool,
    /// The transaction over nodes whose holds stop neither them nor the blocked clients that they serve.
    pub holder: Option<TransactionId>,
    /// `Some` for an optimistic read, which is refused if its keys have changed since that point (ADR 0087).
    pub read_point: Option<crate::transactions::ReadPoint>,
}

impl RunningCommand {
    /// Returns the circumstances of the command.
    #[inline(always)]
    pub fn context(&self) -> &ExecutionContext {
        &self.context
    }

    /// Replaces the receipt that is logged with the next write. Returns the previous one, unless it has been logged.
    pub fn replace_receipt(&mut self, receipt: Option<PendingReceipt>) -> Option<PendingReceipt> {
        std::mem::replace(&mut self.issuer.receipt, receipt)
    }

    /// Returns `true` if the running transaction is a trial that will be undone, or that may meet a held key (ADR 0076).
    pub fn is_tentative(&self) -> bool {
        self.transaction.as_ref().is_some_and(|t| t.is_tentative)
    }

    /// Records that a command has failed with an error that Redis cannot give. The running transaction, if any, is then undone.
    #[cold]
    pub fn fail_transaction(&mut self, error: &str) {
        if let Some(transaction) = &mut self.transaction {
            transaction.failure.get_or_insert_with(|| error.to_owned());
        }
    }

    /// Discards the state left over from a command that panicked.
    fn forget(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        effects.clear();
        *self = Self {
            effects,
            ..Self::default()
        };
    }
}

/// The client that sent the running command. When a worker serves a blocked client, it temporarily swaps in that
/// client's `Issuer`.
#[derive(Debug, Default)]
pub(crate) struct Issuer {
    /// The client, for SLOWLOG and MONITOR.
    pub client: Option<Arc<Client>>,
    /// The id of the client that is reported as the author of the changes. 0 means no client.
    pub client_id: u64,
    /// The client, if CLIENT TRACKING must record the keys that this command reads.
    pub tracker: Option<Arc<Client>>,
    /// True if import mode is on and the client has called CLIENT IMPORT-SOURCE.
    pub import_source: bool,
    /// True if the command was blocked and is now running again.
    pub resumed: bool,
    /// The receipt to log with the request's writes, if it was forwarded. Logging takes it.
    pub receipt: Option<PendingReceipt>,
}

/// The log entries produced by the commands of an EXEC.
#[derive(Default)]
pub struct Transaction {
    /// The Unix time returned by the first TIME command in this transaction. Later TIME commands return the same value.
    pub frozen_time: Option<std::time::Duration>,
    /// The encoded commands in execution order, each with its database number.
    pub commands: Vec<(u32, Vec<u8>)>,
    /// Total number of commands to log. One executed command may produce several.
    pub count: usize,
    /// See [`crate::execute::after_logging`].
    pub after_logging: Vec<DeferredAction>,
    /// See [`crate::execute::undo::on_undo`].
    pub on_undo: Vec<DeferredAction>,
    /// See [`crate::execute::split_transaction`].
    pub committed: CommittedParts,
    /// True if shutdown interrupted the transaction. None of its commands are logged, so that the server does not load
    /// a partial transaction after a restart.
    pub is_void: bool,
    /// True if a command of the transaction has changed the server's role.
    pub has_changed_role: bool,
    /// True if a command that is queued behind the running server command may write.
    pub may_write_later: bool,
    /// See [`RunningCommand::is_tentative`].
    pub is_tentative: bool,
    /// True if a script in a tentative EXEC has met a key that is held or on another node.
    pub has_conflict: bool,
    /// True if Pub/Sub messages wait for the commit, because the transaction may be undone.
    pub delays_messages: bool,
    /// The worker's count of changes when the journal began.
    pub dirty_before: u64,
    /// Keeps the transaction's data from evicting keys before it has committed.
    pub provisional: Option<Provisional>,
    /// See [`RunningCommand::fail_transaction`].
    pub failure: Option<String>,
}

/// The earlier parts of a split transaction, which can no longer be undone.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommittedParts {
    /// The number of parts.
    pub parts: usize,
    /// The number of their keyspace events, which have yet to be published.
    pub(crate) events: usize,
    /// The number of their keys whose blocked clients have yet to be served.
    pub(crate) ready_keys: usize,
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}

/// Work that waits for the end of a transaction.
pub type DeferredAction = Box<dyn FnOnce(&mut Worker) + Send>;

/// Buffers larger than this (in bytes) are freed after a batch.
const MAX_KEPT_BUFFER_BYTES: usize = 256 << 10;

/// A per-thread wrapper around the `Arc<Engine>`. Commands clone a pointer to this wrapper instead of cloning the
/// `Arc<Engine>`. Otherwise all threads would contend for one reference count.
#[repr(align(128))]
#[derive(Debug)]
pub struct LocalEngine(Arc<Engine>);

impl std::ops::Deref for LocalEngine {
    type Target = Engine;

    #[inline]
    fn deref(&self) -> &Engine {
        &self.0
    }
}

thread_local! {
    static WORKER: RefCell<Option<Worker>> = const { RefCell::new(None) };
    static READ: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BUFFER]);
}

impl Worker {
    /// Creates a worker. `id` is its index in the per-thread statistics.
    pub fn new(engine: Arc<Engine>, id: usize) -> Self {
        let router = engine.routing.get().map(Router::new);

        let mut w = Self {
            local_engine: Arc::new(LocalEngine(Arc::clone(&engine))),
            log: LogWriter::new(Arc::clone(&engine.log)),
            engine,
            id,
            source: Source::Clients,
            reply: Reply::new(Vec::with_capacity(16 << 10), Proto::Resp2),
            settings: Settings::default(),
            command: RunningCommand::default(),
            seen: 0,
            era: 0,
            logged: false,
            log_buf: Vec::new(),
            rng: rand::make_rng(),
            scratch: DecodeScratch::new(),
            now_ms: 0,
            steady_ms: 0,
            steady: SteadyClock::default(),
            errors: 0,
            evictor: Evictor::default(),
            packing: PackingBatch::default(),
            headroom: Headroom::default(),
            counters: Counters::default(),
            meter: Meter::default(),
            router,
            in_batch: false,
            batches: 0,
        };
        w.begin_batch();
        w.in_batch = false;
        w.engine.activity.note_batch(id, 0);
        w
    }

    /// Installs `worker` as this thread's worker.
    pub fn install(worker: Self) {
        crash::note_row(worker.id);
        WORKER.with_borrow_mut(|w| *w = Some(worker));
    }

    /// Calls `f` with this thread's worker and read buffer. Calls must not be nested.
    ///
    /// # Panics
    /// Panics if no worker is installed.
    pub fn with<R>(f: impl FnOnce(&mut Self, &mut [u8]) -> R) -> R {
        WORKER.with_borrow_mut(|w| {
            READ.with_borrow_mut(|r| f(w.as_mut().expect("connections run on threads with a worker"), r))
        })
    }

    /// Returns a handle to the engine that does not borrow the worker.
    #[inline]
    pub fn engine_handle(&self) -> Arc<LocalEngine> {
        Arc::clone(&self.local_engine)
    }

    /// Reads the clocks.
    pub fn read_clocks(&mut self) {
        self.now_ms = self.engine.now_ms();
        self.steady_ms = self.steady.at(self.now_ms, &self.engine.clock);
        self.settings.access.ahead_ms = self.steady_ms - self.now_ms;
    }

    /// Starts a batch. Reads the clocks, and reloads the settings if they have changed.
    pub fn begin_batch(&mut self) {
        if std::mem::replace(&mut self.in_batch, true) {
            self.forget();
        }
        self.batches += 1;
        request::begin();
        self.engine.activity.note_batch(self.id, self.batches);
        self.read_clocks();
        self.era = self.engine.gate.era();
        self.meter.begin_batch();
        self.refresh();
    }

    /// Reads the settings if they have changed.
    pub fn refresh(&mut self) {
        let version = self.engine.settings_version();
        if self.settings.version != Some(version) {
            self.settings.version = Some(version);
            Arc::clone(&self.engine).copy_settings(self);
        }
    }

    /// Changes the source of this worker's commands.
    pub fn set_source(&mut self, source: Source) {
        self.source = source;
        self.settings.version = None;
        self.refresh();
    }

    /// Records that the command saw the writes up to log offset `logged_to`. The [reply gate](crate::gate) delays the
    /// reply until those writes are durable. The data must still be locked.
    #[inline]
    pub fn record_read_dependency(&mut self, logged_to: u64) {
        self.seen = self.seen.max(logged_to + 1);
    }

    /// Returns and clears the offset that [`Self::record_read_dependency`] stored. The log must be durable up to this
    /// offset before the pending replies are sent.
    #[inline]
    pub fn take_read_dependency(&mut self) -> Option<u64> {
        std::mem::take(&mut self.seen).checked_sub(1)
    }

    /// Counts an error reply.
    pub fn count_error(&mut self, text: &[u8]) {
        self.counters.errors += 1;
        self.errors += 1;
        self.engine.stats.note_error(self.id, text);
    }

    /// Discards the state left over from a batch that panicked.
    fn forget(&mut self) {
        self.reply.clear();
        self.reply.take_truncated();
        self.command.forget();
    }

    /// Enables the recording of changed keys for the next command, if a listener needs them. The command's stripes must
    /// already be locked.
    #[inline]
    pub(crate) fn collect_changed_keys(&mut self) {
        self.command.effects.want_touched =
            self.source != Source::Replay && self.engine.listeners.want_keys();
    }

    /// Returns the data of database `db`. The caller must be inside a [`Change`](crate::execute::Change), because even a
    /// lookup removes an expired key.
    pub fn data<'a, 'k>(&'a mut self, locked: &'a mut Locked<'k>, db: u32) -> Data<'a, 'k> {
        Data::new(locked, db, self.now_ms, &mut self.command.effects, &mut self.rng)
    }

    /// Returns `true` while a batch is running.
    pub fn in_batch(&self) -> bool {
        self.in_batch
    }

    /// Wakes the log's readers if anything has been appended.
    pub fn notify_log(&mut self) {
        if std::mem::take(&mut self.logged) {
            self.engine.log.notify();
        }
    }

    /// Ends a batch of commands. Every change must be complete.
    pub fn end_batch(&mut self) {
        let effects = &self.command.effects;
        debug_assert!(
            // A replay may leave the blocked clients to its caller. See `Applier::take_ready`.
            effects.events.is_empty() && (effects.ready.is_empty() || self.source == Source::Replay),
            "a change was not followed by `execute::react`"
        );
        // Do not attribute the changes of this thread's background tasks to the last client.
        self.command.issuer.client_id = 0;
        self.publish();
        // The watchdog cannot tell a slow script from the cleanup after one.
        self.engine.scripts.busy.end_silent(self.id);
    }

    /// Publishes the counters and frees oversized buffers. A transaction or a script may be running.
    pub fn publish(&mut self) {
        if std::mem::replace(&mut self.in_batch, false)
            && let Some(nanos) = self.meter.end_batch()
        {
            self.counters.cycles += 1;
            self.counters.cycle_nanos += nanos;
        }
        self.notify_log();
        if self.log_buf.capacity() > MAX_KEPT_BUFFER_BYTES {
            self.log_buf = Vec::new();
        }
        self.command.propagation.shrink(MAX_KEPT_BUFFER_BYTES);
        self.command.effects.shrink(MAX_KEPT_BUFFER_BYTES);
        self.engine.stats.add(self.id, &mut self.counters);
        self.engine.activity.note_batch(self.id, 0);
        allocated::publish();
    }

    /// Calls `run` in the context that `derive` makes of the present one.
    #[inline(always)]
    pub fn with_context<R>(
        &mut self,
        derive: impl FnOnce(&mut ExecutionContext),
        run: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let outer = self.command.context;
        derive(&mut self.command.context);
        let result = run(self);
        self.command.context = outer;
        result
    }

    /// Calls `run` with another reply buffer. Returns its result and that buffer.
    pub fn with_reply<R>(&mut self, reply: Reply, run: impl FnOnce(&mut Self) -> R) -> (R, Reply) {
        let outer = std::mem::replace(&mut self.reply, reply);
        let result = run(self);
        (result, std::mem::replace(&mut self.reply, outer))
    }

    /// Attributes subsequent commands to this client.
    #[inline]
    pub fn serve(&mut self, client: &Arc<Client>) {
        if self
            .command
            .issuer
            .client
            .as_ref()
            .is_none_or(|c| !Arc::ptr_eq(c, client))
        {
            self.command.issuer.client = Some(Arc::clone(client));
            self.engine.activity.note_client(self.id, client.id);
        }
    }
}
