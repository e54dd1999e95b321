//! Tests the options of FT.SEARCH. Also tests the commands FT.TAGVALS, FT.SPELLCHECK and FT.PROFILE.

use anyhow::Result;

use super::{BOOKS, check, show, start, start_with_numbers};

#[test]
fn options_select_documents() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "
        FT.SEARCH books machine NOCONTENT SORTBY year -> [3 b:1 b:2 b:10]
        FT.SEARCH books machine NOCONTENT SORTBY year VERBATIM -> [2 b:1 b:10]
        FT.SEARCH books 'the machines' NOCONTENT LIMIT 0 0 -> [3]
        FT.SEARCH books 'the machines' NOCONTENT NOSTOPWORDS -> [0]
        FT.SEARCH books 'time machine' NOCONTENT INORDER -> [1 b:1]
        FT.SEARCH books 'time time' NOCONTENT LIMIT 0 0 INFIELDS 1 author -> [0]
        FT.SEARCH books 'machines me' NOCONTENT SLOP 0 -> [0]
        FT.SEARCH books 'machines me' NOCONTENT SLOP 1 -> [1 b:2]
        FT.SEARCH books machines NOCONTENT LANGUAGE finnish -> [1 b:2]
        FT.SYNUPDATE books 1 machine after
        FT.SEARCH books machine NOCONTENT SORTBY year EXPANDER SYNONYM -> [3 b:1 b:3 b:10]
        FT.SEARCH books * NOCONTENT INKEYS 3 b:3 b:1 nothing -> [2 b:1 b:3]
        FT.SEARCH books * NOCONTENT FILTER year (1895 +inf FILTER year -inf 2000 -> [1 b:3]
        FT.SEARCH books * NOCONTENT FILTER year 2000 1900 -> [0]
        FT.SEARCH books machines NOCONTENT GEOFILTER place 2 48.1 20 km -> [1 b:2]
        FT.SEARCH books @year>=$y NOCONTENT PARAMS 2 y 2000 -> [1 b:2]
        FT.SEARCH books * NOCONTENT SCORER DOCSCORE -> [4 b:1 b:2 b:3 b:10]
        FT.SEARCH books * NOCONTENT SCORER DOCSCORE LIMIT 1 2 -> [4 b:2 b:3]
        FT.SEARCH books * NOCONTENT LIMIT 9 2 -> [4]",
    )
}

#[test]
fn results_are_sorted() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "
        FT.SEARCH books time NOCONTENT LIMIT 0 1 -> [3 b:3]
        FT.SEARCH books * NOCONTENT SORTBY year DESC WITHCOUNT WITHSORTKEYS -> [4 b:2 #2019 b:3 #1979 b:1 #1895 b:10 (nil)]
        FT.SEARCH books * NOCONTENT SORTBY author WITHSORTKEYS LIMIT 0 2 -> [4 b:3 $alexander b:2 $mcewan]
        FT.SEARCH books * NOCONTENT SORTBY title WITHSORTKEYS LIMIT 1 1 -> [4 b:1 $The Time Machine]
        FT.SEARCH books * NOCONTENT SORTBY genre DESC -> [4 b:2 b:1 b:3 b:10]
        FT.SEARCH books * RETURN 3 pages AS p SORTBY p LIMIT 0 1 -> [4 b:3 [p 320]]
        FT.SEARCH books '*=>[KNN 3 @v $q]' NOCONTENT PARAMS 2 q AA -> [3 b:1 b:3 b:10]
        FT.SEARCH books '*=>[KNN 3 @v $q AS d]' RETURN 1 d SORTBY d LIMIT 1 1 PARAMS 2 q AA -> [3 b:3 [d 1]]
        FT.SEARCH books '*=>[KNN 3 @v $q AS d]' RETURN 1 d SORTBY d DESC LIMIT 0 1 PARAMS 2 q AA -> [3 b:10 [d 4]]
        FT.SEARCH books '*=>[KNN 2 @v $q]' NOCONTENT SORTBY year DESC PARAMS 2 q AA -> [2 b:3 b:1]
        FT.SEARCH books '@v:[VECTOR_RANGE 1 $q]=>{$yield_distance_as: d}' RETURN 1 d SORTBY d PARAMS 2 q AD -> [2 b:2 [d 0] b:10 [d 1]]
        FT.SEARCH books me NOCONTENT WITHSCORES SCORER HAMMING -> [1 b:2 0]
        FT.AGGREGATE books me ADDSCORES SCORER HAMMING -> [1 [__score 0]]
        FT.HYBRID books SEARCH me SCORER HAMMING YIELD_SCORE_AS s VSIM @v AD LOAD 1 @year LIMIT 0 1 -> [total_results 4 results [[s 0 year 2019]]...
        FT.SEARCH books * NOCONTENT WITHSCORES SCORER HAMMING PAYLOAD c -> [4 b:3 1 b:1 0.5 b:2 0.5 b:10 0]",
    )
}

#[test]
fn sorting_by_loaded_values_finds_every_page() -> Result<()> {
    let (_server, mut client) = start_with_numbers(3000)?;
    for offset in [0, 400, 2998] {
        let reply = client.command(&format!(
            "FT.SEARCH numbers * SORTBY text RETURN 1 text LIMIT {offset} 2"
        ))?;
        let texts: Vec<_> = reply
            .elements()
            .unwrap()
            .into_iter()
            .step_by(2)
            .map(show)
            .collect();
        let text = |n| format!("[text {n:05}]");
        assert_eq!(texts, ["3000".into(), text(offset), text(offset + 1)]);
    }
    Ok(())
}

#[test]
fn options_select_content() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "
        FT.SEARCH books wells -> [1 b:1 [title The Time Machine author Wells genre scifi year 1895 place 0,51 v AA]]
        FT.SEARCH books wells SORTBY author -> [1 b:1 [author Wells title The Time Machine genre ...
        FT.SEARCH books '*=>[KNN 1 @v $q]' PARAMS 2 q AC -> [1 b:10 [__v_score 0 title a machine for time v AC]]
        FT.SEARCH books alexander RETURN 6 year missing pages AS p year -> [1 b:3 [year 1979.0 p 320]]
        FT.SEARCH books wells RETURN 0 WITHPAYLOADS -> [1 b:1 a]
        FT.SEARCH books wells NOCONTENT WITHSCORES SCORER DOCSCORE -> [1 b:1 1]
        FT.SEARCH books wells NOCONTENT WITHSCORES SCORER DOCSCORE EXPLAINSCORE -> [1 b:1 [1 ...
        FT.SEARCH books 'wells time' RETURN 2 title author HIGHLIGHT -> [1 b:1 [title The <b>Time</b> Machine author <b>Wells</b>]]
        FT.SEARCH books 'wells time' HIGHLIGHT FIELDS 1 author TAGS ( ) -> [1 b:1 [title The Time Machine author (Wells) ...
        FT.SEARCH books wells RETURN 1 author SUMMARIZE FRAGS 1 SEPARATOR | -> [1 b:1 [author Wells|]]",
    )
}

#[test]
fn json_paths_return_the_first_match_or_all_matches() -> Result<()> {
    let (_server, mut client) = start(
        r#"FT.CREATE j ON JSON SCHEMA $.name AS name TEXT $.sizes[*] AS size NUMERIC
           JSON.SET k $ '{"name":"Ann","sizes":[1.0,0.1234567890123456],"ok":true,"none":null}'"#,
    )?;
    check(
        &mut client,
        r#"
        FT.SEARCH j ann -> [1 k [$ {"name":"Ann","sizes":[1.0,0.1234567890123456],"ok":true,"none":null}]]
        FT.SEARCH j ann DIALECT 3 -> [1 k [$ [{"name":"Ann",...
        FT.SEARCH j ann RETURN 5 name size $.ok $.none $.missing -> [1 k [name Ann size 1 $.ok 1 $.none (nil)]]
        FT.SEARCH j ann RETURN 4 $.sizes[1] AS s ok -> [1 k [s 0.1234567890123456]]
        FT.SEARCH j ann RETURN 3 name size $.missing DIALECT 3 -> [1 k [name ["Ann"] size [1.0,0.1234567890123456]]]
        FT.SEARCH j ann RETURN 1 name HIGHLIGHT -> [1 k [name <b>Ann</b>]]
        FT.SEARCH j ann HIGHLIGHT -> -HIGHLIGHT and SUMMARIZE need RETURN...
        FT.AGGREGATE j * LOAD 4 $.sizes[1] AS s @name APPLY @s*2 AS t -> [1 [s 0.123456789012 name Ann t 0.246913578025]]
        FT.AGGREGATE j * LOAD 2 @size @name APPLY @size+1 AS t DIALECT 3 -> [1 [size 1 name ["Ann"] t 2]]
        FT.AGGREGATE j * LOAD * -> [1 [$ {"name":"Ann",..."#,
    )
}

#[test]
fn invalid_options_are_refused() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "
        FT.SEARCH books * FASTER -> -Unknown argument `FASTER`
        FT.SEARCH books * EXPANDER x -> -Bad arguments for EXPANDER...
        FT.SEARCH books * limit 0 -> -Bad arguments for LIMIT: Expected an argument, but none provided
        FT.SEARCH books * LIMIT -1 1 -> -Bad arguments for LIMIT: Could not convert argument to expected type
        FT.SEARCH books * RETURN 18446744073709551615 a -> -Bad arguments for RETURN: Expected...
        FT.SEARCH books * RETURN 2 a AS -> -Bad arguments for RETURN: Expected...
        FT.SEARCH books * SORTBY pages -> -Property `pages` not loaded nor in schema
        FT.SEARCH books * SCORER best -> -No such scorer best
        FT.SEARCH books * DIALECT 5 -> -Bad arguments for DIALECT...
        FT.SEARCH books * PARAMS 1 a -> -Bad arguments for PARAMS...
        FT.SEARCH books * PARAMS 4 a 1 a 2 -> -Bad arguments for PARAMS: Duplicate parameter
        FT.SEARCH books * EXPLAINSCORE -> -EXPLAINSCORE must be accompanied with WITHSCORES
        FT.SEARCH books * FILTER title 1 2 -> -`title` is not a NUMERIC field of the index
        FT.SEARCH books * GEOFILTER place 0 99 1 km -> -Bad arguments for GEOFILTER...
        FT.SEARCH books * FORMAT EXPAND -> -Bad arguments for FORMAT...
        FT.SEARCH books 'a ) b' -> -Syntax error...
        FT.TAGVALS books title -> -`title` is not a TAG field of the index
        FT.PROFILE books TAGVALS QUERY genre -> -FT.PROFILE requires...
        FT.PROFILE books AGGREGATE QUERY * WITHCURSOR -> -FT.PROFILE does not support cursors
        FT.CREATE plain NOHL SCHEMA t TEXT
        FT.SEARCH plain * HIGHLIGHT -> -Cannot use HIGHLIGHT...",
    )
}

#[test]
fn spelling_suggestions_come_from_the_index_and_from_dictionaries() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "
        FT.SPELLCHECK books 'tame wells tame xyz' -> [[TERM tame [[0.75 time]]] [TERM xyz []]]
        FT.SPELLCHECK books tame DISTANCE 2 -> [[TERM tame [[0.75 time] [0.25 me]]]]
        FT.DICTADD words tame fame time -> 3
        FT.SPELLCHECK books tame TERMS INCLUDE words -> [[TERM tame [[0.75 time] [0 fame] [0 tame]]]]
        FT.SPELLCHECK books tame TERMS EXCLUDE words -> []
        FT.SPELLCHECK books tame TERMS INCLUDE other -> -Dict does not exist: other
        FT.SPELLCHECK books tame DISTANCE 5 -> -DISTANCE must be from 1 to 4",
    )
}

#[test]
fn a_profile_counts_the_matches_of_each_condition() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    let query = "QUERY '(wells | alexander) @year:[1900 +inf]' NOCONTENT";
    let profile = show(&client.command(&format!("FT.PROFILE books SEARCH {query}"))?);
    assert!(
        profile.starts_with("[[1 b:3] [Shards [[Total profile time "),
        "{profile}"
    );
    let conditions = "[Type INTERSECT Number of matches 1 Child iterators [[Type UNION Number of matches 2 Child iterators \
        [[Type TEXT Term wells Number of matches 1] [Type TEXT Term alexander Number of matches 1]]] \
        [Type NUMERIC Term @year Number of matches 2]]]";
    assert!(profile.contains(conditions), "{profile}");
    let limited = show(&client.command(&format!("FT.PROFILE books SEARCH LIMITED {query}"))?);
    assert!(
        limited.contains("The number of iterators in the union is 2"),
        "{limited}"
    );
    let steps = show(&client.command("FT.PROFILE books AGGREGATE QUERY * GROUPBY 0 REDUCE COUNT 0 AS n")?);
    assert!(
        steps.starts_with("[[1 [n 4]] ") && steps.ends_with("Steps [Grouper]]]]"),
        "{steps}"
    );
    Ok(())
}
