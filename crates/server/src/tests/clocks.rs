//! Tests that commands see the correct current time. Also tests what happens to durations when the wall clock is
//! changed.

use std::sync::Barrier;

use holdfast_persistence::saving;

use super::*;

/// Returns the millisecond parts of the ids in XADD replies.
fn times_ms(replies: &str) -> Vec<i64> {
    let ids = replies
        .split(' ')
        .filter_map(|word| Some(word.split_once('-')?.0));
    ids.filter_map(|ms| ms.parse().ok()).collect()
}

#[test]
fn clock_is_refreshed_after_a_slow_command() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let slow = "XADD s * f v\nDEBUG SLEEP 0.02\nXADD s * f v";
    let times = times_ms(&fixture.run(&mut s, slow));
    assert!(times[1] - times[0] >= 20, "{times:?}");
    let times = times_ms(&fixture.run(&mut s, &format!("MULTI\n{slow}\nEXEC\nXADD s * f v")));
    assert_eq!(times[0], times[1], "a transaction has one time");
    assert!(times[2] - times[0] >= 20, "{times:?}");
}

#[test]
fn command_that_waited_for_its_key_uses_the_current_time() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let server = Arc::clone(&fixture.server);
    for line in [
        "XADD s * f v",
        "EVAL return(redis.call('xadd','s','*','f','v')) 1 s",
    ] {
        let is_held = Barrier::new(2);
        let (replies, freed_ms) = std::thread::scope(|scope| {
            let holder = scope.spawn(|| {
                let stripe = server
                    .engine
                    .keyspace
                    .stripe_of(server.engine.keyspace.hash(b"s").slot);
                let locked = server.engine.keyspace.lock_one(stripe);
                let before = server.engine.keyspace.contended();
                is_held.wait();
                while server.engine.keyspace.contended() == before {
                    std::thread::yield_now();
                }
                let since = std::time::Instant::now();
                while since.elapsed().as_millis() < 20 {}
                let now_ms = server.engine.now_ms();
                drop(locked);
                now_ms
            });
            is_held.wait();
            (fixture.run(&mut s, line), holder.join().unwrap())
        });
        assert!(times_ms(&replies)[0] >= freed_ms, "{line}");
    }
}

#[test]
fn durations_do_not_change_when_the_time_of_day_is_set() {
    for jump_ms in [-HOUR_MS, HOUR_MS] {
        let mut fixture = ServerFixture::with(&["--save", "1000", "1"], |_| {});
        let (mut s, mut other) = (fixture.session(), fixture.session());
        fixture.run(&mut s, "SET k v\nCLIENT PAUSE 500000 WRITE");
        let turned = &fixture.server.engine.clock.turned;
        turned.day_ms.store(jump_ms, Ordering::Relaxed);
        assert_eq!(
            fixture.run(&mut other, "SET j v"),
            "",
            "{jump_ms}: it is held back"
        );
        saving::cron(&fixture.server.persistence);
        assert!(
            fixture.server.persistence.snapshots.running().is_none(),
            "{jump_ms}"
        );
        fixture.later(1_150_000);
        assert_eq!(fixture.run(&mut other, "SET j v"), "+OK ", "{jump_ms}");
        let seconds = |text: &str| text.split(' ').next().and_then(|word| word.parse().ok());
        let is_right = |seconds: Option<u64>| seconds.is_some_and(|seconds| (1100..1700).contains(&seconds));
        let idle = fixture.run(&mut s, "OBJECT IDLETIME k");
        assert!(is_right(seconds(&idle[1..])), "{jump_ms}: {idle}");
        let row = fixture.run(&mut s, "CLIENT INFO");
        let age = row.split_once(" age=").and_then(|(_, rest)| seconds(rest));
        assert!(is_right(age), "{jump_ms}: {row}");
        let info = fixture.run(&mut s, "INFO persistence");
        assert!(info.contains("rdb_saves:0"), "{jump_ms}: {info}");
        saving::cron(&fixture.server.persistence);
        let is_saved = || fixture.server.persistence.saving.saves() > 0;
        while !is_saved() {
            std::thread::yield_now();
        }
    }
}

#[test]
fn a_waiting_reader_claims_an_entry_that_becomes_old_enough() {
    let mut fixture = ServerFixture::new();
    let (mut owner, mut first, mut second) = (fixture.session(), fixture.session(), fixture.session());
    fixture.run(&mut owner, "XADD s 1-0 f v\nXADD s 2-0 f v\nXGROUP CREATE s g 0");
    fixture.run(&mut owner, "XREADGROUP GROUP g a COUNT 1 STREAMS s >");
    fixture.later(2 * HOUR_MS);
    fixture.run(&mut owner, "XREADGROUP GROUP g a COUNT 1 STREAMS s >");
    for reader in [&mut first, &mut second] {
        let line = "XREADGROUP GROUP g b COUNT 1 BLOCK 0 CLAIM 36000000 STREAMS s >";
        assert_eq!(fixture.run(reader, line), "");
    }
    let mut at = |fixture: &mut ServerFixture, hour: i64| {
        fixture.later(hour * HOUR_MS - fixture.ahead_ms);
        blocking::cron(&mut fixture.w);
        [&mut first, &mut second].map(|reader| fixture.run(reader, "").contains("-0"))
    };
    assert_eq!(at(&mut fixture, 7), [false, false]);
    assert_eq!(at(&mut fixture, 11), [true, false], "the first entry");
    assert_eq!(at(&mut fixture, 20), [false, true], "the second entry");
    assert_eq!(at(&mut fixture, 900), [false, false]);
}

#[test]
fn released_entries_are_claimed_in_release_order() {
    let mut fixture = ServerFixture::new();
    let (mut s, mut reader) = (fixture.session(), fixture.session());
    fixture.run(
        &mut s,
        "XADD s 1-1 f v\nXADD s 1-2 f v\nXADD s 1-3 f v\nXGROUP CREATE s g 0",
    );
    fixture.run(&mut s, "XREADGROUP GROUP g a STREAMS s >");
    let waits = "XREADGROUP GROUP g b BLOCK 0 CLAIM 36000000 STREAMS s >";
    assert_eq!(fixture.run(&mut reader, waits), "");
    fixture.run(
        &mut s,
        "MULTI\nXNACK s g FAIL IDS 2 1-3 1-1\nXNACK s g FAIL IDS 1 1-2\nEXEC",
    );
    let given = fixture.run(&mut reader, "");
    let ids: Vec<&str> = given.split(' ').filter(|word| word.starts_with("1-")).collect();
    assert_eq!(ids, ["1-3", "1-1", "1-2"]);
}
