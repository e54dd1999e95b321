//! The rules that change the number of shards, and that remove nodes from the cluster.
//!
//! Must not know: which replicas and slots a shard gets.

use std::cmp::Reverse;

use holdfast_cluster_state::placement::neighbors;
use holdfast_cluster_state::state::{DepartureCause, Node, Shape, Voting};

use crate::situation::{Shard, Situation};
use crate::{Health, Step, StepAction, predecessors};

impl Situation<'_> {
    /// Starts or withdraws the removal of a shard.
    pub(crate) fn resize(&self) -> Option<Step> {
        let target = self.target_shards(self.intent.shape?);
        if self.active.len() < target {
            let shard = self.retiring.first()?;
            return Some(self.intend("note", format!("Keep {}", shard.name()), |intent| {
                intent.retiring.remove(&shard.group.id)
            }));
        }
        let rank = |shard: &&Shard<'_>| {
            (
                !shard.slots.is_empty(),
                self.staying(shard).len(),
                self.facts.bytes(&shard.slots),
            )
        };
        let shard = self
            .active
            .iter()
            .filter(|_| self.active.len() > target)
            .min_by_key(rank)?;
        Some(self.remove_shard(shard))
    }

    /// Returns how many of the present shards stay. Only a drain or the shape lowers the number, never a failure alone.
    fn target_shards(&self, shape: Shape) -> usize {
        let shards = || self.active.iter().chain(&self.retiring);
        let members = || shards().flat_map(|shard| &shard.members);
        let mut target = shards().count().min(shape.max_shards.unwrap_or(usize::MAX));
        if members().any(|node| self.intent.is_draining(node.id)) {
            let idle = self
                .idle
                .iter()
                .filter(|group| self.may_get_data(group.primary()));
            let nodes = members().chain(idle.flat_map(|group| &group.members));
            let usable = nodes.filter(|node| !self.intent.is_draining(node.id) && !self.is_lost(node));
            // A stop cannot be refused, and one shard too few is better than a shard without nodes.
            let mut departures = members().filter_map(|node| self.departure(node));
            let has_stop = departures.any(|departure| departure.cause == DepartureCause::Stop);
            let fewest = shape.min_shards.saturating_sub(has_stop.into());
            target = target.min(fewest.max(usable.count() / (shape.replicas + 1)));
        }
        target.max(1)
    }

    fn remove_shard(&self, shard: &Shard<'_>) -> Step {
        self.intend("remove-shard", format!("Remove {}", shard.name()), |intent| {
            intent.growing.remove(&shard.group.id);
            intent.retiring.insert(shard.group.id);
            intent.is_rebalancing = true;
        })
    }

    /// Gives up a new shard that has no slots yet, if it cannot be completed or another shard needs its nodes.
    pub(crate) fn abandon_new_shard(&self) -> Option<Step> {
        let lacks_nodes = self.active.iter().any(|shard| self.is_short(shard))
            && self.spares().is_empty()
            && !self.expects_spares();
        let mut new = self.active.iter().filter(|shard| shard.slots.is_empty());
        let shard = new.find(|shard| lacks_nodes || self.is_lost(shard.primary()))?;
        Some(self.remove_shard(shard))
    }

    /// Starts a shard if there are enough spares. One spare is kept for each member that is down.
    pub(crate) fn add_shard(&self) -> Option<Step> {
        let (shape, spares) = (self.intent.shape?, self.spares());
        let members = self.active.iter().flat_map(|shard| &shard.members);
        let down = members
            .filter(|node| self.stays(node) && self.health(node) == Health::Down)
            .count();
        if self.active.len() >= shape.max_shards.unwrap_or(usize::MAX)
            || spares.len() <= shape.replicas + down
            || self.expects_spares()
            || self.active.iter().any(|shard| self.is_short(shard))
        {
            return None;
        }
        // Use the zone with the most spares first, so that the last shard is not left with a single zone.
        let rank = |node: &&&Node| (Reverse(neighbors(&spares, node)), self.primaries_beside(node));
        let node = spares
            .iter()
            .filter(|node| !node.profile.declines_promotion)
            .min_by_key(rank)?;
        Some(self.intend(
            "add-shard",
            format!("Start a new shard on {}", node.name()),
            |intent| {
                intent.growing.insert(node.node_group);
                intent.is_rebalancing = true;
            },
        ))
    }

    /// Takes a replica out of a node group that has no slots and no keys.
    pub(crate) fn dissolve(&self) -> Option<Step> {
        self.idle.iter().find_map(|group| {
            let primary = self.facts.of(group.group.primary);
            let is_gone = primary.health == Health::Lost && !self.stays(group.primary());
            let is_empty = primary.health > Health::Down && !primary.has_keys && !primary.is_cleaning_up;
            let is_unwanted = self.intent.shape.is_some() || !self.stays(group.primary());
            let node = group.members[1..]
                .iter()
                .find(|node| is_unwanted || !self.stays(node))?;
            (is_empty || is_gone).then(|| Step::release(self.state, node, group))
        })
    }

    /// Removes a node that has left its shard from the cluster. The Raft leader first moves its vote.
    pub(crate) fn forget(&self) -> Option<Step> {
        self.loners().find_map(|node| {
            let name = self.state.name_of(node.id);
            if self.departure(node).is_some() {
                // A silent node that has just given up slots may still have the decision of a transaction.
                let had_slots = self
                    .state
                    .finished_migrations
                    .iter()
                    .any(|migration| migration.from == node.node_group);
                let is_busy =
                    self.facts.of(node.id).is_cleaning_up || had_slots && self.health(node) == Health::Down;
                return (!is_busy).then(|| Step {
                    kind: "forget",
                    description: format!("Remove {name} from the cluster"),
                    action: StepAction::Forget(node.id),
                });
            }
            // A dead node still has its vote only if no other node can take it.
            let is_needed = node.voter || node.endpoint.placement.voting == Voting::Witness;
            let may_go =
                self.is_lost(node) && (!is_needed || predecessors(self.state, node).next().is_some());
            may_go.then(|| {
                self.depart(
                    node,
                    DepartureCause::Lost,
                    None,
                    format!("Stop waiting for the dead node {name}"),
                )
            })
        })
    }
}
