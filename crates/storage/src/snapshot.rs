//! Point-in-time snapshots without fork. The data is scanned in short steps, called slices, while writes continue.
//! Before a writer changes data that the scan has not reached, it saves the old value, called the pre-image.
//!
//! ```text
//! begin (all stripes locked): each stripe gets a new epoch and a handle to the snapshot's shared state
//! scan  (one stripe locked per short slice): entries with an older epoch go to the sink and get the new epoch
//! write (a mutating method in `data`): an entry with an older epoch has its pre-image saved and gets the new epoch
//! ```
//!
//! An epoch is a generation number that shows whether an entry has been saved. Each entry that existed when the
//! snapshot started is saved exactly once: either by the scan or as a pre-image. Entries created later start with the
//! new epoch, so the scan skips them.
//!
//! The only extra memory is the queue of pre-images. [`SnapshotCut::waiting_bytes`] reports its size, so that writers
//! can be throttled.
//!
//! A big collection is neither copied nor read in one step. It is scanned in slices, and an attached `Undo` holds the
//! pre-images of individual elements. A big list instead shares its nodes with the snapshot, copy-on-write. No lock is
//! held for longer than one slice, regardless of value size.
//!
//! Values on disk are read first, in file order. That is only a shortcut: the scan finds any value that this sweep has
//! missed, and reads that value separately. No value becomes hot.
//!
//! Must not know: files, formats, the log. All output goes to a [`SnapshotSink`].

mod cut;
mod items;
mod pressure;
#[cfg(test)]
mod tests;
mod walker;

pub use cut::SnapshotCut;
pub(crate) use cut::{Image, keep};
pub use items::{Element, KeyMeta, SnapshotError};
pub use pressure::{Pressure, PressureWatcher};
pub use walker::Walker;

use crate::cold::{ColdRef, Part, PartCursor};
use crate::encoding::entry::Entry;
use crate::keyspace::Stripe;
use crate::value::{Kind, ValueRef};

/// The receiver of a snapshot's data. It is called with a stripe locked, so it may only write to memory.
pub trait SnapshotSink {
    /// Returns `false` if the sink would ignore this key, so that its value need not be loaded.
    fn wants(&self, _key: &[u8]) -> bool {
        true
    }
    /// Returns `true` if the sink can write this value without loading it.
    fn accepts_cold(&self, _cold: ColdRef<'_>) -> bool {
        false
    }
    /// Writes a whole value. It is cold only if [`Self::accepts_cold`] allows that.
    fn value(&mut self, meta: &KeyMeta<'_>, value: ValueRef<'_>);
    /// Writes the next part of a long list or stream. `whole` may have cold nodes, but `part` has none.
    fn part(&mut self, meta: &KeyMeta<'_>, whole: ValueRef<'_>, part: &Part);
    /// Starts a collection of exactly `len` elements, or a string of exactly `len` bytes. The elements of a set or hash
    /// then arrive in arbitrary order, and expired hash fields are included. The elements of a sorted set arrive in
    /// nearly sorted order.
    fn begin(&mut self, meta: &KeyMeta<'_>, kind: Kind, len: usize);
    /// Writes the next element of the current value.
    fn element(&mut self, element: Element<'_>);
    /// Ends the current value.
    fn end(&mut self);
    /// Returns the total number of bytes written to the sink. Used to limit the amount of work in one scan step.
    fn written(&self) -> usize;
}

/// Whether a snapshot has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkProgress {
    /// More data remains to be scanned.
    More,
    /// All data has been scanned.
    Done,
}

/// Writes the current keys of locked stripes, without taking a snapshot.
#[derive(Debug, Default)]
pub struct LockedWriter {
    /// The long values that are not written yet.
    long: Vec<Image>,
    cursor: PartCursor,
}

impl LockedWriter {
    /// Writes the keys of one database in a stripe, except for those that [`Self::write_part`] writes.
    ///
    /// # Errors
    /// Returns an error if a cold value cannot be loaded.
    pub fn write_keys(
        &mut self,
        stripe: &Stripe,
        db: u32,
        sink: &mut impl SnapshotSink,
    ) -> Result<(), SnapshotError> {
        for entry in stripe.dbs[db as usize].table.iter() {
            match entry.value().has_cold_nodes() {
                true => self.long.push(Image::new(entry, db, entry.value().duplicate())),
                false => entry.with_loaded(|entry| sink.value(&meta_of(entry, db), entry.value()))?,
            }
        }
        Ok(())
    }

    /// Writes a part of a value with cold nodes. Returns `false` if there is none left.
    ///
    /// # Errors
    /// Returns an error if a cold node cannot be loaded.
    pub fn write_part(&mut self, sink: &mut impl SnapshotSink) -> Result<bool, SnapshotError> {
        while let Some(image) = self.long.last() {
            if let Some(part) = self.cursor.next(image.value.as_ref()) {
                sink.part(&image.meta(), image.value.as_ref(), &part.load(&image.key)?);
                return Ok(true);
            }
            self.long.pop();
            self.cursor = PartCursor::default();
        }
        Ok(false)
    }
}

fn meta_of(entry: &Entry, db: u32) -> KeyMeta<'_> {
    KeyMeta {
        db,
        key: entry.key(),
        expire_at_ms: entry.expire_at_ms(),
        access: entry.access(),
        is_protected: entry.is_protected(),
    }
}
