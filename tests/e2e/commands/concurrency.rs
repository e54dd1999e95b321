//! Checks that commands and transactions are atomic, using eight client threads against a server with four workers.
//!
//! Keys are in different stripes unless a test says otherwise. Commands list their keys in varying order. A lock
//! ordering bug would therefore cause a deadlock, which shows up as a missing reply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use holdfast_tests::client::Client;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::{ask, replication};

const CONNECTIONS: usize = 8;
const WORKERS: usize = 4;

fn server() -> Result<Server> {
    Server::start(Role::Subject, &Options::new().threads(WORKERS))
}

/// Runs `work` on the given number of connections, all starting together.
fn race<T: Send>(
    server: &Server,
    connections: usize,
    work: impl Fn(usize, &mut Client) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let barrier = Barrier::new(connections);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..connections)
            .map(|index| {
                let (work, barrier) = (&work, &barrier);
                scope.spawn(move || {
                    let client = server.connect();
                    barrier.wait();
                    work(index, &mut client?).with_context(|| format!("connection {index}"))
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no thread panics"))
            .collect()
    })
}

fn integer(reply: Reply) -> Result<i64> {
    reply
        .integer()
        .with_context(|| format!("an integer was expected, not {reply:?}"))
}

fn texts(reply: &Reply) -> Result<Vec<Option<String>>> {
    let elements = reply
        .elements()
        .with_context(|| format!("an array was expected, not {reply:?}"))?;
    Ok(elements
        .into_iter()
        .map(|element| element.text().map(str::to_owned))
        .collect())
}

fn expect_ok(reply: &Reply) -> Result<()> {
    anyhow::ensure!(!reply.is_error(), "{reply:?}");
    Ok(())
}

/// Sends MULTI, the commands and EXEC in one write. Returns the EXEC replies, or `None` if the transaction was aborted.
fn transaction(client: &mut Client, commands: &[&str]) -> Result<Option<Vec<Reply>>> {
    let lines = [&["MULTI"][..], commands, &["EXEC"]].concat();
    let words = lines
        .iter()
        .map(|line| holdfast_tests::words::split(line))
        .collect::<Result<Vec<_>>>()?;
    let mut replies = client.pipeline(&words)?;
    match replies.pop() {
        Some(Reply::Array(results)) => Ok(Some(results)),
        Some(reply) if reply.is_null() => Ok(None),
        other => anyhow::bail!("EXEC gave {other:?}, after {replies:?}"),
    }
}

#[test]
fn counters_give_every_value_once() -> Result<()> {
    const ROUNDS: usize = 60;
    const BATCH: usize = 25;
    let server = server()?;
    let seen = race(&server, CONNECTIONS, |_, client| {
        let mut seen: BTreeMap<String, Vec<i64>> = BTreeMap::new();
        for round in 0..ROUNDS {
            let key = format!("counter:{}", round % 5);
            let batch = vec![vec!["INCR".to_owned(), key.clone()]; BATCH];
            for reply in client.pipeline(&batch)? {
                seen.entry(key.clone()).or_default().push(integer(reply)?);
            }
            // An acknowledged write is visible to every connection, including this one.
            let now: i64 = client
                .command(&format!("GET {key}"))?
                .text()
                .context("a number")?
                .parse()?;
            anyhow::ensure!(
                seen[&key].last().is_some_and(|last| now >= *last),
                "{key} went back to {now}"
            );
        }
        Ok(seen)
    })?;
    for key in 0..5 {
        let key = format!("counter:{key}");
        for one in &seen {
            assert!(one[&key].is_sorted(), "one connection saw {key} go back");
        }
        let mut all: Vec<i64> = seen.iter().flat_map(|one| one[&key].iter().copied()).collect();
        all.sort_unstable();
        let total = (CONNECTIONS * ROUNDS / 5 * BATCH) as i64;
        assert_eq!(all, (1..=total).collect::<Vec<_>>(), "{key}");
    }
    Ok(())
}

#[test]
fn transaction_is_atomic() -> Result<()> {
    const ROUNDS: usize = 400;
    let server = server()?;
    race(&server, CONNECTIONS, |index, client| {
        for round in 0..ROUNDS {
            if index < CONNECTIONS / 2 {
                let order = if round % 2 == 0 {
                    ["INCR left", "INCR right"]
                } else {
                    ["INCR right", "INCR left"]
                };
                let results = transaction(client, &order)?.context("nothing was watched")?;
                anyhow::ensure!(results[0] == results[1], "the pair came apart: {results:?}");
            } else if index % 2 == 0 {
                let results =
                    transaction(client, &["GET left", "GET right"])?.context("nothing was watched")?;
                anyhow::ensure!(
                    results[0] == results[1],
                    "a transaction saw half of another: {results:?}"
                );
            } else {
                let values = texts(&client.command("MGET right left")?)?;
                anyhow::ensure!(
                    values[0] == values[1],
                    "MGET saw half of a transaction: {values:?}"
                );
            }
        }
        Ok(())
    })?;
    let total = (CONNECTIONS / 2 * ROUNDS).to_string();
    assert_eq!(
        server.connect()?.command("GET left")?.text(),
        Some(total.as_str())
    );
    Ok(())
}

#[test]
fn mset_is_atomic() -> Result<()> {
    const ROUNDS: usize = 400;
    const KEYS: usize = 10;
    let server = server()?;
    race(&server, CONNECTIONS, |index, client| {
        for round in 0..ROUNDS {
            // Vary the order in which writers and readers list the keys.
            let order: Vec<usize> = (0..KEYS).map(|key| (key * 3 + index + round) % KEYS).collect();
            if index % 2 == 0 {
                let pairs: Vec<String> = order
                    .iter()
                    .map(|key| format!("m:{key} {index}-{round}"))
                    .collect();
                let name = if round % 5 == 4 { "MSETNX" } else { "MSET" };
                expect_ok(&client.command(&format!("{name} {}", pairs.join(" ")))?)?;
                if round % 50 == 49 {
                    let keys: Vec<String> = order.iter().map(|key| format!("m:{key}")).collect();
                    expect_ok(&client.command(&format!("DEL {}", keys.join(" ")))?)?;
                }
            } else {
                let keys: Vec<String> = order.iter().map(|key| format!("m:{key}")).collect();
                let values: BTreeSet<_> = texts(&client.command(&format!("MGET {}", keys.join(" ")))?)?
                    .into_iter()
                    .collect();
                anyhow::ensure!(values.len() == 1, "MGET saw half of an MSET or DEL: {values:?}");
            }
        }
        Ok(())
    })?;
    Ok(())
}

#[test]
fn rename_is_atomic() -> Result<()> {
    const ROUNDS: usize = 500;
    const NAMES: usize = 6;
    let server = server()?;
    server.connect()?.command("SET name:0 token")?;
    let all = (0..NAMES)
        .map(|name| format!("name:{name}"))
        .collect::<Vec<_>>()
        .join(" ");
    race(&server, CONNECTIONS, |index, client| {
        for round in 0..ROUNDS {
            if index < CONNECTIONS / 2 {
                let (from, to) = ((index + round) % NAMES, (index * 2 + round * 5 + 1) % NAMES);
                // Most renames fail, because the key exists under only one name at a time. A failed rename must have no
                // side effects.
                let name = if round % 3 == 0 { "RENAMENX" } else { "RENAME" };
                client.command(&format!("{name} name:{from} name:{to}"))?;
            } else {
                let there = integer(client.command(&format!("EXISTS {all}"))?)?;
                anyhow::ensure!(there == 1, "the token is there {there} times");
            }
        }
        Ok(())
    })?;
    Ok(())
}

#[test]
fn smove_and_lmove_lose_nothing() -> Result<()> {
    const ROUNDS: usize = 500;
    const ITEMS: usize = 40;
    let server = server()?;
    let mut setup = server.connect()?;
    for item in 0..ITEMS {
        setup.command(&format!("SADD set:0 {item}"))?;
        setup.command(&format!("RPUSH list:0 {item}"))?;
    }
    race(&server, CONNECTIONS, |index, client| {
        for round in 0..ROUNDS {
            let (from, to) = ((index + round) % 3, (index + round * 2 + 1) % 3);
            match index % 4 {
                0 => {
                    integer(client.command(&format!(
                        "SMOVE set:{from} set:{to} {}",
                        (round * 7 + index) % ITEMS
                    ))?)?;
                }
                1 => {
                    let side = if round % 2 == 0 { "LEFT" } else { "RIGHT" };
                    expect_ok(&client.command(&format!("LMOVE list:{from} list:{to} {side} RIGHT"))?)?;
                }
                2 => {
                    let union = client.command("SUNION set:2 set:0 set:1")?;
                    anyhow::ensure!(
                        texts(&union)?.len() == ITEMS,
                        "SUNION sees {} members",
                        texts(&union)?.len()
                    );
                    let cards = transaction(client, &["SCARD set:0", "SCARD set:1", "SCARD set:2"])?;
                    sum_is(cards, ITEMS)?;
                }
                _ => {
                    let lengths = transaction(client, &["LLEN list:2", "LLEN list:1", "LLEN list:0"])?;
                    sum_is(lengths, ITEMS)?;
                }
            }
        }
        Ok(())
    })?;
    let mut left: Vec<String> = Vec::new();
    for list in 0..3 {
        left.extend(
            texts(&setup.command(&format!("LRANGE list:{list} 0 -1"))?)?
                .into_iter()
                .flatten(),
        );
    }
    left.sort_by_key(|item| item.parse::<usize>().unwrap_or(usize::MAX));
    assert_eq!(left, (0..ITEMS).map(|item| item.to_string()).collect::<Vec<_>>());
    Ok(())
}

fn sum_is(results: Option<Vec<Reply>>, wanted: usize) -> Result<()> {
    let results = results.context("nothing was watched")?;
    let sum: i64 = results.iter().filter_map(Reply::integer).sum();
    anyhow::ensure!(sum == wanted as i64, "the parts {results:?} do not make {wanted}");
    Ok(())
}

#[test]
fn blpop_gives_every_element_once() -> Result<()> {
    const PER_PRODUCER: usize = 300;
    const PRODUCERS: usize = CONNECTIONS / 2;
    let server = server()?;
    let finished = AtomicUsize::new(0);
    let taken = race(&server, CONNECTIONS, |index, client| {
        let mut taken = Vec::new();
        if index < PRODUCERS {
            for item in 0..PER_PRODUCER {
                let list = (index + item) % 3;
                // Sometimes push to two lists in one transaction. This must not serve the same blocked client twice.
                if item % 10 == 0 {
                    let push = format!("RPUSH jobs:{list} {index}-{item}");
                    transaction(client, &[&push, "LPUSH other x"])?;
                } else {
                    expect_ok(&client.command(&format!("RPUSH jobs:{list} {index}-{item}"))?)?;
                }
            }
            if finished.fetch_add(1, Ordering::SeqCst) + 1 == PRODUCERS {
                for _ in PRODUCERS..CONNECTIONS {
                    expect_ok(&client.command("RPUSH jobs:2 end")?)?;
                }
            }
            return Ok(taken);
        }
        loop {
            let order = ["jobs:0 jobs:1 jobs:2", "jobs:1 jobs:0 jobs:2"][index % 2];
            let command = if taken.len() % 2 == 0 { "BLPOP" } else { "BLMPOP" };
            let reply = match command {
                "BLPOP" => client.command(&format!("BLPOP {order} 20"))?,
                _ => client.command(&format!("BLMPOP 20 3 {order} LEFT"))?,
            };
            let elements = reply
                .elements()
                .with_context(|| format!("{command} gave {reply:?}"))?;
            let item = match elements[1] {
                Reply::Array(items) => items[0].text(),
                single => single.text(),
            };
            let item = item
                .with_context(|| format!("{command} gave {reply:?}"))?
                .to_owned();
            if item == "end" {
                return Ok(taken);
            }
            taken.push(item);
        }
    })?;
    let mut all: Vec<String> = taken.into_iter().flatten().collect();
    // A consumer may pop an `end` marker while other lists still hold items, so collect those items too.
    let mut client = server.connect()?;
    for list in 0..3 {
        all.extend(
            texts(&client.command(&format!("LRANGE jobs:{list} 0 -1"))?)?
                .into_iter()
                .flatten(),
        );
    }
    let count = all.len();
    let distinct: BTreeSet<_> = all.into_iter().collect();
    assert_eq!(
        (count, distinct.len()),
        (PRODUCERS * PER_PRODUCER, PRODUCERS * PER_PRODUCER)
    );
    Ok(())
}

#[test]
fn blocked_clients_are_served_in_their_order() -> Result<()> {
    let server = server()?;
    let mut clients = (0..6).map(|_| server.connect()).collect::<Result<Vec<_>>>()?;
    let mut control = server.connect()?;
    for (index, client) in clients.iter_mut().enumerate() {
        client.send(&["BLPOP", "queue", "0"])?;
        wait_until(&format!("client {index} blocks"), || {
            Ok(ask::number(&mut control, "clients", "blocked_clients")? == index as u64 + 1)
        })?;
    }
    control.command("RPUSH queue 0 1 2 3 4 5")?;
    for (index, client) in clients.iter_mut().enumerate() {
        assert_eq!(
            texts(&client.receive()?)?[1],
            Some(index.to_string()),
            "the one who waits longest comes first"
        );
    }
    Ok(())
}

#[test]
fn watch_makes_read_and_write_one_step() -> Result<()> {
    const ROUNDS: usize = 120;
    let server = server()?;
    server
        .connect()?
        .command("MSET sum 0 account:0 1000 account:1 1000 account:2 1000")?;
    let retries = race(&server, CONNECTIONS, |index, client| {
        if index == 0 {
            // The reader checks that transfers keep the total constant.
            for _ in 0..ROUNDS * 10 {
                let values = texts(&client.command("MGET account:2 account:0 account:1")?)?;
                let total: i64 = values
                    .iter()
                    .flatten()
                    .filter_map(|value| value.parse::<i64>().ok())
                    .sum();
                anyhow::ensure!(total == 3000, "the accounts hold {values:?}");
            }
            return Ok(0);
        }
        let mut retries = 0;
        for round in 0..ROUNDS {
            while !add_one(client)? {
                retries += 1;
            }
            while !transfer(client, (index + round) % 3, (index + round + 1) % 3)? {
                retries += 1;
            }
        }
        Ok(retries)
    })?;
    let retries: usize = retries.into_iter().sum();
    println!("{retries} transactions had to be tried again");
    let total = ((CONNECTIONS - 1) * ROUNDS).to_string();
    assert_eq!(server.connect()?.command("GET sum")?.text(), Some(total.as_str()));
    Ok(())
}

fn number(client: &mut Client, key: &str) -> Result<i64> {
    Ok(client
        .command(&format!("GET {key}"))?
        .text()
        .context("a number")?
        .parse()?)
}

fn add_one(client: &mut Client) -> Result<bool> {
    expect_ok(&client.command("WATCH sum")?)?;
    let sum = number(client, "sum")?;
    Ok(transaction(client, &[&format!("SET sum {}", sum + 1)])?.is_some())
}

fn transfer(client: &mut Client, from: usize, to: usize) -> Result<bool> {
    expect_ok(&client.command(&format!("WATCH account:{from} account:{to}"))?)?;
    let (left, right) = (
        number(client, &format!("account:{from}"))?,
        number(client, &format!("account:{to}"))?,
    );
    let sets = [
        format!("SET account:{from} {}", left - 1),
        format!("SET account:{to} {}", right + 1),
    ];
    Ok(transaction(client, &[&sets[0], &sets[1]])?.is_some())
}

#[test]
fn swapdb_and_flushall_are_atomic() -> Result<()> {
    const ROUNDS: usize = 300;
    let server = server()?;
    let mut setup = server.connect()?;
    setup.command("MSET a old b old c old")?;
    setup.command("SELECT 1")?;
    setup.command("MSET a new b new c new")?;
    race(&server, CONNECTIONS, |index, client| {
        for round in 0..ROUNDS {
            match index {
                0 => expect_ok(&client.command("SWAPDB 0 1")?)?,
                1 if round % 10 == 0 => {
                    transaction(
                        client,
                        &[
                            "FLUSHALL",
                            "MSET a x b x c x",
                            "SELECT 1",
                            "MSET a y b y c y",
                            "SELECT 0",
                        ],
                    )?;
                }
                _ => {
                    let values: BTreeSet<_> = texts(&client.command("MGET c a b")?)?.into_iter().collect();
                    anyhow::ensure!(
                        values.len() == 1,
                        "MGET saw a database half swapped or flushed: {values:?}"
                    );
                }
            }
        }
        Ok(())
    })?;
    Ok(())
}

#[test]
fn every_subscriber_gets_every_message_in_order() -> Result<()> {
    const MESSAGES: usize = 400;
    const PUBLISHERS: usize = 3;
    let server = server()?;
    let subscribed = Barrier::new(CONNECTIONS);
    race(&server, CONNECTIONS, |index, client| {
        if index < PUBLISHERS {
            subscribed.wait();
            for message in 0..MESSAGES {
                let receivers = integer(client.command(&format!("PUBLISH news:{index} {message}"))?)?;
                anyhow::ensure!(
                    receivers == (CONNECTIONS - PUBLISHERS) as i64,
                    "{receivers} subscribers heard it"
                );
            }
            return Ok(());
        }
        // Reach the barrier before returning an error, because all other threads wait on it.
        let outcome = subscribe(client, index % 2 == 0, PUBLISHERS);
        subscribed.wait();
        outcome?;
        let mut next = [0; PUBLISHERS];
        for _ in 0..MESSAGES * PUBLISHERS {
            let message = texts(&client.receive()?)?;
            let (channel, number) = (&message[message.len() - 2], &message[message.len() - 1]);
            let publisher: usize = channel
                .as_deref()
                .and_then(|name| name.strip_prefix("news:"))
                .context("channel")?
                .parse()?;
            anyhow::ensure!(
                number.as_deref() == Some(next[publisher].to_string().as_str()),
                "message {number:?} of publisher {publisher} came when {} was due",
                next[publisher]
            );
            next[publisher] += 1;
        }
        Ok(())
    })?;
    Ok(())
}

fn subscribe(client: &mut Client, by_pattern: bool, publishers: usize) -> Result<()> {
    if by_pattern {
        return expect_ok(&client.command("PSUBSCRIBE news:*")?);
    }
    for publisher in 0..publishers {
        expect_ok(&client.command(&format!("SUBSCRIBE news:{publisher}"))?)?;
    }
    Ok(())
}

#[test]
fn a_slow_script_delays_only_the_clients_of_its_keys() -> Result<()> {
    let options = Options::new()
        .threads(1)
        .directive("busy-reply-threshold", "600000");
    let server = Server::start(Role::Subject, &options)?;
    let (mut slow, mut other, mut blocked) = (server.connect()?, server.connect()?, server.connect()?);
    blocked.send(&["BLPOP", "queue", "0"])?;
    expect_ok(&other.command("WATCH watched")?)?;
    slow.send(&[
        "EVAL",
        "redis.log(redis.LOG_WARNING, 'looping') while true do end",
        "1",
        "{a}slow",
    ])?;
    wait_until("the script runs", || Ok(server.log().contains("looping")))?;

    // Make many clients wait for the key that the script has locked. There are more clients than server threads.
    let mut waiting = (0..30).map(|_| server.connect()).collect::<Result<Vec<_>>>()?;
    for client in &mut waiting {
        client.send_raw(b"INCR {a}slow\r\nECHO second\r\n")?;
    }
    // These commands visit every stripe, so they wait too. They must not occupy all threads.
    let mut visiting = (0..24).map(|_| server.connect()).collect::<Result<Vec<_>>>()?;
    for (client, command) in visiting.iter_mut().zip(["INFO", "DBSIZE"].iter().cycle()) {
        client.send(&[command])?;
    }
    // The hash tag puts these keys in the same stripe as the script's key.
    for count in 1..=100 {
        assert_eq!(integer(other.command("INCR {a}other")?)?, count);
    }
    expect_ok(&other.command("MSET {a}1 x {a}2 y elsewhere z")?)?;
    assert!(transaction(&mut other, &["RPUSH queue job"])?.is_some());
    assert_eq!(texts(&blocked.receive()?)?[1].as_deref(), Some("job"));
    assert!(
        waiting[0]
            .receive_within(std::time::Duration::from_millis(1))?
            .is_none()
    );

    expect_ok(&other.command("SCRIPT KILL")?)?;
    assert!(slow.receive()?.is_error());
    let mut counts = BTreeSet::new();
    for client in &mut waiting {
        counts.insert(integer(client.receive()?)?);
        assert_eq!(client.receive()?.text(), Some("second"));
    }
    assert_eq!(counts, (1..=30).collect());
    for client in &mut visiting {
        assert!(!client.receive()?.is_error());
    }
    assert!(ask::number(&mut other, "server", "thread_takeovers")? > 0);
    Ok(())
}

#[test]
fn slow_commands_stay_atomic_during_snapshots_and_writes_to_their_stripe() -> Result<()> {
    const SLOW_COMMANDS: [&str; 3] = [
        "SUNIONSTORE {a}union {a}set {b}set",
        "SORT {b}set STORE {a}sorted",
        "COPY {a}set {b}copy DB 1 REPLACE",
    ];
    let options = Options::new()
        .threads(2)
        .directive("repl-diskless-sync-delay", "0");
    let (server, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    let fill = "for i = 1, 10000 do redis.call('sadd', KEYS[i % 2 + 1], i) end";
    expect_ok(&server.connect()?.call(&["EVAL", fill, "2", "{a}set", "{b}set"])?)?;
    let running = AtomicUsize::new(SLOW_COMMANDS.len());
    race(&server, CONNECTIONS, |index, client| {
        if let Some(command) = SLOW_COMMANDS.get(index) {
            let result = (0..30).try_for_each(|round| {
                if (index, round) == (0, 3) {
                    replication::follow(&replica, server.address())?;
                }
                let count = integer(client.command(command)?)?;
                anyhow::ensure!(index != 0 || count == 10_000, "the union has {count} members");
                Ok(())
            });
            running.fetch_sub(1, Ordering::Relaxed);
            return result;
        }
        for round in (1..).take_while(|_| running.load(Ordering::Relaxed) > 0) {
            assert_eq!(integer(client.command(&format!("INCR {{a}}{index}"))?)?, round);
            expect_ok(&client.command(&format!("MSET {{a}}k{round} {index} {{b}}k{round} {index}"))?)?;
            if index + 1 == CONNECTIONS {
                expect_ok(&client.command(&format!("SMOVE {{a}}set {{b}}set {round}"))?)?;
            }
        }
        Ok(())
    })?;
    replication::wait_for_sync(&server, &replica)?;
    replication::assert_same(&server, &replica)
}

#[test]
fn a_query_of_time_series_sees_all_of_a_write_or_nothing() -> Result<()> {
    let server = server()?;
    for key in ["a", "b"] {
        ask::text(
            &mut server.connect()?,
            &format!("TS.ADD {key} 0 0 LABELS pair yes"),
        )?;
    }
    race(&server, 2, |index, client| {
        for round in 1..1500 {
            if index == 0 {
                client.command(&format!("TS.MADD a {round} 1 b {round} 1"))?;
                continue;
            }
            let reply = client.command("TS.MGET FILTER pair=yes")?;
            let time = |series: &&Reply| series.elements()?[2].elements()?[0].integer();
            let times = Vec::from_iter(reply.elements().context("an array")?.iter().filter_map(time));
            assert!(matches!(times[..], [one, other] if one == other), "{reply:?}");
        }
        Ok(())
    })
    .map(drop)
}
