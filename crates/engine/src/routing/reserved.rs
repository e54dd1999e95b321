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

/// The slots that this node set to MIGRATING or IMPORTING early, to speed up resharding. They are routed as normal
/// slots until CLUSTER SETSLOT arrives.
#[derive(Debug, Default)]
pub struct ReservedMarks {
    /// The slots, and the epoch in which they were reserved.
    slots: RwLock<(Option<Fence>, SlotSet)>,
    is_unconfirmed: AtomicBool,
}

impl ReservedMarks {
    /// Returns `true` if the slot is reserved: it is already marked MIGRATING or IMPORTING, but CLUSTER SETSLOT has not
    /// arrived yet.
    pub fn contains(&self, view: &View, slot: u16) -> bool {
        let (fence, slots) = &*self.slots.read();
        slots.contains(slot) && *fence == view.my_node_group().map(NodeGroup::fence)
    }

    /// Calls `change` to edit the set of reserved slots. `own` identifies this node's group and its epoch. If `own` has
    /// changed since the last call, the old reservations are invalid and are cleared first.
    pub fn update<R>(&self, own: Fence, change: impl FnOnce(&mut SlotSet) -> R) -> R {
        let (fence, slots) = &mut *self.slots.write();
        if fence.replace(own) != Some(own) {
            *slots = SlotSet::new();
        }
        change(slots)
    }

    /// Returns `true` if it is not yet certain which of this node's slots are MIGRATING. This happens after a restart:
    /// the node may have asked Raft to clear a MIGRATING state, and that request may still be committed.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_unconfirmed`].
    pub fn set_unconfirmed(&self, on: bool) {
        self.is_unconfirmed.store(on, Ordering::Release);
    }
}
