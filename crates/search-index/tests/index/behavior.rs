//! The options and methods that the random test does not cover.

use holdfast_search_index::{FieldInput, HitOrder, SearchIndex, SearchPlan, SourceDocument, StoredValue};
use holdfast_search_query::analysis::Language;
use holdfast_search_query::parser::QueryOptions;

use crate::support::{definition, document, hash, index_of, matching, plan, plan_with, run, slot, unlimited};

#[test]
fn a_value_that_does_not_fit_removes_the_whole_key() {
    let index = SearchIndex::new(definition("SCHEMA text TEXT number NUMERIC place GEO"), 1);
    let invalid = [
        ("nan", "1,2", "Invalid numeric value"),
        ("", "1,2", "Invalid numeric value"),
        ("1x", "1,2", "Invalid numeric value"),
        ("1", "1", "Invalid geo coordinates"),
        ("1", "1,86", "Invalid geo coordinates"),
    ];
    for (number, place, problem) in invalid {
        index.put(&hash("doc", &["word", "-inf", " 1.5 2 "])).unwrap();
        assert_eq!(matching(&index, "word @place:[1.5 2 1 m]"), "doc");
        let error = index.put(&hash("doc", &["word", number, place])).unwrap_err();
        assert!(error.message.starts_with(problem), "{error}");
        assert_eq!(matching(&index, "*"), "");
    }
}

#[test]
fn empty_values_are_found_only_with_indexempty() {
    let index = index_of("SCHEMA text TEXT INDEXEMPTY", &["", "x", "the"]);
    assert_eq!(matching(&index, "@text:\"\""), "doc0");
    assert_eq!(matching(&index, "%x%"), "doc1");
    let tags = ["", "b,,A", "c"];
    let index = index_of("SCHEMA tag TAG INDEXEMPTY", &tags);
    assert_eq!(matching(&index, "@tag:{\"\"}"), "doc0 doc1");
    let values = index_of("SCHEMA tag TAG", &tags)
        .view(&unlimited())
        .unwrap()
        .tag_values(0);
    assert_eq!(values.unwrap(), [b"a", b"b", b"c"].map(|tag| Box::from(&tag[..])));
}

#[test]
fn noindex_fields_are_stored_but_not_searched() {
    let schema =
        "SCHEMA a TEXT NOINDEX SORTABLE b TEXT NOINDEX SORTABLE UNF c NUMERIC NOINDEX SORTABLE d TEXT";
    let index = SearchIndex::new(definition(schema), 1);
    index.put(&hash("doc", &["One", "Two", "3", "four"])).unwrap();
    assert_eq!(matching(&index, "one | two"), "");
    assert_eq!(
        [0, 1, 2, 3, 4].map(|field| index.stores(field)),
        [true, true, true, false, false]
    );
    let mut plan = plan(&index, "four");
    plan.values = vec![0, 1, 2];
    let text = |text: &str| StoredValue::Text(text.as_bytes().into());
    assert_eq!(
        *run(&index, &plan).hits[0].values,
        [text("one"), text("Two"), StoredValue::Number(3.0)]
    );
}

#[test]
fn a_write_may_change_only_numbers() {
    let index = SearchIndex::new(definition("SCHEMA t TEXT a NUMERIC INDEXMISSING b NUMERIC"), 1);
    index.put(&hash("doc", &["red", "1", "2"])).unwrap();
    let mut source = hash("doc", &["red", "2", "1"]);
    index.put(&source).unwrap();
    assert_eq!(matching(&index, "red @a:[2 2] @b:[1 1]"), "doc");
    assert_eq!(matching(&index, "@a:[1 1] | @b:[2 2] | ismissing(@a)"), "");
    source.fields[1] = FieldInput::Missing;
    index.put(&source).unwrap();
    assert_eq!(matching(&index, "red ismissing(@a) -@a:[2 2]"), "doc");
    source.fields[2] = FieldInput::Bytes(b"many");
    assert!(index.put(&source).unwrap_err().message.contains("many"));
    assert_eq!(matching(&index, "*"), "");
}

#[test]
fn the_value_of_a_tag_field_is_known_only_if_it_equals_its_tag() {
    let index = SearchIndex::new(definition("SCHEMA color TAG"), 1);
    let mut plan = plan(&index, "*");
    plan.values = vec![0];
    for value in ["red", "Red", "red", " red", "red,", "red,blue", "", "red"] {
        index.put(&hash("doc", &[value])).unwrap();
        let expected = match value {
            "red" => StoredValue::Text(value.as_bytes().into()),
            _ => StoredValue::Unknown,
        };
        assert_eq!(*run(&index, &plan).hits[0].values, [expected], "{value}");
    }
}

#[test]
fn nooffsets_ignores_positions() {
    let texts = ["red car", "car red"];
    assert_eq!(
        matching(&index_of("SCHEMA text TEXT", &texts), "\"red car\""),
        "doc0"
    );
    assert_eq!(
        matching(&index_of("NOOFFSETS SCHEMA text TEXT", &texts), "\"red car\""),
        "doc0 doc1"
    );
}

#[test]
fn nofields_searches_all_text_fields() {
    for (option, expected) in [("", ""), ("NOFIELDS", "doc0")] {
        let index = index_of(&format!("{option} SCHEMA title TEXT body TEXT"), &["word"]);
        assert_eq!(matching(&index, "@body:word"), expected);
    }
}

#[test]
fn a_phrase_inside_a_slop_query_counts_with_all_its_words() {
    let index = index_of(
        "SCHEMA text TEXT",
        &["one red car two", "one red car and then so two"],
    );
    let query = "(one \"red car\" two) => { $slop: 0; $inorder: true }";
    assert_eq!(matching(&index, query), "doc0");
}

#[test]
fn words_match_by_sound_only_with_phonetic() {
    let names = ["Jon", "John", "Mary"];
    assert_eq!(matching(&index_of("SCHEMA name TEXT", &names), "jon"), "doc0");
    assert_eq!(
        matching(&index_of("SCHEMA name TEXT PHONETIC dm:en", &names), "jon"),
        "doc0 doc1"
    );
}

#[test]
fn each_document_is_stemmed_in_its_own_language() {
    let index = SearchIndex::new(definition("SCHEMA text TEXT"), 1);
    let german = |key| SourceDocument {
        language: Language::German,
        ..hash(key, &["kindern"])
    };
    index.put(&hash("a", &["kindern"])).unwrap();
    index.put(&german("b")).unwrap();
    assert_eq!(
        (matching(&index, "kind"), matching(&index, "kindern")),
        ("b".into(), "a b".into())
    );
    index.put(&german("a")).unwrap();
    assert_eq!(matching(&index, "kind"), "a b");
}

#[test]
fn unused_terms_are_freed() {
    let index = SearchIndex::new(definition("SCHEMA text TEXT PHONETIC dm:en WITHSUFFIXTRIE"), 1);
    index.put(&hash("stays", &["word"])).unwrap();
    let churn = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            let text = format!("word long{number}running short{number}");
            index.put(&hash("changes", &[&text])).unwrap();
        }
        index.remove(b"changes", slot("changes"));
        index.stats()
    };
    let before = churn(0..10);
    assert_eq!((before.terms, before.postings), (1, 1));
    assert_eq!(churn(10..1000), before);
}

#[test]
fn an_extended_index_keeps_its_documents() {
    let index = index_of("SCHEMA title TEXT", &["old"]);
    index.extend(definition("SCHEMA title TEXT body TEXT"));
    assert_eq!(matching(&index, "old"), "doc0");
    index.put(&hash("doc0", &["old", "new"])).unwrap();
    index.put(&hash("short", &["new"])).unwrap();
    assert_eq!(matching(&index, "@body:new"), "doc0");
}

#[test]
fn a_new_expiry_time_applies_to_an_unchanged_document() {
    let index = index_of("SCHEMA text TEXT", &["word"]);
    let mut plan = plan(&index, "word");
    plan.now_ms = 10;
    let mut hit = run(&index, &plan).hits.remove(0);
    for (expires_at_ms, alive) in [
        (Some(10), false),
        (Some(11), true),
        (Some(3), false),
        (None, true),
    ] {
        let document = SourceDocument {
            expires_at_ms,
            ..hash("doc0", &["word"])
        };
        index.put(&document).unwrap();
        assert_eq!(run(&index, &plan).total, u64::from(alive));
        assert_eq!(index.recheck(&plan, &mut hit, &document, || false), Ok(alive));
    }
}

#[test]
fn a_pattern_and_its_negation_are_exact() {
    let values: Vec<_> = (0..300)
        .map(|n| format!("ab{n:03}"))
        .chain(["other".into()])
        .collect();
    let values: Vec<_> = values.iter().map(String::as_str).collect();
    let (text, tags) = (
        index_of("SCHEMA f TEXT", &values),
        index_of("SCHEMA f TAG", &values),
    );
    let text_queries = ["ab*", "*ab*", "w'a*'", "%%%ab000%%%"].map(|query| (&text, query));
    for (index, query) in text_queries.into_iter().chain([(&tags, "@f:{ab*}")]) {
        assert_eq!(run(index, &plan(index, query)).total, 300, "{query}");
        assert_eq!(matching(index, &format!("-{query}")), "doc300", "{query}");
    }
}

#[test]
fn a_fuzzy_term_scores_its_nearest_words() {
    let index = index_of("SCHEMA text TEXT", &["aang", "bang", "wang"]);
    let plan = SearchPlan {
        max_expansions: 1,
        ..plan(&index, "%%wang%%")
    };
    let hits = run(&index, &plan).hits;
    let explanations = index
        .view(&unlimited())
        .unwrap()
        .explain_scores(&plan, None, &hits)
        .unwrap();
    let has_own_score = |steps| !format!("{steps:?}").contains("further terms");
    assert_eq!(
        explanations.values().map(has_own_score).collect::<Vec<_>>(),
        [false, false, true]
    );
}

#[test]
fn a_wildcard_matches_a_long_tag_or_fails() {
    let index = index_of("SCHEMA tag TAG", &[&"a".repeat(100_000)]);
    assert_eq!(matching(&index, "@tag:{w'a*a'}"), "doc0");
    let slow = plan(&index, &format!("@tag:{{w'*{}b'}}", "a".repeat(1000)));
    let error = index.search(&slow, &unlimited()).unwrap_err();
    assert_eq!(error, holdfast_search_index::QueryTimeout::WildcardSteps);
}

#[test]
fn any_order_returns_the_limit_and_counts_everything() {
    let index = index_of("SCHEMA text TEXT", &["word"; 20]);
    let mut plan = plan(&index, "word");
    plan.order = HitOrder::Any;
    plan.limit = 9;
    let found = run(&index, &plan);
    assert_eq!((found.total, found.hits.len()), (20, 9));
}

#[test]
fn similar_terms_and_node_counts_cover_all_partitions() {
    let index = index_of("SCHEMA text TEXT", &["cart", "card cart", "cart", "other"]);
    let similar = index
        .view(&unlimited())
        .unwrap()
        .similar_terms(b"carx", 1)
        .unwrap();
    assert_eq!(
        similar,
        [(Box::from(&b"card"[..]), 1), (Box::from(&b"cart"[..]), 3)]
    );
    assert_eq!(
        index
            .view(&unlimited())
            .unwrap()
            .count_per_node(&plan(&index, "cart -card"))
            .unwrap(),
        [2, 3, 3, 1]
    );
}

#[test]
fn a_named_range_reports_the_distances_of_its_own_matches() {
    let index = SearchIndex::new(
        definition("SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2 t TAG"),
        2,
    );
    for (key, vector, tag) in [
        ("far", b"\x09", b"y"),
        ("mid", b"\x02", b"n"),
        ("near", b"\x01", b"n"),
    ] {
        (index.put(&document(
            key,
            [FieldInput::Bytes(vector), FieldInput::Bytes(tag)],
        )))
        .unwrap();
    }
    let options = QueryOptions {
        params: vec![(b"v", b"\x00")],
        ..QueryOptions::default()
    };
    let mut plan = plan_with(
        &index,
        "@t:{y} | @v:[VECTOR_RANGE 5 $v]=>{$YIELD_DISTANCE_AS: d}",
        &options,
    );
    plan.order = HitOrder::Distance {
        position: 0,
        descending: false,
    };
    let distances: Vec<_> = run(&index, &plan)
        .hits
        .iter()
        .map(|hit| hit.distances[0])
        .collect();
    assert_eq!(distances, [Some(1.0), Some(4.0), None]);
}
