//! Searches the sorted entries of one node.
//!
//! It must not know nodes. A search by score first checks the last score of every cache line, then scans one line.
//! These loads are independent, which measured faster than the dependent cache misses of a binary search.

use super::MemberId;

/// A search target: a position that divides the entries into those before it and the rest.
pub(crate) trait TreeSearch {
    /// Returns how many of these sorted entries precede the position. `scores` is longer than `ids` and padded with
    /// NaN, so a search by score compares a fixed number of scores and needs no length.
    fn place(&mut self, scores: &[f64], ids: &[MemberId]) -> usize;
}

/// The position after all lower scores and, among equal scores, after the ids for which `tie` is true.
#[derive(Debug)]
pub(crate) struct ByScore<F> {
    /// Not NaN.
    pub(crate) score: f64,
    /// Must be true for a prefix of the entries with an equal score, and false for the rest.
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

/// Scores per cache line. A node's score array is a multiple of this length.
pub(super) const SCORES_PER_LINE: usize = 8;

/// Counts the scores for which `holds` is true. They must form a prefix.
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

/// The position after the ids for which the predicate is true, regardless of score.
#[derive(Debug)]
pub(crate) struct ById<F>(pub(crate) F);

impl<F: FnMut(MemberId) -> bool> TreeSearch for ById<F> {
    #[inline]
    fn place(&mut self, _scores: &[f64], ids: &[MemberId]) -> usize {
        ids.partition_point(|&id| (self.0)(id))
    }
}
