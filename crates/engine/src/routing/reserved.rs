//! Tracks *reserved* slots (ADR 0037). To speed up a reshard, this node predicts which slots will move next. It
//! reserves them by marking them as MIGRATING or IMPORTING in advance.
//!
//! Routing ignores such a mark until CLUSTER SETSLOT arrives for the slot, or until a restart or failover.
//!
//! Must not know: when slots are reserved and released.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_topology::SlotSet;
use holdfast_topology::state::{Fence, NodeGroup, View};
use parking_lot::RwLock;

/// The slots that this node marked as MIGRATING or IMPORTING before CLUSTER SETSLOT asked for it, to speed up
/// resharding. Routing ignores such a mark until the CLUSTER SETSLOT for that slot arrives.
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

    /// Returns `true` if this node has restarted and cannot be sure yet which of its slots are MIGRATING. Before the
    /// restart, the node may have proposed to clear the MIGRATING state of a slot. Raft could still commit that
    /// proposal.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Acquire)
    }

    /// Sets the flag that [`Self::is_unconfirmed`] returns.
    pub fn set_unconfirmed(&self, on: bool) {
        self.is_unconfirmed.store(on, Ordering::Release);
    }
}
