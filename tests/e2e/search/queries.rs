//! Tests the query commands on one server. `tests/transcripts/search_queries.txt` checks their exact replies.

mod aggregate;
mod compatibility;
mod consistency;
mod definitions;
mod hybrid;
mod languages;
mod limits;
mod options;
mod transfers;

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};

/// Commands that create an index with four books. Each vector has two one-byte components, so `AA` is (65, 65).
const BOOKS: &str = "
    FT.CREATE books PREFIX 1 b: PAYLOAD_FIELD bits SCHEMA title TEXT author TEXT SORTABLE genre TAG year NUMERIC \
        place GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2
    HSET b:1 title 'The Time Machine' author Wells genre scifi year 1895 place 0,51 v AA bits a
    HSET b:2 title 'Machines Like Me' author mcEwan genre scifi,novel year 2019 place 2,48 v AD bits b
    HSET b:3 title 'Time after time' author Alexander genre novel year 1979.0 v AB bits c pages 320
    HSET b:10 title 'a machine for time' v AC";

/// Starts a server with several partitions, and runs the commands of `setup`, one per line.
fn start(setup: &str) -> Result<(Server, Client)> {
    let options = Options::new().threads(4).directive("search-default-dialect", "2");
    let server = Server::start(Role::Subject, &options)?;
    let mut client = server.connect()?;
    for line in setup.lines().filter(|line| !line.trim().is_empty()) {
        let reply = client.command(line.trim())?;
        ensure!(!reply.is_error(), "{line}: {reply:?}");
    }
    Ok((server, client))
}

/// Starts a server with the index `numbers` and `count` hashes named `n:0`, `n:1` and so on. In each hash, the field
/// `n` is the key's number, and `tag` is that number modulo 7.
fn start_with_numbers(count: usize) -> Result<(Server, Client)> {
    let (server, mut client) = start("FT.CREATE numbers PREFIX 1 n: SCHEMA n NUMERIC tag TAG text TEXT")?;
    let command = |n: usize| {
        let line = format!("HSET n:{n} n {n} tag {} text {:05}", n % 7, n * 7919 % count);
        line.split(' ').map(str::to_owned).collect()
    };
    client.pipeline(&(0..count).map(command).collect::<Vec<Vec<_>>>())?;
    Ok((server, client))
}

/// Runs each line of `script` and checks the reply. A line has the form `command -> reply`, with the reply formatted as
/// by [`show`]. The expected reply defaults to `OK`. If it ends with `...`, it only has to match as a prefix.
fn check(client: &mut Client, script: &str) -> Result<()> {
    let mut failures = String::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.rsplit_once(" -> ").unwrap_or((line, "OK"));
        let actual = show(&client.command(command)?);
        let is_prefix = expected
            .strip_suffix("...")
            .is_some_and(|start| actual.starts_with(start));
        if actual != expected && !is_prefix {
            failures += &format!("\n{command}\n  expected {expected}\n  actual   {actual}");
        }
    }
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}

/// Formats a reply on one line, without quotes. Arrays and maps are in brackets, and an error starts with `-`.
fn show(reply: &Reply) -> String {
    match (reply.elements(), reply.bytes()) {
        (Some(elements), _) => format!(
            "[{}]",
            elements.into_iter().map(show).collect::<Vec<_>>().join(" ")
        ),
        (None, Some(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        (None, None) => reply.lines().concat().trim_start_matches([':', ',']).to_owned(),
    }
}
