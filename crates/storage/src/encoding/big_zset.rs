//! The encoding for large sorted sets. Members are stored in a slab and identified by ids. A hash index finds a
//! member's id, and a tree keeps the ids in sorted order.
//!
//! A 17-byte member takes about 26 (slab) + 9 (index) + 13 to 18 (tree) bytes. The tree is smallest if the members are
//! added in score order.
//!
//! Must not know: when a sorted set is converted to this encoding.

use std::hash::{BuildHasher, Hasher};
use std::ops::Range;
use std::sync::LazyLock;

use super::member_index::MemberIndex;
use super::member_slab::{MemberId, MemberSlab};
use super::prefetch::PrefetchStage;
use super::relocate::{Defragment, Relocator};
use super::score_tree::{ById, ByScore, ScoreEntry, ScoreTree, TreeIter, TreeSearch};
use super::undo::{UndoSlot, weight};

/// A snapshot's position in the sorted set: the last scanned (score, member) pair.
type Seen = Option<(f64, Box<[u8]>)>;

/// A set of members ordered by score, then by bytes.
///
/// ```text
/// member --hash--> MemberIndex --id--> MemberSlab: score, bytes
///                                          ^ id
/// rank, score ---------------------> ScoreTree: (score, id) in order
/// ```
///
/// Each operation touches a bounded number of buckets, nodes and pages, because all three structures are resized
/// incrementally.
#[derive(Debug, Clone)]
pub struct BigZset {
    slab: MemberSlab,
    index: MemberIndex,
    tree: ScoreTree,
    /// The scan position of a running snapshot, and the old scores that the snapshot still needs.
    pub(crate) undo: UndoSlot<Seen, f64>,
}

impl Default for BigZset {
    fn default() -> Self {
        Self::new()
    }
}

impl BigZset {
    /// Creates an empty set.
    pub fn new() -> Self {
        Self {
            slab: MemberSlab::new(),
            index: MemberIndex::new(),
            tree: ScoreTree::new(),
            undo: UndoSlot::default(),
        }
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    /// Returns `true` if there are no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        let id = self.find(self.hash(member), member)?;
        Some(self.slab.get(id).0)
    }

    /// Prefetches the memory needed to look up `member`.
    #[inline]
    pub(crate) fn prefetch(&self, member: &[u8], stage: PrefetchStage) {
        let hash = self.hash(member);
        match stage {
            PrefetchStage::Slot => self.index.prefetch(hash),
            PrefetchStage::Element => {
                // Prefetch only the first candidate, because it is most likely the requested member.
                self.index.find(hash, |id| {
                    self.slab.prefetch(id);
                    true
                });
            }
        }
    }

    /// Adds a member or updates its score, and returns the previous score. `score` must not be NaN.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let hash = self.hash(member);
        if let Some(id) = self.find(hash, member) {
            let old = self.slab.get(id).0;
            if old != score {
                if self.undo.is_open() {
                    self.save_old_value(member, Some(old), Some(score));
                }
                self.move_to(ScoreEntry { score: old, id }, score, member);
            }
            return Some(old);
        }
        if self.undo.is_open() {
            self.save_old_value(member, None, Some(score));
        }
        let id = self.slab.alloc(score, member);
        let slab = &self.slab;
        self.tree.insert(
            ScoreEntry { score, id },
            place_of(slab, ScoreEntry { score, id }, member),
        );
        self.index.insert(hash, id, |id| member_hash(slab.member(id)));
        None
    }

    /// Removes a member; returns its score.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let hash = self.hash(member);
        let id = self.find(hash, member)?;
        let score = self.slab.get(id).0;
        if self.undo.is_open() {
            self.save_old_value(member, Some(score), None);
        }
        let rank = self.rank_of(ScoreEntry { score, id }, member);
        self.tree.remove_run(rank, 1, |_| ());
        self.index.remove(hash, id);
        self.slab.free(id);
        Some(score)
    }

    /// Removes the members in `ranks` and passes them to the callback in order. Returns the number removed.
    pub fn remove_range(&mut self, ranks: Range<usize>, mut each: impl FnMut(&[u8], f64)) -> usize {
        let mut left = ranks.end.min(self.len()).saturating_sub(ranks.start);
        let removed = left;
        let mut run = Vec::new();
        while left > 0 {
            left -= self.tree.remove_run(ranks.start, left, |entry| run.push(entry));
            for ScoreEntry { score, id } in run.drain(..) {
                if self.undo.is_open() {
                    let member: Box<[u8]> = self.slab.member(id).into();
                    self.save_old_value(&member, Some(score), None);
                }
                let member = self.slab.member(id);
                each(member, score);
                let hash = member_hash(member);
                self.index.remove(hash, id);
                self.slab.free(id);
            }
        }
        removed
    }

    /// Returns the rank of a member; 0 is the lowest.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let id = self.find(self.hash(member), member)?;
        let score = self.slab.get(id).0;
        Some(self.rank_of(ScoreEntry { score, id }, member))
    }

    /// Returns the number of members whose score is less than `score`. If `or_equal` is set, members with exactly that
    /// score are counted too.
    pub fn count_below(&self, score: f64, or_equal: bool) -> usize {
        self.tree.rank(ByScore {
            score,
            tie: |_| or_equal,
        })
    }

    /// Counts the members that satisfy the predicate `before`, using a binary search. As with `partition_point`, all
    /// matching members must precede all others.
    pub fn count_by_member(&self, mut before: impl FnMut(&[u8]) -> bool) -> usize {
        self.tree.rank(ById(|id| before(self.slab.member(id))))
    }

    /// Returns the member with this rank.
    pub fn get(&self, rank: usize) -> Option<(&[u8], f64)> {
        let entry = self.tree.get(rank)?;
        Some((self.slab.member(entry.id), entry.score))
    }

    /// Returns a double-ended iterator over the members with these ranks. The range is clamped to the set's size.
    pub fn iter(&self, ranks: Range<usize>) -> BigIter<'_> {
        BigIter {
            slab: &self.slab,
            entries: self.tree.iter(ranks),
        }
    }

    /// Performs one scan step: passes some members to `each` and returns the next cursor, or 0 at the end. A member
    /// that is present for the whole scan is visited at least once.
    pub fn scan(&self, cursor: u64, mut each: impl FnMut(&[u8], f64)) -> u64 {
        self.index.scan(cursor, |id| {
            let (score, member) = self.slab.get(id);
            each(member, score);
        })
    }

    /// Returns the heap usage in bytes, excluding allocator overhead.
    pub fn heap_bytes(&self) -> usize {
        self.slab.heap_bytes() + self.index.heap_bytes() + self.tree.heap_bytes()
    }

    /// Returns the number of heap allocations.
    pub fn allocations(&self) -> usize {
        self.slab.allocations() + self.index.allocations() + self.tree.allocations()
    }

    fn hash(&self, member: &[u8]) -> u64 {
        member_hash(member)
    }

    fn find(&self, hash: u64, member: &[u8]) -> Option<MemberId> {
        self.index.find(hash, |id| self.slab.member(id) == member)
    }

    fn rank_of(&self, entry: ScoreEntry, member: &[u8]) -> usize {
        self.tree.rank(place_of(&self.slab, entry, member))
    }

    /// Notifies a running snapshot that a member is about to be added, removed or given a new score.
    #[cold]
    fn save_old_value(&mut self, member: &[u8], old: Option<f64>, new: Option<f64>) {
        if let Some(undo) = self.undo.get() {
            let ahead = |score: &f64| match &undo.cursor {
                None => true,
                Some((seen, last)) => *score > *seen || (*score == *seen && *member > **last),
            };
            let (old, new) = (old.filter(ahead), new.is_some_and(|score| ahead(&score)));
            undo.note(member, old, new);
        }
    }

    /// Continues the snapshot scan by calling `each` for the next batch of about `most` members. The callback sees the
    /// members and scores as they were when the scan began. Returns `true` when the scan is complete.
    pub(crate) fn walk(&mut self, most: usize, mut each: impl FnMut(&[u8], f64)) -> bool {
        let Some(undo) = self.undo.get() else { return true };
        let old = undo.take_old();
        if !old.is_empty() {
            old.iter().for_each(|(member, score)| each(member, *score));
            return false;
        }
        let mut slot = self.undo.take();
        let Some(undo) = slot.get() else { return true };
        let start = match &undo.cursor {
            None => 0,
            Some((score, last)) => self.tree.rank(ByScore {
                score: *score,
                tie: |id| self.slab.member(id) <= &**last,
            }),
        };
        let (mut end, mut visited) = (start, 0);
        for (member, score) in self.iter(start..self.len()) {
            if visited >= most {
                break;
            }
            visited += weight(member.len());
            end += 1;
            if !undo.is_changed(member) {
                each(member, score);
            }
        }
        let done = end == self.len();
        if let Some((member, score)) = end.checked_sub(1).and_then(|last| self.get(last)) {
            undo.cursor = Some((score, member.into()));
        }
        self.undo = slot;
        if done {
            self.undo.finish();
        }
        done
    }

    /// Updates a member's score. If the member's rank does not change, its tree entry is updated in place.
    fn move_to(&mut self, old: ScoreEntry, score: f64, member: &[u8]) {
        let rank = self.rank_of(old, member);
        let stays = if score > old.score {
            self.tree.get(rank + 1).is_none_or(|next| {
                score < next.score || (score == next.score && member < self.slab.member(next.id))
            })
        } else {
            rank == 0
                || self.tree.get(rank - 1).is_none_or(|previous| {
                    previous.score < score
                        || (previous.score == score && self.slab.member(previous.id) < member)
                })
        };
        self.slab.set_score(old.id, score);
        if stays {
            self.tree.set_score(rank, score);
            return;
        }
        self.tree.remove_run(rank, 1, |_| ());
        let entry = ScoreEntry { score, id: old.id };
        self.tree.insert(entry, place_of(&self.slab, entry, member));
    }
}

impl Defragment for BigZset {
    fn defragment(&mut self, step: usize, relocator: &mut Relocator) -> bool {
        self.slab.defragment(step, relocator)
            | self.index.defragment(step, relocator)
            | self.tree.defragment(step, relocator)
    }
}

/// Returns a `TreeSearch` for the position of `entry`. It compares scores first, and members if the scores are equal.
fn place_of<'a>(slab: &'a MemberSlab, entry: ScoreEntry, member: &'a [u8]) -> impl TreeSearch + 'a {
    ByScore {
        score: entry.score,
        tie: move |id| id != entry.id && slab.member(id) < member,
    }
}

/// Hashes a member. All sorted sets use one seed, so that a ZSCAN cursor stays valid when its set goes cold and back.
fn member_hash(member: &[u8]) -> u64 {
    static STATE: LazyLock<foldhash::quality::RandomState> = LazyLock::new(Default::default);
    let mut hasher = STATE.build_hasher();
    hasher.write(member);
    hasher.finish()
}

/// Iterator of [`BigZset::iter`]: (member, score) in order.
#[derive(Debug, Clone)]
pub struct BigIter<'a> {
    slab: &'a MemberSlab,
    entries: TreeIter<'a>,
}

impl<'a> Iterator for BigIter<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.entries.next()?;
        Some((self.slab.member(entry.id), entry.score))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.entries.size_hint()
    }
}

impl DoubleEndedIterator for BigIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let entry = self.entries.next_back()?;
        Some((self.slab.member(entry.id), entry.score))
    }
}

impl ExactSizeIterator for BigIter<'_> {}
