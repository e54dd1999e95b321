//! Scores: the values that redis-py's tests expect, and values computed by hand.

use holdfast_search_index::{ScoreExplanation, Scorer, SearchIndex, SearchPlan, SourceDocument};

use crate::support::{definition, hash, index_of, keys, plan, run, unlimited};

const TEXT: &str = "SCHEMA text TEXT";

fn scored_plan(index: &SearchIndex, scorer: Scorer, query: &str) -> SearchPlan {
    SearchPlan {
        scorer: Some(scorer),
        ..plan(index, query)
    }
}

fn best(index: &SearchIndex, scorer: Scorer, query: &str) -> f64 {
    run(index, &scored_plan(index, scorer, query)).hits[0].score
}

/// Asserts that the scores of all matches, sorted by key, are close to `expected`.
#[track_caller]
fn assert_scores(index: &SearchIndex, scorer: Scorer, query: &str, expected: &[f64]) {
    let mut hits = run(index, &scored_plan(index, scorer, query)).hits;
    hits.sort_by(|left, right| left.key.cmp(&right.key));
    let scores: Vec<_> = hits.iter().map(|hit| hit.score).collect();
    let close = (scores.iter().zip(expected)).all(|(score, expected)| (score - expected).abs() < 1e-11);
    assert!(
        close && scores.len() == expected.len(),
        "{scores:?} is not {expected:?}"
    );
}

fn explain(index: &SearchIndex, scorer: Scorer, query: &str, key: &str) -> ScoreExplanation {
    let plan = scored_plan(index, scorer, query);
    let hits = run(index, &plan).hits;
    let explanations = index
        .view(&unlimited())
        .unwrap()
        .explain_scores(&plan, None, &hits);
    explanations.unwrap().remove(key.as_bytes()).unwrap()
}

fn lines(explanation: &ScoreExplanation) -> Vec<String> {
    let children = explanation.children.iter().flat_map(lines);
    let indented = children.map(|line| format!("  {line}"));
    [explanation.text.clone()].into_iter().chain(indented).collect()
}

/// Mirrors redis-py's `test_scorer_with_new_default_scorer`. Without stop words, the documents have 7 and 14 words.
#[test]
fn each_scorer_gives_the_score_that_redis_py_expects() {
    let texts = [
        "The quick brown fox jumps over the lazy dog",
        "Quick alice was beginning to get very tired of sitting by her quick sister on the bank, \
         and of having nothing to do.",
    ];
    let index = index_of(TEXT, &texts);
    for (scorer, expected) in [
        (Scorer::TfIdf, 1.0_f64),
        (Scorer::TfIdfDocNorm, 0.142_857_142_857_142_85),
        (Scorer::Bm25, 0.224_719_094_200_697_97),
        (Scorer::DisMax, 2.0),
        (Scorer::DocScore, 1.0),
    ] {
        let score = best(&index, scorer, "quick");
        assert_eq!(score.to_bits(), expected.to_bits(), "{scorer:?}: {score}");
    }
    let [short, long] = [2.2 / 1.9, 4.4 / 3.5].map(|factor| 1.2_f64.ln() * factor);
    assert!((best(&index, Scorer::Bm25Std, "quick") - 0.23).abs() < 0.005);
    assert_scores(&index, Scorer::Bm25Std, "quick", &[short, long]);
    assert_scores(&index, Scorer::Bm25StdNorm, "quick", &[short / long, 1.0]);
    let flattened = [short, long].map(|score| (score / 4.0).tanh());
    assert_scores(&index, Scorer::Bm25StdTanh { factor: 4 }, "quick", &flattened);
}

/// redis-py's `test_scores` and `test_scores_with_new_default_scorer`.
#[test]
fn an_optional_word_raises_the_score() {
    let index = index_of(TEXT, &["foo baz", "foo bar"]);
    assert_scores(&index, Scorer::TfIdf, "foo ~bar", &[1.0, 3.0]);
    assert_scores(&index, Scorer::Bm25Std, "foo ~bar", &[1.2_f64.ln(), 2.4_f64.ln()]);
    assert_eq!(keys(&run(&index, &plan(&index, "foo ~bar"))), ["doc1", "doc0"]);
}

/// redis-py's `test_aggregations_add_scores`.
#[test]
fn a_star_scores_like_a_word_that_occurs_once() {
    let index = index_of("SCHEMA name TEXT WEIGHT 5", &["bar", "foo"]);
    assert_scores(&index, Scorer::TfIdf, "*", &[0.2, 0.2]);
    let without_text = index_of("SCHEMA tag TAG", &["red"]);
    for scorer in [Scorer::Bm25Std, Scorer::TfIdf, Scorer::TfIdfDocNorm] {
        assert_scores(&without_text, scorer, "*", &[1.0]);
    }
}

/// redis-py's `test_hybrid_search_query_with_scorer`.
#[test]
fn a_word_and_its_stem_add_up() {
    let texts = [
        "red shoes",
        "green shoes with red laces",
        "red dress",
        "orange dress",
        "black shoes",
    ];
    let index = index_of(TEXT, &texts.repeat(10));
    assert_scores(&index, Scorer::TfIdf, "shoes", &[2.0; 30]);
    assert_scores(&index, Scorer::Bm25, "shoes", &[0.657_894_719_299; 30]);
    assert_scores(&index, Scorer::DisMax, "shoes", &[1.0; 30]);
}

#[test]
fn a_pattern_counts_its_best_term() {
    let index = index_of(TEXT, &["xx1 xx2", "xx1"]);
    assert_scores(&index, Scorer::TfIdf, "xx*", &[2.0, 1.0]);
}

#[test]
fn distant_words_lower_the_scores_of_tfidf() {
    let texts = ["aa bb cc", "aa x1 bb x2 x3 cc", "cc x1 x2 x3 x4 bb aa"];
    let index = index_of(TEXT, &texts);
    assert_scores(&index, Scorer::TfIdf, "aa bb cc", &[3.0, 3.0 / 3.0, 3.0 / 5.0]);
    for query in ["aa|cc", "aa ~cc", "(aa cc) => { $weight: 1 }"] {
        assert_scores(&index, Scorer::TfIdf, query, &[2.0 / 2.0, 2.0 / 5.0, 2.0 / 6.0]);
    }
    assert_scores(&index, Scorer::TfIdf, "aa aa", &[2.0; 3]);
    assert_scores(&index, Scorer::DisMax, "aa cc", &[2.0; 3]);
    let without_positions = index_of("NOOFFSETS SCHEMA text TEXT", &texts);
    assert_scores(&without_positions, Scorer::TfIdf, "aa cc", &[2.0; 3]);
}

#[test]
fn only_the_parts_that_match_count() {
    let index = index_of(TEXT, &["aa aa bb cc", "aa aa cc"]);
    assert_scores(&index, Scorer::DisMax, "(aa bb)|cc", &[3.0, 1.0]);
    assert_scores(&index, Scorer::DisMax, "cc ~\"aa bb\"", &[4.0, 1.0]);
    assert_scores(&index, Scorer::DisMax, "cc -bb", &[1.0]);
}

#[test]
fn weights_and_the_score_of_the_document_are_factors() {
    let index = SearchIndex::new(definition("SCHEMA title TEXT WEIGHT 3 body TEXT tag TAG"), 3);
    let document = SourceDocument {
        score: 0.5,
        ..hash("doc", &["red", "red car", "new"])
    };
    index.put(&document).unwrap();
    assert_scores(&index, Scorer::DisMax, "red", &[4.0]);
    assert_scores(&index, Scorer::DisMax, "@body:red", &[1.0]);
    assert_scores(&index, Scorer::DocScore, "red", &[0.5]);
    assert_scores(&index, Scorer::TfIdfDocNorm, "red @tag:{new}", &[0.4]);
    assert_scores(&index, Scorer::TfIdfDocNorm, "@tag:{new}", &[0.0]);
    for scorer in [Scorer::Bm25Std, Scorer::Bm25, Scorer::TfIdf, Scorer::TfIdfDocNorm] {
        let expected = 1.5 * best(&index, scorer, "red");
        assert_scores(&index, scorer, "(red) => { $weight: 1.5 }", &[expected]);
    }
}

#[test]
fn nofreqs_ignores_repetitions() {
    let index = index_of("NOFREQS SCHEMA text TEXT", &["red red", "red car"]);
    assert_scores(&index, Scorer::TfIdf, "red", &[1.0; 2]);
    assert_scores(&index, Scorer::Bm25Std, "red", &[1.2_f64.ln(); 2]);
}

#[test]
fn an_explanation_shows_each_step() {
    let index = index_of(TEXT, &["red red old car", "red"]);
    let expected = [
        "1 = TFIDF: relevance * document score 1 / distance penalty 2",
        "  2 = sum of the required parts",
        "    1 = sum of the forms of a word",
        "      1 = term \"red\": IDF 1 * frequency 2 / 2",
        "    1 = sum of the alternatives",
        "      1 = sum of the forms of a word",
        "        1 = term \"car\": IDF 2 * frequency 1 / 2",
        "      0 = no match",
    ];
    assert_eq!(
        lines(&explain(&index, Scorer::TfIdf, "red (car|van)", "doc0")),
        expected
    );
    for (scorer, name) in [
        (Scorer::Bm25Std, "BM25STD"),
        (Scorer::Bm25StdTanh { factor: 4 }, "BM25STD.TANH"),
        (Scorer::Bm25, "BM25"),
        (Scorer::TfIdfDocNorm, "TFIDF.DOCNORM"),
        (Scorer::DisMax, "DISMAX"),
        (Scorer::DocScore, "DOCSCORE"),
    ] {
        let text = explain(&index, scorer, "red car", "doc0").text;
        let start = format!("{} = {name}:", best(&index, scorer, "red car"));
        assert!(text.starts_with(&start), "{text}");
    }
}
