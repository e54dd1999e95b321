//! Undoes a transaction or script that meets an error which Redis cannot give (ADR 0086). A transaction over nodes uses
//! the same steps for its tentative runs.
//!
//! Must not know: EXEC, Lua.

use holdfast_base_memory::request;
use holdfast_base_memory::request::Refused;
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Flags;
use holdfast_resp::ReplyMark;
use holdfast_storage::data::Data;
use holdfast_storage::effects::Effects;
use holdfast_storage::keyspace::Locked;
use holdfast_storage::keyspace::ShardSet;

use crate::observe;
use crate::registry::CommandEntry;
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

/// Checks that a transaction which flushes or swaps a database has room for its data and its log. `queue_bytes` is the
/// size of its commands.
///
/// # Errors
/// Fails if the transaction should not start, because it could not be undone when it meets the limit.
pub fn check_room_without_undo(w: &Worker, queue_bytes: usize) -> Result<(), Refused> {
    match is_refusable(w) {
        true => request::check(2 * queue_bytes),
        false => Ok(()),
    }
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
    first_failure(w)
}

/// Like [`failure`], for a transaction that cannot be undone. It must then stop, because a later write could delete what
/// has not been read, or exhaust the memory.
#[inline]
pub fn failure_without_undo(w: &mut Worker) -> Option<&str> {
    if w.command.effects.journal.is_on() || !is_refusable(w) {
        return None;
    }
    first_failure(w)
}

#[inline(always)]
fn first_failure(w: &mut Worker) -> Option<&str> {
    // The journal and the commands that wait to be logged belong to the request too.
    if let Some(refused) = w.reply.refusal().or_else(|| request::check(0).err()) {
        w.command.fail_transaction(&refused.to_string());
    }
    w.command.transaction.as_ref()?.failure.as_deref()
}

/// Ends the journal before a server command whose effects could not be undone.
pub(crate) fn before_server_command(w: &mut Worker, entry: &CommandEntry) {
    // An administrative command may save or replace the data, and a subscription has replies of its own.
    let subscribes = entry.is(Flags::PUBSUB) && entry.is(Flags::NOSCRIPT);
    let is_final = entry.is(Flags::ADMIN) || subscribes || entry.may_replicate();
    if is_final && !observe::runs_script(entry) && !entry.is(Flags::PUBLISHES) && !w.command.is_tentative() {
        w.command.effects.keep_changes();
    }
}

/// Undoes the running transaction, which then logs and publishes nothing. It must still be committed.
pub fn undo(w: &mut Worker, locked: &mut Locked<'_>) {
    let transaction = w.command.transaction.as_mut().map(std::mem::take);
    restore(w, locked);
    w.command.effects.events.clear();
    w.command.effects.ready.clear();
    w.command.has_written = false;
    if let Some(transaction) = transaction {
        w.counters.dirty = w.counters.dirty.min(transaction.dirty_before);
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
/// if it has. The caller must then end the journal.
#[inline]
pub(super) fn begin_if_reply_may_fail(w: &mut Worker, locked: &Locked<'_>, db: u32) -> bool {
    /// A reply can be this many times as large as the value that it comes from.
    const MAX_EXPANSION: usize = 8;
    let (Some(max_bytes), None, ShardSet::Some(shards)) = (
        w.reply.max_measured_bytes(),
        &w.command.transaction,
        locked.held(),
    ) else {
        return false;
    };
    let is_large = |shard: &u16| {
        locked.shard_ref(*shard).dbs[db as usize].table.counted_bytes() > max_bytes / MAX_EXPANSION
    };
    let may_fail = shards.iter().any(is_large);
    if may_fail {
        w.command.effects.journal.begin();
    }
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
