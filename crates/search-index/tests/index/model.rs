//! Compares indexes with a scan of all documents, after random writes and for random queries.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use holdfast_search_index::{
    HitOrder, IndexStats, Scorer, SearchHit, SearchIndex, SearchPlan, StoredValue, compare_keys,
};
use holdfast_search_query::analysis::Language;
use holdfast_search_query::tree::{
    KnnClause, ParsedQuery, Proximity, QueryNode, TermMatcher, VectorRangeClause,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::naive::{BODY, NUMBER, NaiveDocument, PLACE, SCHEMA, TAGS, TITLE, VECTOR};
use crate::support::{definition, keys, plan_for, run, slot, unlimited};

const WORDS: &[&str] = &[
    "run",
    "runs",
    "running",
    "ring",
    "rings",
    "fun",
    "sun",
    "pneumonoultramicroscopics",
];
const NUMBERS: &[f64] = &[f64::NEG_INFINITY, -2.5, -0.0, 0.0, 1.0, 1e300, f64::INFINITY];
const PLACES: &[(f64, f64)] = &[
    (13.4, 52.5),
    (13.41, 52.5),
    (179.99, 0.0),
    (-179.99, 0.0),
    (0.0, 85.0),
    (170.0, 85.0),
];
const NOW_MS: i64 = 100;

type NaiveIndex = BTreeMap<String, NaiveDocument>;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn agrees_with_a_scan(
        writes in vec((key(), option::weighted(0.8, naive_document())), 0..80),
        plans in vec(any_plan(), 16),
        replacement in naive_document(),
    ) {
        let indexes = [1, 3].map(|partitions| SearchIndex::new(definition(SCHEMA), partitions));
        let mut model = NaiveIndex::new();
        for (key, document) in writes {
            for index in &indexes {
                match &document {
                    Some(document) => index.put(&document.source(&key)).unwrap(),
                    None => index.remove(key.as_bytes(), slot(&key)),
                }
            }
            match document {
                Some(document) => model.insert(key, document),
                None => model.remove(&key),
            };
        }
        let rebuilt = SearchIndex::new(definition(SCHEMA), 2);
        model.iter().for_each(|(key, document)| rebuilt.put(&document.source(key)).unwrap());
        prop_assert_eq!(indexes[1].stats().postings, rebuilt.stats().postings);
        for plan in &plans {
            check_against_model(&indexes[1], plan, &model);
            check_recheck(&indexes[1], plan, &replacement);
            // Results must not depend on the partition count or the write history, even if few words get a score of their own.
            let plan = SearchPlan { max_expansions: 2, ..plan.clone() };
            let [first, second, third] = [&indexes[0], &indexes[1], &rebuilt].map(|index| answer(index, &plan));
            prop_assert_eq!(&first, &second);
            prop_assert_eq!(&first, &third);
        }
        for index in &indexes {
            prop_assert_eq!(index.stats().documents, model.len() as u64);
            model.keys().for_each(|key| index.remove(key.as_bytes(), slot(key)));
            prop_assert_eq!(index.stats(), IndexStats::default());
        }
    }
}

fn answer(index: &SearchIndex, plan: &SearchPlan) -> String {
    let mut found = run(index, plan);
    found.hits.iter_mut().for_each(|hit| hit.fingerprint = 0);
    format!("{found:?}")
}

fn is_selected(index: &SearchIndex, plan: &SearchPlan, key: &str, document: &NaiveDocument) -> bool {
    document.matches(&plan.query.root, &index.definition())
        && document.expires_at_ms.is_none_or(|at_ms| at_ms > plan.now_ms)
        && (plan.keys.as_ref()).is_none_or(|keys| keys.contains(&key.as_bytes().into()))
        && !(plan.excluded_slots.as_ref()).is_some_and(|slots| slots.contains(slot(key).into()))
        && (plan.query.knn.is_none() || document.vector.is_some())
}

fn check_against_model(index: &SearchIndex, plan: &SearchPlan, model: &NaiveIndex) {
    let mut expected: Vec<&String> = model.keys().collect();
    expected.retain(|&key| is_selected(index, plan, key, &model[key]));
    let sort_by_key = |keys: &mut [&String]| keys.sort_by(|a, b| compare_keys(a.as_bytes(), b.as_bytes()));
    let distance = |key: &str| model[key].distance(&plan.query.knn.as_ref()?.vector);
    sort_by_key(&mut expected);
    if let Some(knn) = &plan.query.knn {
        expected.sort_by(|a, b| distance(a).partial_cmp(&distance(b)).unwrap());
        expected.truncate(knn.count);
        sort_by_key(&mut expected);
    }
    let everything = SearchPlan {
        limit: usize::MAX,
        ..plan.clone()
    };
    let all = run(index, &everything);
    let hits: BTreeMap<String, &SearchHit> = keys(&all).into_iter().zip(&all.hits).collect();
    assert_eq!(all.hits.len(), expected.len(), "{plan:?}");
    let sort_value = |key: &str| match plan.order {
        HitOrder::Field { field, descending } => (model[key].stored(field), descending),
        HitOrder::Distance { descending, .. } => (StoredValue::Number(distance(key).unwrap()), descending),
        HitOrder::Score | HitOrder::Any => (StoredValue::Number(hits[key].score), true),
    };
    expected.sort_by(|a, b| compare_values(sort_value(a), sort_value(b).0));
    let found = run(index, plan);
    assert_eq!(found.total, expected.len() as u64);
    assert!(
        keys(&found).iter().eq(expected.into_iter().take(plan.limit)),
        "{plan:?}"
    );
    for (key, hit) in hits {
        assert_eq!(
            *hit.values,
            [NUMBER, TITLE].map(|field| model[&key].stored(field))
        );
        assert_eq!(hit.distances.first().copied().flatten(), distance(&key));
    }
    if plan.query.knn.is_none() {
        assert_eq!(
            index.view(&unlimited()).unwrap().count_per_node(plan).unwrap()[0],
            found.total
        );
    }
}

fn check_recheck(index: &SearchIndex, plan: &SearchPlan, replacement: &NaiveDocument) {
    let found = run(index, plan);
    for (key, mut hit) in keys(&found).into_iter().zip(found.hits).take(1) {
        let still_matches = index
            .recheck(plan, &mut hit, &replacement.source(&key), || false)
            .unwrap();
        assert_eq!(still_matches, is_selected(index, plan, &key, replacement));
        assert!(!still_matches || hit.values[0] == replacement.stored(NUMBER));
    }
}

fn compare_values((left, descending): (StoredValue, bool), right: StoredValue) -> Ordering {
    let order = match (&left, &right) {
        (StoredValue::Number(left), StoredValue::Number(right)) => left.partial_cmp(right).unwrap(),
        (StoredValue::Text(left), StoredValue::Text(right)) => left.cmp(right),
        _ => return (left == StoredValue::Missing).cmp(&(right == StoredValue::Missing)),
    };
    if descending { order.reverse() } else { order }
}

fn key() -> impl Strategy<Value = String> {
    (
        select(&["doc:", "doc:with:a:long:common:part:", "abc:"][..]),
        0..14,
    )
        .prop_map(|(prefix, number)| format!("{prefix}{number}"))
}

fn naive_document() -> impl Strategy<Value = NaiveDocument> {
    let texts = || vec(vec(select(WORDS), 1..6).prop_map(|words| words.join(" ")), 0..3);
    let place = select(PLACES).prop_map(|(east, north)| format!("{east},{north}"));
    let values = (
        vec(select(WORDS), 0..4),
        vec(select(NUMBERS), 0..4),
        vec(place, 0..3),
    );
    let vector = option::of((0..6_u8).prop_map(f32::from));
    (
        [texts(), texts()],
        values,
        vector,
        option::weighted(0.2, NOW_MS - 1..NOW_MS + 2),
    )
        .prop_map(
            |(texts, (tags, numbers, places), vector, expires_at_ms)| NaiveDocument {
                texts,
                tags,
                numbers,
                places,
                vector,
                expires_at_ms,
            },
        )
}

fn pattern() -> impl Strategy<Value = TermMatcher> {
    let bytes = |texts: &'static [&'static str]| select(texts).prop_map(|text| Box::from(text.as_bytes()));
    prop_oneof![
        4 => bytes(WORDS).prop_map(TermMatcher::Exact),
        1 => bytes(&["r", "run", "pn", "x"]).prop_map(TermMatcher::Prefix),
        1 => bytes(&["un", "ing", "s"]).prop_map(TermMatcher::Suffix),
        1 => bytes(&["un", "in"]).prop_map(TermMatcher::Infix),
        1 => bytes(&["r?n*", "*n?"]).prop_map(TermMatcher::Wildcard),
        1 => (bytes(WORDS), 1..3_u8).prop_map(|(term, distance)| TermMatcher::Fuzzy(term, distance)),
    ]
}

fn word() -> impl Strategy<Value = QueryNode> {
    let expanded =
        (select(WORDS), option::of(select(WORDS))).prop_map(|(term, synonym)| TermMatcher::Expanded {
            term: term.as_bytes().into(),
            synonyms: synonym.map(|word| word.as_bytes().into()).into_iter().collect(),
            phonetic: false,
        });
    let fields = select(vec![vec![TITLE], vec![BODY], vec![TITLE, BODY]]).prop_map(Arc::from);
    (fields, prop_oneof![pattern(), expanded])
        .prop_map(|(fields, matcher)| QueryNode::Text { fields, matcher })
}

fn phrase() -> impl Strategy<Value = QueryNode> {
    let words = vec(
        prop_oneof![3 => word(), 1 => vec(word(), 2).prop_map(QueryNode::Union)],
        2..4,
    );
    let slop = option::of(select(&[0, 1, 2, 99, 100, 101, u32::MAX][..]));
    (words, slop, any::<bool>()).prop_map(|(children, slop, in_order)| QueryNode::Intersection {
        children,
        proximity: Some(Proximity {
            slop,
            in_order,
            is_one_word: false,
        }),
    })
}

fn vector() -> impl Strategy<Value = Box<[u8]>> {
    (0..6_u8).prop_map(|x| f32::from(x).to_le_bytes().into())
}

fn filter() -> impl Strategy<Value = QueryNode> {
    let number = || select(NUMBERS);
    let bound = || {
        prop_oneof![
            number().prop_map(Bound::Included),
            number().prop_map(Bound::Excluded)
        ]
    };
    let circle = (select(PLACES), select(&[10.0, 3000.0, 4e5, 1.2e6, 3e7][..]));
    prop_oneof![
        select(vec![QueryNode::All, QueryNode::Nothing, QueryNode::Missing(BODY)]),
        vec(pattern(), 1..3).prop_map(|matchers| QueryNode::Tag {
            field: TAGS,
            matchers
        }),
        (bound(), bound()).prop_map(|(min, max)| QueryNode::Numeric {
            field: NUMBER,
            min,
            max
        }),
        circle.prop_map(|((longitude, latitude), radius_m)| QueryNode::Geo {
            field: PLACE,
            longitude,
            latitude,
            radius_m
        }),
        (vector(), 0..5_u8).prop_map(|(vector, radius)| QueryNode::VectorRange(VectorRangeClause {
            field: VECTOR,
            vector,
            radius: radius.into(),
            epsilon: None,
            distance_name: None,
        })),
    ]
}

fn node() -> impl Strategy<Value = QueryNode> {
    prop_oneof![word(), phrase(), filter()].prop_recursive(3, 12, 3, |child| {
        prop_oneof![
            vec(child.clone(), 2..4).prop_map(|children| QueryNode::Intersection {
                children,
                proximity: None
            }),
            vec(child.clone(), 2..4).prop_map(QueryNode::Union),
            child.clone().prop_map(|child| QueryNode::Not(child.into())),
            child.clone().prop_map(|child| QueryNode::Optional(child.into())),
            child.prop_map(|child| QueryNode::Weighted(0.7, child.into())),
        ]
    })
}

fn query() -> impl Strategy<Value = ParsedQuery> {
    let knn = (vector(), 1..6_usize).prop_map(|(vector, count)| KnnClause {
        field: VECTOR,
        vector,
        count,
        ef_runtime: None,
        is_exact: false,
        distance_name: "distance".into(),
    });
    (node(), option::weighted(0.25, knn)).prop_map(|(root, knn)| ParsedQuery {
        root,
        knn,
        language: Language::English,
    })
}

fn any_plan() -> impl Strategy<Value = SearchPlan> {
    use Scorer::{Bm25, Bm25Std, Bm25StdNorm, DisMax, DocScore, TfIdf, TfIdfDocNorm};
    let scorer = option::of(select(vec![
        Bm25Std,
        Bm25StdNorm,
        Bm25,
        TfIdf,
        TfIdfDocNorm,
        DisMax,
        DocScore,
    ]));
    let keys = || option::weighted(0.15, vec(key(), 0..20));
    (
        query(),
        scorer,
        (0..5, any::<bool>()),
        0..12_usize,
        [keys(), keys()],
    )
        .prop_map(
            |(query, scorer, (order, descending), limit, [named, excluded])| SearchPlan {
                scorer,
                order: match order {
                    0 => HitOrder::Field {
                        field: NUMBER,
                        descending,
                    },
                    1 => HitOrder::Field {
                        field: TITLE,
                        descending,
                    },
                    2 if query.knn.is_some() => HitOrder::Distance {
                        position: 0,
                        descending,
                    },
                    _ => HitOrder::Score,
                },
                limit,
                keys: named.map(|keys| keys.iter().map(|key| key.as_bytes().into()).collect()),
                excluded_slots: excluded
                    .map(|keys| Arc::new(keys.iter().map(|key| u32::from(slot(key))).collect())),
                now_ms: NOW_MS,
                values: vec![NUMBER, TITLE],
                ..plan_for(query)
            },
        )
}
