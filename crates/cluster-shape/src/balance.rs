//! The rules that move slots until the shards have the same amount of data, and that spread primaries over hosts.
//!
//! Must not know: how a shard gets its replicas.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_base_algorithms::numeric::bytes_human;
use holdfast_cluster_state::state::{ClusterState, Dropped, Node};
use holdfast_cluster_state::{NodeGroupId, SlotSet};

use crate::situation::{Shard, Situation, limit_bytes};
use crate::{Facts, Health, Step, StepAction};

/// The weight of a slot without its data. Empty shards then get equal numbers of slots.
const EMPTY_SLOT_BYTES: u64 = 16;
/// Rebalancing starts automatically if two shards differ by this percentage, and by [`MIN_UNEVEN_BYTES`].
const START_PERCENT: u64 = 10;
const MIN_UNEVEN_BYTES: u64 = 4 << 20;
/// A shard must also stay too large for this multiple of `cluster-heal-delay`, because queues fill and empty in minutes.
const LASTING_DELAYS: u64 = 10;
/// Rebalancing ends when the shards differ by at most this percentage.
const STOP_PERCENT: u64 = 3;
/// Rebalancing also ends after this many small migrations per shard, because changing data may never be even.
const MAX_CORRECTIONS_PER_SHARD: usize = 2;
/// A migration fills a node to at most this percentage of its memory limit.
pub(crate) const MAX_FILL_PERCENT: u64 = 90;

/// A migration, `None` if none is needed, or the reason why none is possible.
type Choice = Result<Option<Step>, String>;

/// For each shard that is too large, the time since which it has been, in ms.
#[derive(Debug, Default)]
pub struct BalanceHistory(BTreeMap<NodeGroupId, u64>);

impl BalanceHistory {
    /// Records which shards are too large at `now_ms`. Returns `true` if one has been for long enough to start a
    /// rebalancing automatically. `delay_ms` is `cluster-heal-delay`.
    pub fn observe(&mut self, state: &ClusterState, facts: &Facts, now_ms: u64, delay_ms: u64) -> bool {
        if !facts.is_measured {
            return false;
        }
        let large = Situation::new(state, facts).large_shards().into_iter();
        self.0 = large
            .map(|id| (id, self.0.get(&id).copied().unwrap_or(now_ms)))
            .collect();
        self.0
            .values()
            .any(|since_ms| now_ms >= since_ms + LASTING_DELAYS * delay_ms)
    }
}

impl<'s> Situation<'s> {
    /// Returns the advice for a slot that is open, which blocks other changes.
    pub(crate) fn open_slot_advice(&self, slot: u16) -> String {
        let targets = self.state.open_slots[&slot].targets();
        let mut primaries = targets.map(|id| self.state.node_groups[&id].primary);
        match primaries.find(|primary| self.facts.of(*primary).health <= Health::Down) {
            Some(down) => format!(
                "{} is down, and may have keys of slot {slot}. Start it, or give up those keys with CLUSTER FORGET",
                self.state.name_of(down)
            ),
            None => format!(
                "slot {slot} is importing or migrating. If no tool is moving it, see \"Moving slots\" in docs/guide/cluster.md"
            ),
        }
    }

    /// Chooses the next migration. It has at most `max_bytes`, unless a single slot is larger.
    pub(crate) fn move_slots(&self, max_bytes: u64) -> Choice {
        if !self.state.migrations.is_empty() || !self.facts.is_measured {
            return Ok(None);
        }
        if self.retiring.is_empty() && !self.intent.is_rebalancing {
            let starts =
                self.intent.shape.is_some() && self.facts.has_been_uneven && !self.large_shards().is_empty();
            let description =
                format!("Start rebalancing, because the shards differ by more than {START_PERCENT} %");
            return Ok(
                starts.then(|| self.intend("note", description, |intent| intent.is_rebalancing = true))
            );
        }
        if let Some(slot) = self.state.open_slots.keys().next() {
            return Err(self.open_slot_advice(*slot));
        }
        // Start with the nodes that wait for their drain. Another shard may be kept once they have left.
        let can_wait =
            |shard: &&Shard<'_>| !shard.members.iter().any(|node| self.intent.is_draining(node.id));
        if let Some(shard) = self.retiring.iter().min_by_key(can_wait) {
            return self.vacate(shard, max_bytes);
        }
        let finish = || {
            self.intend("note", "Finish rebalancing".to_owned(), |intent| {
                intent.is_rebalancing = false;
                intent.growing.clear();
            })
        };
        if self.facts.corrections >= MAX_CORRECTIONS_PER_SHARD * self.active.len() {
            return Ok(Some(finish()));
        }
        Ok(Some(self.even_out(max_bytes)?.unwrap_or_else(finish)))
    }

    /// Returns the shards that are large enough for an automatic rebalancing, if a migration would help.
    fn large_shards(&self) -> Vec<NodeGroupId> {
        let weigh = |shard: &Shard<'_>| (self.weight(&shard.slots), shard.group.id);
        let mut shards: Vec<_> = self.active.iter().map(weigh).collect();
        let min = shards.iter().map(|(weight, _)| *weight).min().unwrap_or(0);
        shards.retain(|(weight, _)| weight - min > MIN_UNEVEN_BYTES.max(min / 100 * START_PERCENT));
        if shards.is_empty() || !matches!(self.even_out(u64::MAX), Ok(Some(_))) {
            return Vec::new();
        }
        shards.into_iter().map(|(_, id)| id).collect()
    }

    /// Moves slots of a shard that is being removed to the smallest shard that can take them.
    fn vacate(&self, from: &Shard<'s>, max_bytes: u64) -> Choice {
        if self.health(from.primary()) < Health::Up {
            return Err(self.unhealthy(from));
        }
        let is_safe = |to: &&Shard<'s>| {
            let dropped = Dropped::Slots {
                from: from.group.id,
                to: to.group.id,
            };
            self.health(to.primary()) >= Health::Up && self.check_drop(dropped, 0).is_ok()
        };
        let mut targets: Vec<_> = self.active.iter().filter(is_safe).collect();
        targets.sort_by_cached_key(|to| self.weight(&to.slots));
        let smallest = targets.first().ok_or_else(|| {
            format!(
                "no other shard has enough copies in sync for the slots of {}. Start or add replicas",
                from.name()
            )
        })?;
        let room = targets
            .iter()
            .map(|to| self.room(to).0)
            .fold(0, u64::saturating_add);
        if self.facts.bytes(&from.slots) > room {
            return Err(self.lacks_memory(smallest));
        }
        let (share, rest) = (self.fair_share(), self.weight(&from.slots));
        let moved = targets.iter().find_map(|to| {
            // The margin avoids a migration for the last few slots.
            let lack = share.saturating_sub(self.weight(&to.slots));
            let amount = if lack <= share / 100 || rest <= lack + share / 100 {
                rest
            } else {
                lack
            };
            let room = self.room(to).0;
            Some(self.migrate(from, to, self.pick(from, amount.min(max_bytes).min(room), room)?))
        });
        moved.map(Some).ok_or_else(|| self.lacks_memory(smallest))
    }

    /// Moves slots to the smallest shard. Each move leaves its two shards closer together, so the moves come to an end.
    fn even_out(&self, max_bytes: u64) -> Choice {
        if let Some(shard) = self.active.iter().find(|shard| !self.is_healthy(shard)) {
            return Err(self.unhealthy(shard));
        }
        let mut shards: Vec<_> = self
            .active
            .iter()
            .map(|shard| (self.weight(&shard.slots), shard))
            .collect();
        shards.sort_by_key(|(weight, _)| Reverse(*weight));
        let Some((low, to)) = shards.pop() else {
            return Ok(None);
        };
        let (share, room) = (self.fair_share(), self.room(to).0);
        for (high, from) in shards
            .into_iter()
            .filter(|(high, _)| (high - low) * 100 > low * STOP_PERCENT)
        {
            let gap = high - low;
            let amount = high
                .saturating_sub(share)
                .min(share.saturating_sub(low))
                .max(gap.min(share / 25) / 2)
                .min(max_bytes);
            // A few small slots beside a large one are not worth a migration.
            let is_useful =
                |slots: &SlotSet| low == 0 || self.weight(slots) >= (share / 200).min(max_bytes / 2);
            let large = || {
                let slots = from
                    .slots
                    .iter()
                    .filter(|slot| self.slot_weight(*slot) <= gap / 4 * 3);
                Some(SlotSet::from_iter([
                    slots.max_by_key(|slot| self.slot_weight(*slot))?
                ]))
            };
            if let Some(slots) = self
                .pick(from, amount, 0)
                .filter(is_useful)
                .or_else(|| large().filter(is_useful))
            {
                if self.facts.bytes(&slots) > room {
                    return Err(self.lacks_memory(to));
                }
                return Ok(Some(self.migrate(from, to, slots)));
            }
        }
        Ok(None)
    }

    /// Returns the weight that each shard should have. A slot that is larger than that counts as a shard of its own.
    fn fair_share(&self) -> u64 {
        let all = SlotSet::all();
        let mut share = u64::MAX;
        loop {
            let small = || {
                all.iter()
                    .map(|slot| self.slot_weight(slot))
                    .filter(|weight| *weight <= share)
            };
            let shards = self
                .active
                .len()
                .saturating_sub(all.len() - small().count())
                .max(1);
            let lower = small().sum::<u64>() / shards as u64;
            if lower >= share {
                return share;
            }
            share = lower;
        }
    }

    /// Picks slots that weigh at most `amount` together, or else one slot of at most `single`. Neighbors are preferred.
    fn pick(&self, from: &Shard<'_>, amount: u64, single: u64) -> Option<SlotSet> {
        let (mut slots, mut left) = (SlotSet::new(), amount);
        for slot in from.slots.iter() {
            match left.checked_sub(self.slot_weight(slot)) {
                Some(rest) => {
                    slots.insert(slot);
                    left = rest;
                }
                None if left < amount / 50 => break,
                None => {}
            }
        }
        if slots.is_empty() {
            slots.insert(from.slots.iter().find(|slot| self.slot_weight(*slot) <= single)?);
        }
        Some(slots)
    }

    fn slot_weight(&self, slot: u16) -> u64 {
        self.facts.slot_bytes[usize::from(slot)] + EMPTY_SLOT_BYTES
    }

    fn weight(&self, slots: &SlotSet) -> u64 {
        slots.iter().map(|slot| self.slot_weight(slot)).sum()
    }

    /// Returns the bytes that the shard can still take, and the node that limits them.
    fn room(&self, shard: &Shard<'s>) -> (u64, &'s Node) {
        let rooms = shard
            .members
            .iter()
            .filter(|node| self.health(node) > Health::Down)
            .map(|node| {
                let used_bytes = self.facts.of(node.id).used_bytes;
                (
                    (limit_bytes(node) / 100 * MAX_FILL_PERCENT).saturating_sub(used_bytes),
                    *node,
                )
            });
        rooms
            .min_by_key(|(room, _)| *room)
            .unwrap_or((0, shard.primary()))
    }

    fn lacks_memory(&self, shard: &Shard<'s>) -> String {
        let node = self.room(shard).1;
        format!(
            "too little memory: {} would use more than {MAX_FILL_PERCENT} % of its {}. Raise maxmemory, or add nodes",
            node.name(),
            bytes_human(limit_bytes(node))
        )
    }

    pub(crate) fn unhealthy(&self, shard: &Shard<'_>) -> String {
        if let Some(advice) = self.still_starting(shard.primary()) {
            return advice;
        }
        match shard.members.iter().find(|node| self.health(node) < Health::New) {
            Some(node) if self.health(node) == Health::Flapping => format!(
                "{} keeps failing. It must stay up for cluster-heal-delay, or be replaced",
                node.name()
            ),
            Some(node)
                if self.intent.shape.is_some()
                    && self.health(node) == Health::Down
                    && node.id != shard.primary().id
                    && self.empty_nodes().any(|spare| self.fits(spare, shard)) =>
            {
                format!(
                    "{} is down. Unless it returns within cluster-heal-delay, a spare replaces it",
                    node.name()
                )
            }
            Some(node) => format!("{} is down. Start it, or replace it", node.name()),
            None => match shard.members.iter().find(|node| !self.fits(node, shard)) {
                Some(node) => format!(
                    "{} has too little memory for its copy. Raise its maxmemory, or replace it",
                    node.name()
                ),
                None => format!(
                    "{} has no in-sync replica that may be promoted. Add one",
                    shard.name()
                ),
            },
        }
    }

    fn migrate(&self, from: &Shard<'_>, to: &Shard<'_>, slots: SlotSet) -> Step {
        let bytes = self.facts.bytes(&slots);
        Step {
            kind: "move-slots",
            description: format!(
                "Move {} slots ({}) from {} to {}",
                slots.len(),
                bytes_human(bytes),
                from.primary().name(),
                to.primary().name()
            ),
            action: StepAction::MoveSlots {
                from: from.group.fence(),
                to: to.group.fence(),
                slots,
                bytes,
            },
        }
    }

    /// Fails over from a host with many primaries to one with at least two fewer, if necessary by way of a third host.
    pub(crate) fn spread_primaries(&self) -> Option<Step> {
        self.intent.shape?;
        if self.intent.is_changing()
            || !self.state.migrations.is_empty()
            || !self.active.iter().all(|shard| self.is_healthy(shard))
        {
            return None;
        }
        let mut moves = Vec::new();
        for shard in self.active.iter().filter(|shard| {
            shard
                .members
                .iter()
                .all(|node| self.health(node) == Health::Settled)
        }) {
            let gain = |heir| {
                self.primaries_beside(shard.primary())
                    .saturating_sub(self.primaries_beside(heir))
            };
            moves.extend(
                self.heirs(shard)
                    .map(|heir| (gain(heir), shard, heir))
                    .filter(|(gain, ..)| *gain > 0),
            );
        }
        let makes_room = |shard: &Shard<'_>| {
            moves
                .iter()
                .any(|(_, _, heir)| heir.host() == shard.primary().host())
        };
        let useful = moves
            .iter()
            .filter(|(gain, shard, _)| *gain > 1 || makes_room(shard));
        let (_, shard, heir) = useful.max_by_key(|(gain, ..)| *gain)?;
        Some(Step::failover(heir, shard))
    }
}
