//! Makes cold values hot before a command uses them.
//!
//! Must not know: commands, how a caller waits.

use std::sync::Arc;

use holdfast_base_memory::request::uninterrupted;

use super::{Collection, Data, OnExpired};
use crate::cold::{ColdError, ColdRead, NeededNodes, NodePosition};
use crate::encoding::entry::Entry;
use crate::encoding::table::Pos;
use crate::value::ValueRef;

/// The reason why [`Data::warm`] has not made all values hot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WarmError {
    /// The reads in [`Warming::reads`] must finish first.
    #[error("TRYAGAIN the values are being read from disk")]
    Pending,
    /// The values exceed [`Warming::max_bytes`].
    #[error(
        "ERR the values that the command must load need more memory than 'reserve-shares commands' allows"
    )]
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
    /// The keys of which nodes were made hot, each with the positions of those nodes.
    pub warmed_nodes: Vec<(Box<[u8]>, Vec<NodePosition>)>,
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
            .filter_map(|key| self.find_if(key.as_ref(), Entry::is_cold))
            .collect();
        if cold.is_empty() {
            Ok(())
        } else {
            self.warm_at(cold)
        }
    }

    /// Makes the nodes of a list or stream hot that `need` names. Does nothing if `key` has another type. A command
    /// calls this before it changes anything. `need` is called again until it names no cold node.
    ///
    /// # Errors
    /// See [`Self::warm`].
    #[inline(always)]
    pub fn warm_nodes<T: Collection>(
        &mut self,
        key: &[u8],
        need: impl Fn(&T, &mut NeededNodes<'_>),
    ) -> Result<(), WarmError> {
        if !self.keyspace().may_have_cold_values() {
            return Ok(());
        }
        self.warm_needed(key, &|value, needed| {
            _ = T::of(value).map(|value| need(value, needed))
        })
    }

    /// Makes all nodes of a list or stream hot.
    ///
    /// # Errors
    /// See [`Self::warm`].
    pub fn warm_all_nodes(&mut self, key: &[u8]) -> Result<(), WarmError> {
        self.warm_needed(key, &|value, needed| needed.add_all(value))
    }

    #[inline(never)]
    fn warm_needed(
        &mut self,
        key: &[u8],
        need: &dyn Fn(ValueRef<'_>, &mut NeededNodes<'_>),
    ) -> Result<(), WarmError> {
        let has_records = |entry: &Entry| {
            entry
                .value()
                .nodes()
                .is_some_and(|nodes| nodes.may_have_records())
        };
        let Some((s, pos)) = self.find_if(key, has_records) else {
            return Ok(());
        };
        let mut entry = self.locked.stripe(s).dbs[self.db as usize].table.get_mut(pos);
        let warming = &mut self.effects.warming;
        loop {
            let mut needed = NeededNodes::new(key, warming.max_bytes);
            need(entry.value(), &mut needed);
            needed.error.map_or(Ok(()), Err)?;
            let Some(nodes) = entry.value_mut().nodes().filter(|_| !needed.cold.is_empty()) else {
                return Ok(());
            };
            let reads = needed.start_reads();
            if warming.may_wait && !needed.is_final && reads.iter().any(|read| read.status().is_pending()) {
                warming.reads = reads;
                return Err(WarmError::Pending);
            }
            warming.max_bytes = warming.max_bytes.saturating_sub(needed.bytes);
            (warming.warmed_nodes).push((key.into(), needed.cold.keys().copied().collect()));
            uninterrupted(|| nodes.warm(&needed))?;
            if needed.is_final {
                return Ok(());
            }
        }
    }

    /// Finds a live key whose entry passes `test`, without side effects.
    #[inline]
    fn find_if(&self, key: &[u8], test: impl Fn(&Entry) -> bool) -> Option<(u16, Pos)> {
        let h = self.hash(key);
        let s = self.keyspace().stripe_of(h.slot);
        let table = &self.locked.stripe_ref(s).dbs[self.db as usize].table;
        let (pos, entry) = table.find_entry(h.hash, key).filter(|(_, entry)| test(entry))?;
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
            let entry = self.locked.stripe_ref(s).dbs[db as usize].table.get(pos);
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
            let stripe = self.locked.stripe(s);
            let mut entry = stripe.dbs[db as usize].table.get_mut(pos);
            let Some(cold) = entry.cold() else { continue };
            let hot = Entry::new(entry.key(), uninterrupted(|| cold.load())?, entry.expire_at_ms());
            warming.warmed.push((entry.key().into(), entry.access()));
            let copy = entry.swap_payload(hot);
            drop(entry);
            stripe.keep_copy(db, copy);
        }
        Ok(())
    }
}
