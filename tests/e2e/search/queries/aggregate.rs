//! Tests row loading and cursors in FT.AGGREGATE. The pipeline steps are tested in the `search-aggregate` crate.

use anyhow::{Context, Result};
use holdfast_tests::client::Client;
use holdfast_tests::wait::wait_until;

use super::{BOOKS, check, show, start, start_with_numbers};

#[test]
fn rows_have_the_loaded_properties() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    check(
        &mut client,
        "
        FT.AGGREGATE books alexander -> [1 []]
        FT.AGGREGATE books alexander LOAD 7 @__key @author year pages AS p missing -> [1 [__key b:3 author Alexander year 1979 p 320]]
        FT.AGGREGATE books alexander APPLY @author AS a -> [1 [author alexander a alexander]]
        FT.AGGREGATE books alexander APPLY @pages+1 AS p LOAD * -> [1 [pages 320 p 321 title Time after time author Alexander ...
        FT.AGGREGATE books alexander APPLY @pages+1 AS p -> -Property `pages` not loaded nor in schema
        FT.AGGREGATE books alexander ADDSCORES SCORER DOCSCORE -> [1 [__score 1]]
        FT.AGGREGATE books time ADDSCORES SCORER BM25STD.NORM LOAD 1 __key LIMIT 0 1 -> [3 [__score 1 __key b:3]]
        FT.AGGREGATE books 'machine wel* -me' APPLY matched_terms() AS m -> [1 [m [machine wells]]]
        FT.AGGREGATE books * FILTER 'exists(@year) && @year > $y' PARAMS 2 y 2000 -> [1 [year 2019]]
        FT.AGGREGATE books '*=>[KNN 2 @v $q AS d]' LOAD 1 __key PARAMS 2 q AD -> [2 [d 0 __key b:2] [d 1 __key b:10]]
        FT.AGGREGATE books '*=>[KNN 2 @v $q]' GROUPBY 0 REDUCE MAX 1 @year AS y PARAMS 2 q AA -> [1 [y 1979]]
        FT.AGGREGATE books * GROUPBY 1 @genre LOAD 1 @year -> -Bad arguments for LOAD: LOAD cannot follow GROUPBY
        FT.AGGREGATE books * LIMIT 1 0 -> -Bad arguments for LIMIT...",
    )
}

#[test]
fn sorts_and_limits_in_the_index_give_the_same_rows_as_in_the_pipeline() -> Result<()> {
    let (_server, mut client) = start_with_numbers(3000)?;
    for steps in [
        "SORTBY 2 @n DESC LIMIT 5 3",
        "SORTBY 1 @text MAX 3",
        "LIMIT 1500 3",
        "LIMIT 0 0",
    ] {
        let direct = show(&client.command(&format!("FT.AGGREGATE numbers * LOAD 1 @n {steps}"))?);
        // A preceding FILTER prevents SORTBY and LIMIT from being pushed down into the index.
        let filtered = show(&client.command(&format!("FT.AGGREGATE numbers * LOAD 1 @n FILTER 1 {steps}"))?);
        assert!(direct.starts_with("[3000"), "{steps}: {direct}");
        assert_eq!(
            direct.split_once(' ').map(|it| it.1),
            filtered.split_once(' ').map(|it| it.1)
        );
    }
    check(
        &mut client,
        "
        FT.AGGREGATE numbers * LOAD 1 @n SORTBY 1 @tag LIMIT 0 3 -> [3000 [n 0 tag 0] [n 7 tag 0] [n 14 tag 0]]
        FT.AGGREGATE numbers * GROUPBY 1 @tag REDUCE COUNT 0 AS c SORTBY 2 @tag DESC MAX 1 -> [7 [tag 6 c 428]]",
    )
}

#[test]
fn groups_have_the_original_value_of_a_tag_field() -> Result<()> {
    let (_server, mut client) = start("")?;
    check(
        &mut client,
        "
        FT.CREATE i SCHEMA color AS c TAG
        HSET a color red -> 1
        HSET b color Red -> 1
        HSET c color red,tan -> 1
        HSET d color red -> 1
        FT.AGGREGATE i * GROUPBY 1 @c REDUCE COUNT 0 AS n -> [3 [c Red n 1] [c red n 2] [c red,tan n 1]]
        FT.SEARCH i * NOCONTENT SORTBY c -> [4 b a d c]",
    )
}

/// Runs a command that returns a page. Returns the page and the cursor's id.
fn page(client: &mut Client, command: &str) -> Result<(String, i64)> {
    let reply = client.command(command)?;
    let elements = reply
        .elements()
        .with_context(|| format!("{command}: {reply:?}"))?;
    Ok((show(elements[0]), elements[1].integer().context("a cursor id")?))
}

const OPEN: &str = "FT.AGGREGATE books * LOAD 1 __key WITHCURSOR COUNT 1";

#[test]
fn a_cursor_returns_each_row_once() -> Result<()> {
    let (server, mut client) = start(BOOKS)?;
    let (first, id) = page(&mut client, OPEN)?;
    assert_eq!(first, "[4 [__key b:1]]");
    check(
        &mut client,
        "DEL b:2 -> 1 \n FT.ALTER books SCHEMA ADD pages NUMERIC",
    )?;
    check(
        &mut server.connect()?,
        &format!(
            "FT.CURSOR READ books {id} COUNT 2 -> [[4 [__key b:2] [__key b:3]] {id}]
            FT.CURSOR READ books {id} -> [[4 [__key b:10]] 0]
            FT.CURSOR READ books {id} -> -Cursor not found, id: {id}"
        ),
    )
}

#[test]
fn a_cursor_belongs_to_its_index() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    let ((_, deleted), (_, dropped)) = (page(&mut client, OPEN)?, page(&mut client, OPEN)?);
    check(
        &mut client,
        &format!(
            "FT.CREATE other SCHEMA t TEXT
            FT.CURSOR READ other {deleted} -> -Cursor not found...
            FT.CURSOR DEL books {deleted}
            FT.CURSOR DEL books {deleted} -> -Cursor not found...
            FT.CURSOR READ books x -> -Bad cursor ID
            FT.DROPINDEX books
            FT.CREATE books SCHEMA t TEXT
            FT.CURSOR READ books {dropped} -> -Cursor not found..."
        ),
    )
}

#[test]
fn the_number_of_cursors_is_limited_and_idle_ones_are_removed() -> Result<()> {
    let (_server, mut client) = start(BOOKS)?;
    let open: Vec<_> = OPEN.split(' ').collect();
    assert!(
        !client
            .pipeline(&vec![open; 1023])?
            .iter()
            .any(|reply| reply.is_error())
    );
    let (_, id) = page(&mut client, OPEN)?;
    check(&mut client, &format!("{OPEN} -> -Too many cursors..."))?;
    page(&mut client, &format!("FT.CURSOR READ books {id} MAXIDLE 1"))?;
    wait_until("the idle cursor is removed", || {
        Ok(!client.command(OPEN)?.is_error())
    })?;
    check(
        &mut client,
        &format!("FT.CURSOR READ books {id} -> -Cursor not found..."),
    )
}
