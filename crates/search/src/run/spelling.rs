//! FT.SPELLCHECK: suggests corrections for the terms of a query that no document contains.
//! <https://redis.io/commands/ft.spellcheck>
//!
//! Must not know: sessions, other nodes.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use holdfast_resp::{Proto, Reply};
use holdfast_search_index::QueryDeadline;
use holdfast_search_query::analysis::Language;
use holdfast_search_query::matching::edit_distance;
use holdfast_search_query::options::quoted;
use holdfast_search_query::tree::{QueryNode, TermMatcher};
use serde::{Deserialize, Serialize};

use super::arguments::SharedArguments;
use super::error::{QueryError, QueryReader};
use super::local::LocalRun;
use super::reply::ReplyAllowance;
use super::tree::nodes;
use crate::SearchCatalog;

/// Maximum value of the DISTANCE option.
const MAX_DISTANCE: u8 = 4;
/// Maximum number of TERMS options.
const MAX_DICTIONARIES: usize = 256;

/// A parsed FT.SPELLCHECK.
#[derive(Debug)]
pub(super) struct SpellingCheck {
    /// The distinct terms of the query, from left to right.
    terms: Vec<Box<[u8]>>,
    distance: u8,
    /// The dictionaries that supply further suggestions.
    included: Vec<Vec<u8>>,
    /// The dictionaries whose terms count as correct.
    excluded: Vec<Vec<u8>>,
}

/// One node's partial result for FT.SPELLCHECK.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SpellingPart {
    documents: u64,
    /// For each term of the query: the similar terms of the index, each with its number of documents.
    similar: Vec<Vec<(Box<[u8]>, u64)>>,
}

/// Suggestions with their scores, best first.
type Suggestions<'a> = Vec<(&'a [u8], f64)>;

impl SpellingCheck {
    /// Parses the query and the options that follow it.
    pub fn parse<'a>(
        mut reader: QueryReader<'a>,
        shared: &mut SharedArguments<'a>,
    ) -> Result<Self, QueryError> {
        let query = reader.word()?;
        let (mut distance, mut included, mut excluded) = (1, Vec::new(), Vec::new());
        while let Some(keyword) = reader.keyword() {
            match &keyword[..] {
                b"DISTANCE" => distance = reader.integer()?,
                b"TERMS" if included.len() + excluded.len() == MAX_DICTIONARIES => {
                    return Err(QueryError::AboveMaximum(
                        "The number of dictionaries",
                        MAX_DICTIONARIES,
                    ));
                }
                b"TERMS" if reader.accept("INCLUDE") => included.push(reader.word()?.to_vec()),
                b"TERMS" if reader.accept("EXCLUDE") => excluded.push(reader.word()?.to_vec()),
                b"TERMS" => return Err(reader.bad("Expected INCLUDE or EXCLUDE")),
                b"DIALECT" | b"PARAMS" | b"TIMEOUT" => shared.read(&keyword, &mut reader)?,
                _ => return Err(reader.unknown()),
            }
        }
        if !(1..=MAX_DISTANCE).contains(&distance) {
            return Err(QueryError::Invalid("DISTANCE must be from 1 to 4"));
        }
        shared.options.verbatim = true;
        // A Turkish query would get further spellings of its words, which are not mistakes of the user.
        shared.options.language = Some(Language::English);
        let query = shared.plan(query)?.query;
        let mut seen = HashSet::new();
        let mut parts_left = 0;
        let terms = nodes(&query).filter_map(|(_, node)| {
            let term = if parts_left > 0 {
                parts_left -= 1;
                return None;
            } else if let Some((word, _)) = node.joined_word() {
                parts_left = node.children().len();
                word.into()
            } else if let QueryNode::Text {
                matcher: TermMatcher::Exact(term),
                ..
            } = node
            {
                term.clone()
            } else {
                return None;
            };
            (!term.is_empty() && seen.insert(term.clone())).then_some(term)
        });
        Ok(Self {
            terms: terms.collect(),
            distance,
            included,
            excluded,
        })
    }

    /// Finds the similar terms in this node's index.
    pub fn run_locally(&self, run: &mut LocalRun<'_, '_>) -> Result<SpellingPart, QueryError> {
        let index = run.live.documents();
        let mut similar = Vec::new();
        for term in &self.terms {
            let found = run.view()?.similar_terms(term, self.distance)?;
            let text_bytes: usize = found.iter().map(|(term, _)| term.len()).sum();
            run.allowance.charge(size_of_val(found.as_slice()) + text_bytes)?;
            similar.push(found);
        }
        Ok(SpellingPart {
            documents: index.stats().documents,
            similar,
        })
    }

    /// Returns the names of the included and the excluded dictionaries.
    pub fn dictionary_names(&self) -> Vec<&[u8]> {
        self.included
            .iter()
            .chain(&self.excluded)
            .map(Vec::as_slice)
            .collect()
    }

    /// Merges the findings of all nodes with the dictionaries, and writes the reply.
    pub fn finish(
        &self,
        parts: &[SpellingPart],
        catalog: &SearchCatalog,
        deadline: &QueryDeadline,
        allowance: ReplyAllowance,
        reply: &mut Reply,
    ) -> Result<(), QueryError> {
        if parts.iter().any(|part| part.similar.len() != self.terms.len()) {
            return Err(QueryError::InvalidPartial);
        }
        let included = dictionaries(catalog, &self.included)?;
        let excluded = dictionaries(catalog, &self.excluded)?;
        let is_misspelled = |&(position, term): &(usize, &[u8])| {
            let mut similar = parts.iter().flat_map(|part| &part.similar[position]);
            !similar.any(|(other, _)| **other == *term) && !excluded.iter().any(|words| words.contains(term))
        };
        let misspelled: Vec<_> = self
            .terms
            .iter()
            .map(|term| &**term)
            .enumerate()
            .filter(is_misspelled)
            .collect();
        if reply.proto() == Proto::Resp3 {
            reply.map(1);
            reply.simple("results");
            reply.map(misspelled.len());
        } else {
            reply.array(misspelled.len());
        }
        for (position, term) in misspelled {
            write_term(
                reply,
                term,
                &self.suggestions(position, parts, &included, deadline)?,
            );
            allowance.check(reply)?;
        }
        Ok(())
    }

    /// Returns the suggestions for the query term at `position`. Each is scored by the fraction of documents containing
    /// it.
    fn suggestions<'a>(
        &self,
        position: usize,
        parts: &'a [SpellingPart],
        included: &[&'a BTreeSet<Vec<u8>>],
        deadline: &QueryDeadline,
    ) -> Result<Suggestions<'a>, QueryError> {
        let documents = parts
            .iter()
            .map(|part| part.documents as f64)
            .sum::<f64>()
            .max(1.0);
        let mut counts = BTreeMap::<&[u8], f64>::new();
        for (term, count) in parts.iter().flat_map(|part| &part.similar[position]) {
            *counts.entry(term).or_default() += *count as f64;
        }
        for word in included.iter().copied().flatten() {
            deadline.spend(1 + word.len())?;
            if edit_distance(word, &self.terms[position], self.distance).is_some() {
                counts.entry(word).or_default();
            }
        }
        let mut suggestions: Vec<_> = counts
            .into_iter()
            .map(|(term, count)| (term, count / documents))
            .collect();
        suggestions.sort_by(|a, b| b.1.total_cmp(&a.1));
        Ok(suggestions)
    }
}

fn dictionaries<'c>(
    catalog: &'c SearchCatalog,
    names: &[Vec<u8>],
) -> Result<Vec<&'c BTreeSet<Vec<u8>>>, QueryError> {
    let find = |name: &Vec<u8>| {
        catalog
            .dictionary(name)
            .ok_or_else(|| QueryError::UnknownDictionary(quoted(name)))
    };
    names.iter().map(find).collect()
}

fn write_term(reply: &mut Reply, term: &[u8], suggestions: &Suggestions<'_>) {
    let is_resp2 = reply.proto() == Proto::Resp2;
    if is_resp2 {
        reply.array(3);
        reply.bulk(b"TERM");
    }
    reply.bulk(term);
    reply.array(suggestions.len());
    for &(suggestion, score) in suggestions {
        if is_resp2 {
            reply.array(2);
            reply.double(score);
            reply.bulk(suggestion);
        } else {
            reply.map(1);
            reply.bulk(suggestion);
            reply.double(score);
        }
    }
}
