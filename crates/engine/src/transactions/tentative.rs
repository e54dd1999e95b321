//! Runs the commands of a transaction and undoes them before their stripes are unlocked. What they would have logged is
//! their *effect*. A commit applies the effects as a replica would, so nothing can refuse it (ADR 0076).
//!
//! Must not know: holds, which commands belong to a transaction.

use holdfast_base_memory::data::Provisional;
use holdfast_cluster_transactions::Record;
use holdfast_commands::args::Args;
use holdfast_commands::cost;
use holdfast_commands::ctx::Port;
use holdfast_commands::ctx::{CmdResult, KeyWait, Outcome, Propagation};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Flags;
use holdfast_resp::{Frame, OwnedFrame, Reply, encode_command};
use holdfast_storage::cold::ColdError;
use holdfast_storage::data::{OnExpired, WarmError};
use holdfast_storage::effects::{Effects, KeyEvent};
use holdfast_storage::keyspace::{Keyspace, Locked, StripeSet};

use super::records;
use crate::execute::handler::{Capture, HandlerCall};
use crate::execute::undo;
use crate::execute::{self, Caller, Change, ChangeKind, Suspension, record};
use crate::registry::{CommandEntry, Registry, Run};
use crate::worker::{ExecutionContext, Issuer, Worker};
use crate::{cold, crash};

/// A data command with its database.
#[derive(Clone, Copy, Debug)]
pub struct DataCommand<'a> {
    /// The selected database, which must exist.
    pub db: u32,
    /// The command, whose arity must be right.
    pub entry: &'static CommandEntry,
    /// Its arguments.
    pub frame: Frame<'a>,
}

/// How a client's command runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// Whether the command may block.
    pub may_block: bool,
    /// Whether to leave access times unchanged.
    pub no_touch: bool,
    /// Whether a script has called the command.
    pub in_script: bool,
    /// The port on which the command has arrived.
    pub port: Port,
}

/// What a command has done.
#[derive(Debug)]
pub struct Attempted {
    /// The encoded commands that it would have logged, each with its database.
    pub effects: Vec<(u32, Vec<u8>)>,
    /// The keyspace events that it would have published.
    pub events: Vec<KeyEvent>,
    /// What it waits for, if it has blocked instead of replying.
    pub wait: Option<KeyWait>,
}

/// Locked stripes whose changes will be undone.
#[derive(Debug)]
pub struct Tentative<'a, 'k> {
    /// The worker. Commands write to its reply buffer.
    pub w: &'a mut Worker,
    locked: &'a mut Locked<'k>,
}

/// What a primary commits as its part of a transaction.
#[derive(Debug, Default)]
pub struct Commit<'a> {
    /// The effects.
    pub commands: Vec<DataCommand<'a>>,
    /// The keyspace events.
    pub events: Vec<KeyEvent>,
    /// The receipts, from [`crate::receipts::PendingReceipt::encode`].
    pub receipts: Vec<&'a [u8]>,
    /// The protocol's record.
    pub record: Option<Record>,
    /// The client that is reported as the author of the changes, or 0.
    pub client_id: u64,
}

/// Calls `work`, and undoes all that it has changed.
pub fn run<R>(w: &mut Worker, locked: &mut Locked<'_>, work: impl FnOnce(&mut Tentative<'_, '_>) -> R) -> R {
    let issuer = std::mem::take(&mut w.command.issuer);
    let change = Change::begin(w, ChangeKind::Transaction);
    begin(w);
    let result = locked.unwatched(|locked| {
        let result = work(&mut Tentative { w, locked });
        undo(w, locked);
        result
    });
    change.commit(w, locked);
    w.command.issuer = issuer;
    result
}

impl Tentative<'_, '_> {
    /// Applies an earlier effect of the transaction, without statistics or events.
    ///
    /// # Errors
    /// Returns the command's error, for example if a value cannot be read from disk.
    pub fn replay(&mut self, command: DataCommand<'_>) -> Result<(), String> {
        let replayed = run_unseen(
            self.w,
            self.locked,
            command,
            OnExpired::Ignore,
            &mut Reply::default(),
        );
        replayed.map(drop).map_err(|error| error.to_string())
    }

    /// Runs a client's command like any other.
    ///
    /// # Errors
    /// Returns an error reply for the whole transaction if the command fails as it would not in Redis.
    pub fn run(&mut self, command: DataCommand<'_>, options: RunOptions) -> Result<Attempted, String> {
        let Self { w, locked } = self;

        let caller = Caller {
            db: command.db,
            may_block: options.may_block,
            may_wait_for_disk: false,
            no_touch: options.no_touch,
            known: &[],
        };
        let mut suspension = None;
        if let Run::Data(handler) = command.entry.run {
            w.meter.skip();
            let derive = |context: &mut ExecutionContext| {
                (context.port, context.in_script, context.is_only_effect) =
                    (options.port, options.in_script, true);
            };
            suspension = w.with_context(derive, |w| {
                execute::run_locked(
                    w,
                    &caller,
                    command.entry,
                    handler,
                    Args::new(&command.frame),
                    locked,
                )
            });
        }
        let transaction = w
            .command
            .transaction
            .as_mut()
            .expect("`run` has begun a transaction");
        if let Some(error) = &transaction.failure {
            return Err(error.clone());
        }
        Ok(Attempted {
            effects: std::mem::take(&mut transaction.commands),
            events: std::mem::take(&mut w.command.effects.events),
            wait: suspension.and_then(|suspension| match *suspension {
                Suspension::Keys(wait) => Some(wait),
                Suspension::Disk(_) => None,
            }),
        })
    }

    /// Estimates the memory of a key's value, in bytes.
    pub fn estimated_bytes(&mut self, db: u32, key: &[u8]) -> usize {
        let mut data = self.w.data(self.locked, db);
        data.on_expired = OnExpired::Hide;
        data.peek(key).map_or(0, |value| value.estimated_bytes())
    }

    /// Returns the number of elements in a key's value, or 0 if it is missing.
    pub fn elements(&mut self, db: u32, key: &[u8]) -> usize {
        let mut data = self.w.data(self.locked, db);
        data.on_expired = OnExpired::Hide;
        data.peek(key).map_or(0, cost::elements)
    }

    /// Returns the keys that a key's value links to.
    pub fn links(&mut self, db: u32, key: &[u8]) -> Vec<Box<[u8]>> {
        self.w.data(self.locked, db).links_in_slot(db, key)
    }

    /// Returns encoded commands that give a key its present state on any node.
    ///
    /// # Errors
    /// Returns an error reply if the value cannot be loaded.
    pub fn export(&mut self, db: u32, key: &[u8]) -> Result<Vec<u8>, String> {
        let dump = OwnedFrame::from_args([b"DUMP", key]);
        let frame = dump.frame().expect("the command has a name");
        let entry = Registry::get().resolve_logged(&frame).expect("DUMP exists");
        let (command, mut reply) = (DataCommand { db, entry, frame }, Reply::default());
        run_unseen(self.w, self.locked, command, OnExpired::Hide, &mut reply).map_err(|e| e.to_string())?;
        let bulk = reply.as_bytes();
        let start = bulk.iter().position(|byte| *byte == b'\n').unwrap_or(0) + 1;
        let mut out = Vec::new();
        // RESTORE with REPLACE would keep the protection of the old key.
        encode_command(&mut out, &[b"DEL", key]);
        if let Some(payload) = bulk.get(start..bulk.len().saturating_sub(2)) {
            let at = self.locked.stored_expiry_ms(db, key).unwrap_or(0).to_string();
            encode_command(&mut out, &[b"RESTORE", key, at.as_bytes(), payload, b"ABSTTL"]);
            let mut data = self.w.data(self.locked, db);
            data.on_expired = OnExpired::Hide;
            if data.protection(key) == Some(true) {
                encode_command(&mut out, &[b"BLESS", b"SET", key, b"NO-EVICT"]);
            }
        }
        Ok(out)
    }
}

/// Runs a command without changing anything. Returns its result. Its stripes must be locked.
pub fn probe(w: &mut Worker, locked: &mut Locked<'_>, command: DataCommand<'_>) -> CmdResult {
    let _provisional = Provisional::begin();
    w.command.effects.journal.begin();
    locked.unwatched(|locked| {
        let on_expired = match command.entry.is(Flags::WRITE) {
            true => OnExpired::Remove,
            false => OnExpired::Hide,
        };
        let result = run_unseen(w, locked, command, on_expired, &mut Reply::default());
        let touched = w.command.effects.touched.len();
        undo::restore(w, locked);
        w.command.effects.touched.truncate(touched);
        result
    })
}

/// Returns `true` if a command may remove an element that is promised to a blocked client. Its stripes must be locked.
pub fn would_overtake_waiter(w: &Worker, DataCommand { db, entry, frame }: DataCommand<'_>) -> bool {
    let promises = &w.engine.blocking.promises;
    promises.exist() && promises.delay_ms(db, entry, &frame, w.steady_ms).is_some()
}

/// Runs a command on an empty keyspace, to learn whether its arguments are valid, or for how long it would block.
pub fn probe_empty(w: &mut Worker, command: DataCommand<'_>) -> CmdResult {
    let empty = Keyspace::new(w.engine.keyspace.databases(), 1);
    probe(w, &mut empty.lock(&StripeSet::All), command)
}

/// Applies a part of a transaction, and logs it as one block. At least one stripe must be locked, and those of all
/// keys. The caller must call [`execute::react`] after it has unlocked them.
///
/// # Errors
/// Fails without any effect if a value cannot be read from disk. The caller must keep the holds, and try again.
pub fn commit(w: &mut Worker, locked: &mut Locked<'_>, commit: &mut Commit<'_>) -> Result<(), ColdError> {
    let issuer = Issuer {
        client_id: commit.client_id,
        ..Issuer::default()
    };
    let issuer = std::mem::replace(&mut w.command.issuer, issuer);
    let change = Change::begin(w, ChangeKind::Transaction);
    crash::begin_change();
    if w.engine.cold.tier.has_disk() {
        begin(w);
    }
    let (mut effects, mut logged) = (std::mem::take(&mut w.command.effects), Vec::new());
    let event_mask = std::mem::take(&mut effects.event_mask);
    for &command in &commit.commands {
        let reply = &mut Reply::default();
        let result = call(w, locked, &mut effects, command, OnExpired::Ignore, reply);
        settle(w, locked, &mut effects, command);
        match result {
            Ok(_) => {}
            Err(CmdError::Cold(WarmError::Failed(error)))
                if w.command.is_tentative() && !w.engine.config.tier_skip_unreadable() =>
            {
                (effects.dirty, effects.hits, effects.misses, effects.event_mask) = (0, 0, 0, event_mask);
                w.command.effects = effects;
                undo(w, locked);
                change.commit(w, locked);
                w.command.issuer = issuer;
                return Err(error);
            }
            Err(error) => {
                // The replicas may still be able to apply the command, so it is logged.
                let name = command.entry.spec.name;
                tracing::warn!("A committed transaction could not apply '{name}' on this node: {error}");
            }
        }
        let mut encoded = Vec::new();
        encode_command(&mut encoded, &command.frame.iter().collect::<Vec<_>>());
        logged.push((command.db, encoded));
    }
    w.counters.dirty += std::mem::take(&mut effects.dirty);
    (effects.hits, effects.misses, effects.event_mask) = (0, 0, event_mask);
    effects.events.append(&mut commit.events);
    w.command.effects = effects;
    let (db, record) = (
        logged.last().map_or(0, |(db, _)| *db),
        commit.record.as_ref().map(records::argument),
    );
    for argument in commit.receipts.iter().copied().chain(record.as_deref()) {
        let mut encoded = Vec::new();
        encode_command(&mut encoded, &[b"PING", argument]);
        logged.push((db, encoded));
    }
    if let Some(transaction) = &mut w.command.transaction {
        // Any count above 1 makes this a MULTI block, even for a record alone.
        (transaction.count, transaction.commands) = (logged.len() + 1, logged);
        transaction.is_tentative = false;
    }
    change.commit(w, locked);
    for receipt in &commit.receipts {
        w.engine.receipts.apply(receipt, w.steady_ms);
    }
    if let Some(record) = commit.record.take() {
        w.engine.transactions.note_logged(record);
    }
    w.command.issuer = issuer;
    record::locked(w);
    Ok(())
}

/// Makes the running transaction one that [`undo()`] can end.
pub fn begin(w: &mut Worker) {
    undo::begin_for_any_source(w);
    if let Some(transaction) = &mut w.command.transaction {
        transaction.is_tentative = true;
    }
}

/// Undoes the running transaction, whose changes no listener has seen.
pub fn undo(w: &mut Worker, locked: &mut Locked<'_>) {
    undo::undo(w, locked);
    w.command.effects.touched.clear();
    w.command.reported = Default::default();
}

/// Calls a handler, and discards what it has recorded.
fn run_unseen(
    w: &mut Worker,
    locked: &mut Locked<'_>,
    command: DataCommand<'_>,
    on_expired: OnExpired,
    reply: &mut Reply,
) -> CmdResult {
    let mut effects = Effects::default();
    std::mem::swap(&mut effects.journal, &mut w.command.effects.journal);
    let result = call(w, locked, &mut effects, command, on_expired, reply);
    std::mem::swap(&mut effects.journal, &mut w.command.effects.journal);
    if w.command.is_tentative() {
        settle(w, locked, &mut effects, command);
    }
    w.command.effects.garbage.append(&mut effects.garbage);
    result
}

/// Lets the values that [`call`] has loaded go cold again.
fn settle(w: &mut Worker, locked: &mut Locked<'_>, effects: &mut Effects, command: DataCommand<'_>) {
    w.command.effects.warming = std::mem::take(&mut effects.warming);
    cold::command::settle(w, command.db, command.entry, &command.frame, locked);
}

fn call(
    w: &mut Worker,
    locked: &mut Locked<'_>,
    effects: &mut Effects,
    command: DataCommand<'_>,
    on_expired: OnExpired,
    reply: &mut Reply,
) -> CmdResult {
    let DataCommand { db, entry, frame } = command;
    let Run::Data(handler) = entry.run else {
        return Ok(Outcome::Done);
    };
    let (mut log, mut limits) = (Propagation::default(), w.settings.limits);
    log.disable();

    if on_expired == OnExpired::Ignore {
        limits.max_string = usize::MAX >> 1;
    }
    let caller = Caller {
        db,
        may_block: on_expired != OnExpired::Ignore,
        may_wait_for_disk: false,
        no_touch: false,
        known: &[],
    };
    let call = HandlerCall {
        caller: &caller,
        entry,
        handler,
        args: Args::new(&frame),
        on_expired,
        is_refusable: false,
        may_be_cold: true,
    };
    let capture = Capture {
        effects,
        reply,
        log: &mut log,
        limits: &limits,
    };
    call.run(w, locked, Some(capture))
        .unwrap_or_else(|refused| Err(refused.into()))
}
