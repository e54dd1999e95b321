//! Makes cold values hot before a command uses them.
//!
//! Must not know: commands, how a caller waits.

use std::sync::Arc;

use super::{Data, OnExpired};
use crate::cold::{ColdError, ColdRead};
use crate::encoding::entry::Entry;
use crate::encoding::table::Pos;

/// The reason why [`Data::warm`] has not made all values hot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WarmError {
    /// The reads in [`Warming::reads`] must finish first.
    #[error("TRYAGAIN the values are being read from disk")]
    Pending,
    /// The values exceed [`Warming::max_bytes`].
    #[error("ERR the values that the command must load need more memory than command-memory-limit allows")]
    TooLarge,
    /// A value cannot be loaded.
    #[error(transparent)]
    Failed(#[from] ColdError),
}

/// The settings and results of [`Data::warm`] for one command.
#[derive(Debug, Default)]
pub struct Warming {
    /// True if the command can run again later. Otherwise it waits for the disk with its keys locked.
    pub may_wait: bool,
    /// The most bytes that one call may load, unless they belong to a single value.
    pub max_bytes: usize,
    /// The reads that [`WarmError::Pending`] refers to.
    pub reads: Vec<Arc<dyn ColdRead>>,
    /// The keys that were made hot, each with its access clock from before the command.
    pub warmed: Vec<(Box<[u8]>, u32)>,
}

impl Data<'_, '_> {
    /// Makes the values of `keys` hot. Reads those on disk in parallel. Records no access.
    ///
    /// # Errors
    /// See [`WarmError`]. No key has changed in a way that a client can see.
    #[inline]
    pub fn warm<K: AsRef<[u8]>>(&mut self, keys: impl IntoIterator<Item = K>) -> Result<(), WarmError> {
        if !self.keyspace().may_have_cold_values() {
            return Ok(());
        }
        let cold: Vec<_> = keys
            .into_iter()
            .filter_map(|key| self.find_cold(key.as_ref()))
            .collect();
        if cold.is_empty() {
            Ok(())
        } else {
            self.warm_at(cold)
        }
    }

    /// Finds a live key with a cold value, without side effects.
    #[inline]
    fn find_cold(&self, key: &[u8]) -> Option<(u16, Pos)> {
        let h = self.hash(key);
        let s = self.keyspace().shard_of(h.slot);
        let table = &self.locked.shard_ref(s).dbs[self.db as usize].table;
        let (pos, entry) = table
            .find_entry(h.hash, key)
            .filter(|(_, entry)| entry.is_cold())?;
        let is_expired = entry.expire_at_ms().is_some_and(|at| at <= self.now_ms);
        (!is_expired || self.on_expired == OnExpired::Ignore).then_some((s, pos))
    }

    #[inline(never)]
    fn warm_at(&mut self, mut places: Vec<(u16, Pos)>) -> Result<(), WarmError> {
        let mut seen = std::collections::HashSet::new();
        if places.len() > 1 {
            places.retain(|place| seen.insert(*place));
        }
        let (db, warming) = (self.db, &mut self.effects.warming);
        let values = places.iter().filter_map(|&(s, pos)| {
            let entry = self.locked.shard_ref(s).dbs[db as usize].table.get(pos);
            entry.cold()
        });
        if places.len() > 1
            && values.clone().map(|cold| cold.loaded_size()).sum::<usize>() > warming.max_bytes
        {
            return Err(WarmError::TooLarge);
        }
        let reads: Vec<_> = values.filter_map(|cold| cold.start_read()).collect();
        if warming.may_wait && reads.iter().any(|read| read.status().is_pending()) {
            warming.reads = reads;
            return Err(WarmError::Pending);
        }
        for (s, pos) in places {
            let shard = self.locked.shard(s);
            let entry = shard.dbs[db as usize].table.get_mut(pos);
            let Some(cold) = entry.cold() else { continue };
            let hot = Entry::new(entry.key(), cold.load()?, entry.expire_at_ms());
            warming.warmed.push((entry.key().into(), entry.access()));
            let copy = entry.swap_payload(hot);
            shard.keep_copy(db, copy);
        }
        Ok(())
    }
}
