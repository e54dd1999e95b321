//! Searches the sorted entries of one node.
//!
//! A search by score first checks the last score of every cache line, then scans one line. This measured faster than a
//! binary search, because the memory loads can overlap. In a binary search, each cache miss must wait for the previous
//! one.
//!
//! Must not know: the node types.

use super::MemberId;

/// A search for a position in the tree. An implementation decides which entries come before that position.
pub(crate) trait TreeSearch {
    /// Returns the number of entries that sort before the search target. `ids` has one item per entry. `scores` is
    /// padded with NaN to a fixed length, so that the search does not need to check the entry count.
    fn place(&mut self, scores: &[f64], ids: &[MemberId]) -> usize;
}

/// A search by score. An entry precedes the target if its score is lower, or if its score is equal and `tie` returns
/// `true` for its id.
#[derive(Debug)]
pub(crate) struct ByScore<F> {
    /// The score to search for. Must not be NaN.
    pub(crate) score: f64,
    /// The tie-breaker for equal scores. It must return `true` for the entries before the target and `false` for the
    /// rest.
    pub(crate) tie: F,
}

impl<F: FnMut(MemberId) -> bool> TreeSearch for ByScore<F> {
    #[inline]
    fn place(&mut self, scores: &[f64], ids: &[MemberId]) -> usize {
        let lower = count(scores, |score| score < self.score);
        if scores.get(lower) != Some(&self.score) {
            return lower;
        }
        let upper = match scores.get(lower + 1) {
            Some(next) if *next == self.score => count(scores, |score| score <= self.score),
            Some(_) | None => lower + 1,
        };
        lower + ids[lower..upper].partition_point(|&id| (self.tie)(id))
    }
}

/// Number of scores per cache line. The length of a node's score array is a multiple of this number.
pub(super) const SCORES_PER_LINE: usize = 8;

/// Counts the scores that satisfy the predicate `holds`. Those scores must all come before the ones that do not.
#[inline]
fn count(scores: &[f64], holds: impl Fn(f64) -> bool) -> usize {
    let (lines, _) = scores.as_chunks::<SCORES_PER_LINE>();
    let whole: usize = lines
        .iter()
        .map(|line| usize::from(holds(line[SCORES_PER_LINE - 1])))
        .sum();
    match lines.get(whole) {
        Some(line) => {
            whole * SCORES_PER_LINE + line.iter().map(|&score| usize::from(holds(score))).sum::<usize>()
        }
        None => scores.len(),
    }
}

/// A search that ignores scores. An entry precedes the target if the predicate returns `true` for its id.
#[derive(Debug)]
pub(crate) struct ById<F>(pub(crate) F);

impl<F: FnMut(MemberId) -> bool> TreeSearch for ById<F> {
    #[inline]
    fn place(&mut self, _scores: &[f64], ids: &[MemberId]) -> usize {
        ids.partition_point(|&id| (self.0)(id))
    }
}
