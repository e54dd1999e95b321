//! A run of pipelined writes for several shards travels as one transaction, and does what its commands would (ADR 0089).

use anyhow::{Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::wait_until;

use super::{expect, next, own_port, wait_for_blocked};

const ROUNDS: usize = 20;

/// Sends `middle` between two runs of INCR on three shards, all at once. Checks the counters, and returns the replies to `middle`.
fn between_writes(client: &mut Client, middle: &[&str]) -> Result<Vec<Reply>> {
    let run = ["INCR a", "INCR b", "INCR c"].repeat(ROUNDS);
    let lines = [&run[..], middle, &run].concat();
    let mut replies = client.pipeline(&Vec::from_iter(
        lines.iter().map(|line| Vec::from_iter(line.split(' '))),
    ))?;
    let own = replies.drain(run.len()..run.len() + middle.len()).collect();
    let first = replies[0].integer().unwrap_or(0);
    ensure!(
        replies
            .iter()
            .zip(0..)
            .all(|(reply, at)| reply.integer() == Some(first + at / 3)),
        "{replies:?}"
    );
    Ok(own)
}

fn total(cluster: &Cluster, field: &str) -> Result<u64> {
    (0..3)
        .map(|node| number(&mut own_port(cluster, node)?, "cluster", field))
        .sum()
}

#[test]
fn pipelined_writes_travel_together_and_keep_their_meaning() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 1).directive("reserve-shares", "commands 8mb"))?;
    // A new client has no history of slow batches.
    let connect = || cluster.connect_standalone(1);
    let replies = between_writes(&mut connect()?, &["HSET a f v", "INCRBY b 0"])?;
    ensure!(
        replies[0].is_error_among(&["WRONGTYPE"]) && replies[1].integer() == Some(20),
        "{replies:?}"
    );
    assert_eq!(total(&cluster, "transactions_committed")?, 1);

    // This error aborts a transaction, but only one command of a pipeline.
    let replies = between_writes(&mut connect()?, &["CMS.INITBYDIM too-large 1000000 5"])?;
    ensure!(replies[0].is_error_among(&["ERR"]), "{replies:?}");
    assert_eq!(total(&cluster, "transactions_failed")?, 1);

    let (mut waiter, client) = (connect()?, &mut connect()?);
    waiter.send(&["BLPOP", "list", "0"])?;
    wait_for_blocked(client, 1)?;
    ensure!(between_writes(client, &["RPUSH list job", "LPOP list"])?[1].is_null());
    ensure!(next(&mut waiter)?.contains("job"));

    let client = &mut connect()?;
    expect(client, &[("WATCH {a}w {b}w {c}w", "+OK")])?;
    between_writes(client, &[])?;
    expect(
        client,
        &[("MULTI", "+OK"), ("GET a", "+QUEUED"), ("EXEC", r#"*1 "160""#)],
    )?;

    let client = &mut connect()?;
    expect(
        client,
        &[
            ("ACL SETUSER app on nopass ~* +incr", "+OK"),
            ("AUTH app any", "+OK"),
        ],
    )?;
    between_writes(client, &[]).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_batch_takes_effect_once_if_a_primary_dies_in_its_commit() -> Result<()> {
    for step in ["decide", "announce"] {
        let cluster = Cluster::start(Setup::standalone(3, 1))?;
        // The first INCR travels alone, so the owner of `b` coordinates the batch.
        expect(
            &mut own_port(&cluster, 0)?,
            &[(&format!("DEBUG EXIT-BEFORE {step}"), "+OK")],
        )?;
        let client = &mut cluster.connect_standalone(1)?;
        between_writes(client, &[])?;
        expect(client, &[("MGET a b c", r#"*3 "40" "40" "40""#)])?;
        wait_until(
            "the coordinator has exited",
            || Ok(own_port(&cluster, 0).is_err()),
        )?;
    }
    Ok(())
}
