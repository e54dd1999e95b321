//! Tests that queries, cursors, paths and indexes stay within their budgets, and that only data evicts data (ADR 0054).

use holdfast_tests::ask::{digest, number, query_bytes};

use super::*;

/// An aggregation over the index `idx` that builds a string of about 1 MB for each of its first `rows` rows.
fn large_rows(rows: usize) -> String {
    let grow = "APPLY 'format(\"%s%s%s%s%s%s%s%s%s%s\",@s,@s,@s,@s,@s,@s,@s,@s,@s,@s)' AS s ";
    let steps = grow.repeat(5);
    format!("FT.AGGREGATE idx * LIMIT 0 {rows} APPLY '\"0123456789\"' AS s {steps}")
}

/// Starts a server with the index `idx`, and leaves it 4 MB before it evicts keys.
fn start_nearly_full(options: Options) -> Result<(Server, Client)> {
    let (server, mut client) = start(
        options
            .directive("maxmemory-policy", "allkeys-lru")
            .directive("reserve-shares", "queries 32mb"),
    )?;
    run(&mut client, &format!("FT.CREATE idx {DEFINITION}"))?;
    fill(&mut client, 500)?;
    let limit = number(&mut client, "memory", "used_memory_dataset")? + 4_000_000;
    run(&mut client, &format!("CONFIG SET maxmemory {limit}"))?;
    Ok((server, client))
}

fn assert_refused(client: &mut Client, line: &str, limit: &str) -> Result<()> {
    let reply = client.command(line)?;
    let text = words(&reply);
    ensure!(
        reply.is_error() && text.contains(limit),
        "{line:.100}: {text:.200}"
    );
    Ok(())
}

fn log_in_as_new_user(server: &Server) -> Result<Client> {
    let mut client = server.connect()?;
    run(
        &mut client,
        "ACL SETUSER other on nopass ~* +@all; AUTH other any",
    )?;
    Ok(client)
}

#[test]
fn cursors_evict_no_keys_and_leave_memory_for_other_users() -> Result<()> {
    let (server, mut client) = start_nearly_full(Options::new())?;
    let open = |rows| format!("{} WITHCURSOR COUNT 1", large_rows(rows));
    assert_refused(&mut client, &open(175), "reserve-shares queries")?;
    let first = run(&mut client, &open(5))?;
    let id = first.elements().context("a page")?[1]
        .integer()
        .context("an id")?;
    let refusal = (0..20).find_map(|_| run(&mut client, &open(3)).err());
    let refusal = refusal.context("the cursors have no limit")?.to_string();
    assert!(refusal.contains("The cursors of this user"), "{refusal}");
    assert!(query_bytes(&mut client)? > 10_000_000);
    run(&mut log_in_as_new_user(&server)?, &open(2))?;
    run(
        &mut client,
        &format!("FT.CURSOR READ idx {id} COUNT 2; SET new 1"),
    )?;
    assert_eq!(number(&mut client, "stats", "evicted_keys")?, 0);

    run(&mut client, "FT.DROPINDEX idx")?;
    wait_until("the cursors are no longer charged", || {
        Ok(query_bytes(&mut client)? < 500_000)
    })
}

#[test]
fn one_user_cannot_take_all_cursors() -> Result<()> {
    let (server, mut client) = start(Options::new())?;
    run(&mut client, &format!("FT.CREATE idx {DEFINITION}"))?;
    fill(&mut client, 2)?;
    let open = "FT.AGGREGATE idx * WITHCURSOR COUNT 1";
    client.pipeline(&vec![open.split(' ').collect::<Vec<_>>(); 1024])?;
    assert_refused(&mut client, open, "this user may have 1024")?;
    run(&mut log_in_as_new_user(&server)?, open).map(drop)
}

#[test]
fn the_memory_limit_of_a_query_includes_the_positions_of_a_phrase() -> Result<()> {
    let (_server, mut client) = start(Options::new().directive("reserve-shares", "queries 32mb"))?;
    run(&mut client, "FT.CREATE idx SCHEMA t TEXT")?;
    client.call(&["HSET", "d", "t", &"x ".repeat(50_000)])?;
    let search = |words| format!("FT.SEARCH idx '\"{}\"' NOCONTENT TIMEOUT 0", "x ".repeat(words));
    assert_eq!(ask(&mut client, &search(3))?, "1 d");
    assert_refused(&mut client, &search(2000), "reserve-shares queries")
}

/// Creates the index `idx`. Returns a query that would run for hours, and that uses a constant amount of memory.
fn endless_query(client: &mut Client) -> Result<String> {
    run(client, &format!("FT.CREATE idx {DEFINITION}"))?;
    fill(client, 2000)?;
    let filter = ["contains(@s,\"0\")"; 1000].join("+");
    Ok(format!("{} FILTER '{filter}<0' TIMEOUT 0", large_rows(2000)))
}

#[test]
fn timeout_0_is_capped() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let query = endless_query(&mut client)?;
    run(&mut client, "CONFIG SET search-timeout 1 search-max-timeout 20")?;
    assert_refused(&mut client, &query, "search-max-timeout limits TIMEOUT to 20 ms")
}

#[test]
fn a_running_query_is_charged_and_client_kill_stops_it() -> Result<()> {
    let (server, mut client) = start(Options::new().directive("search-max-timeout", "0"))?;
    let query = endless_query(&mut client)?;
    let mut victim = server.connect()?;
    let id = ask(&mut victim, "CLIENT ID")?;
    victim.send(&holdfast_tests::words::split(&query)?)?;
    wait_until("the query's memory is charged", || {
        Ok(query_bytes(&mut client)? > 500_000)
    })?;
    run(&mut client, &format!("CLIENT KILL ID {id}"))?;
    wait_until("the query has stopped", || {
        Ok(ask(&mut client, "INFO commandstats")?.contains("cmdstat_ft.aggregate:calls=1,"))
    })
}

#[test]
fn the_work_of_an_index_filter_is_limited() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let filter = ["contains(@t,\"y\")"; 1300].join("+");
    run(
        &mut client,
        &format!("FT.CREATE idx FILTER '{filter}' SCHEMA n NUMERIC"),
    )?;
    client.call(&["HSET", "large", "t", &"x".repeat(1 << 20)])?;
    run(&mut client, "HSET small t y")?;
    assert_eq!(keys(&mut client, "idx", "*")?, "small");
    let errors = info(&mut client, "idx", "Index Errors")?;
    assert!(errors.contains("Cannot evaluate FILTER"), "{errors}");
    Ok(())
}

#[test]
fn the_indexes_of_a_key_share_one_budget_in_a_write_and_in_a_rebuild() -> Result<()> {
    let (_server, mut client) = start(Options::new().directive("reserve-shares", "commands 4mb"))?;
    for index in 0..20 {
        run(&mut client, &format!("FT.CREATE text{index} SCHEMA t TEXT"))?;
    }
    run(&mut client, "FT.CREATE tiny SCHEMA n NUMERIC")?;
    let text: String = (0..5000).map(|word| format!("w{word} ")).collect();
    let before = number(&mut client, "memory", "used_memory")?;
    client.call(&["HSET", "d", "t", &text, "n", "1"])?;
    let growth = number(&mut client, "memory", "used_memory")?.saturating_sub(before);
    assert!(growth < 4 << 20, "{growth}");
    let few_words: String = (0..100).map(|word| format!("w{word} ")).collect();
    client.call(&["HSET", "small", "t", &few_words])?;
    for next_step in ["HINCRBY d n 1", "DEBUG RELOAD", "PING"] {
        assert_eq!(keys(&mut client, "tiny", "@n:[1 2]")?, "d");
        for index in (0..20).map(|index| format!("text{index}")) {
            assert_eq!(keys(&mut client, &index, "*")?, "small", "before {next_step}");
            assert!(info(&mut client, &index, "Index Errors")?.contains("reserve-shares commands"));
        }
        run(&mut client, next_step)?;
    }
    Ok(())
}

/// Writes that need between 100 kB and a few MB.
fn large_writes() -> Vec<String> {
    vec![
        format!("JSON.SET j $ [{}[]]", "[],".repeat(5000)),
        "JSON.ARRAPPEND j $..* 1".to_owned(),
        format!("JSON.SET j $[0:100] '\"{}\"'", "x".repeat(5000)),
        "BF.RESERVE b 0.01 1000000".to_owned(),
        format!("VADD v REDUCE 300 VALUES 300{} e", " 1".repeat(300)),
    ]
}

#[test]
fn budgets_refuse_clients_but_not_the_primary_or_the_aof() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let with_aof = || Options::new().dir(dir.path()).directive("appendonly", "yes");
    let (primary, mut client) = start(with_aof())?;
    let (replica, mut replica_client) = start_replica(&primary)?;
    run(&mut replica_client, "CONFIG SET reserve-shares 'commands 200kb'")?;
    for write in large_writes() {
        run(&mut client, "CONFIG SET reserve-shares 'commands 200kb'")?;
        assert_refused(&mut client, &write, "reserve-shares commands")?;
        run(&mut client, &format!("CONFIG SET reserve-shares ''; {write}"))?;
    }
    let expected = digest(&mut client)?;
    wait_for_sync(&primary, &replica)?;
    assert_eq!(digest(&mut replica_client)?, expected);
    primary.kill()?;
    let (_restarted, mut client) = start(with_aof().directive("reserve-shares", "commands 200kb"))?;
    assert_eq!(digest(&mut client)?, expected);
    Ok(())
}

#[test]
fn a_whole_value_can_be_read_or_emptied_whatever_the_budget() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let (text, deep) = ("x".repeat(200_000), "[".repeat(100) + &"]".repeat(100));
    let document = format!("[\"{text}\",{}]", [deep.as_str(); 100].join(","));
    client.call(&["JSON.SET", "j", "$", &document])?;
    client.call(&["ARSET", "a", "0", &text])?;
    run(
        &mut client,
        "CONFIG SET reserve-shares 'commands 200kb'; JSON.GET j; ARMGET a 0 1",
    )?;
    assert_refused(&mut client, "JSON.GET j $[0,0,0,0,0]", "reserve-shares commands")?;
    assert_refused(&mut client, "JSON.MGET j j j j j $", "reserve-shares commands")?;
    assert_refused(&mut client, "ARMGET a 0 0 0", "reserve-shares commands")?;
    assert_eq!(ask(&mut client, "JSON.DEL j $..*")?, "101");
    Ok(())
}

#[test]
fn a_copy_takes_its_own_memory() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let text = "x".repeat(2_000_000);
    client.call(&["SET", "string", &text])?;
    client.call(&["JSON.SET", "json", "$", &format!("[\"{text}\"]")])?;
    client.call(&["ARSET", "array", "0", &text])?;
    client.call(&["VADD", "vectors", "VALUES", "1", "1", "e", "SETATTR", &text])?;
    run(
        &mut client,
        "BF.RESERVE bloom 0.01 2000000; CF.RESERVE cuckoo 2000000",
    )?;
    for key in ["string", "json", "array", "vectors", "bloom", "cuckoo"] {
        let before = number(&mut client, "memory", "used_memory")?;
        for copy in 0..10 {
            assert_eq!(ask(&mut client, &format!("COPY {key} {key}{copy}"))?, "1");
        }
        let growth = number(&mut client, "memory", "used_memory")?.saturating_sub(before);
        assert!(growth > 10_000_000, "{key}: {growth}");
    }
    Ok(())
}

#[test]
fn the_work_of_patterns_and_vector_filters_is_limited() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let text = "a".repeat(300_000);
    client.call(&["ARSET", "a", "0", &text])?;
    assert_eq!(ask(&mut client, "ARGREP a - + GLOB *aaaa GLOB *b* RE ^a+b")?, "0");
    let glob = format!("ARGREP a - + GLOB *{}?b*", "a".repeat(5000));
    assert_refused(&mut client, &glob, "work limit")?;
    assert_refused(&mut client, "ARGREP a - + RE (a{200}){20}b", "work limit")?;

    let attributes = format!("{{\"t\":\"{text}\"}}");
    client.call(&["VADD", "v", "VALUES", "1", "1", "e", "SETATTR", &attributes])?;
    let search = |terms| {
        format!(
            "VSIM v ELE e FILTER '{}'",
            vec!["\"a\" in .t"; terms].join(" and ")
        )
    };
    assert_eq!(ask(&mut client, &search(20))?, "e");
    assert_refused(&mut client, &search(1000), "work limit")
}
