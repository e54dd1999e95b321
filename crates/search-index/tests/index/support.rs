//! Creates indexes, documents and plans from text.

use std::sync::Arc;

use holdfast_search_index::{
    FieldInput, HitOrder, QueryDeadline, Scorer, SearchHits, SearchIndex, SearchPlan, SourceDocument,
};
use holdfast_search_query::analysis::Language;
use holdfast_search_query::parser::{QueryOptions, parse_query};
use holdfast_search_query::schema::IndexDefinition;
use holdfast_search_query::tree::ParsedQuery;

/// Parses the arguments of FT.CREATE that follow the name.
pub fn definition(arguments: &str) -> Arc<IndexDefinition> {
    let words = ["index"].into_iter().chain(arguments.split_whitespace());
    Arc::new(IndexDefinition::parse(&words.map(str::as_bytes).collect::<Vec<_>>()).unwrap())
}

/// Creates an index with one document per entry of `values`, stored in the first field. The keys are `doc0`, `doc1` and
/// so on.
pub fn index_of(arguments: &str, values: &[&str]) -> SearchIndex {
    let index = SearchIndex::new(definition(arguments), 3);
    for (number, value) in values.iter().enumerate() {
        index.put(&hash(&format!("doc{number}"), &[value])).unwrap();
    }
    index
}

pub fn hash<'a>(key: &'a str, values: &[&'a str]) -> SourceDocument<'a> {
    document(
        key,
        values.iter().map(|value| FieldInput::Bytes(value.as_bytes())),
    )
}

pub fn document<'a>(key: &'a str, fields: impl IntoIterator<Item = FieldInput<'a>>) -> SourceDocument<'a> {
    SourceDocument {
        key: key.as_bytes(),
        slot: slot(key),
        expires_at_ms: None,
        score: 1.0,
        language: Language::English,
        fields: fields.into_iter().collect(),
    }
}

pub fn slot(key: &str) -> u16 {
    (key.bytes()).fold(0_u16, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())) % 16384
}

pub fn plan(index: &SearchIndex, query: &str) -> SearchPlan {
    plan_with(index, query, &QueryOptions::default())
}

pub fn plan_with(index: &SearchIndex, query: &str, options: &QueryOptions<'_>) -> SearchPlan {
    plan_for(parse_query(query.as_bytes(), &index.definition(), options).unwrap())
}

pub fn plan_for(query: ParsedQuery) -> SearchPlan {
    SearchPlan {
        query,
        keys: None,
        excluded_slots: None,
        now_ms: 0,
        scorer: Some(Scorer::Bm25Std),
        order: HitOrder::Score,
        limit: usize::MAX,
        values: Vec::new(),
        max_expansions: 200,
    }
}

pub fn unlimited() -> QueryDeadline {
    QueryDeadline::after(None)
}

pub fn run(index: &SearchIndex, plan: &SearchPlan) -> SearchHits {
    index.search(plan, &unlimited()).unwrap()
}

pub fn keys(found: &SearchHits) -> Vec<String> {
    let hits = found.hits.iter();
    hits.map(|hit| String::from_utf8_lossy(&hit.key).into()).collect()
}

/// Returns the matching keys, sorted and separated by spaces.
pub fn matching(index: &SearchIndex, query: &str) -> String {
    let plan = SearchPlan {
        scorer: None,
        ..plan(index, query)
    };
    keys(&run(index, &plan)).join(" ")
}
