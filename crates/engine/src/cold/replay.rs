//! Packs the values that a replay writes, once half of the memory is used and they cannot move to disk. A replay is much
//! faster than the clients were, so its values would not become idle in time.
//!
//! Values are packed in batches. Packing after each command would unpack and pack a whole collection for each small change.
//!
//! Must not know: where the commands come from.

use std::collections::HashSet;

use holdfast_base_memory::data;
use holdfast_resp::Frame;
use holdfast_storage::keyspace::Locked;
use holdfast_tier::DiskStatus;

use crate::Engine;
use crate::locking::keys_of;
use crate::registry::CommandEntry;

/// A batch may take half of the free memory, but at least this fraction of the limit.
const MIN_BATCH_DIVISOR: u64 = 32;
/// Limits the time for which a load shows no progress.
const MAX_BATCH_BYTES: u64 = 1 << 30;
/// The memory of an entry in [`PackingBatch::keys`] without its name, including the table's free space.
const KEY_OVERHEAD_BYTES: usize = 80;

/// The keys that a replay has written and not packed yet.
#[derive(Debug, Default)]
pub(crate) struct PackingBatch {
    /// Each key with its database.
    keys: HashSet<(u32, Box<[u8]>)>,
    /// The memory that `keys` has gained since values were last packed. It does not count as data.
    key_bytes: u64,
    /// The smallest size of the data since values were last packed, or since the first key was added.
    lowest_used_bytes: u64,
    is_due: bool,
}

impl PackingBatch {
    /// Adds the keys of a command that has run, if values are to be packed now. Returns `true` if that fills the batch.
    pub(super) fn add(&mut self, engine: &Engine, db: u32, entry: &CommandEntry, frame: &Frame<'_>) -> bool {
        let tier = &engine.cold.tier;
        if !engine.config.value_compression() || (tier.has_disk() && tier.status() == DiskStatus::Ok) {
            return false;
        }
        let (used_bytes, limit_bytes) = (data::total(), engine.memory_limit());
        if used_bytes <= limit_bytes / 2 {
            return false;
        }
        if self.keys.is_empty() || used_bytes < self.lowest_used_bytes {
            self.lowest_used_bytes = used_bytes;
        }
        for key in keys_of(entry, frame) {
            if self.keys.insert((db, key.into())) {
                self.key_bytes += (key.len() + KEY_OVERHEAD_BYTES) as u64;
            }
        }
        let max_bytes = (limit_bytes.saturating_sub(self.lowest_used_bytes) / 2).clamp(
            (limit_bytes / MIN_BATCH_DIVISOR).min(MAX_BATCH_BYTES),
            MAX_BATCH_BYTES,
        );
        let is_full = used_bytes + self.key_bytes > self.lowest_used_bytes + max_bytes;
        self.is_due |= is_full;
        is_full
    }

    /// Returns `true` if the batch has been full since the last [`Self::pack_all`].
    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Packs the values in the stripes of `locked`, and keeps the other keys. This bounds the memory within a transaction.
    pub(crate) fn pack_locked(&mut self, engine: &Engine, locked: &mut Locked<'_>) {
        let keyspace = &engine.keyspace;
        self.keys.retain(|(db, key)| {
            let is_locked = locked.holds(keyspace.stripe_of(keyspace.hash(key).slot));
            if is_locked {
                pack(engine, locked, *db, key);
            }
            !is_locked
        });
        (self.key_bytes, self.lowest_used_bytes) = (0, data::total());
    }

    /// Packs all values, and starts a new batch. The caller must hold no locks.
    pub(crate) fn pack_all(&mut self, engine: &Engine) {
        let keyspace = &engine.keyspace;
        for (db, key) in std::mem::take(self).keys {
            let mut locked = keyspace.lock_one(keyspace.stripe_of(keyspace.hash(&key).slot));
            pack(engine, &mut locked, db, &key);
        }
    }
}

fn pack(engine: &Engine, locked: &mut Locked<'_>, db: u32, key: &[u8]) {
    locked.cool(db, key, |value| engine.cold.tier.pack_value(key, value));
}
