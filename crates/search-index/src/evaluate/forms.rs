//! The first pass of a query: finds the terms that each matcher accepts, and counts the documents that contain them.

use std::collections::BTreeSet;

use holdfast_search_query::analysis::{Language, phonetic_code, stem};
use holdfast_search_query::schema::FieldId;
use holdfast_search_query::tree::{QueryNode, TermMatcher};
use smallvec::SmallVec;

use crate::short_bytes::ShortBytes;
use crate::statistics::{FormCounts, WordForm};
use crate::store::{PartitionContent, Postings, TermField, TermId};
use crate::{QueryDeadline, QueryTimeout, SearchPlan, SearchStatistics};

/// Computes the query's statistics for one partition. The caller merges the results of all partitions.
pub(crate) fn partition_statistics(
    content: &PartitionContent,
    plan: &SearchPlan,
    deadline: &QueryDeadline,
) -> Result<SearchStatistics, QueryTimeout> {
    // Keep one term more than the limit, to detect that an expansion was truncated.
    let kept = plan.expansion_limit().saturating_add(1);
    let count = |fields: &[FieldId], matcher: &TermMatcher, scored: bool| {
        deadline.spend(1)?;
        match named_forms(matcher, plan.query.language) {
            None => count_expansions(content, fields, matcher, kept, deadline),
            Some(forms) if scored => count_documents(content, content.text_fields(), forms, deadline),
            Some(_) => Ok(FormCounts::new()),
        }
    };
    let mut matchers = Vec::new();
    let mut pending = vec![&plan.query.root];
    while let Some(node) = pending.pop() {
        if let QueryNode::Text { fields, matcher } = node {
            matchers.push(count(
                searched_fields(content, fields),
                matcher,
                plan.scorer.is_some(),
            )?);
        } else if let QueryNode::Tag {
            field,
            matchers: tags,
        } = node
        {
            for matcher in tags {
                matchers.push(count(&[*field], matcher, false)?);
            }
        }
        pending.extend(node.children().iter().rev());
    }
    Ok(SearchStatistics {
        documents: content.documents().len() as u64,
        total_length: content.documents().total_length(),
        matchers,
    })
}

/// Expands `pattern` to the first `limit` matching terms in byte order, and counts the documents that contain each.
///
/// A term that is among the first `limit` of the whole index is also among the first `limit` of every partition that
/// contains it. Its merged count therefore does not depend on the number of partitions.
pub(crate) fn count_expansions(
    content: &PartitionContent,
    fields: &[FieldId],
    pattern: &TermMatcher,
    limit: usize,
    deadline: &QueryDeadline,
) -> Result<FormCounts, QueryTimeout> {
    let mut first = FirstTerms {
        terms: BTreeSet::new(),
        limit,
    };
    for field in fields.iter().filter_map(|&field| content.terms(field)) {
        deadline.spend(1)?;
        first.scan(field, pattern, deadline)?;
    }
    let forms = first
        .terms
        .iter()
        .map(|&term| WordForm::Expansion((**term).into()));
    count_documents(content, fields, forms, deadline)
}

/// Returns the forms to search for a word: the word itself, and any stem, synonyms and phonetic code. Returns `None`
/// for a pattern, because its expansions depend on the indexed terms.
pub(super) fn named_forms(matcher: &TermMatcher, language: Language) -> Option<Vec<WordForm>> {
    match matcher {
        TermMatcher::Exact(term) => Some(vec![WordForm::Term(term.clone())]),
        TermMatcher::Expanded {
            term,
            synonyms,
            phonetic,
        } => {
            let stem: Box<[u8]> = stem(term, language).into();
            let with_stem = stem != *term;
            let mut forms = vec![WordForm::Term(term.clone()), WordForm::Stem { stem, with_stem }];
            forms.extend(synonyms.iter().cloned().map(WordForm::Term));
            let code = phonetic.then(|| phonetic_code(term)).flatten();
            forms.extend(code.map(|code| WordForm::Sound(code.into())));
            Some(forms)
        }
        TermMatcher::Prefix(_)
        | TermMatcher::Suffix(_)
        | TermMatcher::Infix(_)
        | TermMatcher::Wildcard(_)
        | TermMatcher::Fuzzy(..) => None,
    }
}

/// Returns the IDs of the terms in `field` that match `form`.
pub(super) fn terms_of(field: &TermField, form: &WordForm) -> SmallVec<[TermId; 4]> {
    let dictionary = field.dictionary();
    match form {
        WordForm::Term(term) | WordForm::Expansion(term) => dictionary.by_text().equal_to(term).collect(),
        WordForm::Stem { stem, with_stem } => {
            let mut terms: SmallVec<_> = dictionary.by_stem().equal_to(stem).collect();
            if *with_stem && field.is_stemmed() {
                terms.extend(dictionary.by_text().equal_to(stem));
            }
            terms
        }
        WordForm::Sound(code) => {
            let by_sound = dictionary.by_sound().into_iter();
            by_sound.flat_map(|terms| terms.equal_to(code)).collect()
        }
    }
}

/// Returns the fields to search for a word: `named`, or all text fields if the index was created with NOFIELDS.
pub(super) fn searched_fields<'a>(content: &'a PartitionContent, named: &'a [FieldId]) -> &'a [FieldId] {
    match content.definition().flags.no_fields {
        true => content.text_fields(),
        false => named,
    }
}

fn count_documents(
    content: &PartitionContent,
    fields: &[FieldId],
    forms: impl IntoIterator<Item = WordForm>,
    deadline: &QueryDeadline,
) -> Result<FormCounts, QueryTimeout> {
    let mut counts = FormCounts::new();
    for form in forms {
        deadline.spend(fields.len() * form.lookup_work())?;
        let mut sets = SmallVec::<[&Postings; 4]>::new();
        for field in fields.iter().filter_map(|&field| content.terms(field)) {
            let terms = terms_of(field, &form).into_iter();
            sets.extend(terms.map(|id| field.dictionary().postings(id)));
        }
        let count = match *sets {
            [] => continue,
            [only] => only.len() as u64,
            _ => Postings::union(&sets, content.documents().id_limit(), deadline)?.len(),
        };
        counts.insert(form, count);
    }
    Ok(counts)
}

/// Collects the first `limit` terms, in byte order, that match a pattern.
struct FirstTerms<'a> {
    terms: BTreeSet<&'a ShortBytes>,
    limit: usize,
}

impl<'a> FirstTerms<'a> {
    fn scan(
        &mut self,
        field: &'a TermField,
        pattern: &TermMatcher,
        deadline: &QueryDeadline,
    ) -> Result<(), QueryTimeout> {
        let dictionary = field.dictionary();
        if let TermMatcher::Suffix(suffix) = pattern
            && let Some(ids) = dictionary.ending_with(suffix)
        {
            for id in ids {
                deadline.spend(1)?;
                self.add(dictionary.text(id));
            }
            return Ok(());
        }
        for (term, _) in dictionary.by_text().starting_with(pattern.required_prefix()) {
            if self.terms.len() == self.limit && self.terms.last() <= Some(&term) {
                break;
            }
            deadline.spend(1 + pattern.work(term) / 16)?;
            if pattern.matches(term) {
                self.add(term);
            }
        }
        Ok(())
    }

    /// Adds a matching term. Ignores the empty term, because it marks an empty value and is not a word.
    fn add(&mut self, term: &'a ShortBytes) {
        if !term.is_empty() && self.terms.insert(term) && self.terms.len() > self.limit {
            self.terms.pop_last();
        }
    }
}
