//! Tracks how recent this node's state is. A leader's answer names its applied index. Once this node has applied that
//! index, its state has every change that was committed before it sent the question.
//!
//! Must not know: who depends on a recent state.

/// The times are those of the clock `eager`, in ms.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Recency {
    complete_as_of: Option<u64>,
    /// The time of a question, and the index in its answer, which this node had not applied yet.
    goal: Option<(u64, u64)>,
}

impl Recency {
    /// Records that the leader had applied `leader_index` after this node asked at `sent`. `index` is this node's own.
    pub(crate) fn note_answer(&mut self, sent: u64, leader_index: u64, index: u64) {
        self.complete_as_of = self.complete_as_of(index);
        // Keep an earlier goal, because a follower may never reach the newest index of a busy leader.
        let earlier = self
            .goal
            .filter(|(_, goal)| index < *goal && *goal < leader_index);
        self.goal = earlier.or(Some((sent, leader_index)));
    }

    /// Returns the latest time at which the state at `index` is known to have had all committed changes.
    pub(crate) fn complete_as_of(&self, index: u64) -> Option<u64> {
        let reached = self.goal.filter(|(_, goal)| *goal <= index);
        self.complete_as_of.max(reached.map(|(sent, _)| sent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_once_its_index_is_applied() {
        let mut recency = Recency::default();
        assert_eq!(recency.complete_as_of(5), None);
        recency.note_answer(100, 5, 5);
        recency.note_answer(200, 7, 5);
        recency.note_answer(300, 9, 6);
        assert_eq!(recency.complete_as_of(6), Some(100));
        assert_eq!(recency.complete_as_of(8), Some(200));
        recency.note_answer(400, 9, 9);
        assert_eq!(recency.complete_as_of(9), Some(400));
    }
}
