//! Reads over several shards take one round trip and no holds, and still see one point in time (ADR 0087).

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::wait::{wait_for, wait_until};

use super::{expect, expect_pipelined, next, own_port};

// The keys `b`, `c` and `a` are on the first, second and third primary.

/// Sends commands at once. They are separated by `; `.
fn pipeline(client: &mut Client, lines: &str) -> Result<Vec<Reply>> {
    let commands = lines.split("; ").map(|line| Vec::from_iter(line.split(' ')));
    client.pipeline(&Vec::from_iter(commands))
}

/// Repeats a read until it runs without a transaction. The first attempts open the links, and may meet recent changes.
fn read_without_transaction(cluster: &Cluster, client: &mut Client, steps: &[(&str, &str)]) -> Result<()> {
    let transactions = || {
        let count = |node| number(&mut own_port(cluster, node)?, "cluster", "transactions_read_only");
        (0..3).map(count).sum::<Result<u64>>()
    };
    wait_until("the read needs no transaction", || {
        let before = transactions()?;
        expect_pipelined(client, steps)?;
        Ok(transactions()? == before)
    })
}

#[test]
#[ignore = "slow"]
fn reads_of_unchanged_keys_need_no_transaction() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let client = &mut cluster.connect_standalone(1)?;
    expect(
        client,
        &[
            ("MSET a 1 b 2 c 3", "+OK"),
            ("JSON.MSET {a}j $ 1 {b}j $ 2", "+OK"),
        ],
    )?;
    let reads = [
        ("MGET c a x b a", r#"*5 "3" "1" (nil) "2" "1""#),
        ("GET a", r#""1""#),
        ("LLEN b", "-WRONGTYPE"),
        ("EXISTS a b x a", ":3"),
        ("JSON.MGET {a}j {b}j $", r#"*2 "[1]" "[2]""#),
        ("MULTI", "+OK"),
        ("GET a", "+QUEUED"),
        ("MGET b {b}x", "+QUEUED"),
        ("LLEN a", "+QUEUED"),
        ("EXEC", r#"*3 "1" *2 "2" (nil) -WRONGTYPE"#),
    ];
    read_without_transaction(&cluster, client, &reads)?;

    // A large reply is not kept on the entry node, so these reads run again.
    expect(client, &[("SETRANGE {a}large 2000000 x", ":2000001")])?;
    let replies = pipeline(
        client,
        "GET b; GET {a}large; MGET b {a}large; GET c; INCR b; GET b; GET a",
    )?;
    assert_eq!(replies[1].text().map(str::len), Some(2_000_001));
    assert!(replies[2].elements() == Some(vec![&replies[0], &replies[1]]));
    assert_eq!(format!("{:?}", &replies[3..]), r#"["3", :3, "3", "1"]"#);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_read_that_waits_past_a_deadline_sees_both_keys_expire() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let (client, paused) = (&mut cluster.connect_standalone(1)?, &mut own_port(&cluster, 2)?);
    for (read, expected) in [("EXISTS a b", "[:0]"), ("EXISTS a; EXISTS b", "[:0, :0]")] {
        read_without_transaction(&cluster, client, &[("EXISTS a b", ":0")])?;
        let at_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() + 1000;
        pipeline(client, &format!("SET a 1 PXAT {at_ms}; SET b 1 PXAT {at_ms}"))?;
        expect(paused, &[("CLIENT PAUSE 1200 ALL", "+OK")])?;
        assert_eq!(format!("{:?}", pipeline(client, read)?), expected);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_read_that_sees_a_write_also_sees_the_writes_before_it() -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(400);
    // With one thread, paused commands run in the order of their arrival.
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("threads", "1"))?;
    let client = &mut cluster.connect_standalone(1)?;
    let (fast, slow) = (&mut own_port(&cluster, 0)?, &mut own_port(&cluster, 2)?);
    // Each case has a write, a read, and the text that shows the write in the replies.
    let cases = [
        ("SET a late", "GET a; GET b", "late"),
        ("SET a late", "MGET b a", "late"),
        ("SET a late", "GET a; MGET c b", "late"),
        ("SET a late", "MULTI; GET a; GET b; EXEC", "late"),
        ("FLUSHALL", "GET a; GET b", "(nil)"),
        // WATCH ignores this change.
        (
            "XREADGROUP GROUP g late STREAMS {a}s >",
            "XPENDING {a}s g; GET b",
            "late",
        ),
    ];
    for (write, read, sign) in cases {
        let replies = wait_for("b is read and changed while the read of a waits", || {
            pipeline(
                client,
                "SET a old; SET b old; DEL {a}s; XADD {a}s * f v; XGROUP CREATE {a}s g 0",
            )?;
            read_without_transaction(&cluster, client, &[("EXISTS a b c", ":2")])?;
            let (hits, began) = (number(fast, "stats", "keyspace_hits")?, Instant::now());
            slow.send_raw(format!("CLIENT PAUSE {} ALL\r\n{write}\r\n", PAUSE.as_millis()).as_bytes())?;
            slow.receive()?;
            client.send_raw(format!("{}\r\n", read.replace("; ", "\r\n")).as_bytes())?;
            wait_until("b is read", || Ok(number(fast, "stats", "keyspace_hits")? > hits))?;
            expect(fast, &[("SET b early", "+OK")])?;
            let is_in_time = began.elapsed() < PAUSE * 3 / 4;
            slow.receive()?;
            let replies = read
                .split("; ")
                .map(|_| next(client))
                .collect::<Result<String>>()?;
            Ok((is_in_time && replies.contains(sign)).then_some(replies))
        })?;
        ensure!(replies.contains("early"), "{read}: {replies}");
    }
    Ok(())
}
