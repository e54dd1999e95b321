//! Tests that indexes stay in sync with the keys. `tests/transcripts/search_indexes.txt` checks the exact replies of
//! the commands that define indexes.

mod access;
mod budgets;
mod building;
mod changes;
mod documents;
mod graphs;
mod hostile;
mod saving;

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

/// The arguments of FT.CREATE that follow the index name. Most tests name the index `idx`.
const DEFINITION: &str = "PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC SORTABLE";

fn start(options: Options) -> Result<(Server, Client)> {
    let server = Server::start(
        Role::Subject,
        &options
            .threads(4)
            .directive("search-default-dialect", "2")
            .directive("repl-diskless-sync-delay", "0"),
    )?;
    let client = server.connect()?;
    Ok((server, client))
}

/// Starts a replica and waits for its full synchronization, so that later changes reach it through the stream.
fn start_replica(primary: &Server) -> Result<(Server, Client)> {
    let (replica, client) = start(Options::new())?;
    follow(&replica, primary.address())?;
    wait_for_sync(primary, &replica)?;
    Ok((replica, client))
}

/// Runs commands that are separated by semicolons, and returns the last reply. Fails if a reply is an error.
fn run(client: &mut Client, commands: &str) -> Result<Reply> {
    let mut reply = Reply::Null;
    for line in commands.split(';').map(str::trim).filter(|line| !line.is_empty()) {
        reply = client.command(line)?;
        ensure!(!reply.is_error(), "{line}: {reply:?}");
    }
    Ok(reply)
}

/// Returns the strings and numbers of a reply, separated by spaces.
fn words(reply: &Reply) -> String {
    match (reply, reply.elements()) {
        (_, Some(elements)) => elements.into_iter().map(words).collect::<Vec<_>>().join(" "),
        (Reply::Integer(number), None) => number.to_string(),
        (Reply::Error(text), None) => String::from_utf8_lossy(text).into_owned(),
        (_, None) => reply.text().unwrap_or_default().to_owned(),
    }
}

fn ask(client: &mut Client, line: &str) -> Result<String> {
    Ok(words(&client.command(line)?))
}

/// Returns the names of the matching keys in ascending order.
fn keys(client: &mut Client, index: &str, query: &str) -> Result<String> {
    let found = words(&run(
        client,
        &format!("FT.SEARCH {index} '{query}' NOCONTENT LIMIT 0 100"),
    )?);
    let mut keys: Vec<_> = found.split(' ').skip(1).collect();
    keys.sort_unstable();
    Ok(keys.join(" "))
}

/// Returns a field of FT.INFO.
fn info(client: &mut Client, index: &str, field: &str) -> Result<String> {
    let reply = run(client, &format!("FT.INFO {index}"))?;
    let elements = reply.elements().unwrap_or_default();
    let pair = elements.chunks(2).find(|pair| pair[0].text() == Some(field));
    Ok(words(pair.with_context(|| format!("FT.INFO has no {field}"))?[1]))
}

fn wait_for_build(client: &mut Client, index: &str) -> Result<()> {
    wait_until("the index is built", || {
        Ok(info(client, index, "indexing")? == "0")
    })
}

/// Writes the hashes `d:1` to `d:count`.
fn fill(client: &mut Client, count: usize) -> Result<()> {
    let script = "for i = 1, ARGV[1] do redis.call('HSET', 'd:' .. i, 't', 'red word' .. i % 50, 'g', i % 7, 'n', i) end";
    let reply = client.call(&["EVAL", script, "0", &count.to_string()])?;
    ensure!(!reply.is_error(), "{reply:?}");
    Ok(())
}

/// Runs queries that exercise every part of an index created with [`DEFINITION`], and returns the replies. Some are
/// counts, because a stale document shows up in a count, whereas a result list omits hits whose keys have changed.
fn answers(client: &mut Client, index: &str) -> Result<Vec<String>> {
    wait_for_build(client, index)?;
    let mut answers = Vec::new();
    for command in [
        "FT.SEARCH # * SORTBY n LIMIT 0 20",
        "FT.SEARCH # red|green WITHSCORES NOCONTENT LIMIT 0 20",
        "FT.SEARCH # green LIMIT 0 0",
        "FT.SEARCH # '@n:[2 500]' LIMIT 0 0",
        "FT.AGGREGATE # * GROUPBY 0 REDUCE SUM 1 @n",
        "FT.TAGVALS # g",
    ] {
        answers.push(words(&run(client, &command.replace('#', index))?));
    }
    answers.extend([
        info(client, index, "num_docs")?,
        info(client, index, "num_records")?,
    ]);
    Ok(answers)
}

/// Builds a new index from the current keys, and returns its answers for use as the expected values.
fn fresh_answers(client: &mut Client) -> Result<Vec<String>> {
    run(client, &format!("FT.CREATE fresh {DEFINITION}"))?;
    let answers = answers(client, "fresh")?;
    run(client, "FT.DROPINDEX fresh")?;
    Ok(answers)
}

#[test]
fn a_number_with_a_period_is_found() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(
        &mut client,
        "FT.CREATE idx SCHEMA t TEXT; HSET new t 'python 3.11 is out'; HSET old t 'python 11 not 3'",
    )?;
    assert_eq!(
        ask(&mut client, "FT.SEARCH idx 'python 3.11' NOCONTENT")?,
        "1 new"
    );
    Ok(())
}
