//! Tests definitions and writes that are designed to waste time or memory, or to delete the wrong keys.

use super::*;

/// Returns the SCHEMA arguments for `count` fields that all read `identifier` and have the type `kind`.
fn repeated_field(count: usize, identifier: &str, kind: &str) -> String {
    (0..count)
        .map(|number| format!(" {identifier} AS f{number} {kind}"))
        .collect()
}

/// Returns a small document in which `$..*..*..*..x` takes about a million steps.
fn nested_arrays() -> String {
    "[".repeat(60) + &"]".repeat(60)
}

#[test]
fn the_paths_of_an_index_share_one_limit() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    for (name, count) in [("one", 1), ("many", 100)] {
        let fields = repeated_field(count, "$..*..*..*..x", "TAG");
        run(&mut client, &format!("FT.CREATE {name} ON JSON SCHEMA {fields}"))?;
    }
    run(&mut client, &format!("JSON.SET d:1 $ {}", nested_arrays()))?;
    assert_eq!(keys(&mut client, "one", "*")?, "d:1");
    assert!(info(&mut client, "many", "Index Errors")?.contains("too complex"));
    Ok(())
}

#[test]
fn a_value_counts_each_time_that_it_is_read() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let text = "x".repeat(1 << 20);
    let numbers = format!("[{}]", ["1"; 20_000].join(","));
    let (first_100_times, json) = (format!("$[{}]", ["0"; 100].join(",")), format!("[\"{text}\"]"));
    let filter: Vec<_> = (0..100).map(|number| format!("@f{number}")).collect();
    let vector = "VECTOR FLAT 6 TYPE INT8 DIM 20000 DISTANCE_METRIC L2";
    let (hset, set_text) = (["HSET", "d", "t", &text], ["JSON.SET", "d", "$", &json]);
    let set_numbers = ["JSON.SET", "d", "$", &numbers];
    for (options, fields, write) in [
        (String::new(), repeated_field(100, "t", "TEXT SORTABLE"), hset),
        // The key does not match this filter, so its value is read only to evaluate the filter.
        (
            format!("FILTER !({})", filter.join("&&")),
            repeated_field(100, "t", "TAG"),
            hset,
        ),
        (
            "ON JSON".into(),
            repeated_field(1, &first_100_times, "TAG"),
            set_text,
        ),
        ("ON JSON".into(), repeated_field(100, "$", "NUMERIC"), set_numbers),
        ("ON JSON".into(), repeated_field(1000, "$", vector), set_numbers),
    ] {
        run(
            &mut client,
            &format!("FLUSHALL; FT.CREATE idx {options} SCHEMA {fields}"),
        )?;
        assert!(!client.call(&write)?.is_error());
        let errors = info(&mut client, "idx", "Index Errors")?;
        assert!(
            errors.contains("more than"),
            "{options}{}: {errors}",
            &fields[..20]
        );
    }
    Ok(())
}

#[test]
fn loading_small_but_slow_documents_times_out() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(&mut client, "FT.CREATE idx ON JSON SCHEMA $..*..*..*..x AS x TAG")?;
    for key in 0..4 {
        run(&mut client, &format!("JSON.SET d:{key} $ {}", nested_arrays()))?;
    }
    assert_eq!(
        ask(&mut client, "FT.SEARCH idx * TIMEOUT 3")?,
        "Timeout limit was reached"
    );
    Ok(())
}

#[test]
fn the_memory_limit_includes_distances_and_neighbors() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(
        &mut client,
        "FT.CREATE idx SCHEMA g VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
    )?;
    fill(&mut client, 2000)?;
    let range = |number| format!("@g:[VECTOR_RANGE 1000 $v]=>{{$YIELD_DISTANCE_AS: d{number}}} ");
    let ranges: String = (0..100).map(range).collect();
    for (limit, query, options, fits) in [
        ("2mb", range(0), "LIMIT 0 2000", true),
        ("2mb", ranges, "LIMIT 0 2000", false),
        ("100kb", "*=>[KNN 20 @g $v]".into(), "LIMIT 0 1", true),
        ("100kb", "*=>[KNN 2000 @g $v]".into(), "LIMIT 0 1", false),
    ] {
        run(
            &mut client,
            &format!("CONFIG SET reserve-shares 'queries {limit}'"),
        )?;
        let reply = ask(
            &mut client,
            &format!("FT.SEARCH idx '{query}' NOCONTENT {options} PARAMS 2 v 1"),
        )?;
        assert_eq!(reply.contains("needs more memory"), !fits, "{query}: {reply}");
    }
    Ok(())
}

#[test]
fn a_transaction_indexes_each_key_once() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(&mut client, &format!("FT.CREATE idx {DEFINITION}"))?;
    run(
        &mut client,
        "MULTI; HSET d:1 n a; HSET d:2 n a; HSET d:1 n b; HSET d:2 n b; EXEC",
    )?;
    assert_eq!(info(&mut client, "idx", "hash_indexing_failures")?, "2");
    Ok(())
}

#[test]
fn an_unfinished_index_does_not_delete_keys_that_it_would_refuse() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(&mut client, &format!("FT.CREATE idx {DEFINITION}"))?;
    run(
        &mut client,
        "SELECT 1; HSET d:valid n 1; HSET d:invalid n text; SELECT 0",
    )?;
    // SWAPDB starts a rebuild, which cannot proceed during the transaction.
    run(&mut client, "MULTI; SWAPDB 0 1; FT.DROPINDEX idx DD; EXEC")?;
    assert_eq!(ask(&mut client, "KEYS *")?, "d:invalid");
    Ok(())
}

#[test]
fn the_deletion_of_keys_stops_when_the_database_is_replaced() -> Result<()> {
    const KEYS: usize = 20_000;
    let (server, mut client) = start(Options::new())?;
    run(&mut client, "FT.CREATE idx PREFIX 1 d: SCHEMA n NUMERIC")?;
    for db in [1, 0] {
        run(&mut client, &format!("SELECT {db}"))?;
        fill(&mut client, KEYS)?;
    }
    let mut dropper = server.connect()?;
    dropper.send(&["FT.DROPINDEX", "idx", "DD"])?;
    wait_until("the index is dropped", || {
        Ok(ask(&mut client, "FT._LIST")?.is_empty())
    })?;
    run(&mut client, "SWAPDB 0 1")?;
    dropper.receive()?;
    assert_eq!(ask(&mut client, "DBSIZE")?, KEYS.to_string());
    Ok(())
}
