//! The slots whose SETSLOT mark this node has committed before any operator asked for it (ADR 0037). This process
//! ignores such a mark. After a restart or a failover, the mark is in effect.
//!
//! Must not know: when marks are reserved and released.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_consensus::SlotSet;
use holdfast_consensus::state::{Fence, NodeGroup, View};
use parking_lot::RwLock;

/// The slots with a reserved mark.
#[derive(Debug, Default)]
pub struct ReservedMarks {
    /// The slots, and the epoch in which they were reserved.
    slots: RwLock<(Option<Fence>, SlotSet)>,
    is_unconfirmed: AtomicBool,
}

impl ReservedMarks {
    /// Returns `true` if this node's mark on the slot is only reserved.
    pub fn contains(&self, view: &View, slot: u16) -> bool {
        let (fence, slots) = &*self.slots.read();
        slots.contains(slot) && *fence == view.my_node_group().map(NodeGroup::fence)
    }

    /// Calls `change` with the slots reserved in the epoch of `own`. Discards the slots of any other epoch.
    pub fn update<R>(&self, own: Fence, change: impl FnOnce(&mut SlotSet) -> R) -> R {
        let (fence, slots) = &mut *self.slots.write();
        if fence.replace(own) != Some(own) {
            *slots = SlotSet::new();
        }
        change(slots)
    }

    /// Returns `true` if a release that this node proposed before its restart may still be committed.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_unconfirmed`].
    pub fn set_unconfirmed(&self, on: bool) {
        self.is_unconfirmed.store(on, Ordering::Release);
    }
}
