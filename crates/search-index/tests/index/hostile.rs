//! Documents and queries designed to exhaust time, memory or the stack.

use std::time::Duration;

use holdfast_search_index::{
    DocumentTooLarge, FieldInput, QueryDeadline, QueryTimeout, Scorer, SearchIndex, SearchPlan,
};
use holdfast_search_query::parser::MAX_QUERY_DEPTH;
use holdfast_search_query::tree::{Proximity, QueryNode};

use crate::support::{definition, document, hash, index_of, matching, plan, run};

/// Each of these queries would run for minutes without a deadline.
#[test]
fn slow_queries_stop_at_their_deadline() {
    let index = SearchIndex::new(definition("SCHEMA text TEXT"), 1);
    let long_terms: Vec<_> = (0..300)
        .map(|number| format!("{}{number}", "x".repeat(16_000)))
        .collect();
    index.put(&hash("terms", &[&long_terms.join(" ")])).unwrap();
    index.put(&hash("repeats", &[&"yy zz ".repeat(200_000)])).unwrap();
    let queries = [
        format!("w'*{}q' ", "x".repeat(1000)).repeat(100),
        "*xq* ".repeat(40_000),
        format!("\"{}\"", "yy ".repeat(2000)),
        "yy | ".repeat(20_000) + "zz",
    ];
    for query in queries {
        let plan = plan(&index, &query);
        let found = index.search(&plan, &QueryDeadline::after(Some(Duration::from_millis(20))));
        assert_eq!(found.unwrap_err(), QueryTimeout::Elapsed, "{}", &query[..10]);
    }
}

#[test]
fn each_of_many_patterns_matches_all_its_terms() {
    let index = index_of("SCHEMA tag TAG", &["xx1", "xx2", "xx3", "xx4", "xx5"]);
    let found = run(
        &index,
        &plan(&index, &format!("@tag:{{{}xx*}}", "yy*|".repeat(50_000))),
    );
    assert_eq!(found.total, 5);
}

/// Guards against locating the words again at each nesting level, which would take exponential time.
#[test]
fn deeply_nested_slop_is_evaluated() {
    let index = index_of("SCHEMA text TEXT", &["red car", "red", "car"]);
    let [red, car] = ["red", "car"].map(|word| plan(&index, word).query.root);
    let mut plan = plan(&index, "red");
    for _ in 1..MAX_QUERY_DEPTH / 2 {
        plan.query.root = QueryNode::Intersection {
            children: vec![QueryNode::Union(vec![plan.query.root, red.clone()]), car.clone()],
            proximity: Some(Proximity {
                is_one_word: false,
                slop: Some(1),
                in_order: false,
            }),
        };
    }
    plan.scorer = Some(Scorer::TfIdf);
    assert_eq!(run(&index, &plan).total, 1);
}

#[test]
fn a_document_with_too_many_tags_is_refused() {
    let index = index_of("SCHEMA tags TAG INDEXEMPTY", &["tag"]);
    let error = index.put(&hash("doc0", &[&",".repeat(1 << 20)])).unwrap_err();
    assert_eq!(error.message, "The document has more than 1048576 words and tags");
    assert_eq!(matching(&index, "*"), "");
}

#[test]
fn the_fields_of_a_document_share_its_limits() {
    let text = vec![b'x'; 33 << 20];
    let (points, numbers) = (vec![&b"0,0"[..]; 600_000], vec![1.0; 600_000]);
    for (kind, input, limit) in [
        (
            "TEXT SORTABLE NOINDEX",
            FieldInput::Bytes(&text),
            DocumentTooLarge::Bytes,
        ),
        ("GEO", FieldInput::Strings(points), DocumentTooLarge::Values),
        (
            "NUMERIC",
            FieldInput::Numbers(numbers.into()),
            DocumentTooLarge::Values,
        ),
        (
            "VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2",
            FieldInput::Vectors(vec![vec![1.0]; 3000]),
            DocumentTooLarge::Vectors,
        ),
    ] {
        let index = index_of(&format!("SCHEMA a {kind} b {kind}"), &[]);
        let (once, twice) = ([input.clone(), FieldInput::Missing], [input.clone(), input]);
        assert_eq!(index.put(&document("doc", once)), Ok(()), "{kind}");
        assert_eq!(index.put(&document("doc", twice)), Err(limit.into()), "{kind}");
        assert_eq!(matching(&index, "*"), "");
    }
}

#[test]
fn an_error_quotes_only_the_start_of_a_value() {
    let index = index_of("SCHEMA number NUMERIC", &[]);
    let error = index.put(&hash("doc", &[&"\r\n".repeat(10_000)])).unwrap_err();
    assert!(
        error.message.len() < 200 && !error.message.contains('\n'),
        "{error}"
    );
}

#[test]
fn extreme_weights_give_ordered_scores() {
    for weight in ["0", "1e-300", "3e38"] {
        let index = index_of(
            &format!("SCHEMA text TEXT WEIGHT {weight}"),
            &["red red", "red car", ""],
        );
        for scorer in [
            Scorer::Bm25Std,
            Scorer::Bm25StdNorm,
            Scorer::Bm25StdTanh { factor: 0 },
            Scorer::TfIdf,
        ] {
            let plan = SearchPlan {
                scorer: Some(scorer),
                ..plan(&index, "~(red) => { $weight: 3e38 }")
            };
            let found = run(&index, &plan);
            assert_eq!(found.total, 3);
            assert!(
                found.hits.is_sorted_by(|left, right| left.score >= right.score),
                "{found:?}"
            );
        }
    }
}

#[test]
fn extreme_circles_are_searched() {
    let index = index_of("SCHEMA place GEO", &["180,85.05", "-180,-85.05", "0,0"]);
    assert_eq!(matching(&index, "@place:[0 0 1e300 km]"), "doc0 doc1 doc2");
    assert_eq!(matching(&index, "@place:[-180 85.05 10 m]"), "doc0");
    assert_eq!(matching(&index, "@place:[5 5 1e-300 m]"), "");
}
