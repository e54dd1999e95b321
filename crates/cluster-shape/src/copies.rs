//! The rules that give each shard its copies, in distinct zones and on distinct hosts. A node leaves a shard only after
//! its replacement is in sync.
//!
//! Must not know: slots.

use std::cmp::Reverse;

use holdfast_cluster_state::placement::neighbors;
use holdfast_cluster_state::state::{DepartureCause, Dropped, Node};

use crate::situation::{Shard, Situation, is_smaller, is_smallest, limit_bytes};
use crate::{Health, Step, StepAction, predecessors};

/// The number of other copies in a node's zone, and on its host.
type Crowding = (usize, usize);

impl<'s> Situation<'s> {
    /// Withdraws a departure whose reason has ended.
    pub(crate) fn withdraw(&self) -> Option<Step> {
        self.intent.departures.iter().find_map(|(id, departure)| {
            let (node, facts) = (self.state.nodes.get(id)?, self.facts.of(*id));
            let is_stuck = |shard: &Shard<'s>| {
                let is_down = |node: &&Node| self.health(node) <= Health::Down;
                self.staying(shard).iter().any(is_down) && facts.health > Health::Down
                    || self.is_short(shard) && self.waiting_successor(shard).is_none()
            };
            let has_ended = match departure.cause {
                DepartureCause::Drain => false,
                DepartureCause::Stop => facts.health > Health::Down && !facts.wants_to_leave,
                DepartureCause::Lost => facts.health > Health::Down,
                DepartureCause::Move => self
                    .active
                    .iter()
                    .find(|shard| shard.group.id == node.node_group)
                    .is_none_or(is_stuck),
            };
            has_ended.then(|| {
                self.intend("note", format!("Keep {} where it is", node.name()), |intent| {
                    intent.departures.remove(id)
                })
            })
        })
    }

    /// Returns an empty node that was chosen to replace a member of the shard.
    fn waiting_successor(&self, shard: &Shard<'_>) -> Option<&'s Node> {
        let mut chosen = shard
            .members
            .iter()
            .filter_map(|node| self.departure(node)?.successor);
        chosen.find_map(|id| {
            self.empty_nodes()
                .find(|node| node.id == id && self.fits(node, shard))
        })
    }

    /// Adds a replica to the shard that needs one most.
    pub(crate) fn add_replica(&self) -> Option<Step> {
        let spares = self.spares();
        let mut choices = Vec::new();
        for shard in self
            .active
            .iter()
            .filter(|shard| self.is_short(shard) && self.is_copy(shard.primary()))
        {
            if let Some(node) = self.waiting_successor(shard) {
                return Some(replicate(node, shard));
            }
            let mut successors = shard
                .members
                .iter()
                .filter_map(|node| self.departure(node)?.successor);
            if successors.any(|id| self.facts.of(id).health == Health::New) {
                continue;
            }
            let staying = self.staying(shard);
            let alive = shard
                .members
                .iter()
                .filter(|node| self.health(node) > Health::Down)
                .count();
            let rank = |node| {
                (
                    shard.slots.is_empty(),
                    alive,
                    !self.suits(node, shard),
                    neighbors(&staying, node),
                    Reverse(neighbors(&spares, node)),
                )
            };
            // A small copy is better than none, but it does not replace a live one.
            let is_missing = alive < self.wanted(shard);
            choices.extend(
                spares
                    .iter()
                    .filter(|node| self.suits(node, shard) || is_missing && self.fits(node, shard))
                    .map(|node| (rank(node), shard, *node)),
            );
        }
        let ((is_new, alive, _, crowding, _), shard, node) =
            choices.into_iter().min_by_key(|(rank, ..)| *rank)?;
        if crowding == (0, 0) {
            return Some(replicate(node, shard));
        }
        if !is_new && alive < self.wanted(shard) {
            // A copy is missing, so wait only for a better node that is already there.
            let is_better = |other: &Node| {
                self.health(other) == Health::New && neighbors(&self.staying(shard), other) < crowding
            };
            return (!self.loners().any(is_better)).then(|| replicate(node, shard));
        }
        if self.expects_spares() {
            return None;
        }
        match self.exchange(shard, &self.staying(shard), crowding) {
            Some((step, is_ready)) => is_ready.then_some(step),
            None => Some(replicate(node, shard)),
        }
    }

    /// Frees a node of another shard that would be less crowded than `limit` beside `kept`, by giving its place to a
    /// spare. The flag is `false` if that shard must first get in sync.
    fn exchange(&self, needy: &Shard<'_>, kept: &[&Node], limit: Crowding) -> Option<(Step, bool)> {
        self.intent.shape?;
        let spares = self.spares();
        let mut donors = self
            .active
            .iter()
            .filter(|shard| shard.group.id != needy.group.id && !self.is_short(shard));
        donors.find_map(|shard| {
            let staying = self.staying(shard);
            if staying.iter().any(|node| self.health(node) < Health::New) {
                return None;
            }
            let mut useful = staying.iter().rev().filter(|node| {
                is_movable(node, &staying) && neighbors(kept, node) < limit && self.suits(node, needy)
            });
            useful.find_map(|node| {
                let rest = without(&staying, node);
                let spare = spares.iter().find(|spare| {
                    self.suits(spare, shard) && neighbors(&rest, spare) <= neighbors(&rest, node)
                })?;
                Some((self.relocate(node, spare), self.is_healthy(shard)))
            })
        })
    }

    fn relocate(&self, node: &Node, spare: &Node) -> Step {
        let description = format!(
            "Replace {} with {}, to spread the copies across zones and hosts",
            node.name(),
            spare.name()
        );
        self.depart(node, DepartureCause::Move, Some(spare), description)
    }

    /// Uses a spare to separate two copies that share a zone or a host.
    pub(crate) fn spread_copies(&self) -> Option<Step> {
        self.intent.shape?;
        let spares = self.spares();
        if spares.is_empty()
            || self.expects_spares()
            || !self.active.iter().all(|shard| self.is_healthy(shard))
        {
            return None;
        }
        let seats = self.active.iter().flat_map(|shard| {
            let movable = shard
                .members
                .iter()
                .rev()
                .filter(|node| is_movable(node, &shard.members));
            movable.map(move |node| (shard, *node, without(&shard.members, node)))
        });
        let mut crowded = seats.filter(|(_, node, rest)| neighbors(rest, node) > (0, 0));
        let direct = crowded.clone().find_map(|(shard, node, rest)| {
            let spare = spares
                .iter()
                .filter(|spare| self.suits(spare, shard))
                .min_by_key(|spare| neighbors(&rest, spare))?;
            (neighbors(&rest, spare) < neighbors(&rest, node)).then(|| self.relocate(node, spare))
        });
        direct.or_else(|| {
            crowded
                .find_map(|(shard, node, rest)| Some(self.exchange(shard, &rest, neighbors(&rest, node))?.0))
        })
    }

    /// Uses a larger spare to replace a node that has less memory than another member of its shard.
    pub(crate) fn replace_small_node(&self) -> Option<Step> {
        self.intent.shape?;
        let spares = self.spares();
        self.active.iter().find_map(|shard| {
            let node = *shard.members.iter().min_by_key(|node| limit_bytes(node))?;
            let rest = without(&shard.members, node);
            if !rest.iter().any(|other| is_smaller(node, other))
                || !self.is_healthy(shard)
                || !is_movable(node, &shard.members)
            {
                return None;
            }
            let larger = spares
                .iter()
                .filter(|spare| is_smaller(node, spare) && self.fits(spare, shard));
            let spare = larger.min_by_key(|spare| (neighbors(&rest, spare), Reverse(limit_bytes(spare))))?;
            (neighbors(&rest, spare) <= neighbors(&rest, node) || !self.fits(node, shard)).then(|| {
                let description = format!(
                    "Replace {} with {}, which has more memory",
                    node.name(),
                    spare.name()
                );
                self.depart(node, DepartureCause::Move, Some(*spare), description)
            })
        })
    }

    /// Turns a replica beyond the shape into a spare. A flapping node loses its place first, and then a small one.
    pub(crate) fn trim(&self) -> Option<Step> {
        self.intent.shape?;
        self.active.iter().find_map(|shard| {
            let staying = self.staying(shard);
            let rank = |node: &&&Node| {
                (
                    self.health(node).min(Health::New),
                    !is_smallest(node, &staying),
                    Reverse(neighbors(&staying, node)),
                    self.health(node).min(Health::Up),
                    self.is_copy(node),
                )
            };
            let replicas = staying.iter().filter(|node| node.id != shard.group.primary);
            let node = replicas
                .min_by_key(rank)
                .filter(|_| staying.len() > self.wanted(shard) && self.is_copy(shard.primary()))?;
            let description = format!(
                "Make {} a spare, because {} has enough replicas",
                node.name(),
                shard.name()
            );
            Some(self.depart(node, DepartureCause::Move, None, description))
        })
    }

    /// Takes a leaving or lost node out of a shard that no longer needs it. A primary first hands over its role.
    pub(crate) fn release(&self) -> Option<Step> {
        self.active
            .iter()
            .filter(|shard| self.is_copy(shard.primary()))
            .find_map(|shard| {
                let mut leaving: Vec<&Node> = shard
                    .members
                    .iter()
                    .copied()
                    .filter(|node| !self.stays(node))
                    .collect();
                let dead = leaving
                    .iter()
                    .filter(|node| self.health(node) <= Health::Down)
                    .count();
                leaving.sort_by_key(|node| {
                    (
                        node.id == shard.group.primary,
                        self.health(node),
                        predecessors(self.state, node).next().is_none(),
                    )
                });
                let needed_bytes = self.needed_bytes(shard);
                let may_go = |node: &&Node| self.check_drop(Dropped::Copy(node.id), needed_bytes).is_ok();
                let node = leaving.into_iter().find(may_go)?;
                // A member that is no copy may become one again, so each new copy releases only one of them.
                let remaining = self.copies(shard) - usize::from(self.is_copy(node)) + dead.saturating_sub(1);
                if remaining < self.wanted(shard) {
                    return None;
                }
                if node.id != shard.group.primary {
                    return Some(Step::release(self.state, node, shard));
                }
                let heirs = self.heirs(shard).filter(|node| self.health(node) >= Health::Up);
                Some(Step::failover(
                    heirs.min_by_key(|node| self.primaries_beside(node))?,
                    shard,
                ))
            })
    }

    /// Iterates over the replicas that can become the shard's primary.
    pub(crate) fn heirs(&self, shard: &Shard<'s>) -> impl Iterator<Item = &'s Node> {
        let replicas = shard.members[1..].iter().copied();
        replicas.filter(move |node| {
            self.stays(node)
                && self.is_copy(node)
                && self.fits(node, shard)
                && !node.profile.declines_promotion
        })
    }
}

/// Returns `false` if the other `members` could not take over from `node`, or if the operator has pinned its role.
fn is_movable(node: &Node, members: &[&Node]) -> bool {
    !node.profile.declines_promotion
        && without(members, node)
            .iter()
            .any(|other| !other.profile.declines_promotion)
}

fn without<'n>(nodes: &[&'n Node], node: &Node) -> Vec<&'n Node> {
    nodes
        .iter()
        .copied()
        .filter(|other| other.id != node.id)
        .collect()
}

fn replicate(node: &Node, shard: &Shard<'_>) -> Step {
    Step {
        kind: "replicate",
        description: format!("Make {} a replica of {}", node.name(), shard.primary().name()),
        action: StepAction::Replicate {
            node: node.id,
            primary: shard.group.primary,
        },
    }
}
