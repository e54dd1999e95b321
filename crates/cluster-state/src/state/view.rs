//! One node's view of the cluster state. Command execution uses the view to find a slot's owner and to check whether
//! this node may serve the slot. A view is immutable and is replaced as a whole.
//!
//! Must not know: how ownership is decided.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::{ClusterState, Node, NodeGroup};
use crate::ids::{NodeGroupId, NodeId};
use crate::slots::{SLOTS, SlotSet};

/// The routing decision for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// This node's group owns the slot.
    Mine {
        /// The migration target, if the slot is migrating. Requests for missing keys are redirected there with ASK.
        migrating_to: Option<&'a Node>,
    },
    /// Another node group owns the slot. Clients get a MOVED redirect to that group's primary.
    Elsewhere {
        /// The owning group's primary.
        primary: &'a Node,
        /// True if this node's group is importing the slot, and therefore accepts commands for it after ASKING.
        importing: bool,
    },
    /// The slot is unassigned (CLUSTERDOWN).
    Unassigned {
        /// True if this node's group is importing the slot, and therefore accepts commands for it after ASKING.
        importing: bool,
    },
}

/// One node's view of the cluster state.
#[derive(Clone, Debug)]
pub struct View {
    /// The local node's ID.
    pub me: NodeId,
    /// The replicated state. This node is missing from the state if it is still joining or has been removed.
    pub state: Arc<ClusterState>,
    /// Slots that this node's group owns but must not serve yet, because the previous owner may still be serving them.
    pub held: SlotSet,
    /// True if `held` is not empty.
    pub holds: bool,
    my_number: u16,
    primary: bool,
    slot_owners: OnceLock<SlotOwners>,
}

/// Facts about the whole slot table. They are computed on first use, because most views never need them.
#[derive(Clone, Debug)]
struct SlotOwners {
    groups: Vec<NodeGroupId>,
    is_one_group: bool,
}

impl View {
    /// Creates the view for node `me`. `held` contains the slots that it owns but must not serve yet.
    pub fn new(me: NodeId, state: Arc<ClusterState>, held: SlotSet) -> Self {
        let node_group = state.node_group_of(me);
        let my_number = node_group.map_or(0, |node_group| node_group.number);
        let primary = node_group.is_some_and(|node_group| node_group.primary == me);
        let holds = !held.is_empty();
        Self {
            me,
            state,
            held,
            holds,
            my_number,
            primary,
            slot_owners: OnceLock::new(),
        }
    }

    /// Returns `true` if this node is the primary of its node group.
    #[inline]
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// Returns this node's group, or `None` if this node is not in the cluster state yet.
    pub fn my_node_group(&self) -> Option<&NodeGroup> {
        self.state.node_group_of(self.me)
    }

    /// Returns the node groups that own slots, or are a target of a slot that moves key by key.
    pub fn groups_with_keys(&self) -> &[NodeGroupId] {
        &self.slot_owners().groups
    }

    /// Returns `true` if one node group owns all slots, and none is migrating.
    #[inline]
    pub fn has_one_owner(&self) -> bool {
        self.slot_owners().is_one_group
    }

    #[inline]
    fn slot_owners(&self) -> &SlotOwners {
        self.slot_owners.get_or_init(|| {
            let state = &self.state;
            let mut first_slots = state.first_slots();
            for (slot, marks) in &state.open_slots {
                for target in marks.targets() {
                    first_slots.entry(target).or_insert(*slot);
                }
            }
            let mut groups: Vec<_> = first_slots.keys().copied().collect();
            groups.sort_by_key(|group| first_slots[group]);
            let is_covered = state.assigned() == usize::from(SLOTS);
            SlotOwners {
                is_one_group: groups.len() == 1 && is_covered && state.migrations.is_empty(),
                groups,
            }
        })
    }

    /// Returns `true` if the slot is migrating, atomically or key by key.
    pub fn is_moving(&self, slot: u16) -> bool {
        self.state.open_slots.contains_key(&slot) || self.is_moving_atomically(slot)
    }

    /// Returns `true` if the slot is part of a running atomic migration.
    pub fn is_moving_atomically(&self, slot: u16) -> bool {
        self.state.migrations.values().any(|m| m.slots.contains(slot))
    }

    /// Returns the slots of all running migrations to this node's group.
    pub fn incoming_slots(&self) -> SlotSet {
        let group = self.my_node_group().map(|group| group.id);
        let mut slots = SlotSet::new();
        for migration in self.state.migrations.values().filter(|m| Some(m.to) == group) {
            slots.extend_from(&migration.slots);
        }
        slots
    }

    /// Returns the route for a slot, which must be below [`SLOTS`].
    #[inline]
    pub fn route(&self, slot: u16) -> Route<'_> {
        let owner = self.state.owners()[usize::from(slot % SLOTS)];
        let marks = if self.state.open_slots.is_empty() {
            None
        } else {
            self.state.open_slots.get(&slot)
        };
        if owner != 0 && owner == self.my_number {
            let migrating_to = marks.and_then(|marks| marks.migrating_to).and_then(|id| {
                self.state
                    .node_groups
                    .get(&id)
                    .and_then(|node_group| self.state.nodes.get(&node_group.primary))
            });
            return Route::Mine { migrating_to };
        }
        let importing = marks.is_some_and(|marks| {
            self.my_node_group()
                .is_some_and(|node_group| marks.importers.contains(&node_group.id))
        });
        match self
            .state
            .node_group_by_number(owner)
            .and_then(|node_group| self.state.nodes.get(&node_group.primary))
        {
            Some(primary) => Route::Elsewhere { primary, importing },
            None => Route::Unassigned { importing },
        }
    }

    /// Returns `true` if this node's group owns the slot. Unlike [`View::route`], it is cheap enough to call for all slots.
    #[inline]
    pub fn group_owns(&self, slot: u16) -> bool {
        self.my_number != 0 && self.state.owners().get(usize::from(slot)) == Some(&self.my_number)
    }

    /// Returns `true` if this node is the slot's primary and is not waiting for the previous owner to stop serving it.
    /// The caller must check the lease separately.
    #[inline]
    pub fn may_serve(&self, slot: u16) -> bool {
        self.primary && self.group_owns(slot) && !(self.holds && self.held.contains(slot))
    }
}

/// A shared cell holding the current view. Readers cache their own reference and check a generation counter to detect
/// changes.
#[derive(Debug)]
pub struct ViewCell {
    generation: AtomicU64,
    current: Mutex<Arc<View>>,
}

impl ViewCell {
    /// Creates a cell with an initial view.
    pub fn new(view: View) -> Arc<Self> {
        Arc::new(Self {
            generation: AtomicU64::new(1),
            current: Mutex::new(Arc::new(view)),
        })
    }

    /// Replaces the current view.
    pub fn set(&self, view: View) {
        *self.current.lock() = Arc::new(view);
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Returns the current view.
    pub fn get(&self) -> Arc<View> {
        Arc::clone(&self.current.lock())
    }

    /// Creates a reader for one thread.
    pub fn reader(self: &Arc<Self>) -> ViewReader {
        let generation = self.generation.load(Ordering::Acquire);
        ViewReader {
            cell: Arc::clone(self),
            generation,
            view: self.get(),
        }
    }
}

/// A per-thread reader of the current view. While the view is unchanged, each access takes only one atomic load and one
/// comparison.
#[derive(Debug)]
pub struct ViewReader {
    cell: Arc<ViewCell>,
    generation: u64,
    view: Arc<View>,
}

impl ViewReader {
    /// Returns the current view.
    #[inline]
    pub fn view(&mut self) -> &Arc<View> {
        let generation = self.cell.generation.load(Ordering::Acquire);
        if generation != self.generation {
            self.view = self.cell.get();
            self.generation = generation;
        }
        &self.view
    }

    /// Returns the cached view without refreshing it.
    #[inline]
    pub fn seen(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns `true` if the cached view is still current.
    #[inline]
    pub fn is_current(&self) -> bool {
        self.cell.generation.load(Ordering::Acquire) == self.generation
    }
}
