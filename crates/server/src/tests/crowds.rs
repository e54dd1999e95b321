//! Tests with thousands of clients waiting for the same thing. The total cost must grow linearly, not quadratically.

use std::time::{Duration, Instant};

use holdfast_engine::acks::Acked;

use super::*;

/// Number of clients in the small run. The large run has `SCALE_FACTOR` times as many.
const CLIENTS: usize = 400;
const SCALE_FACTOR: usize = 8;
/// The large run may take at most this many times as long as the small run. With quadratic cost, it would take 64 times
/// as long.
const MAX_TIME_RATIO: u32 = 28;

/// A scenario with many waiting clients.
#[derive(Clone, Copy)]
struct Crowd {
    /// Setup commands, run once.
    before: &'static str,
    /// The commands that each client runs.
    joins: &'static str,
    /// Commands that another client runs after all the clients have started waiting, such as RPUSH to unblock a BLPOP.
    /// They run as many times as there are waiting clients. The string may be empty.
    then: &'static str,
}

const fn crowd(before: &'static str, joins: &'static str, then: &'static str) -> Crowd {
    Crowd { before, joins, then }
}

const CROWDS: &[Crowd] = &[
    crowd("", "BLPOP k 0", "RPUSH k a"),
    crowd("", "BRPOP k k2 k3 k4 k 0", "RPUSH k3 a"),
    crowd("", "BLPOP k 0", "SET other v"),
    crowd("", "BLMOVE k to LEFT RIGHT 0", "RPUSH k a"),
    crowd("", "BRPOPLPUSH k to 0", "RPUSH k a"),
    crowd("", "BLMPOP 0 2 k k2 LEFT COUNT 5", "RPUSH k2 a"),
    crowd(
        "RPUSH k a",
        "BLMOVEM k to LEFT LEFT 0 EXACTLY 9999999 BULK",
        "LSET k 0 b",
    ),
    crowd("", "BZPOPMIN z z2 0", "ZADD z 1 a"),
    crowd("", "BZPOPMAX z 0", "ZADD z 1 a"),
    crowd("", "BZMPOP 0 1 z MIN", "ZADD z 1 a"),
    crowd("", "XREAD BLOCK 0 STREAMS s s2 $ $", "XADD s2 * f v"),
    crowd(
        "XGROUP CREATE s g $ MKSTREAM",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        "XADD s * f v",
    ),
    crowd(
        "XGROUP CREATE s g $ MKSTREAM",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        "XGROUP SETID s g $",
    ),
    crowd("", "SET k v\nWAIT 1 0", ""),
    crowd("", "SET k v\nWAITAOF 0 1 0", ""),
    crowd("", "WATCH k", "SET k v"),
    crowd("", "SUBSCRIBE c", ""),
    crowd("", "PSUBSCRIBE c*", ""),
    crowd("SET k v", "HELLO 3\nCLIENT TRACKING ON\nGET k", ""),
    crowd("", "CLIENT TRACKING ON BCAST PREFIX a", ""),
];

/// Measures the time to connect, serve and disconnect the given number of clients.
fn time(crowd: &Crowd, clients: usize) -> Duration {
    let mut fixture = ServerFixture::new();
    let mut other = fixture.session();
    fixture.run(&mut other, crowd.before);
    let began = Instant::now();
    let mut sessions: Vec<Session> = (0..clients).map(|_| fixture.session()).collect();
    for session in &mut sessions {
        fixture.run(session, crowd.joins);
    }
    for i in 0..clients as u64 {
        fixture.run(&mut other, crowd.then);
        if crowd.joins.contains("WAIT") {
            // Simulate a lagging replica.
            let acked = Acked {
                received: i % 2,
                synced: 0,
            };
            fixture
                .server
                .engine
                .acks
                .acknowledged(&fixture.server.engine, i % 3, acked);
        }
    }
    for session in &mut sessions {
        if let Some(waiter) = session.client.waiter() {
            blocking::cancel(&fixture.server.engine, &waiter);
        }
        session.close();
    }
    let time = began.elapsed();
    assert_eq!(fixture.server.engine.blocking.clients(), 0, "{}", crowd.joins);
    time
}

/// Asserts that the measured time grows roughly linearly with the number of clients. Makes several attempts, because
/// other processes can disturb a measurement. One good attempt is enough.
fn check_growth(what: &str, time: impl Fn(usize) -> Duration) {
    let mut seen = Vec::new();
    for _ in 0..6 {
        let (few, many) = (time(CLIENTS), time(CLIENTS * SCALE_FACTOR));
        if many < few * MAX_TIME_RATIO {
            return;
        }
        seen.push((few, many));
    }
    panic!("{what}: {SCALE_FACTOR} times as many cost too much: {seen:?}");
}

#[test]
fn the_cost_of_waiting_clients_grows_with_their_number() {
    for crowd in CROWDS {
        check_growth(crowd.joins, |clients| time(crowd, clients));
    }
}

#[test]
fn the_cost_of_waiting_for_many_keys_grows_with_their_number() {
    for (begin, id, end) in [
        ("BLPOP", "", " 0"),
        ("BZPOPMIN", "", " 0"),
        ("XREAD BLOCK 0 STREAMS", " $", ""),
    ] {
        check_growth(begin, |clients| {
            let keys = clients * 25;
            let mut line = begin.to_owned();
            (0..keys).for_each(|i| line += &format!(" k{i}"));
            line += &id.repeat(keys);
            line += end;
            let mut fixture = ServerFixture::new();
            let mut session = fixture.session();
            let began = Instant::now();
            fixture.run(&mut session, &line);
            let waiter = session.client.waiter().expect("it waits");
            assert!(blocking::cancel(&fixture.server.engine, &waiter));
            began.elapsed()
        });
    }
}
