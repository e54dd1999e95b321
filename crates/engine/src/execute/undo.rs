//! Undoes a transaction or script that meets an error which Redis cannot give (ADR 0086). A transaction over nodes uses
//! the same steps for its tentative runs.
//!
//! Must not know: EXEC, Lua.

use holdfast_base_memory::request;
use holdfast_base_memory::request::Refused;
use holdfast_commands::error::CmdError;
use holdfast_resp::ReplyMark;
use holdfast_storage::data::Data;
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::Locked;
use holdfast_storage::keyspace::StripeSet;

use crate::worker::{Source, Worker};

/// Makes a client's running transaction one that [`undo`] can end. Its messages then wait until it has committed.
pub fn begin(w: &mut Worker) {
    if is_refusable(w) {
        begin_for_any_source(w);
    }
}

/// Returns `false` if the running commands have already taken effect on another server, or before a restart.
fn is_refusable(w: &Worker) -> bool {
    w.source == Source::Clients && !w.command.context().imports_slots
}

pub(crate) fn begin_for_any_source(w: &mut Worker) {
    if let Some(transaction) = &mut w.command.transaction {
        transaction.delays_messages = true;
        transaction.dirty_before = w.counters.dirty;
        w.command.effects.journal.begin();
    }
}

/// Returns the error for which the running transaction must be undone, if it can be. Call this after each command.
#[inline]
pub fn failure(w: &mut Worker) -> Option<&str> {
    if !w.command.effects.journal.is_on() {
        return None;
    }
    // The journal and the commands that wait to be logged belong to the request too.
    if let Some(refused) = w.reply.refusal().or_else(|| request::check(0).err()) {
        w.command.fail_transaction(&refused.to_string());
    }
    w.command.transaction.as_ref()?.failure.as_deref()
}

/// Calls `action` if the running transaction is undone, after its keys have been restored. Use this for saved state outside the
/// keyspace, such as function libraries. Later actions run first.
pub fn on_undo(w: &mut Worker, action: impl FnOnce(&mut Worker) + Send + 'static) {
    if let Some(transaction) = &mut w.command.transaction
        && w.command.effects.journal.is_on()
    {
        transaction.on_undo.push(Box::new(action));
    }
}

/// Undoes the running transaction, which then logs and publishes nothing. It must still be committed.
pub fn undo(w: &mut Worker, locked: &mut Locked<'_>) {
    let transaction = w.command.transaction.as_mut().map(std::mem::take);
    restore(w, locked);
    let committed = transaction
        .as_ref()
        .map(|transaction| transaction.committed)
        .unwrap_or_default();
    w.command.effects.events.truncate(committed.events);
    w.command.effects.ready.truncate(committed.ready_keys);
    w.command.effects.database_changes.clear();
    w.command.reported.databases = 0;
    w.command.has_written &= committed.parts > 0;
    if let Some(transaction) = transaction {
        w.counters.dirty = w.counters.dirty.min(transaction.dirty_before);
        transaction.on_undo.into_iter().rev().for_each(|action| action(w));
    }
}

/// Undoes the changes in the journal. Listeners are told about their keys again, because they may have seen the changes.
pub(crate) fn restore(w: &mut Worker, locked: &mut Locked<'_>) {
    let own = &mut w.command.effects;
    let mut effects = Effects {
        journal: std::mem::take(&mut own.journal),
        want_touched: own.want_touched,
        ..Effects::default()
    };
    Data::new(locked, 0, w.now_ms, &mut effects, &mut w.rng).undo();
    own.garbage.append(&mut effects.garbage);
    own.touched.append(&mut effects.touched);
}

/// Starts a journal for a single command whose reply might turn out too large after it has removed the data. Returns `true`
/// if it has. The caller must then end the journal. Otherwise the reply ignores the room, until the caller resets that.
#[inline]
pub(super) fn begin_if_reply_may_fail(w: &mut Worker, locked: &Locked<'_>, db: u32) -> bool {
    /// A reply can be this many times as large as the value that it comes from.
    const MAX_EXPANSION: usize = 8;
    let (Some(max_bytes), None, StripeSet::Some(stripes)) = (
        w.reply.max_measured_bytes(),
        &w.command.transaction,
        locked.held(),
    ) else {
        return false;
    };
    let is_large = |stripe: &u16| {
        locked.stripe_ref(*stripe).dbs[db as usize].table.counted_bytes() > max_bytes / MAX_EXPANSION
    };
    let may_fail = stripes.iter().any(is_large);
    if may_fail {
        w.command.effects.journal.begin();
    }
    w.reply.ignores_room = !may_fail;
    may_fail
}

/// Handles a single command whose reply, which starts at `mark`, was refused after its first change. Undoes the command if
/// there is a journal. Returns its error.
#[cold]
pub(super) fn refuse_reply(
    w: &mut Worker,
    locked: &mut Locked<'_>,
    mark: ReplyMark,
    refused: Refused,
) -> CmdError {
    w.reply.abandon(mark);
    if !w.command.effects.journal.is_on() {
        let bytes = refused.limit_bytes;
        return CmdError::msg(format!(
            "ERR the command has taken effect, but its reply needs more than the {bytes} bytes that it may take of the memory beside maxmemory"
        ));
    }
    undo(w, locked);
    let effects = &mut w.command.effects;
    (effects.dirty, effects.expired_fields) = (0, 0);
    effects.removals.clear();
    effects.field_removals.clear();
    refused.into()
}
