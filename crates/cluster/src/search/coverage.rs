//! Decides which keys a node's answer includes, and whether all answers together count each key exactly once.
//!
//! Must not know: the bus, retries.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_cluster_state::state::{ClusterState, MigrationPhase, View};
use holdfast_cluster_state::{NodeId, SLOTS, SlotSet};

use super::messages::SlotCoverage;

/// The reason why a set of answers cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CoverageError {
    #[error("no node answered for slot {0}")]
    Missing(u16),
    /// Like `Missing`, in a cluster with unassigned slots.
    #[error("no node answered for some slots")]
    MissingSome,
    #[error("two nodes answered for slot {0}")]
    Twice(u16),
    #[error("the nodes disagree about the slots")]
    ViewsDiffer,
}

/// The primaries that may have keys, in the order of their ids.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyHolders {
    pub nodes: Vec<NodeId>,
    /// The numbers of the node groups that these primaries belong to.
    numbers: BTreeSet<u16>,
    assigned: usize,
}

impl KeyHolders {
    /// Finds the node groups that own slots or are the target of a key-by-key slot migration.
    pub fn of(state: &ClusterState) -> Self {
        let owners = state.owners().chunk_by(u16::eq).map(|run| run[0]);
        let marked = state.open_slots.values();
        let targets = marked.flat_map(|marks| marks.targets());
        let targets = targets.filter_map(|id| Some(state.node_groups.get(&id)?.number));
        let numbers: BTreeSet<u16> = owners.chain(targets).collect();
        let groups = numbers
            .iter()
            .filter_map(|number| state.node_group_by_number(*number));
        let mut nodes: Vec<NodeId> = groups.map(|group| group.primary).collect();
        nodes.sort_unstable();
        Self {
            nodes,
            numbers,
            assigned: state.assigned(),
        }
    }

    /// Returns `true` if every slot has an owner.
    pub fn own_all_slots(&self) -> bool {
        self.assigned == usize::from(SLOTS)
    }

    /// Checks that exactly one answer covers each assigned slot, and that no answer reports a migration target that was
    /// not queried.
    pub fn check(&self, answers: &[SlotCoverage]) -> Result<(), CoverageError> {
        let knows_more = |answer: &SlotCoverage| {
            answer.assigned != self.assigned
                || answer.targets.iter().any(|target| !self.numbers.contains(target))
        };
        if answers.iter().any(knows_more) {
            return Err(CoverageError::ViewsDiffer);
        }
        let mut ranges: Vec<(u16, u16)> = answers.iter().flat_map(|answer| &answer.owned).copied().collect();
        ranges.sort_unstable();
        let (mut next, mut covered, mut first_gap) = (0, 0, None);
        for (first, last) in ranges {
            if first < next {
                return Err(CoverageError::Twice(first));
            }
            first_gap = first_gap.or((first > next).then_some(next));
            next = last.saturating_add(1);
            covered += usize::from(next.saturating_sub(first));
        }
        match covered == self.assigned {
            true => Ok(()),
            false if self.own_all_slots() => Err(CoverageError::Missing(first_gap.unwrap_or(next))),
            false if covered < self.assigned => Err(CoverageError::MissingSome),
            false => Err(CoverageError::ViewsDiffer),
        }
    }
}

/// Returns `true` if a key may have moved between nodes while they ran the query. `elapsed` is the time that it took to
/// collect all `answers`.
pub(super) fn may_have_moved(answers: &[SlotCoverage], elapsed: Duration) -> bool {
    // Add a 10% margin, because the nodes' clocks may run at slightly different rates (ADR 0019).
    let elapsed = elapsed + elapsed / 10;
    let has_moved = |answer: &SlotCoverage| answer.since_last_move.is_some_and(|since| since <= elapsed);
    // The source may be the last to learn that a slot is closed. It then answers for a slot whose keys have left.
    let has_open_slot = |answer: &SlotCoverage| answer.imports || !answer.targets.is_empty();
    answers
        .iter()
        .any(|answer| has_open_slot(answer) || has_moved(answer))
}

/// Returns the slots whose keys this primary includes in its answer, and a summary of them for the coordinating node.
///
/// A node does not serve a newly acquired slot until the old owner is certain to have stopped serving it. During
/// resharding, there is almost always such a slot. The node already has its keys, so the slot is included if the query
/// has blocked MIGRATE (`holds_moves`).
pub(super) fn included_slots(view: &View, holds_moves: bool) -> (SlotSet, SlotCoverage) {
    let owns = |slot: &u16| view.may_serve(*slot) || (holds_moves && view.group_owns(*slot));
    let mut slots: SlotSet = (0..SLOTS).filter(owns).collect();
    let mut coverage = SlotCoverage {
        owned: slots.ranges(),
        assigned: view.state.assigned(),
        ..SlotCoverage::default()
    };
    let own_group = view.my_node_group().map(|group| group.id);
    for (&slot, marks) in &view.state.open_slots {
        if view.group_owns(slot) {
            let targets = marks.targets();
            let groups = targets.filter_map(|id| view.state.node_groups.get(&id));
            coverage.targets.extend(groups.map(|group| group.number));
        } else if own_group.is_some_and(|id| marks.importers.contains(&id)) {
            slots.insert(slot);
            coverage.imports = true;
        }
    }
    coverage.targets.sort_unstable();
    coverage.targets.dedup();
    (slots, coverage)
}

/// Returns `true` if this node stayed primary between the views `before` and `now`, and lost no slot to an atomic
/// migration. A node deletes the keys of a slot that it has lost, so a running query may have missed some of them.
pub(super) fn kept_its_keys(before: &View, now: &View) -> bool {
    let Some(group) = before.my_node_group() else {
        return false;
    };
    let was_finished = |id| before.state.finished_migrations.iter().any(|old| old.id == id);
    let gave_slots_away = now.state.finished_migrations.iter().any(|migration| {
        migration.from == group.id
            && migration.phase == MigrationPhase::Committed
            && !was_finished(migration.id)
    });
    now.is_primary()
        && now
            .my_node_group()
            .is_some_and(|now| now.fence() == group.fence())
        && !gave_slots_away
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_cluster_state::state::{ClusterEntry, Endpoint, Newcomer};
    use holdfast_cluster_state::{ClusterId, MigrationId, NodeGroupId};

    use super::*;

    const MIGRATION: [u8; 20] = [7; 20];

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 20])
    }

    fn slots(first: u16, last: u16) -> SlotSet {
        (first..=last).collect()
    }

    /// Returns a cluster in which nodes 1 and 2 share the slots, and node 3 has none.
    fn cluster() -> ClusterState {
        let newcomer = |number, slots| Newcomer {
            id: node(number),
            raft_id: number.into(),
            endpoint: Endpoint::default(),
            node_group: NodeGroupId::from_bytes([number; 20]),
            slots,
        };
        let state = ClusterState::founded(ClusterId::from_bytes([9; 20]), newcomer(1, slots(0, 99))).unwrap();
        let state = after(&state, ClusterEntry::NodeJoin(newcomer(2, slots(100, SLOTS - 1))));
        after(&state, ClusterEntry::NodeJoin(newcomer(3, SlotSet::new())))
    }

    fn after(state: &ClusterState, entry: ClusterEntry) -> ClusterState {
        let mut state = state.clone();
        state.apply(state.index + 1, &entry).unwrap();
        state
    }

    fn view(number: u8, state: &ClusterState) -> View {
        View::new(node(number), Arc::new(state.clone()), SlotSet::new())
    }

    fn answer(number: u8, state: &ClusterState) -> SlotCoverage {
        included_slots(&view(number, state), false).1
    }

    /// Returns the states during and after a migration of slots 90 to 99 from node 1 to node 2.
    fn migration() -> (ClusterState, ClusterState) {
        let (state, id) = (cluster(), MigrationId::from_bytes(MIGRATION));
        let [from, to] = [1, 2].map(|number| state.node_group_of(node(number)).unwrap().fence());
        let slots = slots(90, 99);
        let during = after(&state, ClusterEntry::MigrationBegin { id, from, to, slots });
        let done = after(&during, ClusterEntry::MigrationCommit { id });
        (during, done)
    }

    #[test]
    fn answers_from_both_sides_of_a_migration_are_refused() {
        let (during, done) = migration();
        let check = |one, two| KeyHolders::of(&during).check(&[answer(1, one), answer(2, two)]);
        assert_eq!(check(&during, &during), Ok(()));
        assert_eq!(check(&done, &done), Ok(()));
        assert_eq!(check(&during, &done), Err(CoverageError::Twice(90)));
        assert_eq!(check(&done, &during), Err(CoverageError::Missing(90)));
        assert!(!included_slots(&view(2, &during), false).0.contains(90));
    }

    #[test]
    fn a_source_does_not_answer_across_the_end_of_a_migration() {
        let (during, done) = migration();
        assert!(!kept_its_keys(&view(1, &during), &view(1, &done)));
        assert!(kept_its_keys(&view(2, &during), &view(2, &done)));
        assert!(kept_its_keys(&view(1, &done), &view(1, &done)));
    }

    #[test]
    fn a_node_that_imports_its_first_slot_must_be_asked() {
        let (before, importer) = (cluster(), node(3));
        let open = after(&before, ClusterEntry::MarkImporting { slot: 5, importer });
        assert_eq!(KeyHolders::of(&before).nodes, [node(1), node(2)]);
        let answers = [1, 2, 3].map(|number| answer(number, &open));
        assert_eq!(
            KeyHolders::of(&before).check(&answers[..2]),
            Err(CoverageError::ViewsDiffer)
        );
        assert_eq!(KeyHolders::of(&open).check(&answers), Ok(()));
        assert_eq!(included_slots(&view(3, &open), false).0, slots(5, 5));
        assert!(may_have_moved(&answers, Duration::ZERO));
    }

    #[test]
    fn only_a_move_during_the_query_counts() {
        let moved = |ms| SlotCoverage {
            since_last_move: Some(Duration::from_millis(ms)),
            ..SlotCoverage::default()
        };
        assert!(may_have_moved(
            &[moved(900), moved(100)],
            Duration::from_millis(100)
        ));
        assert!(!may_have_moved(
            &[moved(900), moved(200)],
            Duration::from_millis(100)
        ));
    }

    #[test]
    fn unassigned_slots_need_no_answer_if_all_nodes_agree() {
        let (full, slots) = (cluster(), slots(10, 19));
        let partial = after(&full, ClusterEntry::RemoveSlots { slots, node: None });
        let check = |one| KeyHolders::of(&partial).check(&[answer(1, one), answer(2, &partial)]);
        assert_eq!(check(&partial), Ok(()));
        assert_eq!(check(&full), Err(CoverageError::ViewsDiffer));
    }

    #[test]
    fn keys_may_have_moved_if_only_the_source_sees_an_open_slot() {
        let source = SlotCoverage {
            targets: vec![1],
            since_last_move: Some(Duration::from_secs(1)),
            ..SlotCoverage::default()
        };
        assert!(may_have_moved(
            &[source, SlotCoverage::default()],
            Duration::from_millis(1)
        ));
    }
}
