//! Records what happens in an episode, and derives from it the causes that may explain an error or a loss.
//!
//! Must not know: workloads, how a step is performed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::findings::Cause;
use super::layout::{Layout, Shard};
use super::loss::{Ending, Failure, Loss, Protection};
use super::run::{Run, maxmemory};
use super::stalls::Stopwatch;
use super::workloads::{data_slots, fill};

/// A fault that lasts this long may outlast `cluster-primary-wait-time`, which is 15 s, with the node's restart.
const LONG_FAULT: Duration = Duration::from_secs(10);
/// The faults that keep a node's threads from running.
const PROCESS_PAUSES: &[&str] = &[
    "freeze",
    "pauses",
    "pause-others",
    "staging-copy",
    "throttle",
    "throttle-all",
    "unconfirmed-primary",
];

/// What has happened in the current episode.
#[derive(Default)]
pub(super) struct Events {
    pub causes: BTreeSet<Cause>,
    /// The names of the steps that were possible, at least in part.
    pub steps: Vec<&'static str>,
    /// The nodes that are dead or impaired now.
    pub down: BTreeSet<usize>,
    /// The nodes in `down` that are cut off or throttled. A restart does not end that.
    pub impaired_hosts: BTreeSet<usize>,
    /// True if a link is cut or slow. The nodes at its ends may be up.
    pub has_network_fault: bool,
    /// The nodes that were restarted, killed or impaired, or whose replication was.
    pub disturbed: BTreeSet<usize>,
    /// The nodes whose disk was filled.
    pub full_disks: BTreeSet<usize>,
    /// The worst way in which each node's process ended.
    pub endings: BTreeMap<usize, Ending>,
    /// The replicas that were told to take over by force.
    pub forced_promotions: BTreeSet<usize>,
    /// Each new node whose CLUSTER MEET has failed, and the member that it named. It tries again after the faults.
    pub failed_joins: Vec<(usize, usize)>,
    /// The nodes that were told to leave the cluster.
    pub leaving: Vec<usize>,
    /// The name of each backup, and the node that started it.
    pub backups: Vec<(String, usize)>,
    /// A time that the log archive must be able to restore, in Unix seconds.
    pub undo_time: Option<u64>,
    /// Keys that were acknowledged over a second before `undo_time`.
    pub undo_keys: Vec<String>,
    /// Commands that undo a step, and their nodes.
    pub remedies: Vec<(usize, String)>,
    /// True if a node has counted a failover that may have lost writes.
    pub has_lossy_failover: bool,
    /// The roles and slots before the first step.
    pub layout_at_start: Layout,
    had_aof_at_start: bool,
    first_fault: Option<Instant>,
    had_long_fault: bool,
    /// When each node was last added to `down`.
    down_since: BTreeMap<usize, Instant>,
    /// The nodes that were in `down` for `LONG_FAULT` without a break.
    long_absent: BTreeSet<usize>,
}

impl Events {
    pub fn new(layout: &Layout, has_aof: bool) -> Events {
        Events {
            layout_at_start: layout.clone(),
            had_aof_at_start: has_aof,
            ..Events::default()
        }
    }

    /// Returns `true` if a failover may have been forced in a shard of `layout_at_start`.
    fn had_forced_failover(&self, shard: &Shard) -> bool {
        // A replica that had no shard at the start may have joined any.
        self.forced_promotions.iter().any(|replica| {
            let home = self.layout_at_start.shard_of(*replica);
            home.is_none_or(|home| home.primary == shard.primary)
        })
    }

    /// Notes that a node's process runs again. It stays down while its host is impaired.
    pub fn note_return(&mut self, node: usize) {
        if self.impaired_hosts.contains(&node) {
            return;
        }
        if self.down.remove(&node) && self.down_since[&node].elapsed() >= LONG_FAULT {
            self.long_absent.insert(node);
        }
    }
}

impl Run<'_> {
    pub fn cause(&mut self, cause: Cause) {
        self.events.causes.insert(cause);
        if cause == Cause::Disturbance {
            self.shared.is_disturbed.store(true, Relaxed);
        }
    }

    /// Notes that a fault begins, which lasts until it is healed.
    pub fn begin_fault(&mut self) {
        self.cause(Cause::Disturbance);
        self.events.first_fault.get_or_insert_with(Instant::now);
        self.shared.has_fault.store(true, Relaxed);
    }

    pub fn end_faults(&mut self) {
        self.events.had_long_fault = self
            .events
            .first_fault
            .is_some_and(|began| began.elapsed() >= LONG_FAULT);
        self.shared.has_fault.store(false, Relaxed);
    }

    /// Notes that a node is about to be impaired, or to end in the given way.
    pub fn hit(&mut self, node: usize, ending: Option<Ending>) {
        self.begin_fault();
        self.cause(Cause::NodeDown(node));
        if self.events.down.insert(node) {
            self.events.down_since.insert(node, Instant::now());
        }
        self.events.disturbed.insert(node);
        if let Some(ending) = ending {
            let worst = self.events.endings.entry(node).or_insert(ending);
            *worst = ending.max(*worst);
            let lacks_writes = self.events.full_disks.contains(&node) && self.protection.has_aof;
            if lacks_writes && ending != Ending::Shutdown && !self.hides_unwritten_data(node) {
                self.cause(Cause::LostUnwrittenData);
            }
        }
    }

    /// Notes that roles or slots are about to change. Only the standalone port hides that from its clients.
    pub fn begin_change(&mut self) {
        self.cause(Cause::Disturbance);
        self.cause(Cause::PlannedChange);
        if !self.shared.has("cluster one-address") {
            self.cause(Cause::VisibleChange);
        }
    }

    /// Notes that slots move.
    pub fn begin_migration(&mut self) {
        self.begin_change();
        self.cause(Cause::Migration);
    }

    /// Notes a migration that no step of this episode has asked for. The cluster keeps trying a blocked change of shape.
    pub fn note_late_migrations(&mut self) -> Result<()> {
        let slots = |layout: &Layout| Vec::from_iter(layout.shards.iter().map(|shard| shard.slots.clone()));
        if self.events.causes.contains(&Cause::Migration)
            || slots(&self.layout) == slots(&self.events.layout_at_start)
        {
            return Ok(());
        }
        let moves = self
            .machines
            .log_lines(&self.shared.output, "Cluster shape: Move ")?;
        if !moves.is_empty() {
            self.note("an earlier change of shape has moved slots");
            self.begin_migration();
        }
        Ok(())
    }

    /// Returns the causes of the episode: those that the steps have noted, and those that follow from them.
    pub fn causes(&self, episode: Stopwatch) -> BTreeSet<Cause> {
        let (shared, events) = (self.shared, &self.events);
        let mut causes = events.causes.clone();
        let has_stalled = !shared.stalls.since(episode).is_zero();
        let has_outage = causes.contains(&Cause::Outage)
            || self.may_have_stopped_serving()
            || (has_stalled && shared.has("cluster"));
        let is_disturbed = has_stalled || causes.contains(&Cause::Disturbance);
        let is_tier_stuck = shared.has("tier-dir") && events.steps.contains(&"full-disk");
        let is_small = |node| maxmemory(self.scenario, node) < maxmemory(self.scenario, 0);
        let has_small_member = self
            .layout
            .shards
            .iter()
            .chain(&events.layout_at_start.shards)
            .flat_map(Shard::members)
            .any(is_small);
        let is_full = (fill::has_begun(shared) && shared.has("!tier-dir/tier-max-size"))
            || is_tier_stuck
            || has_small_member;
        let is_any_key_evicted = shared
            .features
            .0
            .iter()
            .any(|name| name.starts_with("maxmemory-policy=allkeys"));
        let shards = &events.layout_at_start.shards;
        let losses = Vec::from_iter(
            shards
                .iter()
                .map(|shard| self.permitted_loss(shard, has_outage, has_stalled)),
        );
        let loss = losses.iter().copied().max().unwrap_or(Loss::None);
        for slot in data_slots() {
            // A slot that has moved may have been on any shard.
            let owner = shards
                .iter()
                .position(|shard| shard.owns(slot))
                .filter(|_| !causes.contains(&Cause::Migration));
            let loss = owner.map_or(loss, |shard| losses[shard]);
            causes.extend((loss >= Loss::Recent).then_some(Cause::LostWritesIn(slot)));
            causes.extend((loss == Loss::All).then_some(Cause::LostDataIn(slot)));
            let may_be_split = self.slots_moved_by_key.contains(&slot);
            causes.extend((loss == Loss::All && may_be_split).then_some(Cause::LostPartOf(slot)));
        }
        let requires_replica = shared.has("min-in-sync-replicas")
            || shared.has("stated-shape two-replicas !replication-acks=none");
        let has_paused = events.steps.iter().any(|step| PROCESS_PAUSES.contains(step));
        for (cause, is_present) in [
            (Cause::ProcessPause, has_paused),
            (Cause::Stall, has_stalled),
            (Cause::Disturbance, is_disturbed),
            (Cause::Outage, has_outage),
            (Cause::MemoryFull, is_full),
            (Cause::ReserveFull, self.may_have_small_client_limit()),
            (Cause::CompetingRequests, shared.has("wasteful maxmemory")),
            (Cause::Eviction, is_full && shared.has("maxmemory-policy")),
            (Cause::SmallSpares, shared.has("small-spares maxmemory")),
            (Cause::EvictionOfAnyKey, is_full && is_any_key_evicted),
            (
                Cause::TooFewReplicas,
                is_disturbed && (requires_replica || shared.has("min-replicas-to-write")),
            ),
            (
                Cause::UnsafeReads,
                has_outage && (requires_replica || shared.has("cluster-allow-reads-when-down")),
            ),
            (Cause::LostWrites, loss >= Loss::Recent),
            (Cause::LostData, loss == Loss::All),
        ] {
            if is_present {
                causes.insert(cause);
            }
        }
        causes
    }

    /// Returns `true` if `maxmemory-clients` may be a percentage of a small `maxmemory`, and so less than one large request.
    fn may_have_small_client_limit(&self) -> bool {
        let is_percentage = |name: &str, value: &str| name == "maxmemory-clients" && value.ends_with('%');
        let (settings, mut steps) = (&self.scenario.settings, self.scenario.steps());
        let has_percentage = settings.iter().any(|(name, value)| is_percentage(name, value))
            || steps.any(|step| matches!(&step.words[..], [name, value] if is_percentage(name, value)));
        has_percentage
            && (self.events.steps.contains(&"squeeze") || self.shared.has("small-spares maxmemory"))
    }

    /// Returns `true` if reads on `node` keep waiting for an AOF that cannot be written, or if it is no primary.
    fn hides_unwritten_data(&self, node: usize) -> bool {
        let shard = self.layout.shard_of(node).filter(|shard| shard.primary == node);
        shard.is_none_or(|shard| {
            self.shared.has("cluster !replication-acks=none") && !shard.replicas.is_empty()
        })
    }

    /// Returns `false` if the docs promise that the clients of the other nodes notice nothing of the disturbed ones.
    fn may_have_stopped_serving(&self) -> bool {
        let (events, layout) = (&self.events, &self.events.layout_at_start);
        let [node] = Vec::from_iter(events.disturbed.iter().copied())[..] else {
            return !events.disturbed.is_empty();
        };
        let is_primary = layout.shard_of(node).is_some_and(|shard| shard.primary == node);
        let hands_over = self.shared.has("cluster replicas three-nodes")
            && events.endings.get(&node) == Some(&Ending::Shutdown);
        events.causes.contains(&Cause::OtherStep) || (is_primary && !hands_over)
    }

    /// Translates the episode into the failures of a shard, and returns the largest loss that they permit.
    fn permitted_loss(&self, shard: &Shard, has_outage: bool, has_stalled: bool) -> Loss {
        let (shared, events, members) = (self.shared, &self.events, shard.members());
        let endings = Vec::from_iter(
            members
                .iter()
                .filter_map(|node| events.endings.get(node).copied()),
        );
        let worst = endings.iter().copied().max();
        let disturbed = members
            .iter()
            .filter(|node| events.disturbed.contains(node))
            .count();
        let protection = Protection {
            // A change of `appendonly` protects nothing in the episode in which it happens.
            has_aof: self.protection.has_aof && events.had_aof_at_start,
            // With two copies gone, the one that `min-in-sync-replicas` guarantees may be among them.
            requires_replica: self.protection.requires_replica && endings.len() <= 1,
            ..self.protection
        };
        let may_have_new_roles = match shared.has("cluster") {
            true => events.causes.contains(&Cause::OtherStep),
            false => events.steps.contains(&"failover"),
        };
        let ending = if may_have_new_roles {
            worst
        } else {
            events.endings.get(&shard.primary).copied()
        };
        // A stall can take a replica out of the in-sync set, and a long fault can outlast the wait for the primary. In both
        // cases, the nodes report a lossy failover.
        let was_late = has_stalled && events.has_lossy_failover;
        let stayed_away = events.had_long_fault
            && events.has_lossy_failover
            && shared.has("!cluster-primary-wait-time=forever");
        let mut failures = Vec::from_iter(
            events
                .had_forced_failover(shard)
                .then_some(Failure::ForcedFailover),
        );
        if shared.has("server") {
            failures.extend(ending.map(Failure::AllCopiesEnded));
        } else if endings.len() == members.len() {
            failures.extend(worst.map(Failure::AllCopiesEnded));
        } else if stayed_away && !self.protection.requires_replica {
            // The election gives up the absent members. If all others have restarted, the best of their files counts.
            // If all members were absent, any of them may have returned first.
            let present = members.iter().filter(|node| !events.long_absent.contains(node));
            let mildest = present.map(|node| events.endings.get(node).copied()).min();
            failures.extend(mildest.unwrap_or(worst).map(Failure::AllCopiesEnded));
        }
        let is_planned =
            worst == Some(Ending::Shutdown) && (disturbed == 1 || endings.len() == members.len());
        if is_planned && !has_stalled {
            // If a whole shard stops, no replica takes over first.
            failures.push(match stayed_away && endings.len() == members.len() {
                true => Failure::PrimaryFailed {
                    ending,
                    was_replica_in_sync: true,
                    stayed_away,
                },
                false => Failure::PlannedFailover,
            });
        } else if shared.has("cluster") && !shard.replicas.is_empty() && has_outage {
            let was_replica_in_sync =
                disturbed <= 1 && !was_late && !events.causes.contains(&Cause::KeyMigration);
            failures.push(Failure::PrimaryFailed {
                ending,
                was_replica_in_sync,
                stayed_away,
            });
        }
        match failures
            .into_iter()
            .map(|failure| protection.permitted_loss(failure))
            .max()
        {
            // MIGRATE deletes a key at once, so an old key is as new on its target as any write.
            Some(Loss::Recent) if events.causes.contains(&Cause::KeyMigration) => Loss::All,
            loss => loss.unwrap_or(Loss::None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forced_failover_concerns_only_the_shard_of_its_replica() {
        let shard = |primary| Shard {
            primary,
            replicas: vec![primary + 1],
            slots: Vec::new(),
        };
        let layout = Layout {
            shards: vec![shard(0), shard(2)],
            spares: vec![4],
            leader: None,
        };
        let concerned = |replica| {
            let mut events = Events::new(&layout, false);
            events.forced_promotions.insert(replica);
            Vec::from_iter(
                layout
                    .shards
                    .iter()
                    .map(|shard| events.had_forced_failover(shard)),
            )
        };
        assert_eq!(concerned(3), [false, true]);
        assert_eq!(concerned(4), [true, true]);
    }
}
