//! The moment in which slots are handed over: their writers wait, so that the new owner gets everything. Reads go on.
//!
//! Who writes has looked here before it got its locks, perhaps too early; so it looks once more with the locks in hand, and
//! whoever begins a handoff takes every lock for a moment. After that nothing is written.
//!
//! Must not know: who hands over, and to whom.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_commands::spec::Flags;
use holdfast_consensus::SlotSet;
use holdfast_storage::keyspace::Keyspace;
use parking_lot::RwLock;

use crate::registry::{Entry, KeyPlan};

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Handoff {
    on: AtomicBool,
    /// One set for each handoff.
    slots: RwLock<Vec<SlotSet>>,
}

/// Writers of some slots wait for as long as this lives.
#[derive(Debug)]
pub struct Hold {
    handoff: Arc<Handoff>,
    slots: SlotSet,
}

impl Handoff {
    /// Whether slots are being handed over. Certain while a shard is locked.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Whether writers of this slot have to wait.
    pub fn holds(&self, slot: u16) -> bool {
        self.is_on() && self.slots.read().iter().any(|slots| slots.contains(slot))
    }

    /// Whether a command without keys has to wait, as it changes all slots.
    pub fn holds_unkeyed(&self, entry: &Entry) -> bool {
        self.is_on() && entry.keys == KeyPlan::All && entry.is(Flags::WRITE)
    }

    /// Has writers of these slots wait: when this returns, none of them is writing. No lock may be held.
    pub fn hold(self: &Arc<Self>, keyspace: &Keyspace, slots: SlotSet) -> Hold {
        let mut all = self.slots.write();
        all.push(slots.clone());
        self.on.store(true, Ordering::Release);
        drop(all);
        // Whoever looked before has finished, or looks again.
        for shard in 0..keyspace.shard_count() {
            drop(keyspace.lock_one(shard as u16));
        }
        Hold {
            handoff: Arc::clone(self),
            slots,
        }
    }
}

impl Drop for Hold {
    /// Lets them go on, here or where they are sent.
    fn drop(&mut self) {
        let mut all = self.handoff.slots.write();
        if let Some(own) = all.iter().position(|slots| *slots == self.slots) {
            all.swap_remove(own);
        }
        self.handoff.on.store(!all.is_empty(), Ordering::Release);
    }
}
