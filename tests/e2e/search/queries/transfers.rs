//! Tests that a query sees each transaction, script and multi-key command whole or not at all (ADR 0067).
//!
//! Writers move amounts between accounts, and readers check the total. `TRANSFER_QUERIES` sets the number of queries
//! for each server.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};

use holdfast_tests::wait::wait_until;

use super::{check, show, start_with_numbers};

const ACCOUNTS: usize = 8;
const READERS: usize = 3;
const DEFAULT_QUERIES: usize = 420;

/// Each account has its balance twice: `n` is indexed, and `copy` must be loaded from the key.
const TRANSFER: &str = "local function add(key, amount) \
        redis.call('HINCRBY', key, 'n', amount) redis.call('HINCRBY', key, 'copy', amount) end \
    add(KEYS[1], -1) \
    if ARGV[1] == 'query' then redis.call('FT.SEARCH', 'bank', '*', 'LIMIT', 0, 0) end \
    add(KEYS[2], 1)";

/// Queries whose values named `n` add up to 800, as do those named `copy`.
const QUERIES: &[&str] = &[
    "FT.AGGREGATE bank * GROUPBY 0 REDUCE SUM 1 @n AS n",
    "FT.AGGREGATE bank * LOAD 1 @copy GROUPBY 0 REDUCE SUM 1 @copy AS copy",
    "FT.AGGREGATE bank * LOAD 2 @n @copy WITHCURSOR COUNT 5",
    "FT.SEARCH bank * LIMIT 0 20",
    "FT.SEARCH bank '*=>[KNN 20 @v $q]' RETURN 2 n copy LIMIT 0 20 PARAMS 2 q AA DIALECT 2",
    "FT.HYBRID bank SEARCH '@n:[100 +inf]' VSIM @v $q KNN 2 K 20 LOAD 2 @n @copy LIMIT 0 20 PARAMS 2 q AA",
    "FT.SEARCH documents * RETURN 3 $.copy AS copy",
];

#[test]
fn totals_are_right_with_2_threads() -> Result<()> {
    let server = start_bank(2)?;
    query_during_transfers(&server, &server)
}

#[test]
fn totals_are_right_with_8_threads() -> Result<()> {
    let server = start_bank(8)?;
    query_during_transfers(&server, &server)
}

#[test]
fn totals_are_right_on_a_replica() -> Result<()> {
    let (primary, replica) = (
        start_bank(2)?,
        Server::start(Role::Subject, &Options::new().threads(4))?,
    );
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    query_during_transfers(&primary, &replica)
}

#[test]
fn a_query_fails_if_the_old_values_exceed_its_budget() -> Result<()> {
    let (server, mut client) = start_with_numbers(100)?;
    let write_all = |field: &str, value: &str| {
        format!(
            "EVAL \"for n = 0, 99 do redis.call('HSET', 'n:' .. n, '{field}', {value}) end return 1\" 0 -> 1"
        )
    };
    check(&mut client, &write_all("padding", "string.rep('x', 50000)"))?;
    check(&mut client, "CONFIG SET reserve-shares 'queries 1mb'")?;
    let (mut writer, is_done) = (server.connect()?, AtomicBool::new(false));
    let query = "FT.AGGREGATE numbers * LOAD 1 @copy GROUPBY 1 @copy REDUCE COUNT 0 AS n";
    thread::scope(|scope| {
        let writes = scope.spawn(|| {
            let mut rounds = (0..).take_while(|_| !is_done.load(Relaxed));
            rounds.try_for_each(|round: u64| check(&mut writer, &write_all("copy", &round.to_string())))
        });
        let result = wait_until("a query exceeds its budget", || {
            let reply = show(&client.command(query)?);
            ensure!(reply.starts_with('-') || reply.ends_with(" n 100]]"), "{reply}");
            Ok(reply.contains("leaves for their old values"))
        });
        is_done.store(true, Relaxed);
        result.and(writes.join().expect("the writer does not panic"))
    })
}

fn start_bank(threads: usize) -> Result<Server> {
    let options = Options::new()
        .threads(threads)
        .directive("repl-diskless-sync-delay", "0");
    let server = Server::start(Role::Subject, &options)?;
    let mut setup = "
        FT.CREATE bank PREFIX 1 a: SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2
        FT.CREATE documents ON JSON PREFIX 1 j: SCHEMA $.n AS n NUMERIC
        JSON.MSET j:0 $ '{\"copy\":400}' j:1 $ '{\"copy\":400}'
        HSET a:here n 16 copy 16 v AA -> 3"
        .to_owned();
    for account in 0..ACCOUNTS {
        setup += &format!("\nHSET a:{account} n 98 copy 98 v AB -> 3");
    }
    // This account is too large to be copied for every query.
    setup += &format!("\nHSET a:0 padding {} -> 1", "x".repeat(70_000));
    check(&mut server.connect()?, &setup)?;
    Ok(server)
}

fn query_during_transfers(written: &Server, queried: &Server) -> Result<()> {
    let queries = std::env::var("TRANSFER_QUERIES").map_or(Ok(DEFAULT_QUERIES), |text| text.parse())?;
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let writers = [0, 1, 2].map(|number| scope.spawn(move || write(written.connect()?, number, is_done)));
        let readers =
            [(); READERS].map(|()| scope.spawn(|| read(queried.connect()?, queries.div_ceil(READERS))));
        let read = readers.map(|reader| reader.join());
        is_done.store(true, Relaxed);
        let mut results = read.into_iter().chain(writers.map(|writer| writer.join()));
        results.try_for_each(|result| result.expect("no thread panics"))
    })
}

fn write(mut client: Client, writer: usize, is_done: &AtomicBool) -> Result<()> {
    if writer == 1 {
        // A tracked read makes a transaction report its earlier writes.
        check(&mut client, "CLIENT TRACKING ON")?;
    }
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    for round in (0..).take_while(|_| !is_done.load(Relaxed)) {
        let (from, to) = (round % ACCOUNTS, (round / 3 + writer) % ACCOUNTS);
        let lines = format!(
            "MULTI;HINCRBY a:{from} n -3;HINCRBY a:{from} copy -3;EXISTS a:{from};\
             HINCRBY a:{to} n 3;HINCRBY a:{to} copy 3;EXEC;JSON.MSET j:0 $.copy {} j:1 $.copy {}",
            round % 800,
            800 - round % 800
        );
        let mut commands: Vec<_> = lines.split(';').map(words).collect();
        let option = if writer == 2 { "query" } else { "plain" };
        let mut script = words(&format!("EVAL script 2 a:{to} a:{from} {option}"));
        script[1] = TRANSFER.to_owned();
        commands.push(script);
        if writer == 0 {
            commands.push(words(
                ["RENAME a:here a:there", "RENAME a:there a:here"][round % 2],
            ));
        }
        let replies = client.pipeline(&commands)?;
        ensure!(!replies.iter().any(|reply| reply.is_error()), "{replies:?}");
    }
    Ok(())
}

fn read(mut client: Client, queries: usize) -> Result<()> {
    for query in QUERIES.iter().cycle().take(queries) {
        let reply = client.command(query)?;
        let mut text = show(&reply);
        if query.contains("WITHCURSOR")
            && let Some([_, cursor]) = reply.elements().as_deref()
        {
            text += &show(&client.command(&format!("FT.CURSOR READ bank {}", show(cursor)))?);
        }
        let totals = ["n", "copy"].map(|name| total(&text, name));
        let is_right = totals != [None; 2] && totals.iter().flatten().all(|&total| total == 800);
        ensure!(is_right, "{query}: {totals:?} in {}", text.replace("xx", ""));
    }
    Ok(())
}

/// Adds the numbers that follow `name` in a formatted reply.
fn total(reply: &str, name: &str) -> Option<i64> {
    let words: Vec<_> = reply.split([' ', '[', ']']).collect();
    let values = words.windows(2).filter(|pair| pair[0] == name);
    values
        .filter_map(|pair| pair[1].parse().ok())
        .reduce(|sum: i64, value| sum + value)
}
