//! Protects single keys from eviction. A key stays protected until it is removed, even if its value is replaced.
//!
//! Must not know: commands, how keys are chosen for eviction.

use super::journal::OldState;
use super::{Data, save_pre_image};
use crate::access::Usage;
use crate::encoding::entry::Entry;

/// The numbers of protected keys in one table. They tell eviction whether any other key is left.
#[derive(Debug, Default)]
pub struct ProtectedCounts {
    pub(crate) all: u32,
    /// Counts the keys that have an expiry.
    pub(crate) volatile: u32,
}

impl ProtectedCounts {
    /// Returns `true` if no key is protected.
    pub fn is_empty(&self) -> bool {
        self.all == 0
    }

    #[inline(always)]
    pub(crate) fn add(&mut self, entry: &Entry) {
        if entry.is_protected() {
            self.all += 1;
            self.volatile += u32::from(entry.has_expiry());
        }
    }

    #[inline(always)]
    pub(crate) fn remove(&mut self, entry: &Entry) {
        if entry.is_protected() {
            self.all -= 1;
            self.volatile -= u32::from(entry.has_expiry());
        }
    }

    #[inline(always)]
    pub(super) fn note_expiry(&mut self, entry: &Entry, had_expiry: bool) {
        if entry.is_protected() {
            self.volatile = self.volatile + u32::from(entry.has_expiry()) - u32::from(had_expiry);
        }
    }
}

impl Data<'_, '_> {
    /// Returns whether a key is protected, or `None` if it does not exist. Counts no access, hit or miss.
    pub fn protection(&mut self, key: &[u8]) -> Option<bool> {
        let (s, pos) = self.find(key)?;
        Some(self.entry(s, pos).is_protected())
    }

    /// Sets the protection of a key, even if it has expired. The caller records the change with [`Data::changed`].
    pub fn set_protection(&mut self, db: u32, key: &[u8], is_protected: bool) {
        let Some((s, pos)) = self.locate(db, key) else {
            return;
        };
        let stripe = self.locked.stripe(s);
        save_pre_image(stripe, db, pos);
        let d = &mut stripe.dbs[db as usize];
        let entry = d.table.get_mut_unmeasured(pos);
        (self.effects.journal).note(db, key, || OldState::Protection(entry.is_protected()));
        d.protected.remove(entry);
        entry.set_usage(Usage::new(is_protected));
        d.protected.add(entry);
    }
}
