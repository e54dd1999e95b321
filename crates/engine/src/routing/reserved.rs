//! Tracks *reserved* slots (ADR 0037). To speed up a reshard, this node sets the slots that it expects to move next to
//! MIGRATING or IMPORTING in advance.
//!
//! Routing ignores that state until CLUSTER SETSLOT arrives for the slot, or until a restart or failover.
//!
//! Must not know: when slots are reserved and released.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_consensus::SlotSet;
use holdfast_consensus::state::{Fence, NodeGroup, View};
use parking_lot::RwLock;

/// The slots that were marked as MIGRATING or IMPORTING in advance. Routing ignores these marks.
#[derive(Debug, Default)]
pub struct ReservedMarks {
    /// The slots, and the epoch in which they were reserved.
    slots: RwLock<(Option<Fence>, SlotSet)>,
    is_unconfirmed: AtomicBool,
}

impl ReservedMarks {
    /// Returns `true` if this node set the slot to MIGRATING or IMPORTING in advance, and is still waiting for the
    /// matching CLUSTER SETSLOT.
    pub fn contains(&self, view: &View, slot: u16) -> bool {
        let (fence, slots) = &*self.slots.read();
        slots.contains(slot) && *fence == view.my_node_group().map(NodeGroup::fence)
    }

    /// Calls `change` to edit the set of reserved slots. `own` identifies this node's current epoch. Reservations from
    /// any other epoch are discarded first.
    pub fn update<R>(&self, own: Fence, change: impl FnOnce(&mut SlotSet) -> R) -> R {
        let (fence, slots) = &mut *self.slots.write();
        if fence.replace(own) != Some(own) {
            *slots = SlotSet::new();
        }
        change(slots)
    }

    /// Returns `true` if the MIGRATING state of this node's slots cannot be trusted yet. After a restart, an earlier
    /// Raft proposal to clear that state may still be committed.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_unconfirmed`].
    pub fn set_unconfirmed(&self, on: bool) {
        self.is_unconfirmed.store(on, Ordering::Release);
    }
}
