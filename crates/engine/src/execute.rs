//! Runs a command on locked data, propagates its changes and handles its effects.
//!
//! All commands take this path, including those inside EXEC and those that another thread runs on behalf of a blocked
//! client.

mod change;
pub(crate) mod handler;
pub mod record;
mod removal;
pub mod undo;

pub use change::{Change, ChangeKind, report_changes_now};
pub use removal::{
    ChunkState, Eviction, Removable, delete_keys, evict, expire, expire_chunk, expire_fields, may_expire,
};

use std::sync::Arc;

use holdfast_base_memory::data::Provisional;
use holdfast_commands::args::Args;
use holdfast_commands::ctx::{CmdResult, Handler, KeyWait, Outcome};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Flags;
use holdfast_commands::split::key_names;
use holdfast_replication_log::LogRecord;
use holdfast_resp::{Frame, ReplyMark, encode_command};
use holdfast_storage::cold::ColdRead;
use holdfast_storage::data::{Data, OnExpired, WarmError};
use holdfast_storage::effects::RemovalCause;
use holdfast_storage::keyspace::{HashedKey, Locked};
use smallvec::SmallVec;

use self::handler::HandlerCall;
use self::record::CommandEnd;
use crate::admission::{Denial, Moment, Requester, admit};
use crate::apply::ApplyError;
use crate::changes::ReportPoint;
use crate::crash::{self, PanicPhase};
use crate::registry::{CommandEntry, KeyPlan};
use crate::worker::{CommittedParts, Source, Transaction, Worker};
use crate::{blocking, cold, receipts};

/// The caller's context for a data command.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// Selected database.
    pub db: u32,
    /// Whether the command may block on keys.
    pub may_block: bool,
    /// Whether the command may run again later, when its values have been read from disk.
    pub may_wait_for_disk: bool,
    /// Whether to leave access times unchanged.
    pub no_touch: bool,
    /// The keys whose hashes have already been computed.
    pub known: &'a [HashedKey<'a>],
}

/// The reason why a data command has written no reply.
#[derive(Debug)]
pub enum Suspension {
    /// The command blocks on these keys.
    Keys(KeyWait),
    /// The command must run again when these reads have finished.
    Disk(Vec<Arc<dyn ColdRead>>),
}

/// Runs a data command on its locked stripes, writes its reply and propagates its effects. If the command must wait,
/// writes no reply and returns the reason.
pub fn run_locked(
    w: &mut Worker,
    caller: &Caller<'_>,
    entry: &'static CommandEntry,
    handler: Handler,
    args: Args<'_>,
    locked: &mut Locked<'_>,
) -> Option<Box<Suspension>> {
    let began = record::begin(w);
    let mark = w.reply.mark();
    let mut ended = CommandEnd {
        entry,
        args,
        db: caller.db,
        failed: false,
    };
    w.command.propagation.clear();
    w.command.propagation.is_only_effect = w.command.context().is_only_effect;
    if w.engine.log.is_skipping() {
        w.command.propagation.disable();
    }
    if let Err(denial) = admit(Moment::Run, Requester::Any, w, entry, &args.frame()) {
        deny(w, denial, entry);
        return None;
    }
    let is_write = entry.is(Flags::WRITE);
    if is_write && let (KeyPlan::One(_), &[HashedKey { hash, .. }]) = (entry.keys, caller.known) {
        let stripe = w.engine.keyspace.stripe_of(hash.slot);
        if locked.stripe(stripe).dbs[caller.db as usize].has_expired_in_bucket(hash, w.now_ms) {
            removal::expire_in_bucket(w, caller.db, hash, locked);
        }
    }
    let kind = if is_write {
        ChangeKind::Write
    } else {
        ChangeKind::Read
    };
    let change = Change::begin(w, kind);
    let on_expired = expired_key_policy(w, is_write);
    let is_refusable = w.source == Source::Clients && !w.command.context().imports_slots;
    let has_own_journal =
        entry.hands_out_data && is_refusable && undo::begin_if_reply_may_fail(w, locked, caller.db);
    let was_truncated = w.reply.is_truncated();
    let may_be_cold = w.engine.keyspace.may_have_cold_values();
    // The values that the command loads may go cold again.
    let loaded = may_be_cold.then(Provisional::begin);
    let call = HandlerCall {
        caller,
        entry,
        handler,
        args,
        on_expired,
        is_refusable,
        may_be_cold,
    };
    let mut result = call.run(w, locked, None);
    w.reply.ignores_room = false;
    if let Some(refused) = w.reply.refusal()
        && !was_truncated
        && w.command.transaction.is_none()
    {
        result = Ok(Err(undo::refuse_reply(w, locked, mark, refused)));
    }
    if has_own_journal {
        w.command.effects.keep_changes();
    }
    let wait = match result {
        Ok(Ok(Outcome::Done)) => None,
        unusual => block_or_fail(
            w,
            unusual.unwrap_or_else(|refused| Err(refused.into())),
            mark,
            &mut ended,
        ),
    };
    change.commit_command(w, locked, caller.db, args);
    if let Some(_until_settled) = loaded {
        cold::command::settle(w, caller.db, entry, &args.frame(), locked);
        if let Some(Suspension::Disk(_)) = wait.as_deref() {
            return wait;
        }
    }
    match entry.keys {
        // This command locked and released the stripes one at a time, so we do not know which writes it saw. Delay its
        // reply until every write logged so far is durable.
        KeyPlan::StripeByStripe => w.record_read_dependency(w.engine.log.last_change_offset()),
        // Reading the offsets of all stripes would take longer than most commands of a transaction.
        _ if locked.holds_all() => w.record_read_dependency(w.engine.log.last_change_offset()),
        KeyPlan::None | KeyPlan::One(_) | KeyPlan::Specs | KeyPlan::All => {
            w.record_read_dependency(locked.logged_to())
        }
    }
    if w.command.issuer.tracker.is_some() && entry.is(Flags::READONLY) {
        track_read(w, entry, &args.frame(), locked);
    }
    match wait {
        None => record::end(w, began, &ended),
        Some(_) => record::suspend(w, &ended),
    }
    wait
}

#[cold]
fn deny(w: &mut Worker, denial: Denial, entry: &CommandEntry) {
    denial.reply(w);
    w.engine.stats.command(w.id, entry.id).reject();
}

/// Handles a handler's result. Returns what to wait for, or replaces the reply at `mark` with the error.
#[cold]
fn block_or_fail(
    w: &mut Worker,
    result: CmdResult,
    mark: ReplyMark,
    ended: &mut CommandEnd<'_>,
) -> Option<Box<Suspension>> {
    match result {
        Ok(Outcome::Done) => None,
        Ok(Outcome::Block(wait)) => Some(Box::new(Suspension::Keys(wait))),
        Err(CmdError::Cold(WarmError::Pending)) => {
            let effects = &mut w.command.effects;
            (effects.hits, effects.misses) = (0, 0); // the next attempt counts them
            Some(Box::new(Suspension::Disk(std::mem::take(
                &mut effects.warming.reads,
            ))))
        }
        Err(error) => {
            match error {
                CmdError::Refused(_) if !w.reply.is_truncated() => w.reply.abandon(mark),
                _ => w.reply.truncate_to(mark),
            }
            if let CmdError::Cold(WarmError::Failed(cause)) = error {
                w.command.apply_error = Some(ApplyError::Unreadable(cause));
            } else if error == CmdError::DbIndex {
                w.command.apply_error = Some(ApplyError::NoDatabase);
            }
            let text = error.to_string();
            if error.is_unknown_to_redis() {
                w.command.fail_transaction(&text);
            }
            w.reply.error(&text);
            w.count_error(text.as_bytes());
            ended.failed = true;
            None
        }
    }
}

#[cold]
fn track_read(w: &mut Worker, entry: &CommandEntry, frame: &Frame<'_>, locked: &Locked<'_>) {
    // Send pending invalidations first, and only then track the keys that this command read. Otherwise an older change
    // would invalidate the up-to-date value that the client has just read.
    change::notify_listeners(w, locked, w.command.issuer.client_id, ReportPoint::TrackedRead);
    track_keys(w, key_names(entry.spec, frame));
}

/// Records that the current client has read these keys, if the client has tracking enabled. The keys must still be
/// locked.
pub fn track_keys<'k>(w: &Worker, keys: impl Iterator<Item = &'k [u8]>) {
    if let Some(client) = w.command.issuer.tracker.as_deref().filter(|c| c.tracks_reads()) {
        let engine = &w.engine;
        engine
            .tracking
            .remember(&engine.clients, client, keys, w.settings.tracking_max_keys);
    }
}

/// Writes the removals and then `command` to the replication log. The stripes are still locked, so the log order
/// matches the order of changes to each key.
#[inline(always)]
fn propagate(w: &mut Worker, command: Option<(u32, Args<'_>)>, is_write: bool) {
    if w.source != Source::Clients {
        w.counters.dirty += std::mem::take(&mut w.command.effects.dirty);
        w.command.effects.removals.clear();
        w.command.effects.field_removals.clear();
        return;
    }
    if w.command.effects.has_removals() {
        log_removals(w);
    }
    let dirty = std::mem::take(&mut w.command.effects.dirty);
    w.counters.dirty += dirty;
    if let Some((db, args)) = command
        && dirty > 0
        && w.command.propagation.is_enabled()
    {
        log_command(w, db, args, is_write);
    }
}

/// Appends the command, or the commands that its handler has substituted, to the replication log.
#[inline(never)]
fn log_command(w: &mut Worker, db: u32, args: Args<'_>, is_write: bool) {
    w.log_buf.clear();
    if w.command.transaction.is_none() && receipts::is_due(w) {
        return log_with_receipt(w, db, args, is_write);
    }
    match w.command.propagation.rewritten() {
        None if is_write => match args.frame().raw() {
            Some(raw) => w.log_buf.extend_from_slice(raw),
            None => {
                let argv: SmallVec<&[u8], 8> = args.frame().iter().collect();
                encode_command(&mut w.log_buf, &argv);
            }
        },
        None => {}
        Some((bytes, count)) if count > 1 && w.command.transaction.is_none() => {
            encode_command(&mut w.log_buf, &[b"MULTI"]);
            w.log_buf.extend_from_slice(bytes);
            encode_command(&mut w.log_buf, &[b"EXEC"]);
        }
        Some((bytes, _)) => w.log_buf.extend_from_slice(bytes),
    }
    if !w.log_buf.is_empty() && !w.command.unlogged {
        append(
            w,
            db,
            w.command.propagation.rewritten().map_or(1, |(_, count)| count),
        );
    }
}

/// Logs a forwarded command as a transaction, which then includes its receipt.
#[inline(never)]
fn log_with_receipt(w: &mut Worker, db: u32, args: Args<'_>, is_write: bool) {
    w.command.transaction = Some(Transaction::default());
    log_command(w, db, args, is_write);
    log_transaction(w);
}

/// Appends a server command to the replication log unchanged. Used for commands that change state outside the keyspace.
/// If the command may run in a transaction, it must also call [`undo::on_undo`].
pub fn log_call(w: &mut Worker, db: u32, args: Args<'_>) {
    let argv: SmallVec<&[u8], 8> = args.frame().iter().collect();
    w.counters.dirty += 1;
    w.log_buf.clear();
    encode_command(&mut w.log_buf, &argv);
    append(w, db, 1);
}

/// Appends delete commands to the replication log for expired fields, and for expired or evicted keys.
fn log_removals(w: &mut Worker) {
    w.counters.expired_fields += std::mem::take(&mut w.command.effects.expired_fields);
    for i in 0..w.command.effects.field_removals.len() {
        let removal = &w.command.effects.field_removals[i];
        let mut argv: Vec<&[u8]> = vec![holdfast_commands::removal_command(removal.kind), &removal.key];
        argv.extend(removal.fields.iter().map(|field| &**field));
        w.log_buf.clear();
        encode_command(&mut w.log_buf, &argv);
        append(w, w.command.effects.field_removals[i].db, 1);
    }
    w.command.effects.field_removals.clear();
    for i in 0..w.command.effects.removals.len() {
        let removal = &w.command.effects.removals[i];
        match removal.why {
            RemovalCause::Expired => w.counters.expired += 1,
            RemovalCause::Evicted => w.counters.evicted += 1,
            RemovalCause::Emptied => {}
        }
        w.log_buf.clear();
        encode_command(&mut w.log_buf, &[b"DEL", &removal.key]);
        append(w, w.command.effects.removals[i].db, 1);
    }
    w.command.effects.removals.clear();
}

/// Returns the data of a database for a server command that only reads it. Expired keys are treated as in any other
/// read, but are not deleted during a load. The caller must be inside a [`Change`].
pub fn data_to_read<'a, 'k>(w: &'a mut Worker, locked: &'a mut Locked<'k>, db: u32) -> Data<'a, 'k> {
    let on_expired = match w.engine.is_loading() {
        true => OnExpired::Hide,
        false => expired_key_policy(w, false),
    };
    let mut data = w.data(locked, db);
    data.on_expired = on_expired;
    data
}

/// Appends the `count` commands in `log_buf` to the replication log, for database `db`.
fn append(w: &mut Worker, db: u32, count: usize) {
    if w.source != Source::Clients || stays_local(w) || w.engine.log.try_skip() {
        return;
    }
    match &mut w.command.transaction {
        None => {
            w.command.written_to = w.log.append(LogRecord {
                db,
                commands: &w.log_buf,
            });
            w.record_read_dependency(w.command.written_to);
            w.logged = true;
            crash::point(PanicPhase::Logged);
        }
        Some(transaction) => {
            transaction.count += count;
            transaction.commands.push((db, w.log_buf.clone()));
        }
    }
}

/// Returns `true` if a client's write must not be logged, and records that there is such a write. A replica's log must
/// be an exact copy of its primary's log.
#[inline(always)]
fn stays_local(w: &Worker) -> bool {
    let is_replica = w.engine.role.is_replica();
    if is_replica && w.engine.routing.get().is_none() {
        w.engine.role.set_local_writes(true);
    }
    is_replica
}

/// Calls `action` once the running command's writes are in the log: at once, or when its transaction ends. PUBLISH uses
/// this, because a message may tell its subscribers about an earlier write.
pub fn after_logging(w: &mut Worker, action: impl FnOnce(&mut Worker) + Send + 'static) {
    match &mut w.command.transaction {
        Some(transaction) => transaction.after_logging.push(Box::new(action)),
        None => action(w),
    }
}

/// Commits what the running transaction, if any, has done so far. Call this at a step that cannot be undone, such as a change of
/// the server's role. Later writes form a new block in the log, and only they can be undone. The caller must be inside a
/// [`Change`] that covers the transaction's stripes.
pub fn split_transaction(w: &mut Worker, locked: &Locked<'_>) {
    let Some(earlier) = &w.command.transaction else {
        return;
    };
    let effects = &w.command.effects;
    let mut rest = Transaction {
        has_changed_role: earlier.has_changed_role,
        frozen_time: earlier.frozen_time,
        committed: CommittedParts {
            parts: earlier.committed.parts + 1,
            events: effects.events.len(),
            ready_keys: effects.ready.len(),
        },
        ..Transaction::default()
    };
    log_transaction(w);
    rest.provisional = Some(Provisional::begin());
    w.command.transaction = Some(rest);
    report_changes_now(w, locked);
}

/// Ends the running transaction, if any, and writes it to the log as one MULTI block.
fn log_transaction(w: &mut Worker) {
    let transaction = w.command.transaction.take();
    w.command.effects.keep_changes();
    if let Some(transaction) = transaction.filter(|transaction| !transaction.is_void) {
        append_transaction(w, &transaction.commands, transaction.count);
        transaction.after_logging.into_iter().for_each(|action| action(w));
    }
}

/// Appends a transaction's writes to the log. `count` is the number of commands in them.
fn append_transaction(w: &mut Worker, commands: &[(u32, Vec<u8>)], count: usize) {
    let Some((first_db, _)) = commands.first() else {
        return;
    };
    if stays_local(w) {
        return; // the server became a replica during this transaction
    }
    let mut db = *first_db;
    let is_block = count > 1 || receipts::is_due(w);
    w.log_buf.clear();
    if is_block {
        encode_command(&mut w.log_buf, &[b"MULTI"]);
    }
    for (d, bytes) in commands {
        if *d != db {
            db = *d;
            encode_command(&mut w.log_buf, &[b"SELECT", d.to_string().as_bytes()]);
        }
        w.log_buf.extend_from_slice(bytes);
    }
    let receipt = receipts::issue(w);
    if is_block {
        encode_command(&mut w.log_buf, &[b"EXEC"]);
    }
    w.command.written_to = w.log.append_block(*first_db, db, &w.log_buf);
    if let Some(receipt) = receipt {
        receipt.store(w);
    }
    w.record_read_dependency(w.command.written_to);
    w.logged = true;
}

/// Finishes a command after its stripes are unlocked: updates statistics, publishes events, frees removed values and
/// serves blocked clients.
#[inline(always)]
pub fn react(w: &mut Worker) {
    after_unlock(w);
    if !w.command.effects.ready.is_empty() {
        blocking::serve_ready(w);
    }
}

/// Handles a command's effects like [`react`], but does not serve blocked clients. The caller may therefore hold stripe
/// locks.
#[inline(always)]
pub(crate) fn after_unlock(w: &mut Worker) {
    crash::point(PanicPhase::Unlocked);
    if w.logged && !w.in_batch() {
        w.notify_log();
    }
    w.counters.hits += std::mem::take(&mut w.command.effects.hits);
    w.counters.misses += std::mem::take(&mut w.command.effects.misses);
    let effects = &w.command.effects;
    debug_assert!(
        effects.is_clean() && effects.touched.is_empty() && effects.database_changes.is_empty(),
        "data was changed outside a `Change`"
    );
    if !w.command.effects.events.is_empty() || !w.command.effects.garbage.is_empty() {
        publish_and_free(w);
    }
}

#[inline(never)]
fn publish_and_free(w: &mut Worker) {
    if !w.command.effects.events.is_empty() {
        let events = std::mem::take(&mut w.command.effects.events);
        // Publish statistics first, so that they are up to date when a subscriber receives the event.
        w.engine.stats.add(w.id, &mut w.counters);
        w.engine.publish_events(&events);
    }
    if !w.command.effects.garbage.is_empty() {
        w.engine
            .reclaim
            .free_in_background(std::mem::take(&mut w.command.effects.garbage));
        w.meter.skip(); // values are freed inline when the reclaim queue is full
    }
}

/// Returns `true` if the running command may be undone, or may find a key that a transaction holds.
#[inline(never)]
fn may_meet_transaction(w: &Worker) -> bool {
    w.command.is_tentative() || w.engine.transactions.has_holds()
}

/// Decides how the running command treats a key that has expired.
#[inline(always)]
fn expired_key_policy(w: &Worker, writes: bool) -> OnExpired {
    if w.source != Source::Clients
        || w.command.context().imports_slots
        || (w.settings.import_mode && w.command.issuer.import_source)
    {
        // Treat an expired key as live. The server that produced this command is responsible for deleting the key.
        OnExpired::Ignore
    } else if !writes
        && (w.settings.import_mode
            || w.engine.role.is_replica()
            || w.engine.is_paused_at(w.steady_ms)
            || w.engine.transactions.is_used() && may_meet_transaction(w))
    {
        // Treat an expired key as missing, but do not delete it. Reads must not change data in import mode, on a
        // replica, during a pause, or if a transaction may depend on the key.
        OnExpired::Hide
    } else {
        OnExpired::Remove
    }
}
