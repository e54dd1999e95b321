//! Expands a prefix, suffix, infix, wildcard or fuzzy term to all the terms that it matches.
//!
//! Must not know: documents, scores.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_search_query::matching::edit_distance;
use holdfast_search_query::schema::FieldId;
use holdfast_search_query::tree::TermMatcher;

use crate::store::{PartitionContent, TermField, TermId};
use crate::{QueryDeadline, QueryTimeout};

/// The terms that patterns match in each field of one partition.
pub(crate) type PatternTerms = BTreeMap<FieldId, Vec<TermId>>;

/// The terms of the patterns that the first pass has expanded in one partition. The key is the pattern's position among
/// the query's words.
pub(crate) type KnownExpansions = BTreeMap<usize, PatternTerms>;

/// Adds the terms that `pattern` matches in `fields` to `found`.
pub(super) fn expand(
    content: &PartitionContent,
    fields: &[FieldId],
    pattern: &TermMatcher,
    deadline: &QueryDeadline,
    found: &mut PatternTerms,
) -> Result<(), QueryTimeout> {
    for &id in fields {
        deadline.spend(1)?;
        if let Some(field) = content.terms(id) {
            scan(field, pattern, deadline, |term| {
                found.entry(id).or_default().push(term)
            })?;
        }
    }
    Ok(())
}

/// Returns the `limit` distinct `words` that are nearest to `pattern`, in byte order. For a fuzzy term, these are the
/// words with the fewest edits. For other patterns, they are the shortest words. Ties are broken in byte order.
///
/// A word that is among the nearest of the whole index is also among the nearest of each partition that contains it.
/// Its merged count therefore does not depend on the number of partitions or nodes.
pub(super) fn nearest_words<'w>(
    pattern: &TermMatcher,
    words: impl Iterator<Item = &'w [u8]>,
    limit: usize,
    deadline: &QueryDeadline,
) -> Result<Vec<&'w [u8]>, QueryTimeout> {
    let mut nearest = BTreeSet::new();
    for word in words {
        deadline.spend(1 + word.len() / 16)?;
        let distance = if let TermMatcher::Fuzzy(term, edits) = pattern {
            edit_distance(term, word, *edits).map_or(usize::MAX, usize::from)
        } else {
            word.len()
        };
        let is_candidate = nearest.len() < limit || nearest.last() > Some(&(distance, word));
        if is_candidate && nearest.insert((distance, word)) && nearest.len() > limit {
            nearest.pop_last();
        }
    }
    let mut words: Vec<_> = nearest.into_iter().map(|(_, word)| word).collect();
    words.sort_unstable();
    Ok(words)
}

/// Calls `add` with each matching term. Skips the empty term, because it marks an empty value and is not a word.
fn scan(
    field: &TermField,
    pattern: &TermMatcher,
    deadline: &QueryDeadline,
    mut add: impl FnMut(TermId),
) -> Result<(), QueryTimeout> {
    let dictionary = field.dictionary();
    if let TermMatcher::Suffix(suffix) = pattern
        && let Some(mut ids) = dictionary.ending_with(suffix)
    {
        return ids.try_for_each(|id| deadline.spend(1).map(|()| add(id)));
    }
    for (term, id) in dictionary.by_text().starting_with(pattern.required_prefix()) {
        deadline.spend(1 + pattern.work(term) / 16)?;
        if !term.is_empty() && pattern.try_matches(term).ok_or(QueryTimeout::WildcardSteps)? {
            add(*id);
        }
    }
    Ok(())
}
