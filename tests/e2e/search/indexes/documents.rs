//! Tests which keys an index covers, and which values it reads from them.

use super::*;

#[test]
fn json_values_must_fit_their_fields() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(
        &mut client,
        "FT.CREATE idx ON JSON SCHEMA $.t AS t TEXT $.g AS g TAG INDEXMISSING $..n AS n NUMERIC $.p AS p GEO \
         $..v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    )?;
    let near_aa = "@v:[VECTOR_RANGE 0 $v]' PARAMS 2 v 'AA";
    for (document, query) in [
        (r#"{"t":["one",null,"two"]}"#, "@t:two"),
        (r#"{"g":true}"#, "@g:{true}"),
        (r#"{"g":["a,b",false]}"#, "@g:{false} -@g:{a}"),
        (r#"{"g":null}"#, "ismissing(@g)"),
        (r#"{"n":[1,2.5]}"#, "@n:[2 3]"),
        (r#"{"n":1,"inner":{"n":7}}"#, "@n:[7 7]"),
        (r#"{"p":["1,1","20,20"]}"#, "@p:[20 20 1 km]"),
        (r#"{"v":[1,1],"inner":{"v":[65,65]}}"#, near_aa),
    ] {
        run(&mut client, &format!("JSON.SET k $ '{document}'"))?;
        assert_eq!(keys(&mut client, "idx", query)?, "k", "{document}");
    }
    let invalid = [
        r#"{"t":1}"#,
        r#"{"t":true}"#,
        r#"{"t":[["nested"]]}"#,
        r#"{"g":1}"#,
        r#"{"g":{}}"#,
        r#"{"n":"1"}"#,
        r#"{"n":[1],"inner":{"n":[2]}}"#,
        r#"{"p":[1,1]}"#,
        r#"{"v":"AA"}"#,
        r#"{"v":[1,"2"]}"#,
        r#"{"v":[1]}"#,
    ];
    for document in invalid {
        run(
            &mut client,
            &format!("JSON.SET k $ {{}}; JSON.SET k $ '{document}'"),
        )?;
        assert_eq!(info(&mut client, "idx", "num_docs")?, "0", "{document}");
    }
    assert_eq!(
        info(&mut client, "idx", "hash_indexing_failures")?,
        invalid.len().to_string()
    );
    assert!(info(&mut client, "idx", "Index Errors")?.contains("last indexing error key k "));
    Ok(())
}

#[test]
fn every_json_command_updates_the_index() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(
        &mut client,
        "FT.CREATE idx ON JSON SCHEMA $.s AS g TAG $.a AS a TAG $.b AS b TAG $.n AS n NUMERIC; HSET hash s x",
    )?;
    for (command, query) in [
        ("JSON.SET k $.n 5", "@n:[5 5]"),
        ("JSON.MSET k $.n 6", "@n:[6 6]"),
        (r#"JSON.MERGE k $ '{"n":null}'"#, "-@n:[2 2]"),
        ("JSON.NUMINCRBY k $.n 1", "@n:[3 3]"),
        ("JSON.NUMMULTBY k $.n 2", "@n:[4 4]"),
        (r#"JSON.STRAPPEND k $.s '"y"'"#, "@g:{xy}"),
        (r#"JSON.ARRAPPEND k $.a '"r"'"#, "@a:{r}"),
        (r#"JSON.ARRINSERT k $.a 0 '"r"'"#, "@a:{r}"),
        ("JSON.ARRPOP k $.a", "-@a:{q}"),
        ("JSON.ARRTRIM k $.a 1 1", "-@a:{p}"),
        ("JSON.TOGGLE k $.b", "@b:{false}"),
        ("JSON.CLEAR k $.n", "@n:[0 0]"),
        ("JSON.DEL k $.s", "-@g:{x}"),
    ] {
        run(
            &mut client,
            r#"JSON.SET k $ '{"s":"x","a":["p","q"],"b":true,"n":2}'"#,
        )?;
        assert_eq!(keys(&mut client, "idx", query)?, "", "before {command}");
        run(&mut client, command)?;
        assert_eq!(keys(&mut client, "idx", query)?, "k", "{command}");
    }
    run(&mut client, "JSON.DEL k")?;
    assert_eq!(info(&mut client, "idx", "num_docs")?, "0");
    Ok(())
}

#[test]
fn a_filter_selects_the_keys() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let filter = r#"FILTER '@age > 9 && @kind == "user" && !startswith(@__key, "x")'"#;
    run(
        &mut client,
        &format!("FT.CREATE hashes {filter} SCHEMA years AS age NUMERIC"),
    )?;
    run(
        &mut client,
        &format!("FT.CREATE json ON JSON {filter} SCHEMA $.years AS age NUMERIC"),
    )?;
    for (key, years, kind, expected) in [
        ("a", 10, "user", "1"),
        ("a", 9, "user", "0"),
        ("a", 10, "bot", "0"),
        ("x", 10, "user", "0"),
    ] {
        run(&mut client, &format!("HSET {key}:hash years {years} kind {kind}"))?;
        run(
            &mut client,
            &format!(r#"JSON.SET {key}:json $ '{{"years":{years},"kind":"{kind}"}}'"#),
        )?;
        for index in ["hashes", "json"] {
            assert_eq!(
                info(&mut client, index, "num_docs")?,
                expected,
                "{index} {key} {years} {kind}"
            );
        }
    }
    Ok(())
}

#[test]
fn a_document_can_have_its_own_language_and_score() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(
        &mut client,
        "FT.CREATE idx LANGUAGE_FIELD lang SCORE 0.25 SCORE_FIELD rank SCHEMA t TEXT;
         HSET de t Katzen lang german rank 0.5; HSET en t Katzen; HSET xx t Katzen lang klingon rank high",
    )?;
    assert_eq!(
        ask(&mut client, "FT.SEARCH idx Katze LANGUAGE german NOCONTENT")?,
        "1 de"
    );
    assert_eq!(
        ask(
            &mut client,
            "FT.SEARCH idx * SCORER DOCSCORE WITHSCORES NOCONTENT"
        )?,
        "3 de 0.5 en 0.25 xx 0.25"
    );
    Ok(())
}

#[test]
fn only_indexed_keys_are_deleted_with_their_index() -> Result<()> {
    let (primary, mut client) = start(Options::new())?;
    let (_replica, mut reader) = start_replica(&primary)?;
    run(
        &mut client,
        &format!("HSET d:older t red; FT.CREATE idx SKIPINITIALSCAN {DEFINITION}"),
    )?;
    run(
        &mut client,
        "HSET d:invalid n text; SET d:string 1; HSET other t red",
    )?;
    fill(&mut client, 3000)?;
    run(&mut client, "FT.DROPINDEX idx DD")?;
    assert_eq!(ask(&mut client, "WAIT 1 0")?, "1");
    for client in [&mut client, &mut reader] {
        assert_eq!(ask(client, "EXISTS d:older d:invalid d:string other")?, "4");
        assert_eq!(ask(client, "DBSIZE")? + &ask(client, "FT._LIST")?, "4");
    }
    Ok(())
}

#[test]
fn an_expiry_never_deletes_the_keys_that_an_index_has_skipped() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new().dir(dir.path());
    let (server, mut client) = start(options.clone())?;
    let create = |name: &str| {
        format!(
            "HSET {name}:old t red; FT.CREATE {name} PREFIX 1 {name}: TEMPORARY 2 SKIPINITIALSCAN SCHEMA t TEXT; \
             HSET {name}:new t red"
        )
    };
    run(&mut client, &format!("{}; SAVE", create("loaded")))?;
    server.kill()?;
    let (_server, mut client) = start(options)?;
    run(
        &mut client,
        &format!("{}; FT.ALTER altered SCHEMA ADD g TAG", create("altered")),
    )?;
    run(&mut client, &create("plain"))?;
    wait_until("all indexes have expired", || {
        Ok(ask(&mut client, "FT._LIST")? + &ask(&mut client, "EXISTS plain:new")? == "0")
    })?;
    assert_eq!(ask(&mut client, "EXISTS loaded:old altered:old plain:old")?, "3");
    Ok(())
}

#[test]
fn an_unused_temporary_index_is_deleted_with_its_keys() -> Result<()> {
    let (primary, mut client) = start(Options::new())?;
    let (_replica, mut reader) = start_replica(&primary)?;
    run(
        &mut client,
        "FT.CREATE queried PREFIX 1 q: TEMPORARY 2 SCHEMA t TEXT; HSET q:1 t red",
    )?;
    run(
        &mut client,
        "FT.CREATE written PREFIX 1 w: TEMPORARY 2 SCHEMA t TEXT",
    )?;
    run(
        &mut client,
        "FT.CREATE unused PREFIX 1 u: TEMPORARY 2 SCHEMA t TEXT; HSET u:1 t red",
    )?;
    wait_until("the unused index is gone", || {
        run(&mut client, "FT.SEARCH queried red; HINCRBY w:1 t 1")?;
        Ok(ask(&mut client, "EXISTS u:1")? == "0")
    })?;
    assert_eq!(ask(&mut client, "FT._LIST")?, "queried written");
    wait_until("the replica is empty", || {
        Ok(ask(&mut reader, "DBSIZE")? + &ask(&mut reader, "FT._LIST")? == "0")
    })
}
