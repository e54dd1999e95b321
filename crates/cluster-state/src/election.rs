//! Decides which member of a node group serves after its primary has failed or restarted (ADR 0048).
//!
//! 1. An in-sync replica that has its data in memory has every acknowledged write. It is promoted at once.
//! 2. Otherwise the member with the longest history is chosen, which may be the restarted primary. The decision waits
//!    for missing members if they may have more, but only for the configured time. A silent member may have more even
//!    without files, because it may only be paused or cut off.
//!
//! Must not know: clocks, leases, messages.

#[cfg(test)]
mod simulation;

use std::cmp::Reverse;

use crate::NodeId;
use crate::state::{ClusterState, DataPosition, FailoverKind, FailoverProfile, Handover, NodeGroup};

/// The priority of a replica that has too little memory for its data. It is promoted only if no other is in sync.
pub const LAST_RESORT_PRIORITY: u32 = u32::MAX;

/// Where a node's data set came from. A status message carries the variant's number, so add new ones at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataSource {
    /// The node is still loading its files.
    #[default]
    Loading,
    /// The node has no data.
    Empty,
    /// A snapshot, which lacks all writes since the save. It may be of another node group.
    Snapshot,
    /// The append-only file, which has every write that the node has acknowledged. The exceptions are a power failure
    /// and a directory that was restored from a copy.
    AppendOnlyFile,
    /// The node has served or replicated the data since it started.
    Memory,
    /// A snapshot that was saved by a primary of the node's present group.
    OwnSnapshot,
}

/// What a node reports about its data set, several times per lease period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataPlaneReport {
    /// Where the data set came from.
    pub source: DataSource,
    /// The position of the data set.
    pub position: DataPosition,
    /// True if the data set is complete. A primary has loaded its files, and a replica has synced since it started.
    pub ready: bool,
    /// The value of `replica-priority`, [`LAST_RESORT_PRIORITY`], or 0 if the node must not be promoted automatically.
    pub priority: u32,
}

/// What the leader knows about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The leader is new, and has not heard from the member yet.
    Unknown,
    /// The member is considered dead.
    Absent,
    /// The member is alive, and this is its latest report.
    Present(DataPlaneReport),
}

/// The result of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The restarted primary serves again.
    Resume,
    /// This member becomes the primary. With [`FailoverKind::Lossy`], it may be the restarted primary.
    Promote(NodeId, FailoverKind),
    /// The decision waits for this member, which is missing or still loading.
    WaitFor(NodeId),
    /// This member has the longest history, but it must not be promoted automatically.
    Blocked(NodeId),
    /// No member that is present has data and may be promoted.
    NoCandidate,
}

/// A member of the node group, with the facts that the election compares.
struct Member {
    id: NodeId,
    presence: Presence,
    is_primary: bool,
    /// True if the member had every acknowledged write before the failure.
    had_all: bool,
}

/// A member that has finished loading.
struct Contender<'m> {
    member: &'m Member,
    report: DataPlaneReport,
    /// How much of the group's data the member has, or `None` if it is empty.
    length: Option<u64>,
}

impl Contender<'_> {
    /// Returns `true` if the data set has the latest writes that this member has acknowledged.
    fn is_recent(&self) -> bool {
        matches!(
            self.report.source,
            DataSource::AppendOnlyFile | DataSource::Memory
        )
    }

    fn is_complete(&self) -> bool {
        self.member.had_all && self.is_recent()
    }

    fn rank(&self) -> impl Ord + use<> {
        let Member { id, is_primary, .. } = *self.member;
        let preference = Reverse((self.report.priority, id));
        (self.length, self.is_complete(), is_primary, preference)
    }
}

/// Returns the in-sync replica that can take over without any loss. Among those with enough memory, the highest offset
/// wins, then the lowest priority number, then the lowest node ID.
pub fn in_sync_successor(group: &NodeGroup, presence: impl Fn(NodeId) -> Presence) -> Option<NodeId> {
    let ranks = group.in_sync.iter().filter_map(|id| match presence(*id) {
        Presence::Present(report) if report.ready && report.priority > 0 => {
            let is_too_small = report.priority == LAST_RESORT_PRIORITY;
            Some((
                is_too_small,
                Reverse(report.position.offset),
                report.priority,
                *id,
            ))
        }
        Presence::Present(_) | Presence::Unknown | Presence::Absent => None,
    });
    ranks.min().map(|(.., id)| id)
}

/// Chooses the member that serves `group`, whose primary is dead or has restarted. `waited_ms` is the time since the
/// group has had no serving primary.
pub fn elect(
    state: &ClusterState,
    group: &NodeGroup,
    presence: impl Fn(NodeId) -> Presence,
    waited_ms: u64,
) -> Verdict {
    if let Some(replica) = in_sync_successor(group, &presence) {
        return Verdict::Promote(replica, FailoverKind::Automatic);
    }
    // If no replica has ever had the group's data, there is nothing to compare.
    let is_replicated = group.lineage.current != 0 || !group.in_sync.is_empty();
    let members: Vec<Member> = group
        .members()
        .filter(|id| is_replicated || *id == group.primary)
        .map(|id| Member {
            id,
            presence: presence(id),
            is_primary: id == group.primary,
            had_all: id == group.primary || group.in_sync.contains(&id),
        })
        .collect();
    let mut contenders: Vec<Contender<'_>> = members
        .iter()
        .filter_map(|member| contender(group, member))
        .collect();
    discount_replaced_primaries(group, &mut contenders);
    let Some(best) = contenders
        .iter()
        .filter(|c| c.member.is_primary || (c.report.priority > 0 && c.length.is_some()))
        .max_by_key(|c| c.rank())
    else {
        return Verdict::NoCandidate;
    };
    let primary = state.nodes.get(&group.primary);
    let policy = primary.map(|node| node.profile).unwrap_or_default();
    let mut missing = members
        .iter()
        .filter(|member| !contenders.iter().any(|c| c.member.id == member.id));
    let matches_complete_copy = contenders
        .iter()
        .any(|c| c.is_complete() && c.length <= best.length);
    if let Some(member) = missing
        .clone()
        .find(|member| waited_ms < wait_ms(&policy, best, matches_complete_copy, member))
    {
        return Verdict::WaitFor(member.id);
    }
    // A replica may be a little ahead of a complete copy, with writes that were not acknowledged. That is harmless unless
    // the copy is an old one, so only `min-in-sync-replicas` prefers an outage.
    let is_trusted = best.is_complete() && !policy.needs_replica;
    let blocks = |other: &&Contender<'_>| {
        other.length > best.length && (!best.is_recent() || (other.is_complete() && !is_trusted))
    };
    if let Some(longer) = contenders.iter().find(blocks) {
        return Verdict::Blocked(longer.member.id);
    }
    let has_all = matches_complete_copy || (best.member.had_all && !missing.any(|member| member.had_all));
    match (has_all, best.member.is_primary) {
        (true, true) => Verdict::Resume,
        (true, false) => Verdict::Promote(best.member.id, FailoverKind::LongestHistory),
        (false, _) => Verdict::Promote(best.member.id, FailoverKind::Lossy),
    }
}

/// If the primary has saved writes after its promotion, but has not recorded its history, no member outside the in-sync set counts as
/// longer. A replaced primary may be at a higher offset, with writes that the group has discarded.
fn discount_replaced_primaries(group: &NodeGroup, contenders: &mut [Contender<'_>]) {
    let lineage = &group.lineage;
    let has_saved_new_history = |contender: &&Contender<'_>| {
        let DataPlaneReport { source, position, .. } = contender.report;
        contender.member.is_primary
            && source == DataSource::OwnSnapshot
            && lineage.handover != Handover::None
            && lineage.length(position).is_none()
            && position.offset > lineage.start()
    };
    if let Some(length) = contenders
        .iter()
        .find(has_saved_new_history)
        .map(|primary| primary.length)
    {
        for other in contenders.iter_mut().filter(|other| !other.member.had_all) {
            other.length = other.length.min(length);
        }
    }
}

fn contender<'m>(group: &NodeGroup, member: &'m Member) -> Option<Contender<'m>> {
    let Presence::Present(report) = member.presence else {
        return None;
    };
    let lineage = &group.lineage;
    let length = match report.source {
        DataSource::Loading => return None,
        DataSource::Empty => None,
        // The primary has written before it could record its history. Other members may be at higher offsets, with
        // writes that the group has discarded.
        DataSource::AppendOnlyFile
            if member.is_primary
                && lineage.handover != Handover::None
                && lineage.length(report.position).is_none() =>
        {
            Some(u64::MAX)
        }
        // The file does not record a position, for example because Redis wrote it.
        DataSource::AppendOnlyFile if member.had_all && report.position.history == 0 => Some(u64::MAX),
        // The group has stopped before its primary could record its history.
        DataSource::OwnSnapshot if member.is_primary => {
            Some(lineage.length(report.position).unwrap_or(report.position.offset))
        }
        // A snapshot may be older than the member's move from another node group, whose offsets say nothing here.
        DataSource::Snapshot | DataSource::OwnSnapshot
            if lineage.current != 0 && lineage.length(report.position).is_none() =>
        {
            member.had_all.then_some(0)
        }
        // An unknown history of the primary is new. An unknown history of a replica may belong to another node group.
        DataSource::Snapshot | DataSource::OwnSnapshot | DataSource::AppendOnlyFile | DataSource::Memory => {
            lineage
                .length(report.position)
                .or(member.had_all.then_some(report.position.offset))
        }
    };
    Some(Contender {
        member,
        report,
        length,
    })
}

/// Returns how long the election waits for a `missing` member before it settles for `best`, in ms. `policy` is the
/// profile of the group's primary. `matches_complete_copy` is true if `best` is at least as long as a complete copy.
fn wait_ms(
    policy: &FailoverProfile,
    best: &Contender<'_>,
    matches_complete_copy: bool,
    missing: &Member,
) -> u64 {
    let is_loading = matches!(missing.presence, Presence::Present(_));
    // The first two waits need no time limit: the leader soon knows the member, and a load finishes. With
    // `min-in-sync-replicas`, the operator has chosen an outage over any loss.
    if missing.presence == Presence::Unknown || (is_loading && missing.is_primary) || policy.needs_replica {
        return u64::MAX;
    }
    let can_help = if best.is_recent() && matches_complete_copy {
        // A file lacks its last writes after a power failure, which no report shows.
        missing.had_all
    } else {
        // `best` may lack acknowledged writes. Even a replica outside the in-sync set may have some of them.
        true
    };
    if can_help { policy.wait_ms } else { 0 }
}
