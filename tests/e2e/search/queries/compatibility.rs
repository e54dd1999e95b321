//! Tests the replies for programs that were written for valkey-search, and large integers.

use anyhow::Result;

use super::{BOOKS, check, show, start};

#[test]
fn the_library_or_the_directive_chooses_the_replies() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "HELLO 3 -> ...
        FT.SEARCH books me NOCONTENT -> [attributes...
        CLIENT SETINFO LIB-NAME GlidePy
        FT.SEARCH books me NOCONTENT LOCALONLY SOMESHARDS INCONSISTENT -> [1 b:2]
        FT.INFO books LOCAL ALLSHARDS -> [index_name books...
        FT.INFO books CLUSTER -> -ERR CLUSTER option is not valid in this configuration
        FT.INFO books NEAR -> -Unknown argument
        FT.SEARCH other * -> -Index with name 'other' not found in database 0
        FT.CREATE books SCHEMA t TEXT -> -Index books in database 0 already exists.
        BF.ADD f a -> 1
        BF.INFO f ITEMS -> 1
        EVAL \"return redis.call('BF.INFO', KEYS[1], 'ITEMS')\" 1 f -> 1
        CONFIG SET module-compatibility redis
        BF.INFO f ITEMS -> [Number of items inserted 1]
        FT.INFO other -> -Unknown index name
        CLIENT SETINFO LIB-NAME redis-py
        CONFIG SET module-compatibility valkey
        FT.SEARCH books me NOCONTENT -> [1 b:2]",
    )
}

#[test]
fn aggregations_keep_all_digits_of_64_bit_integers() -> Result<()> {
    let (_server, mut client) = start(
        "FT.CREATE HASH SCHEMA id NUMERIC
        FT.CREATE JSON ON JSON SCHEMA $.id AS id NUMERIC",
    )?;
    // All three round to the same float, and their order is the reverse of that of their keys.
    for (key, id) in [("a", 515), ("b", 514), ("c", 513)] {
        client.command(&format!("HSET h:{key} id 1978727085996736{id}"))?;
        client.command(&format!("JSON.SET j:{key} $ '{{\"id\":1978727085996736{id}}}'"))?;
    }
    let script = "FT.AGGREGATE INDEX * LOAD 1 @id LIMIT 0 1 -> [3 [id 1978727085996736515]]
        FT.AGGREGATE INDEX * SORTBY 1 @id MAX 1 -> [3 [id 1978727085996736513]]
        FT.AGGREGATE INDEX * FILTER @id==1978727085996736514 APPLY @id+1 AS n -> [1 [id 1978727085996736514 n 1978727085996736515]]
        FT.AGGREGATE INDEX * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @id AS n REDUCE COUNT_DISTINCTISH 1 @id AS m -> [1 [n 3 m 3]]
        FT.AGGREGATE INDEX * GROUPBY 0 REDUCE MIN 1 @id AS n REDUCE SUM 1 @id AS m -> [1 [n 1978727085996736513 m 5936181257990209542]]";
    check(&mut client, &script.replace("INDEX", "HASH"))?;
    check(&mut client, &script.replace("INDEX", "JSON"))
}

#[test]
fn json_paths_give_values_or_errors() -> Result<()> {
    let (_server, mut client) = start(
        "FT.CREATE docs ON JSON SCHEMA n NUMERIC
        JSON.SET d $ '{\"n\":5}'",
    )?;
    check(
        &mut client,
        "FT.SEARCH docs * RETURN 1 n -> [1 d [n 5]]
        FT.SEARCH docs * RETURN 1 $[ -> -JSON Path error...
        FT.AGGREGATE docs * LOAD 1 $[ -> -JSON Path error...
        JSON.SET d $[?(@.n==5)].n 6
        JSON.DEL d $[?(@.n==5)] -> 0
        JSON.DEL d $[?(@.n==6)] -> 0
        EXISTS d -> 1",
    )
}

#[test]
fn the_sizing_hints_of_a_vector_field_are_reported() -> Result<()> {
    let (_server, mut client) = start(
        "FT.CREATE i SCHEMA v VECTOR FLAT 10 TYPE INT8 DIM 2 DISTANCE_METRIC L2 INITIAL_CAP 50 BLOCK_SIZE 8
        CONFIG SET module-compatibility valkey
        DEBUG RELOAD",
    )?;
    let info = show(&client.command("FT.INFO i")?);
    assert!(info.contains("[name FLAT block_size 8] capacity 50]"), "{info}");
    Ok(())
}
