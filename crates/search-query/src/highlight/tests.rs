//! Tests of HIGHLIGHT and SUMMARIZE. The expected summaries are the output of Redis.

use proptest::prelude::*;

use super::*;
use crate::parser::{QueryOptions, parse_query};

fn render(query: &str, field: FieldId, text: &str, summary: Option<SummaryOptions>) -> String {
    let arguments = "i SCHEMA t TEXT p TEXT NOSTEM PHONETIC dm:en c TAG"
        .split(' ')
        .map(str::as_bytes);
    let definition = IndexDefinition::parse(&arguments.collect::<Vec<_>>()).unwrap();
    let query = parse_query(query.as_bytes(), &definition, &QueryOptions::default()).unwrap();
    let tags = HighlightTags {
        open: b"[".into(),
        close: b"]".into(),
    };
    let highlighter = Highlighter::new(&query, &definition);
    let output = highlighter.render(english(field, text), Some(&tags), summary.as_ref(), || {
        Ok::<_, ()>(())
    });
    String::from_utf8(output.unwrap()).unwrap()
}

fn english(field: FieldId, text: &str) -> FieldText<'_> {
    FieldText {
        field: Some(field),
        language: Language::English,
        text: text.as_bytes(),
    }
}

/// Summarizes the text `w0 w1 ... w59`, after substituting each `(position, word)` pair in `replaced`.
fn summarize(replaced: &[(usize, &str)], fragments: usize, context_words: usize) -> String {
    let mut words: Vec<_> = (0..60).map(|number| format!("w{number}")).collect();
    for &(position, word) in replaced {
        words[position] = word.to_owned();
    }
    let options = SummaryOptions {
        fragments,
        context_words,
        ..SummaryOptions::default()
    };
    render("foo bar", 0, &words.join(" "), Some(options))
}

#[test]
fn matches_follow_the_options_of_the_field() {
    let text = "Jon  runs, John ran";
    assert_eq!(render("running john", 0, text, None), "Jon  [runs], [John] ran");
    assert_eq!(render("running john", 1, text, None), "[Jon]  runs, [John] ran");
    assert_eq!(render("running john", 2, text, None), text);
    assert_eq!(
        render("ru* -jon @p:john ~%rat%", 0, text, None),
        "Jon  [runs], John [ran]"
    );
}

#[test]
fn patterns_and_phrases_without_spaces_mark_only_their_own_characters() {
    for (query, expected) in [
        ("北京*", "[北京]的天气"),
        ("*京*", "北[京]的天气"),
        ("北京的天*", "我的[北京的天]气，明天"),
        ("\"北京天气\"", "[北京，天气]，天气"),
        ("淼犇", "淼，犇和[淼犇]"),
        ("%计算几%", "几个[计算机]"),
        ("%天气%", "好[天气]的"),
        ("%ภาสา%", "สามคนพูด[ภาษา]ไทย"),
        ("%ประเทส%", "ประตูของ[ประเทศ]ไทย"),
    ] {
        assert_eq!(
            render(query, 0, &expected.replace(['[', ']'], ""), None),
            expected
        );
    }
}

#[test]
fn summaries_are_those_that_redis_py_expects() {
    let summary = |text| render("\"king henry\"", 0, text, Some(SummaryOptions::default()));
    assert_eq!(summary("Henry IV"), "[Henry] ... ");
    assert_eq!(
        summary(
            " ACT I SCENE I. London.\n The palace. Enter KING HENRY, LORD JOHN OF LANCASTER, the EARL of \
             WESTMORELAND, SIR WALTER BLUNT, and others"
        ),
        "ACT I SCENE I. London. The palace. Enter [KING] [HENRY], LORD JOHN OF LANCASTER, the EARL of WESTMORELAND, \
         SIR... "
    );
}

#[test]
fn near_matches_share_a_fragment_and_its_context() {
    assert_eq!(summarize(&[(30, "foo")], 3, 4), "w28 w29 [foo] w31 w32 w33... ");
    assert_eq!(
        summarize(&[(30, "foo"), (32, "foo")], 3, 6),
        "w28 w29 [foo] w31 [foo] w33 w34 w35... "
    );
    assert_eq!(
        summarize(&[(30, "foo"), (36, "foo")], 3, 6),
        "[foo] w31 w32 w33 w34 w35 [foo] ... "
    );
}

#[test]
fn fragments_with_more_terms_are_preferred() {
    let words = [(5, "foo"), (25, "foo"), (26, "bar"), (45, "bar")];
    assert_eq!(summarize(&words, 1, 4), "w23 w24 [foo] [bar] w27 w28 w29... ");
    assert_eq!(
        summarize(&words, 2, 4),
        "w2 w3 w4 [foo] w6 w7 w8 w9... w23 w24 [foo] [bar] w27 w28 w29... "
    );
}

#[test]
fn a_text_without_matches_is_shortened() {
    assert_eq!(summarize(&[], 1, 2), "w0 w1 w2 w3");
}

proptest! {
    #[test]
    fn fragments_are_disjoint_parts_of_the_text(
        text in "(foo|x|é|北京|，|the| |,){0,40}",
        fragments in prop_oneof![0..4usize, Just(usize::MAX)],
        context_words in prop_oneof![0..6usize, Just(usize::MAX)],
    ) {
        let options = SummaryOptions { fragments, context_words, separator: b"|".into() };
        let summary = render("foo", 0, &text, Some(options)).replace(['[', ']', ' '], "");
        let text = text.replace(' ', "");
        let mut rest = &text[..];
        for fragment in summary.split('|') {
            rest = rest.split_once(fragment).unwrap().1;
        }
    }
}

#[test]
fn only_plain_terms_are_highlighted_after_the_patterns_have_reached_their_work_limit() {
    let query = format!("foo | ba* | w'{}'", "z".repeat(1000));
    let long_words: String = (0..20).map(|number| format!("{number:010000} ")).collect();
    let output = render(&query, 0, &format!("bar {long_words}baz foo"), None);
    assert!(output.starts_with("[bar] ") && output.ends_with(" baz [foo]"));
}

#[test]
fn a_chinese_index_splits_only_the_query_words_that_it_splits_in_documents() {
    let arguments = ["i", "LANGUAGE", "chinese", "SCHEMA", "t", "TEXT"].map(str::as_bytes);
    let definition = IndexDefinition::parse(&arguments).unwrap();
    let query = r"café* | crème\-brûlée | 咖啡".as_bytes();
    let query = parse_query(query, &definition, &QueryOptions::default()).unwrap();
    let (text, tags) = (r"cafés crème\-brûlée 咖啡", HighlightTags::default());
    let highlighter = Highlighter::new(&query, &definition);
    let output = highlighter.render(english(0, text), Some(&tags), None, || Ok::<_, ()>(()));
    assert_eq!(
        String::from_utf8(output.unwrap()).unwrap(),
        r"<b>cafés</b> <b>crème\-brûlée</b> <b>咖啡</b>"
    );
}
