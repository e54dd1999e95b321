//! Decides whether this node may serve its slots (ADR 0019). The node must be its node group's primary, and hold a slot
//! lease and a role lease. In addition, each slot's previous owner must have stopped serving the slot.
//!
//! An entry that moves slots or the primary role is a *loss* for one node and a *gain* for another. A loss is *open*
//! until the leader knows that the previous owner has stopped serving. Until then, its slots are *held*: their new owner
//! does not serve them. Each grant from the leader lists the held slots, and the *safe index*, up to which no loss is
//! open.
//!
//! Must not know: which node is the leader, how the leader is elected.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_cluster_state::state::{ClusterChange, ClusterState};
use holdfast_cluster_state::{NodeId, RaftId, SlotSet};

use crate::codec::{self, Malformed};
use crate::proto;

/// A record of a Raft entry that took slots away from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    pub index: u64,
    /// The previous owner, or `None` if it is unknown.
    pub old_owner: Option<RaftId>,
    /// The new owner, if known. The leader tells it at once when the loss is closed.
    pub new_owner: Option<RaftId>,
    /// The length of the previous owner's slot lease, in ms. That node may leave the state before the lease expires.
    pub slot_lease_ms: u64,
    /// The slots, as inclusive ranges.
    slots: Vec<(u16, u16)>,
    /// The in-sync replicas of the previous owner, each of which can revoke its role lease.
    grantors: Vec<RaftId>,
    /// If this node is one of them: the time at which its last grant expires, on the `patient` clock.
    revoked_at: Option<u64>,
}

/// The leases that the leader has granted. All times are on the `eager` clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderLeases {
    /// The end of the slot lease.
    pub slots_until: u64,
    /// The end of the role lease that the leader has granted in place of the replicas.
    pub role_until: u64,
}

/// The state that determines whether this node may serve.
#[derive(Debug)]
pub(crate) struct Serving {
    /// The epoch for which this node was granted leases, or 0.
    lease_epoch: u64,
    leases: LeaderLeases,
    /// The time until which no leader accepts a copy in place of this process, on the `eager` clock.
    accepted_until: u64,
    pub safe_index: u64,
    /// The held slots of this node, by the index of the entry that it gained them with.
    gains: Vec<(u64, SlotSet)>,
    /// The losses that are open as far as this node knows, oldest first.
    pub losses: Vec<Loss>,
    /// For each node, the index of the last Raft entry that took slots away from it. Defaults to `base` for nodes that
    /// are not in the map.
    lost_at: BTreeMap<NodeId, u64>,
    base: u64,
}

impl Serving {
    /// Creates the initial state. The node serves no slots until the leader has answered its status report.
    pub(crate) fn new(state: &ClusterState, losses: Vec<Loss>, safe_index: u64) -> Self {
        let mut serving = Self {
            lease_epoch: 0,
            leases: LeaderLeases::default(),
            accepted_until: 0,
            safe_index,
            gains: Vec::new(),
            losses: Vec::new(),
            lost_at: BTreeMap::new(),
            base: 0,
        };
        serving.restored(state, losses);
        serving
    }

    /// Continues from a snapshot, which lists the `losses` that were open when it was taken. A snapshot does not show
    /// which slots this node has gained recently, so all are held until the leader's next grant.
    pub(crate) fn restored(&mut self, state: &ClusterState, losses: Vec<Loss>) {
        self.base = state.index;
        self.lost_at.clear();
        self.losses = losses;
        self.losses.retain(|loss| loss.index > self.safe_index);
        self.gains.clear();
        self.gained(state.index, SlotSet::all());
    }

    /// Records which nodes lost or gained slots when the Raft entry at `index` was applied. `state` already includes
    /// that entry. For a failover, `was_in_sync` is the group's in-sync set before the entry.
    pub(crate) fn note(
        &mut self,
        me: NodeId,
        index: u64,
        changes: &[ClusterChange],
        state: &ClusterState,
        was_in_sync: &BTreeSet<NodeId>,
    ) {
        let member = |id: NodeId| state.nodes.get(&id).map(|node| node.raft_id);
        let nobody = BTreeSet::new();
        for change in changes {
            // `from` is `None` if the slots had no owner. Otherwise it has the owner, if known, and its in-sync set.
            let (slots, from, new_owner) = match change {
                ClusterChange::Slots { slots, from, to } => {
                    let from = from.map(|id| match state.node_groups.get(&id) {
                        Some(group) => (Some(group.primary), &group.in_sync),
                        None => (None, &nobody),
                    });
                    let to = to.and_then(|id| state.node_groups.get(&id));
                    (slots.clone(), from, to.map(|group| group.primary))
                }
                ClusterChange::Promoted { node_group, from, to } => (
                    state.slots_of(*node_group),
                    Some((Some(*from), was_in_sync)),
                    Some(*to),
                ),
                ClusterChange::Joined(_)
                | ClusterChange::Left(..)
                | ClusterChange::Moved(_)
                | ClusterChange::Voters
                | ClusterChange::Marks
                | ClusterChange::Role(_)
                | ClusterChange::InSync(_)
                | ClusterChange::History(_)
                | ClusterChange::Profile(_)
                | ClusterChange::Migration(_)
                | ClusterChange::Acl(_)
                | ClusterChange::Functions
                | ClusterChange::Setting(_)
                | ClusterChange::Definitions
                | ClusterChange::FeatureLevel(_)
                | ClusterChange::Intent
                | ClusterChange::Former => continue,
            };
            if let Some((old_owner, in_sync)) = from {
                self.lost_at.extend(old_owner.map(|id| (id, index)));
                if index > self.safe_index {
                    self.losses.push(Loss {
                        index,
                        old_owner: old_owner.and_then(member),
                        new_owner: new_owner.and_then(member),
                        slot_lease_ms: old_owner
                            .and_then(|id| state.nodes.get(&id))
                            .map_or(0, |node| node.profile.slot_lease_ms),
                        slots: slots.ranges(),
                        grantors: in_sync.iter().copied().filter_map(member).collect(),
                        revoked_at: None,
                    });
                }
            }
            if new_owner == Some(me) {
                self.gained(index, slots);
            }
        }
    }

    fn gained(&mut self, index: u64, slots: SlotSet) {
        if index > self.safe_index {
            self.gains.push((index, slots));
        }
    }

    /// Returns the Raft log index that `node` must apply before it gets a lease. With an older state, the node could
    /// serve slots that it no longer owns.
    pub(crate) fn required_index(&self, node: NodeId) -> u64 {
        self.lost_at.get(&node).copied().unwrap_or(0).max(self.base)
    }

    /// Records for each new loss in which `me` is a grantor that its grants have expired by `granted_until`.
    pub(crate) fn revoke(&mut self, me: RaftId, granted_until: u64) {
        for loss in self.losses.iter_mut().filter(|loss| loss.grantors.contains(&me)) {
            loss.revoked_at.get_or_insert(granted_until);
        }
    }

    /// Returns the open losses whose previous owner has no role lease from this node at `now`, and will get none. The
    /// newest come first.
    pub(crate) fn revoked(&self, now: u64) -> impl Iterator<Item = proto::Revoked> {
        self.losses.iter().rev().filter_map(move |loss| {
            let (primary, index) = (loss.old_owner?, loss.index);
            (loss.revoked_at? <= now).then_some(proto::Revoked { primary, index })
        })
    }

    /// Returns `true` if this node has held slots.
    pub(crate) fn has_gains(&self) -> bool {
        !self.gains.is_empty()
    }

    /// Returns `true` if this node has held slots, or can help the leader to close a loss.
    pub(crate) fn awaits_leader(&self) -> bool {
        self.has_gains() || self.losses.iter().any(|loss| loss.revoked_at.is_some())
    }

    /// Returns the slots of all open losses.
    pub(crate) fn open_slots(&self) -> SlotSet {
        let ranges = self.losses.iter().flat_map(|loss| loss.slots.iter().copied());
        SlotSet::from_ranges(ranges).expect("the ranges come from slot sets")
    }

    /// Records the leader's word that no loss up to `safe_index` is open, and that the open losses up to `applied` have
    /// only the slots `open`. Returns `true` if this node may now serve more slots.
    pub(crate) fn release(&mut self, safe_index: u64, applied: u64, open: &SlotSet) -> bool {
        self.safe_index = self.safe_index.max(safe_index);
        let safe_index = self.safe_index;
        self.losses.retain(|loss| loss.index > safe_index);
        let mut has_released = false;
        self.gains.retain_mut(|(index, slots)| {
            let before = slots.len();
            if *index <= safe_index {
                *slots = SlotSet::new();
            } else if *index <= applied {
                *slots = open.iter().filter(|slot| slots.contains(*slot)).collect();
            }
            has_released |= slots.len() < before;
            !slots.is_empty()
        });
        has_released
    }

    /// Records that a leader has accepted this process until `until`.
    pub(crate) fn accepted(&mut self, until: u64) {
        self.accepted_until = self.accepted_until.max(until);
    }

    /// Returns the time until which no leader accepts a copy in place of this process.
    pub(crate) fn accepted_until(&self) -> u64 {
        self.accepted_until
    }

    /// Records leases from the leader, which let this node serve as the primary for `epoch`.
    pub(crate) fn granted(&mut self, leases: LeaderLeases, epoch: u64) {
        if std::mem::replace(&mut self.lease_epoch, epoch) != epoch {
            self.leases = LeaderLeases::default();
        }
        self.leases.slots_until = self.leases.slots_until.max(leases.slots_until);
        self.leases.role_until = self.leases.role_until.max(leases.role_until);
    }

    /// Ends the slot lease and the acceptance of this process `by_ms` earlier.
    pub(crate) fn shorten(&mut self, by_ms: u64) {
        self.leases.slots_until = self.leases.slots_until.saturating_sub(by_ms);
        self.accepted_until = self.accepted_until.saturating_sub(by_ms);
    }

    /// Gives up the leases, and forgets that this node has held them.
    pub(crate) fn drop_lease(&mut self) {
        (self.leases, self.lease_epoch, self.accepted_until) = (LeaderLeases::default(), 0, 0);
    }

    /// Returns `true` if this node has held a primary's lease for `epoch` since it started.
    pub(crate) fn had_lease(&self, epoch: u64) -> bool {
        epoch != 0 && epoch == self.lease_epoch
    }

    /// Returns the slots that must not be served yet.
    pub(crate) fn held(&self) -> SlotSet {
        let mut held = SlotSet::new();
        self.gains.iter().for_each(|(_, slots)| held.extend_from(slots));
        held
    }

    /// Returns `true` if the slot must not be served yet.
    pub(crate) fn holds(&self, slot: u16) -> bool {
        self.gains.iter().any(|(_, slots)| slots.contains(slot))
    }

    /// Returns this node's leases from the leader. There are none if `state` does not list the node as a primary, or if
    /// they were granted for a different epoch of the node group.
    pub(crate) fn leases(&self, me: NodeId, state: &ClusterState) -> LeaderLeases {
        match state.node_group_of(me) {
            Some(node_group) if node_group.primary == me && node_group.epoch == self.lease_epoch => {
                self.leases
            }
            Some(_) | None => LeaderLeases::default(),
        }
    }
}

impl Loss {
    /// Encodes the loss for a snapshot.
    pub(crate) fn encode(&self) -> proto::state::Loss {
        let bounds = self.slots.iter().flat_map(|(first, last)| [*first, *last]);
        proto::state::Loss {
            index: self.index,
            old_owner: self.old_owner.unwrap_or(0),
            slots: bounds.map(u32::from).collect(),
            grantors: self.grantors.clone(),
            slot_lease_ms: self.slot_lease_ms,
        }
    }

    pub(crate) fn decode(message: &proto::state::Loss) -> Result<Self, Malformed> {
        Ok(Self {
            index: message.index,
            old_owner: (message.old_owner != 0).then_some(message.old_owner),
            new_owner: None,
            slots: codec::decode_slots(&message.slots)?.ranges(),
            grantors: message.grantors.clone(),
            slot_lease_ms: message.slot_lease_ms,
            revoked_at: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> ClusterState {
        let mut state = holdfast_cluster_state::state::testing::founded();
        state.index = index;
        state
    }

    #[test]
    fn snapshot_blocks_slots_only_until_it_is_safe() {
        let mut serving = Serving::new(&at(10), Vec::new(), 0);
        assert!(serving.holds(7));
        assert!(serving.release(10, 10, &SlotSet::new()));
        assert!(!serving.holds(7));
        serving.release(30, 30, &SlotSet::new());
        serving.restored(&at(20), Vec::new());
        assert!(!serving.holds(7), "it was told already, and is not told again");
        serving.restored(&at(40), Vec::new());
        assert!(serving.holds(7));
    }

    #[test]
    fn an_open_loss_holds_only_its_own_slots() {
        let mut serving = Serving::new(&at(10), Vec::new(), 0);
        let open = SlotSet::from_iter([7]);
        assert!(
            !serving.release(4, 9, &open),
            "the leader does not know the gain yet"
        );
        assert!(serving.release(4, 10, &open));
        assert_eq!(serving.held(), open);
    }

    #[test]
    fn serving_requires_the_snapshot_index() {
        let state = at(20);
        let node = *state.nodes.keys().next().expect("the founder");
        let mut serving = Serving::new(&at(10), Vec::new(), 0);
        assert_eq!(serving.required_index(node), 10);
        serving.restored(&state, Vec::new());
        assert_eq!(serving.required_index(node), 20);
    }
}
