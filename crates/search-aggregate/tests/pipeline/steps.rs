//! Examples of each step and reducer, and of the errors in their arguments.

use holdfast_search_aggregate::{LeadingSort, PipelineInput, RowValue};

use super::{NO_LIMITS, TestDocument, build, feed, show_rows, text};

fn documents() -> Vec<TestDocument> {
    let number = RowValue::Number;
    vec![
        (
            "d1".into(),
            vec![("k", text("b")), ("n", number(10.0)), ("t", text("x,y"))],
        ),
        (
            "d2".into(),
            vec![("k", text("a")), ("n", number(3.0)), ("t", text("y"))],
        ),
        (
            "d3".into(),
            vec![("k", text("b")), ("n", number(8.0)), ("extra", text("e"))],
        ),
        ("d4".into(), vec![("t", text("y"))]),
    ]
}

fn outcome(command: &str, documents: &[TestDocument]) -> String {
    match build(command) {
        Ok(pipeline) => feed(&pipeline, documents, NO_LIMITS)
            .and_then(|run| run.finish())
            .map_or_else(|error| error.to_string(), show_rows),
        Err(error) => error.to_string(),
    }
}

/// Checks pairs of lines: a command and its outcome.
#[track_caller]
fn check(cases: &str) {
    let lines: Vec<_> = cases.lines().map(str::trim).collect();
    for case in lines.chunks(2) {
        assert_eq!(outcome(case[0], &documents()).trim(), case[1], "{}", case[0]);
    }
}

#[test]
fn properties_appear_in_the_order_of_first_use() {
    check(
        "LOAD extra LOAD extra APPLY 1 AS one FILTER exists(@n) APPLY @n*$two AS n SORTBY 1 @k MAX 2
         3: one=1 n=6 k=a; one=1 n=20 k=b
         LOAD * FILTER exists(@extra) APPLY 0 AS k
         1: extra=e k=0 n=8
         LIMIT 0 1 APPLY 1+1 APPLY matched_terms(1) AS m
         1: 1+1=2 m=[red]
         GROUPBY 0 APPLY matched_terms() AS m
         1: m=null",
    );
}

#[test]
fn missing_values_sort_last_and_ranks_break_ties() {
    check(
        "SORTBY 1 @n
         4: n=3; n=8; n=10;
         LOAD n SORTBY 2 @k DESC
         4: n=10 k=b; n=8 k=b; n=3 k=a;
         SORTBY 3 @k DESC @n MAX 2
         4: k=b n=8; k=b n=10",
    );
}

#[test]
fn a_limit_selects_from_the_sorted_rows() {
    check(
        "SORTBY 1 @n LIMIT 1 1
         4: n=8
         LIMIT 1 1 SORTBY 1 @n
         4: n=8
         SORTBY 1 @n MAX 1 APPLY 1 AS x LIMIT 1 1
         4: n=8 x=1
         LOAD k LIMIT 1 2 GROUPBY 0 REDUCE TOLIST 1 @n AS all
         1: all=[3 8]
         LIMIT 0 0
         4:",
    );
}

#[test]
fn a_sort_keeps_ten_rows_unless_a_limit_follows() {
    let documents: Vec<_> = (0..30)
        .map(|n| (n.to_string(), vec![("n", RowValue::Number(n.into()))]))
        .collect();
    assert!(outcome("SORTBY 1 @n", &documents).ends_with("; n=9"));
    assert_eq!(outcome("SORTBY 1 @n LIMIT 20 1", &documents), "30: n=20");
    assert_eq!(
        outcome("SORTBY 1 @n FILTER @n>20 LIMIT 0 1", &documents),
        "1: n=21"
    );
}

#[test]
fn groups_have_null_for_a_missing_key_and_split_arrays() {
    check(
        "GROUPBY 1 @k REDUCE count 0
         3: k=null __generated_aliascount=1; k=a __generated_aliascount=1; k=b __generated_aliascount=2
         FILTER exists(@t) APPLY split(@t) AS a APPLY @a AS b GROUPBY 2 @a @b REDUCE COUNT 0 AS c
         4: a=x b=x c=1; a=x b=y c=1; a=y b=x c=1; a=y b=y c=3
         GROUPBY 1 @k REDUCE COUNT 0 AS c GROUPBY 1 @c REDUCE TOLIST 1 @k AS keys FILTER @c==1
         1: c=1 keys=[a]
         FILTER 0 GROUPBY 0 REDUCE COUNT 0
         0:",
    );
}

#[test]
fn reducers() {
    check(
        "GROUPBY 0 REDUCE SUM 1 @n AS s REDUCE AVG 1 @n AS a REDUCE MIN 1 n AS lo REDUCE MAX 1 @n AS hi
         1: s=21 a=7 lo=3 hi=10
         GROUPBY 0 REDUCE SUM 1 @k AS s REDUCE AVG 1 @k AS a REDUCE MIN 1 k AS lo REDUCE QUANTILE 2 @k 1 AS q
         1: s=0 a=nan lo=inf q=nan
         GROUPBY 0 REDUCE STDDEV 1 @n AS d REDUCE QUANTILE 2 @n 0.5
         1: d=3.60555127546 __generated_aliasquantilen,0.5=8
         GROUPBY 0 REDUCE COUNT_DISTINCT 1 @k AS a REDUCE COUNT_DISTINCTISH 1 @k AS b
         1: a=2 b=2
         GROUPBY 0 REDUCE FIRST_VALUE 1 @n AS a REDUCE FIRST_VALUE 6 @n BY @k DESC @n ASC AS b
         1: a=10 b=8
         SORTBY 1 @n GROUPBY 0 REDUCE FIRST_VALUE 1 @k AS a REDUCE FIRST_VALUE 1 @t AS b
         1: a=a b=y
         GROUPBY 0 REDUCE COLLECT 11 FIELDS 2 @n @t SORTBY 2 @n DESC LIMIT 1 2 AS c
         1: c=[{n=8} {n=3 t=y}]
         GROUPBY 0 REDUCE COLLECT 7 FIELDS 1 @k DISTINCT LIMIT 0 3 AS c
         1: c=[{k=b} {k=a} {}]
         LOAD * FILTER exists(@extra) GROUPBY 0 REDUCE COLLECT 2 FIELDS * AS c
         1: c=[{extra=e k=b n=8}]",
    );
}

#[test]
fn a_random_sample_can_be_any_subset() {
    let samples = (0..500).map(|_| outcome("GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @n 2 AS s", &documents()));
    let samples: std::collections::BTreeSet<_> = samples.collect();
    let pairs = ["10 3", "10 8", "3 10", "3 8", "8 10", "8 3"];
    assert_eq!(samples, pairs.map(|pair| format!("1: s=[{pair}]")).into());
}

#[test]
fn invalid_steps_are_refused() {
    check(
        "APPLY @extra AS x
         Property `extra` not loaded nor in schema
         GROUPBY 1 @k SORTBY 1 @n
         Property `n` not loaded nor in schema
         GROUPBY 1 k
         Bad arguments for GROUPBY: Unknown property `k`. Did you mean `@k`?
         GROUPBY 9223372036854775807 @k
         Bad arguments for GROUPBY: Expected an argument, but none provided
         GROUPBY 1 @k REDUCE COUNT 0 AS k
         Property `k` specified more than once
         GROUPBY 0 REDUCE MEDIAN 1 @n
         No such reducer `MEDIAN`
         GROUPBY 0 REDUCE FIRST_VALUE 2 @n @k
         Bad arguments for FIRST_VALUE: Unknown argument `@k`
         GROUPBY 0 REDUCE QUANTILE 2 @n 1.5
         Bad arguments for QUANTILE: Percentage must be between 0.0 and 1.0
         SORTBY 0
         Bad arguments for SORTBY: Expected an argument, but none provided
         LIMIT -1 1
         Bad arguments for LIMIT: Could not convert argument to expected type
         FILTER $three
         No such parameter `three`
         FILTER @n>0
         Could not find the value for a parameter name, consider using EXISTS if applicable for n",
    );
}

#[test]
fn the_pipeline_tells_its_caller_what_it_needs() {
    let pipeline = build("LOAD t SORTBY 2 @n DESC LIMIT 5 10").unwrap();
    assert_eq!(
        pipeline.inputs(),
        [
            PipelineInput::Loaded("t".into()),
            PipelineInput::Implicit("n".into())
        ]
    );
    assert_eq!(
        pipeline.leading_sort(),
        Some(LeadingSort {
            input: 1,
            descending: true,
            rows: 15
        })
    );
    assert_eq!(pipeline.rows_needed(), None);

    assert_eq!(build("FILTER 1 SORTBY 1 @n").unwrap().leading_sort(), None);
    assert_eq!(build("APPLY 1 LIMIT 5 10").unwrap().rows_needed(), Some(15));
    assert_eq!(build("FILTER 1 LIMIT 5 10").unwrap().rows_needed(), None);
    assert!(!build("LOAD * GROUPBY 1 @k").unwrap().needs_others());
}
