//! The steps of every change to the data.
//!
//! | step | done by |
//! |---|---|
//! | 1. lock the stripes | the caller |
//! | 2. change the data | the caller, after [`Change::begin`] |
//! | 3. append the change to the log | [`Change::commit`] |
//! | 4. note the log offset in the stripes, so that later readers wait at the reply gate | [`Change::commit`] |
//! | 5. tell the listeners | [`Change::commit`] |
//! | 6. unlock, publish events, serve blocked clients | [`Change::finish`], or the owner of the locks with [`react`] |
//!
//! In a debug build, a skipped step panics: when the guard is dropped, in [`react`], or at the end of the batch.
//!
//! Must not know: handlers, sessions.

use holdfast_base_memory::data::Provisional;
use holdfast_commands::args::Args;
use holdfast_storage::keyspace::Locked;

use super::{log_transaction, propagate, react};
use crate::changes::{ChangeContext, ReportPoint};
use crate::crash::{self, PanicPhase};
use crate::worker::{Transaction, Worker};

/// What a [`Change`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Lookups. They change the data only by removing expired keys.
    Read,
    /// A write. A panic before it is logged aborts the process. See [`crash`].
    Write,
    /// Expiry or eviction. Like a write, but listeners are told that the server made the change, so that NOLOOP does
    /// not hide it from the running client.
    Cleanup,
    /// Several changes that are logged one by one. Listeners are told once, at the end.
    Group,
    /// A group that is also logged as one block, at the end.
    Transaction,
}

/// A guard for a change to locked stripes. It must be committed before they are unlocked.
///
/// The guard borrows neither the worker nor the stripes, because the changes inside a group need both.
#[derive(Debug)]
#[must_use = "a change must be committed"]
pub struct Change {
    kind: ChangeKind,
    /// The value of `RunningCommand::written_to` when the change began.
    logged_before: u64,
}

impl Change {
    /// Begins a change. The stripes must already be locked, because a listener that registers later scans them itself.
    #[inline(always)]
    pub fn begin(w: &mut Worker, kind: ChangeKind) -> Self {
        w.collect_changed_keys();
        match kind {
            ChangeKind::Read => {}
            ChangeKind::Write | ChangeKind::Cleanup => crash::begin_change(),
            ChangeKind::Group | ChangeKind::Transaction => {
                debug_assert!(!w.command.in_group, "groups of changes do not nest");
                w.command.in_group = true;
                w.command.transaction = (kind == ChangeKind::Transaction).then(|| Transaction {
                    provisional: Some(Provisional::begin()),
                    ..Transaction::default()
                });
            }
        }
        Self {
            kind,
            logged_before: w.command.written_to,
        }
    }

    /// Commits the change, unlocks the stripes and calls [`react`]. The caller must hold no other locks.
    pub fn finish(self, w: &mut Worker, mut locked: Locked<'_>) {
        self.commit(w, &mut locked);
        drop(locked);
        react(w);
    }

    /// Logs the keys and fields that have expired or were evicted, or a transaction's commands. Then notes the log
    /// offset in the stripes, and tells the listeners.
    pub fn commit(self, w: &mut Worker, locked: &mut Locked<'_>) {
        debug_assert!(
            w.command.effects.dirty == 0,
            "a write must name the command to log"
        );
        if !w.command.effects.is_clean() {
            propagate(w, None, false);
        }
        if matches!(self.kind, ChangeKind::Group | ChangeKind::Transaction) {
            log_transaction(w);
            w.command.in_group = false;
        }
        self.end(w, locked);
    }

    /// Commits a read or a write like [`Self::commit`]. If it has changed data, also logs the command `args`, or the
    /// commands that its handler has substituted.
    #[inline(always)]
    pub(super) fn commit_command(self, w: &mut Worker, locked: &mut Locked<'_>, db: u32, args: Args<'_>) {
        if !w.command.effects.is_clean() {
            crash::point(PanicPhase::Changed);
            let is_write = matches!(self.kind, ChangeKind::Write);
            w.command.has_written |= is_write;
            propagate(w, Some((db, args)), is_write);
        }
        self.end(w, locked);
    }

    /// Performs the steps that follow logging.
    #[inline(always)]
    fn end(self, w: &mut Worker, locked: &mut Locked<'_>) {
        let Self { kind, logged_before } = self;
        std::mem::forget(self);
        if w.command.written_to != logged_before {
            locked.note_logged(w.command.written_to);
        }
        if !matches!(kind, ChangeKind::Read) && w.command.transaction.is_none() {
            crash::end_change();
        }
        let effects = &w.command.effects;
        if !effects.touched.is_empty() || !effects.database_changes.is_empty() {
            if matches!(kind, ChangeKind::Cleanup) {
                notify_listeners(w, locked, 0, ReportPoint::End);
            } else if !w.command.in_group {
                notify_listeners(w, locked, w.command.issuer.client_id, ReportPoint::End);
            }
        }
    }
}

impl Drop for Change {
    #[inline(always)]
    fn drop(&mut self) {
        debug_assert!(std::thread::panicking(), "a change was not committed");
    }
}

/// Reports the changes so far to the listeners, even inside a group. A command that reads a listener's state calls this
/// first, so that it sees the transaction's earlier writes.
pub fn report_changes_now(w: &mut Worker, locked: &Locked<'_>) {
    let point = match w.command.in_group {
        true => ReportPoint::StateRead,
        false => ReportPoint::End,
    };
    notify_listeners(w, locked, w.command.issuer.client_id, point);
}

#[cold]
pub(super) fn notify_listeners(w: &mut Worker, locked: &Locked<'_>, client_id: u64, point: ReportPoint) {
    let context = ChangeContext {
        locked,
        clients: &w.engine.clients,
        client_id,
        row: w.id,
        memory_limit_bytes: w.engine.command_memory_limit(),
        is_partial: point != ReportPoint::End || !w.command.effects.database_changes.is_empty(),
        may_be_undone: w.command.effects.journal.is_on(),
    };
    let (listeners, effects) = (&w.engine.listeners, &mut w.command.effects);
    if !effects.touched.is_empty() {
        listeners.report_keys(&context, point, &effects.touched, &mut w.command.reported);
        if point != ReportPoint::TrackedRead {
            effects.touched.clear();
            w.command.reported.keys = Default::default();
        }
    }
    if !effects.database_changes.is_empty() {
        listeners.report_databases(
            &context,
            point,
            &effects.database_changes,
            &mut w.command.reported,
        );
        if point != ReportPoint::TrackedRead {
            effects.database_changes.clear();
            w.command.reported.databases = 0;
        }
    }
}
