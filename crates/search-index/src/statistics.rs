//! The result of a query's first pass: the index-wide counts needed for scoring.
//!
//! Must not know: partitions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Fixed-point scale for document lengths. They are summed as integer multiples of 1/256, because a floating-point sum
/// would depend on the order of the writes.
const LENGTH_SCALE: f64 = 256.0;

/// The document counts for one query. Statistics from several partitions or cluster nodes can be merged in any order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchStatistics {
    pub(crate) documents: u64,
    /// The sum of [`scaled_length`] over all documents.
    pub(crate) total_length: u64,
    /// One entry for each word and pattern of the query's text conditions, from left to right.
    pub(crate) words: Vec<FormCounts>,
}

/// Maps each form that a matcher accepts to the number of documents that contain it.
pub(crate) type FormCounts = BTreeMap<WordForm, u64>;

/// One way for a query word to match, such as literally or by its stem. All terms that match a form score as one term.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum WordForm {
    /// A literal term: a word from the query, or a synonym of it.
    Term(Box<[u8]>),
    /// The terms that stem to `stem`. The term `stem` itself is included only if `with_stem` is set.
    Stem { stem: Box<[u8]>, with_stem: bool },
    /// The terms that have this phonetic code.
    Sound(Box<[u8]>),
    /// A term that a prefix, suffix, infix, wildcard or fuzzy term expands to.
    Expansion(Box<[u8]>),
    /// All the terms of a pattern that have no [`Self::Expansion`] of their own.
    FurtherExpansions,
}

impl SearchStatistics {
    /// Adds `other`, which must come from the same query run on a different set of documents.
    pub fn merge(&mut self, other: Self) {
        self.documents = self.documents.saturating_add(other.documents);
        self.total_length = self.total_length.saturating_add(other.total_length);
        if self.words.len() < other.words.len() {
            self.words.resize_with(other.words.len(), FormCounts::new);
        }
        for (ours, theirs) in self.words.iter_mut().zip(other.words) {
            for (form, count) in theirs {
                let total = ours.entry(form).or_default();
                *total = total.saturating_add(count);
            }
        }
    }

    /// Returns the average document length, or 0 if there are no documents.
    pub(crate) fn average_length(&self) -> f64 {
        self.total_length as f64 / LENGTH_SCALE / self.documents.max(1) as f64
    }
}

impl WordForm {
    pub(crate) fn text(&self) -> &[u8] {
        match self {
            Self::Term(text) | Self::Stem { stem: text, .. } | Self::Sound(text) | Self::Expansion(text) => {
                text
            }
            Self::FurtherExpansions => b"*",
        }
    }

    /// Returns the cost of looking up this form in one dictionary, in the work units of `QueryDeadline::spend`.
    pub(crate) fn lookup_work(&self) -> usize {
        4 + self.text().len() / 64
    }
}

/// Converts a document's length to the unit of [`SearchStatistics::total_length`].
pub(crate) fn scaled_length(length: f32) -> u64 {
    u64::from((f64::from(length) * LENGTH_SCALE) as u32)
}
