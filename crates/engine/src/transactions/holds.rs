//! The hold tables, one for each stripe.
//!
//! A table has its own lock, so taking a hold never waits for a slow command. A command checks the table with its
//! stripes locked, and a transaction locks the stripes of its keys after it has the holds. The command therefore either
//! sees the hold, or ends before the transaction uses the key.
//!
//! A blocked client that meets a hold is *deferred*. Once its keys are free, they are reserved for it until it is served.
//! Otherwise transactions that follow each other without a gap would starve it.
//!
//! Must not know: how a command waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use holdfast_cluster_transactions::{HoldTable, Holds, Mode, Stripes, Target, TransactionId};
use holdfast_commands::key_positions::needs_all_stripes;
use holdfast_commands::spec::Flags;
use holdfast_commands::split::used_keys;
use holdfast_resp::Frame;
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::slot::key_slot;
use parking_lot::Mutex;

use super::{BlockedKey, Transactions};
use crate::locking::keys_of;
use crate::registry::CommandEntry;
use crate::routing::SlotRouting;

#[derive(Debug)]
pub(super) struct HoldTables {
    /// Each table, and whether it has any claims.
    tables: Box<[(Mutex<HoldTable>, AtomicBool)]>,
    /// Number of tables that have claims.
    in_use: AtomicUsize,
    /// Set when a table may have lost a claim.
    has_changed: AtomicBool,
    /// The keys whose blocked clients could not be served because of a hold, by the holds that their commands need.
    deferred: Mutex<BTreeMap<Holds, BTreeSet<BlockedKey>>>,
}

/// The protocol's access to the tables and the cluster view.
#[derive(Debug)]
pub struct NodeStripes {
    pub(super) tables: Arc<HoldTables>,
    pub(super) routing: Arc<SlotRouting>,
}

/// Whether a command must queue behind the transactions that wait for its keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Turn {
    Last,
    /// It need not, and it may ignore the holds of this transaction.
    Now(Option<TransactionId>),
}

impl Default for HoldTables {
    fn default() -> Self {
        Self {
            tables: (0..Keyspace::STRIPES).map(|_| Default::default()).collect(),
            in_use: AtomicUsize::new(0),
            has_changed: AtomicBool::new(false),
            deferred: Mutex::default(),
        }
    }
}

impl HoldTables {
    fn of(&self, target: &Target) -> &[(Mutex<HoldTable>, AtomicBool)] {
        match target {
            Target::Node => &self.tables,
            Target::Key { slot, .. } => std::slice::from_ref(self.of_slot(*slot)),
        }
    }

    fn of_slot(&self, slot: u16) -> &(Mutex<HoldTable>, AtomicBool) {
        &self.tables[usize::from(slot) % Keyspace::STRIPES]
    }

    fn allows(&self, turn: Turn, target: &Target, mode: Mode) -> bool {
        let tables = self.of(target).iter();
        let mut in_use = tables.filter(|(_, is_in_use)| is_in_use.load(Ordering::SeqCst));
        in_use.all(|(table, _)| match turn {
            Turn::Last => table.lock().allows(target, mode),
            Turn::Now(own) => table.lock().is_free_for(own, target, mode),
        })
    }

    /// Returns `true` if no transaction but `holder` has a hold that conflicts with `needed`.
    fn are_free(&self, needed: &Holds, holder: Option<TransactionId>) -> bool {
        (needed.iter()).all(|(target, mode)| self.allows(Turn::Now(holder), target, *mode))
    }

    pub(super) fn visit(&self, target: &Target, mut visit: impl FnMut(&mut HoldTable)) {
        self.has_changed.store(true, Ordering::SeqCst);
        for (table, is_in_use) in self.of(target) {
            let mut table = table.lock();
            visit(&mut table);
            match (
                is_in_use.swap(!table.is_empty(), Ordering::SeqCst),
                table.is_empty(),
            ) {
                (false, false) => _ = self.in_use.fetch_add(1, Ordering::SeqCst),
                (true, true) => _ = self.in_use.fetch_sub(1, Ordering::SeqCst),
                (true, false) | (false, true) => {}
            }
        }
    }
}

impl Stripes for NodeStripes {
    fn visit(&mut self, target: &Target, visit: impl FnMut(&mut HoldTable)) {
        self.tables.visit(target, visit);
    }

    fn serves(&self, slot: u16) -> bool {
        let view = self.routing.view();
        view.may_serve(slot) && !view.state.open_slots.contains_key(&slot)
    }

    fn is_reserved(&self, wanted: &Holds) -> bool {
        let overlaps = |needed: &Holds| {
            wanted.contains_key(&Target::Node)
                || (needed.keys()).any(|target| *target == Target::Node || wanted.contains_key(target))
        };
        let deferred = self.tables.deferred.lock();
        (deferred.keys()).any(|needed| overlaps(needed) && self.tables.are_free(needed, None))
    }
}

impl Transactions {
    /// Returns `true` if any key may be held.
    #[inline(always)]
    pub fn has_holds(&self) -> bool {
        self.is_used() && (self.tables.in_use.load(Ordering::SeqCst) > 0 || self.is_restoring())
    }

    /// Returns `true` if a hold may have ended since the previous call.
    pub fn has_released(&self) -> bool {
        self.tables.has_changed.swap(false, Ordering::SeqCst)
    }

    /// See [`crate::execute::Removable::check`].
    pub(crate) fn is_held(&self, key: &[u8]) -> bool {
        self.has_holds() && (self.is_restoring() || !self.allows_key(Turn::Now(None), key, Mode::Exclusive))
    }

    /// Returns `true` if a key in the stripe of `slot` may be held.
    pub fn has_holds_near(&self, slot: u16) -> bool {
        self.has_holds() && (self.is_restoring() || self.tables.of_slot(slot).1.load(Ordering::SeqCst))
    }

    pub(crate) fn allows_key(&self, turn: Turn, key: &[u8], mode: Mode) -> bool {
        !self.tables.of_slot(key_slot(key)).1.load(Ordering::SeqCst) || self.allows(turn, &target(key), mode)
    }

    pub(crate) fn allows(&self, turn: Turn, target: &Target, mode: Mode) -> bool {
        !self.is_restoring() && self.tables.allows(turn, target, mode)
    }

    /// Remembers that the clients that are blocked on `keys` must be served once nothing conflicts with `needed`.
    pub(crate) fn defer_waiters(&self, needed: Holds, keys: impl Iterator<Item = BlockedKey>) {
        self.tables
            .deferred
            .lock()
            .entry(needed)
            .or_default()
            .extend(keys);
        self.changed.notify();
    }

    /// Returns `true` if [`Self::take_freed_waiters`] would return keys without a `holder`.
    pub fn has_freed_waiters(&self) -> bool {
        let deferred = self.tables.deferred.lock();
        !self.is_restoring() && deferred.keys().any(|needed| self.tables.are_free(needed, None))
    }

    /// Takes the keys whose blocked clients have met a hold that has ended since, or that belongs to `holder`. This ends
    /// their reservation, so the caller must serve them at once, and then notify [`Self::changed`].
    pub fn take_freed_waiters(&self, holder: Option<TransactionId>) -> Vec<BlockedKey> {
        let mut freed = Vec::new();
        self.tables.deferred.lock().retain(|needed, keys| {
            if !self.is_restoring() && self.tables.are_free(needed, holder) {
                freed.extend(std::mem::take(keys));
            }
            !keys.is_empty()
        });
        freed
    }

    /// Returns `true` if the holds allow a data command, or the declared keys of a script.
    pub(crate) fn allows_command(&self, turn: Turn, entry: &CommandEntry, frame: &Frame<'_>) -> bool {
        // Linked keys are in the slot of the key that names them.
        let is_near = |key: &&[u8]| self.has_holds_near(key_slot(key));
        if uses_links(entry, frame) && !keys_of(entry, frame).iter().any(is_near) {
            return true;
        }
        let mut is_allowed = !self.is_restoring();
        each_use(entry, frame, |key, mode| {
            is_allowed = is_allowed
                && match key {
                    Some(key) => self.allows_key(turn, key, mode),
                    None => self.allows(turn, &Target::Node, mode),
                };
        });
        is_allowed
    }
}

/// Adds a hold on a key, or on the whole node. A hold covers the key in every database.
pub fn add_hold(holds: &mut Holds, key: Option<&[u8]>, mode: Mode) {
    let held = holds.entry(key.map_or(Target::Node, target)).or_insert(mode);
    *held = mode.max(*held);
}

/// Returns the hold that a command needs on a key. A write needs even its sources exclusively, because it removes those that
/// have expired.
pub fn hold_mode(entry: &CommandEntry, may_change: bool) -> Mode {
    match may_change || entry.is(Flags::WRITE) {
        true => Mode::Exclusive,
        false => Mode::Shared,
    }
}

/// Adds the holds that a command needs.
pub(crate) fn add_holds_of(holds: &mut Holds, entry: &CommandEntry, frame: &Frame<'_>) {
    each_use(entry, frame, |key, mode| add_hold(holds, key, mode));
}

/// Calls `visit` for each key of a command, and with `None` if it needs the whole node. Commands that only list or count
/// keys need nothing, because they are not ordered with transactions.
fn each_use(entry: &CommandEntry, frame: &Frame<'_>, mut visit: impl FnMut(Option<&[u8]>, Mode)) {
    if entry.uses_all_keys() && entry.is(Flags::WRITE) {
        visit(None, Mode::Exclusive);
    } else if uses_links(entry, frame) || (!entry.uses_all_keys() && needs_all_stripes(entry.spec, frame)) {
        // The command uses keys that it does not name.
        visit(None, hold_mode(entry, false));
    }
    for key in used_keys(entry.spec, frame, 0, 0) {
        visit(Some(key.name), hold_mode(entry, key.may_change));
    }
}

fn uses_links(entry: &CommandEntry, frame: &Frame<'_>) -> bool {
    entry.may_use_links && entry.spec.links.applies(frame.iter())
}

fn target(key: &[u8]) -> Target {
    Target::Key {
        slot: key_slot(key),
        name: Bytes::copy_from_slice(key),
    }
}
