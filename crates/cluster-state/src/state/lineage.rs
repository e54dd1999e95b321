//! The replication histories of one node group, which make the offsets of its members comparable (ADR 0048).
//!
//! A primary starts a new history, with a new replication ID, at every promotion and restart. Offsets continue from one
//! history to the next. A copy of an earlier history may reach beyond the offset at which the group left that history.
//! The bytes after that offset are not part of the group's data.
//!
//! ```text
//! earlier history   0 ------------ end - - - - >   a replaced primary, with writes that were not replicated
//! current history                   \----------------->
//! ```
//!
//! Must not know: which node has which copy.

use std::collections::VecDeque;

/// A fingerprint of a replication ID. 0 means that the ID is unknown.
pub type HistoryId = u64;

/// Maximum number of earlier histories that a node group remembers.
pub const MAX_BRANCHES: usize = 32;

/// The position of a data set: its history, and its offset in that history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataPosition {
    /// The replication history.
    pub history: HistoryId,
    /// The replication offset, in bytes.
    pub offset: u64,
}

/// A history that the node group has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The history, and the offset up to which it is part of the group's data.
    pub end: DataPosition,
    /// True if clients may have been told about writes after `end`.
    pub is_lossy: bool,
}

/// A change of the primary whose new history is not recorded yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Handover {
    /// The recorded history belongs to the current primary.
    #[default]
    None,
    /// The new primary has every acknowledged write.
    Agreed,
    /// The new primary may lack acknowledged writes.
    Lossy,
}

/// The histories of one node group. A primary records its history while it has replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The newest recorded history, or 0 if there is none.
    pub current: HistoryId,
    /// The earlier histories, oldest first.
    pub branches: VecDeque<Branch>,
    /// The change of the primary since `current` was recorded.
    pub handover: Handover,
}

impl Lineage {
    /// Returns `true` if `history` is recorded as the history of the current primary.
    pub fn is_current(&self, history: HistoryId) -> bool {
        self.current == history && self.handover == Handover::None
    }

    /// Returns how much of the group's data a copy at `position` has, as an offset. Returns `None` if the copy's
    /// history is not recorded.
    pub fn length(&self, position: DataPosition) -> Option<u64> {
        if position.history == self.current && self.current != 0 {
            return Some(position.offset);
        }
        let branch = self.branch(position.history)?;
        Some(position.offset.min(branch.end.offset))
    }

    /// Returns the offset at which the newest recorded history begins.
    pub fn start(&self) -> u64 {
        self.branches
            .iter()
            .map(|branch| branch.end.offset)
            .max()
            .unwrap_or(0)
    }

    /// Returns `true` if a copy at `position` may hold acknowledged writes that the group has lost.
    pub fn has_lost_writes(&self, position: DataPosition) -> bool {
        self.branch(position.history)
            .is_some_and(|branch| branch.is_lossy && position.offset > branch.end.offset)
    }

    fn branch(&self, history: HistoryId) -> Option<&Branch> {
        self.branches.iter().find(|branch| branch.end.history == history)
    }

    /// Records the primary's `history`, which continues the data at `parent`.
    pub(super) fn begin(&mut self, history: HistoryId, parent: DataPosition) {
        // A new history without a handover comes from a primary that has restarted, perhaps from outdated files.
        let is_lossy = std::mem::take(&mut self.handover) != Handover::Agreed;
        let shared = self
            .length(parent)
            .unwrap_or(if is_lossy { 0 } else { parent.offset });
        let previous = std::mem::replace(&mut self.current, history);
        if previous == history {
            return;
        }
        self.branches.retain(|branch| branch.end.history != history);
        if previous != 0 {
            let end = DataPosition {
                history: previous,
                offset: u64::MAX,
            };
            self.branches.push_back(Branch { end, is_lossy });
        }
        for branch in &mut self.branches {
            // The parent may itself be an earlier history. Its discarded writes then count again.
            let end = match branch.end.history == parent.history {
                true => parent.offset,
                false => branch.end.offset.min(shared),
            };
            branch.is_lossy |= is_lossy && end < branch.end.offset;
            branch.end.offset = end;
        }
        if self.branches.len() > MAX_BRANCHES {
            self.branches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(history: HistoryId, offset: u64) -> DataPosition {
        DataPosition { history, offset }
    }

    #[test]
    fn a_copy_counts_only_up_to_the_end_of_its_history() {
        let mut lineage = Lineage::default();
        assert_eq!(lineage.length(at(0, 5)), None);
        lineage.begin(1, at(0, 0));
        lineage.handover = Handover::Agreed;
        lineage.begin(2, at(1, 100));
        let lengths = [at(1, 60), at(1, 130), at(2, 110), at(3, 900)].map(|at| lineage.length(at));
        assert_eq!(lengths, [Some(60), Some(100), Some(110), None]);
        assert!(!lineage.has_lost_writes(at(1, 130)), "never acknowledged");

        // The primary restarts from an old snapshot.
        lineage.begin(3, at(1, 80));
        assert_eq!(lineage.length(at(2, 110)), Some(80));
        let lost = [at(1, 80), at(1, 90), at(2, 110), at(3, 200)].map(|at| lineage.has_lost_writes(at));
        assert_eq!(lost, [false, true, true, false]);

        // The group loses that primary too, and returns to the longer copy.
        lineage.begin(4, at(2, 110));
        assert_eq!(
            [at(2, 110), at(3, 90)].map(|at| lineage.length(at)),
            [Some(110), Some(80)]
        );
        assert!(lineage.has_lost_writes(at(3, 90)));
    }

    #[test]
    fn old_histories_are_forgotten() {
        let mut lineage = Lineage::default();
        (1..100).for_each(|history| lineage.begin(history, at(history - 1, history)));
        assert_eq!(lineage.branches.len(), MAX_BRANCHES);
        assert_eq!(lineage.length(at(1, 1)), None);
    }
}
