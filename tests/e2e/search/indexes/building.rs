//! Tests building and dropping indexes in the background.

use std::thread;

use holdfast_tests::ask::number;

use super::*;

/// A number of keys large enough that FT.CREATE replies before the index is complete.
const MANY_KEYS: usize = 12_000;

#[test]
fn a_build_pauses_while_memory_is_full() -> Result<()> {
    let (server, mut client) = start(Options::new())?;
    fill(&mut client, MANY_KEYS)?;
    let create = format!("FT.CREATE idx {DEFINITION}; FT.ALTER idx SKIPINITIALSCAN SCHEMA ADD extra TAG");
    run(
        &mut client,
        &format!("MULTI; CONFIG SET maxmemory 1; {create}; EXEC"),
    )?;
    wait_until("the build is paused", || {
        Ok(number(&mut client, "search", "search_builds_paused")? == 1)
    })?;
    assert!(info(&mut client, "idx", "Index Errors")?.contains("paused"));
    assert_eq!(info(&mut client, "idx", "percent_indexed")?, "0");
    let refusal = ask(&mut client, "FT.SEARCH idx * TIMEOUT 20")?;
    assert!(
        refusal.starts_with("LOADING Index idx is being built: 0% done"),
        "{refusal}"
    );
    let mut tolerant = server.connect()?;
    run(&mut tolerant, "HELLO 3")?;
    let partial = ask(&mut tolerant, "FT.SEARCH idx * TIMEOUT 20 SOMESHARDS")?;
    assert!(
        partial.contains("warning The index is still being built"),
        "{partial}"
    );
    run(&mut client, "CONFIG SET search-on-timeout return")?;
    assert_eq!(ask(&mut client, "FT.SEARCH idx * TIMEOUT 20")?, "0");
    assert_eq!(number(&mut client, "search", "search_partial_replies")?, 2);
    run(&mut client, "CONFIG RESETSTAT")?;
    let mut waiting = server.connect()?;
    waiting.send(&[
        "FT.SEARCH",
        "idx",
        "*",
        "LIMIT",
        "0",
        "0",
        "TIMEOUT",
        "0",
        "ALLSHARDS",
    ])?;
    assert!(ask(&mut client, "FT.CREATE more SCHEMA t TEXT")?.starts_with("OOM"));
    wait_until("the pause is logged", || {
        Ok(server.log().contains("index idx is paused"))
    })?;

    run(&mut client, "CONFIG SET maxmemory 0")?;
    assert_eq!(words(&waiting.receive()?), MANY_KEYS.to_string());
    assert_eq!(number(&mut client, "search", "search_partial_replies")?, 0);
    assert_eq!(number(&mut client, "search", "search_builds_in_progress")?, 0);
    Ok(())
}

#[test]
fn after_an_alteration_only_queries_of_the_new_fields_wait() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(&mut client, "FT.CREATE idx SCHEMA t TEXT")?;
    fill(&mut client, 70)?;
    run(
        &mut client,
        "MULTI; CONFIG SET maxmemory 1; FT.ALTER idx SCHEMA ADD g TAG n NUMERIC; EXEC; CONFIG SET search-timeout 20",
    )?;
    assert_eq!(ask(&mut client, "FT.SEARCH idx red LIMIT 0 0 TIMEOUT 0")?, "70");
    for query in [
        "FT.SEARCH idx -@g:{1}",
        "FT.SEARCH idx red SORTBY n",
        "FT.AGGREGATE idx * GROUPBY 0 REDUCE SUM 1 @n",
        "FT.TAGVALS idx g",
    ] {
        let refusal = ask(&mut client, query)?;
        assert!(
            refusal.starts_with("LOADING Index idx is being built"),
            "{query}: {refusal}"
        );
    }
    run(&mut client, "CONFIG SET maxmemory 0")?;
    assert_eq!(
        ask(&mut client, "FT.SEARCH idx -@g:{1} LIMIT 0 0 TIMEOUT 0")?,
        "60"
    );
    Ok(())
}

#[test]
fn queries_wait_for_a_rebuild() -> Result<()> {
    let (server, mut client) = start(Options::new())?;
    fill(&mut client, 100)?;
    run(
        &mut client,
        &format!("FT.CREATE idx {DEFINITION}; CONFIG SET maxmemory 1; DEBUG RELOAD"),
    )?;
    let refusal = ask(&mut client, "FT.SEARCH idx * TIMEOUT 20")?;
    assert!(
        refusal.starts_with("LOADING Index idx is being rebuilt: 0% done"),
        "{refusal}"
    );

    let mut waiting = server.connect()?;
    waiting.send(&["FT.SEARCH", "idx", "*", "LIMIT", "0", "0", "TIMEOUT", "0"])?;
    assert!(
        waiting
            .receive_within(std::time::Duration::from_millis(30))?
            .is_none()
    );
    run(&mut client, "CONFIG SET maxmemory 0")?;
    assert_eq!(words(&waiting.receive()?), "100");
    assert!(ask(&mut client, "INFO commandstats")?.contains("cmdstat_ft.search:calls=2,"));
    Ok(())
}

#[test]
fn eviction_counts_the_memory_of_indexes() -> Result<()> {
    let (_server, mut client) = start(Options::new().directive("maxmemory-policy", "allkeys-random"))?;
    fill(&mut client, MANY_KEYS)?;
    let limit = holdfast_tests::ask::counted_bytes(&mut client)? + 300_000;
    run(
        &mut client,
        &format!("CONFIG SET maxmemory {limit}; FT.CREATE idx {DEFINITION}"),
    )?;
    wait_for_build(&mut client, "idx")?;
    run(&mut client, "CONFIG SET maxmemory 0")?;
    assert!(number(&mut client, "stats", "evicted_keys")? > 0);
    assert_eq!(info(&mut client, "idx", "num_docs")?, ask(&mut client, "DBSIZE")?);
    assert_eq!(answers(&mut client, "idx")?, fresh_answers(&mut client)?);
    Ok(())
}

#[test]
fn an_index_can_be_dropped_while_it_is_built_and_queried() -> Result<()> {
    let (server, mut client) = start(Options::new())?;
    fill(&mut client, MANY_KEYS)?;
    let query = || -> Result<()> {
        let mut client = server.connect()?;
        while ask(&mut client, "EXISTS stop")? == "0" {
            let reply = client.command("FT.SEARCH idx red SORTBY n")?;
            ensure!(
                !reply.is_error()
                    || words(&reply).contains("no such index")
                    || words(&reply).contains("dropped"),
                "{reply:?}"
            );
        }
        Ok(())
    };
    let (index_bytes, used) = thread::scope(|scope| -> Result<_> {
        let queries = scope.spawn(query);
        let cycle = format!("FT.CREATE idx {DEFINITION}; FT.DROPINDEX idx;").repeat(5);
        let built = run(&mut client, &format!("{cycle} FT.CREATE idx {DEFINITION}"))
            .and_then(|_| wait_for_build(&mut client, "idx"));
        let index_bytes = number(&mut client, "search", "search_used_memory_indexes");
        let used = number(&mut client, "memory", "used_memory");
        run(&mut client, "SET stop 1; FT.DROPINDEX idx")?;
        queries.join().expect("the queries failed").and(built)?;
        Ok((index_bytes?, used?))
    })?;
    assert!(index_bytes > 20 * MANY_KEYS as u64, "{index_bytes}");
    wait_until("the reclaim thread has freed the indexes", || {
        Ok(number(&mut client, "memory", "lazyfreed_objects")? == 6
            && number(&mut client, "memory", "used_memory")? < used - index_bytes / 2)
    })
}
