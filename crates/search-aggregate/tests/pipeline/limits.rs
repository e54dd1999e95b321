//! Commands that would need too much memory or time.

use std::time::Instant;

use holdfast_search_aggregate::{AggregateError, AggregateLimits, PipelineError, RowValue};

use super::{NO_LIMITS, TestDocument, build, feed, text};

const SMALL: AggregateLimits = AggregateLimits {
    memory_bytes: 50_000,
    deadline: None,
    must_stop: || false,
};

fn documents(count: u32) -> Vec<TestDocument> {
    let properties = |n| {
        vec![
            ("n", RowValue::Number(f64::from(n))),
            ("t", text("a,b,c,d,e,f,g,h,i,j")),
        ]
    };
    (0..count).map(|n| (n.to_string(), properties(n))).collect()
}

fn row_count(
    command: &str,
    documents: &[TestDocument],
    limits: AggregateLimits,
) -> Result<usize, AggregateError> {
    let pipeline = build(command).expect("the command is valid");
    Ok(feed(&pipeline, documents, limits)?.finish()?.len())
}

#[test]
fn everything_that_holds_rows_counts_its_memory() {
    let documents = documents(10_000);
    for command in [
        "LOAD n",
        "SORTBY 1 @n MAX 10000",
        "GROUPBY 1 @n",
        "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @n",
        "GROUPBY 0 REDUCE TOLIST 1 @n",
        "GROUPBY 0 REDUCE QUANTILE 2 @n 0.5",
        "GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @n 10000",
        "GROUPBY 0 REDUCE COLLECT 2 FIELDS *",
        "APPLY @n%10 AS k GROUPBY 1 @k REDUCE COUNT_DISTINCTISH 1 @n AS a REDUCE COUNT_DISTINCTISH 1 @n AS b REDUCE COUNT_DISTINCTISH 1 @n",
        &format!("LIMIT 0 100 APPLY 1 AS {}", "x".repeat(1000)),
    ] {
        assert_eq!(
            row_count(command, &documents, SMALL),
            Err(AggregateError::MemoryLimit(50_000)),
            "{command}"
        );
    }
}

#[test]
fn dropped_rows_cost_no_memory() {
    let documents = documents(10_000);
    assert_eq!(row_count("SORTBY 2 @n DESC", &documents, SMALL), Ok(10));
    assert_eq!(row_count("FILTER @n<5", &documents, SMALL), Ok(5));
    assert_eq!(
        row_count(
            "GROUPBY 1 @t REDUCE SUM 1 @n REDUCE COUNT_DISTINCTISH 1 @n",
            &documents,
            SMALL
        ),
        Ok(1)
    );
}

#[test]
fn a_string_cannot_double_in_every_step() {
    let command = "APPLY format('%s%s',@t,@t) AS t ".repeat(100);
    assert!(matches!(
        row_count(&command, &documents(1), SMALL),
        Err(AggregateError::MemoryLimit(_))
    ));
    assert!(matches!(
        row_count(&command, &documents(1), NO_LIMITS),
        Err(AggregateError::StringLimit(_))
    ));
}

#[test]
fn array_keys_cannot_multiply_without_limit() {
    let command = |keys: usize| {
        let applies: String = (0..keys).map(|n| format!("APPLY split(@t) AS k{n} ")).collect();
        let names: String = (0..keys).map(|n| format!(" @k{n}")).collect();
        format!("{applies} GROUPBY {keys}{names}")
    };
    let expired = AggregateLimits {
        deadline: Some(Instant::now()),
        ..NO_LIMITS
    };
    assert_eq!(
        row_count(&command(6), &documents(1), expired),
        Err(AggregateError::Timeout)
    );
    assert_eq!(
        row_count(&command(30), &documents(1), NO_LIMITS),
        Err(AggregateError::TooManyCombinations(1_000_000))
    );
}

#[test]
fn steps_are_limited_and_so_is_the_nesting_of_values() {
    let nest = "GROUPBY 0 REDUCE COLLECT 2 FIELDS * AS c ";
    assert_eq!(row_count(&nest.repeat(128), &documents(1), NO_LIMITS), Ok(1));
    assert_eq!(
        build(&nest.repeat(129)).err(),
        Some(PipelineError::TooMany {
            what: "steps",
            limit: 128
        })
    );
}
