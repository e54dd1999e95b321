//! Pauses writes to slots while they are handed off to a new owner, so that the new owner receives every change. Reads
//! are not paused.
//!
//! A write command checks for a pause twice: before and after locking its shards. The second check is needed because a
//! handoff can start in between. The thread that starts a handoff briefly locks each shard, to wait for the commands
//! that have passed both checks. After that, nothing can write to the slots.
//!
//! Must not know: the source and target of the handoff.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base_notify::Notifier;
use holdfast_cluster_state::SlotSet;
use holdfast_commands::spec::Flags;
use holdfast_storage::keyspace::Keyspace;
use parking_lot::RwLock;

use crate::registry::{CommandEntry, KeyPlan};

/// The slots whose writes are paused for a handoff.
#[derive(Debug)]
pub struct SlotPause {
    on: AtomicBool,
    /// The paused slots, with one set for each handoff in progress.
    slots: RwLock<Vec<SlotSet>>,
    writers: Arc<Notifier>,
}

/// A guard that pauses writes to a set of slots until it is dropped.
#[derive(Debug)]
pub struct SlotPauseGuard {
    slot_pause: Arc<SlotPause>,
    slots: SlotSet,
}

impl SlotPause {
    /// Creates the state without paused slots. `writers` is notified whenever a pause ends.
    pub fn new(writers: &Arc<Notifier>) -> Self {
        Self {
            on: AtomicBool::new(false),
            slots: RwLock::default(),
            writers: Arc::clone(writers),
        }
    }

    /// Returns `true` if a migration has paused writes to at least one slot. The caller must hold a shard lock to rely
    /// on the result.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Returns `true` if writes to this slot are paused.
    pub fn holds(&self, slot: u16) -> bool {
        self.is_on() && self.slots.read().iter().any(|slots| slots.contains(slot))
    }

    /// Returns `true` if the command must wait although it has no key arguments. This applies to commands that modify
    /// the whole keyspace, such as FLUSHALL, while any slot is paused.
    pub fn blocks_keyless(&self, entry: &CommandEntry) -> bool {
        self.is_on() && entry.keys == KeyPlan::All && entry.is(Flags::WRITE)
    }

    /// Pauses writes to the slots, and waits for running writes to finish. The caller must hold no locks.
    pub fn hold(self: &Arc<Self>, keyspace: &Keyspace, slots: SlotSet) -> SlotPauseGuard {
        let mut all = self.slots.write();
        all.push(slots.clone());
        self.on.store(true, Ordering::Release);
        drop(all);
        // Lock and unlock each shard, to wait for the writes that are already running. Later writes cannot miss the
        // pause, because they check for it after locking their shard.
        for shard in 0..keyspace.shard_count() {
            drop(keyspace.lock_one(shard as u16));
        }
        SlotPauseGuard {
            slot_pause: Arc::clone(self),
            slots,
        }
    }
}

impl Drop for SlotPauseGuard {
    /// Ends the pause. The waiting commands then either run on this node or are redirected.
    fn drop(&mut self) {
        let mut all = self.slot_pause.slots.write();
        if let Some(own) = all.iter().position(|slots| *slots == self.slots) {
            all.swap_remove(own);
        }
        self.slot_pause.on.store(!all.is_empty(), Ordering::Release);
        drop(all);
        self.slot_pause.writers.notify();
    }
}
