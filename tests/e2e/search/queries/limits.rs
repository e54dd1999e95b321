//! Tests that the time and the memory of a query are limited.

use std::time::Duration;

use anyhow::Result;
use holdfast_tests::ask::number;

use super::{BOOKS, check, show, start, start_with_numbers};

#[test]
fn a_query_stops_when_its_time_is_up() -> Result<()> {
    let (_server, mut client) = start_with_numbers(5000)?;
    // This takes far longer than a millisecond.
    let steps = "APPLY 'upper(@text)' AS t ".repeat(40);
    let slow = format!("FT.AGGREGATE numbers * {steps} GROUPBY 0 REDUCE COUNT 0 AS n");
    check(
        &mut client,
        &format!(
            "{slow} TIMEOUT 1 -> -Timeout limit was reached
            CONFIG SET search-timeout 1
            {slow} -> -Timeout limit was reached
            {slow} TIMEOUT 0 -> [1 [n 5000]]
            CONFIG SET search-on-timeout return
            HELLO 3 -> [..."
        ),
    )?;
    let partial = show(&client.command(&slow)?);
    assert!(
        partial.ends_with("warning [Timeout limit was reached]]"),
        "{partial}"
    );
    assert!(!partial.contains("5000"), "{partial}");
    assert_eq!(number(&mut client, "search", "search_partial_replies")?, 1);
    Ok(())
}

#[test]
fn matched_terms_stops_within_a_text() -> Result<()> {
    // The index compares the pattern with the word once. `matched_terms()` does so for each occurrence.
    let (text, pattern) = (format!("{}b ", "a".repeat(2000)).repeat(900), "a?".repeat(500));
    let (_server, mut client) = start(&format!("FT.CREATE i SCHEMA t TEXT NOSTEM\nHSET k t '{text}'"))?;
    client.set_timeout(Duration::from_secs(10));
    let query = format!("FT.AGGREGATE i \"w'*{pattern}b'\" APPLY matched_terms() AS m TIMEOUT 300 DIALECT 2");
    check(&mut client, &format!("{query} -> -Timeout limit was reached"))
}

#[test]
fn a_query_fails_if_it_needs_too_much_memory() -> Result<()> {
    let (_server, mut client) = start_with_numbers(3000)?;
    let (long, too_much) = (
        "x".repeat(20_000),
        "-The query needs more memory than 'reserve-shares queries' allows",
    );
    let copies: String = (0..20).map(|n| format!(" text AS t{n}")).collect();
    check(
        &mut client,
        &format!(
            "HSET n:0 text {long} -> 0
            CONFIG SET reserve-shares 'queries 200000'
            FT.SEARCH numbers * NOCONTENT LIMIT 0 2 -> [3000 n:0 n:1]
            FT.SEARCH numbers @n:[5] NOCONTENT LIMIT 0 1000000 -> [1 n:5]
            FT.AGGREGATE numbers * SORTBY 2 @n DESC MAX 1 -> [3000 [n 2999]]
            FT.SEARCH numbers * NOCONTENT LIMIT 0 3000 -> {too_much}
            FT.AGGREGATE numbers * LOAD * -> {too_much}
            FT.SEARCH numbers @n:[0] RETURN 60{copies} -> {too_much}
            FT.SEARCH numbers * RETURN 3 n AS {long} -> {too_much}
            PING -> PONG"
        ),
    )
}

#[test]
fn counts_are_limited() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    let names = " a".repeat(5000);
    check(
        &mut client,
        &format!(
            "FT.SEARCH books * LIMIT 0 1000001 -> -LIMIT exceeds maximum of 1000000
            FT.SEARCH books * LIMIT 1000001 1 -> -OFFSET exceeds maximum of 1000000
            FT.SEARCH books * RETURN 5000{names} -> -The number of properties exceeds maximum of 4096
            FT.AGGREGATE books * LOAD 5000{names} -> -The number of properties exceeds maximum of 4096
            FT.SEARCH books '*=>[KNN 4000000000 @v $q]' NOCONTENT PARAMS 2 q AA -> [4 b:1 b:3 b:10 b:2]
            FT.AGGREGATE books wells LIMIT 0 9223372036854775807 -> [1 []]
            CONFIG SET search-max-aggregate-results 3 search-max-prefix-expansions 1
            FT.AGGREGATE books * -> -The number of rows exceeds maximum of 3
            FT.SEARCH books mach* LIMIT 0 0 -> [3]
            FT.SEARCH books -mach* NOCONTENT -> [1 b:3]"
        ),
    )
}
