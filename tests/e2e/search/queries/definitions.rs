//! Tests that a query sees a transaction whole or not at all if it changes both definitions and keys (ADR 0067).
//!
//! A writer switches between two states in which the queries have the same answers.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use anyhow::{Result, ensure};
use holdfast_tests::client::Client;
use holdfast_tests::replication::{follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};

use super::check;

/// The number of times that the writer runs each transaction.
const ROUNDS: usize = 30;
const CREATE: &str = "FT.CREATE i PREFIX 1 a: SCHEMA t TEXT";
/// Runs the commands in its arguments.
const SCRIPT: &str = "for _, line in ipairs(ARGV) do \
        local words = {} \
        for word in line:gmatch('%S+') do table.insert(words, word) end \
        redis.call(unpack(words)) \
    end";

#[test]
fn an_alias_moves_with_its_keys() -> Result<()> {
    query_during(
        &format!("{CREATE};FT.CREATE j PREFIX 1 b: SCHEMA t TEXT;FT.ALIASADD live i;HSET a:1 t x"),
        |_| {
            [
                "FT.ALIASUPDATE live j;RENAME a:1 b:1".to_owned(),
                "RENAME b:1 a:1;FT.ALIASUPDATE live i".to_owned(),
            ]
        },
        "FT.SEARCH live x LIMIT 0 0 -> [1]
        FT.AGGREGATE live x LOAD 1 @t -> [1 [t x]]",
    )
}

#[test]
fn an_index_is_created_again() -> Result<()> {
    query_during(
        &format!("{CREATE};HSET a:1 t x"),
        |_| {
            [
                format!("FLUSHALL;{CREATE};HSET a:1 t x"),
                format!("FT.DROPINDEX i;DEL a:1;{CREATE};HSET a:1 t x"),
            ]
        },
        "FT.SEARCH i x -> [1 a:1 [t x]]
        FT.SEARCH i x LIMIT 0 0 -> [1]
        FT._LIST -> [i]
        FT.SYNDUMP i -> []",
    )
}

#[test]
fn synonyms_change_with_the_keys() -> Result<()> {
    query_during(
        &format!("{CREATE};HSET a:1 t x"),
        |round| {
            [
                format!("FT.SYNUPDATE i g x y{round};HSET a:2 t y{round};DEL a:1"),
                format!("HSET a:1 t z{round};FT.SYNUPDATE i g x z{round};DEL a:2"),
            ]
        },
        "FT.SEARCH i x LIMIT 0 0 -> [1]",
    )
}

/// Checks `queries` on a primary and its replica, while the `transactions` of each round run.
fn query_during(setup: &str, transactions: impl Fn(usize) -> [String; 2], queries: &str) -> Result<()> {
    let options = Options::new()
        .threads(4)
        .directive("repl-diskless-sync-delay", "0");
    let start = || Server::start(Role::Subject, &options);
    let (primary, replica) = (start()?, start()?);
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    let mut writer = primary.connect()?;
    run_atomically(&mut writer, setup, false)?;
    wait_for_sync(&primary, &replica)?;
    let is_done = &AtomicBool::new(false);
    let read = |server: &Server| -> Result<()> {
        let mut client = server.connect()?;
        while !is_done.load(Relaxed) {
            check(&mut client, queries)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let readers = [&primary, &primary, &replica].map(|server| scope.spawn(move || read(server)));
        let written = (0..ROUNDS).try_for_each(|round| {
            (transactions(round).iter())
                .try_for_each(|lines| run_atomically(&mut writer, lines, round % 2 == 1))
        });
        is_done.store(true, Relaxed);
        (readers.into_iter()).try_for_each(|reader| reader.join().expect("no reader panics"))?;
        written
    })
}

/// Runs commands that are separated by `;` in a script or in MULTI.
fn run_atomically(client: &mut Client, lines: &str, uses_script: bool) -> Result<()> {
    let whole = format!("MULTI;{lines};EXEC");
    let commands: Vec<Vec<&str>> = match uses_script {
        true => vec![
            ["EVAL", SCRIPT, "0"]
                .into_iter()
                .chain(lines.split(';'))
                .collect(),
        ],
        false => whole.split(';').map(|line| line.split(' ').collect()).collect(),
    };
    let replies = client.pipeline(&commands)?;
    ensure!(!replies.iter().any(|reply| reply.is_error()), "{replies:?}");
    Ok(())
}
