//! Tracks *reserved* slots, which this node has marked as MIGRATING or IMPORTING in advance to speed up a reshard (ADR
//! 0037). Routing ignores these marks until the CLUSTER SETSLOT command arrives, or until a restart or failover.
//!
//! Must not know: when marks are reserved and released.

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
    /// Returns `true` if this node marked the slot in advance, and has not received CLUSTER SETSLOT for it yet.
    pub fn contains(&self, view: &View, slot: u16) -> bool {
        let (fence, slots) = &*self.slots.read();
        slots.contains(slot) && *fence == view.my_node_group().map(NodeGroup::fence)
    }

    /// Lets `change` edit the reserved slots. Clears them first if they were reserved in an epoch other than `own`'s.
    pub fn update<R>(&self, own: Fence, change: impl FnOnce(&mut SlotSet) -> R) -> R {
        let (fence, slots) = &mut *self.slots.write();
        if fence.replace(own) != Some(own) {
            *slots = SlotSet::new();
        }
        change(slots)
    }

    /// Returns `true` if a Raft proposal from before this node's restart could still remove a MIGRATING mark.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_unconfirmed`].
    pub fn set_unconfirmed(&self, on: bool) {
        self.is_unconfirmed.store(on, Ordering::Release);
    }
}
