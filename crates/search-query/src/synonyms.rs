//! The synonym groups of an index. They are applied to queries, so a change needs no reindexing.
//!
//! Must not know: the query syntax, indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::analysis::fold_word;

/// Groups of terms that match each other, as made by FT.SYNUPDATE.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Synonyms {
    terms_by_group: BTreeMap<Box<[u8]>, BTreeSet<Box<[u8]>>>,
    groups_by_term: BTreeMap<Box<[u8]>, BTreeSet<Box<[u8]>>>,
}

impl Synonyms {
    /// Adds terms to a group, and creates the group if needed. The terms are folded.
    pub fn update(&mut self, group: &[u8], terms: &[&[u8]]) {
        for term in terms {
            let term: Box<[u8]> = fold_word(term).into();
            self.terms_by_group
                .entry(group.into())
                .or_default()
                .insert(term.clone());
            self.groups_by_term.entry(term).or_default().insert(group.into());
        }
    }

    /// Returns `true` if there is no group.
    pub fn is_empty(&self) -> bool {
        self.terms_by_group.is_empty()
    }

    /// Returns each term with the IDs of its groups, as FT.SYNDUMP lists them. Both are in ascending order.
    pub fn dump(&self) -> impl ExactSizeIterator<Item = (&[u8], Vec<&[u8]>)> {
        self.groups_by_term
            .iter()
            .map(|(term, groups)| (&**term, slices(groups).collect()))
    }

    /// Returns each group's ID with its terms. Passing them to [`Self::update`] restores the groups.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], Vec<&[u8]>)> {
        self.terms_by_group
            .iter()
            .map(|(group, terms)| (&**group, slices(terms).collect()))
    }

    /// Returns `true` if a member of any group starts with the folded `prefix`.
    pub(crate) fn has_prefix(&self, prefix: &[u8]) -> bool {
        let mut later = self
            .groups_by_term
            .range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        later.next().is_some_and(|(term, _)| term.starts_with(prefix))
    }

    /// Returns the members of every group that contains the folded `term`, including `term` itself. A member may
    /// appear more than once.
    pub(crate) fn members(&self, term: &[u8]) -> impl Iterator<Item = &[u8]> {
        let groups = self.groups_by_term.get(term).into_iter().flatten();
        groups.flat_map(|group| slices(&self.terms_by_group[group]))
    }
}

fn slices(set: &BTreeSet<Box<[u8]>>) -> impl Iterator<Item = &[u8]> {
    set.iter().map(|item| &**item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_can_be_in_several_groups() {
        let mut synonyms = Synonyms::default();
        synonyms.update(b"1", &[b"Boy", b"child"]);
        synonyms.update(b"2", &[b"baby", b"child", b"child"]);
        let dump: Vec<_> = synonyms
            .dump()
            .map(|(term, groups)| [term, &groups.concat()].concat())
            .collect();
        assert_eq!(dump, [&b"baby2"[..], b"boy1", b"child12"]);
        assert_eq!(
            synonyms.members(b"boy").collect::<Vec<_>>(),
            [&b"boy"[..], b"child"]
        );

        let mut restored = Synonyms::default();
        synonyms
            .groups()
            .for_each(|(group, terms)| restored.update(group, &terms));
        assert_eq!(restored, synonyms);
    }
}
