//! Session-level script tests: locking, logging, and killing runaway scripts.

use std::thread;

use holdfast_engine::scripting::busy::{BUSY_SCRIPT, ScriptKind, Unkillable};
use holdfast_engine::scripting::cache::sha_of;
use holdfast_resp::encode_command;

use super::*;

fn eval(fixture: &mut ServerFixture, s: &mut Session, script: &str, rest: &[&str]) -> String {
    let mut argv: Vec<&[u8]> = vec![b"EVAL", script.as_bytes()];
    argv.extend(rest.iter().map(|word| word.as_bytes()));
    let mut input = Vec::new();
    encode_command(&mut input, &argv);
    fixture.run_bytes(s, &input)
}

fn is_declared(fixture: &ServerFixture, script: &str) -> bool {
    let script = fixture
        .server
        .engine
        .scripts
        .cache
        .get(&sha_of(script.as_bytes()));
    script.unwrap().learned.is_declared()
}

#[test]
fn script_writes_are_logged_as_one_block() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    eval(
        &mut fixture,
        &mut s,
        "redis.call('set','a',1) redis.call('incr','a')",
        &["0"],
    );
    eval(&mut fixture, &mut s, "return redis.call('set','b',1)", &["0"]);
    eval(
        &mut fixture,
        &mut s,
        "redis.set_repl(redis.REPL_NONE) redis.call('set','c',1)",
        &["0"],
    );
    eval(&mut fixture, &mut s, "redis.call('set','d',1) error('x')", &["0"]);
    let log = fixture.log();
    let block = "*1 $5 MULTI *3 $3 set $1 a $1 1 *2 $4 incr $1 a *1 $4 EXEC ";
    assert!(log.contains(block), "{log}");
    assert!(log.ends_with("*3 $3 set $1 b $1 1 *3 $3 set $1 d $1 1 "), "{log}");
    assert_eq!(fixture.run(&mut s, "MGET a b c d"), "*4 $1 2 $1 1 $1 1 $1 1 ");
}

#[test]
fn a_script_is_declared_by_its_first_run_until_it_strays() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let script =
        "local n = redis.call('get', KEYS[1]) if ARGV[1] then redis.call('set', ARGV[1], 'x') end return n";
    assert_eq!(eval(&mut fixture, &mut s, script, &["1", "k"]), "$-1 ");
    assert!(is_declared(&fixture, script));
    // The script accesses an undeclared key before its first write, so the server restarts the script.
    assert_eq!(eval(&mut fixture, &mut s, script, &["1", "k", "other"]), "$-1 ");
    assert!(!is_declared(&fixture, script));
    assert_eq!(eval(&mut fixture, &mut s, script, &["1", "k"]), "$-1 ");
    assert!(
        !is_declared(&fixture, script),
        "a script that used an undeclared key is not trusted again"
    );

    let writes = "redis.call('incr', KEYS[1]) if ARGV[1] then redis.call('incr', ARGV[1]) end";
    eval(&mut fixture, &mut s, writes, &["1", "n"]);
    assert!(is_declared(&fixture, writes));
    eval(&mut fixture, &mut s, writes, &["1", "n", "m"]);
    assert!(!is_declared(&fixture, writes));
    assert_eq!(
        fixture.run(&mut s, "MGET n m"),
        "*2 $1 2 $1 1 ",
        "each was counted once"
    );
    for all in [
        "return redis.call('dbsize')",
        "return redis.call('keys', '*')",
        "return redis.call('scan', 0)",
    ] {
        eval(&mut fixture, &mut s, all, &["0"]);
        assert!(!is_declared(&fixture, all), "{all}");
    }
}

#[test]
fn a_script_whose_source_names_its_keys_is_declared_from_the_start() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let script = "local k = KEYS[1] redis.call('incr', k) return redis.call('get', KEYS[1])";
    assert_eq!(fixture.run(&mut s, "SET other 1"), "+OK ");
    fixture.run_bytes(&mut s, &{
        let mut load = Vec::new();
        encode_command(&mut load, &[b"SCRIPT", b"LOAD", script.as_bytes()]);
        load
    });
    assert!(is_declared(&fixture, script), "before its first run");
    assert_eq!(eval(&mut fixture, &mut s, script, &["1", "k"]), "$1 1 ");
}

#[test]
fn a_script_that_changes_a_large_filter_can_restart() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "BF.RESERVE f 0.01 1000000");
    let script = "local added = redis.call(ARGV[1], KEYS[1], ARGV[2]) if ARGV[3] then redis.call('incr', ARGV[3]) end return added";
    assert_eq!(
        eval(&mut fixture, &mut s, script, &["1", "f", "BF.ADD", "a"]),
        ":1 "
    );
    assert!(is_declared(&fixture, script));
    assert_eq!(
        eval(&mut fixture, &mut s, script, &["1", "f", "BF.ADD", "b", "other"]),
        ":1 "
    );
    assert_eq!(fixture.run(&mut s, "BF.CARD f\nGET other"), ":2 $1 1 ");
}

#[test]
fn select_in_a_script_does_not_leak() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    eval(
        &mut fixture,
        &mut s,
        "redis.call('select', 3) redis.call('set', 'a', 1)",
        &["0"],
    );
    assert_eq!(fixture.run(&mut s, "EXISTS a\nSELECT 3\nEXISTS a"), ":0 +OK :1 ");
    assert!(fixture.log().contains("SELECT $1 3 "), "{}", fixture.log());
}

#[test]
fn many_scripts_on_many_threads_count_right() {
    const THREADS: u64 = 4;
    const RUNS: u64 = 300;
    let fixture = ServerFixture::new();
    let server = &fixture.server;
    let failed: u64 = thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|t| {
                let mut s = fixture.session();
                scope.spawn(move || {
                    let mut w = Worker::new(Arc::clone(&server.engine), 0);
                    let mut failed = 0;
                    for i in 0..RUNS {
                        // In the first 50 runs, the script writes only its declared key. In later runs, it also writes
                        // an undeclared key.
                        let (own, other) = (format!("own{t}"), format!("o{}", (t + i) % 7));
                        let script = "redis.call('incr', KEYS[1]) if ARGV[1] then redis.call('incr', ARGV[1]) end return 1";
                        let script = format!("{script} -- {}", i % 50);
                        let mut argv: Vec<&[u8]> = vec![b"EVAL", script.as_bytes(), b"1", own.as_bytes()];
                        if i >= 50 {
                            argv.push(other.as_bytes());
                        }
                        let mut input = Vec::new();
                        encode_command(&mut input, &argv);
                        w.begin_batch();
                        let _flow = s.process(&mut &input[..], &mut w, usize::MAX);
                        failed += u64::from(!w.reply.take().starts_with(b":1"));
                        w.end_batch();
                    }
                    failed
                })
            })
            .collect();
        threads.into_iter().map(|t| t.join().unwrap()).sum()
    });
    let mut fixture = fixture;
    let mut s = fixture.session();
    let sum = |fixture: &mut ServerFixture, s: &mut Session, pattern: &str| -> u64 {
        let script = format!(
            "local n = 0 for _, k in ipairs(redis.call('keys', '{pattern}')) do n = n + redis.call('get', k) end return n"
        );
        let reply = eval(fixture, s, &script, &["0"]);
        reply.trim().trim_start_matches(':').parse().unwrap()
    };
    // Each script writes before it accesses the undeclared key. It is undone and restarted, so no INCR is lost or repeated.
    assert_eq!(failed, 0);
    assert_eq!(sum(&mut fixture, &mut s, "own*"), THREADS * RUNS);
    assert_eq!(sum(&mut fixture, &mut s, "o[0-9]"), THREADS * (RUNS - 50));
}

#[test]
fn endless_script_causes_busy_and_can_be_killed() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    assert_eq!(fixture.run(&mut s, "CONFIG SET busy-reply-threshold 1"), "+OK ");
    let server = Arc::clone(&fixture.server);
    for (script, is_killable) in [
        ("while true do pcall(function() while true do end end) end", true),
        (
            "redis.call('set', KEYS[1], 1) while redis.call('get', KEYS[1]) do end",
            false,
        ),
    ] {
        assert_eq!(
            server.engine.scripts.busy.kill(ScriptKind::Script),
            Err(Unkillable::None)
        );
        let mut runner = fixture.session();
        let reply = thread::scope(|scope| {
            let run = scope.spawn(|| {
                let mut w = Worker::new(Arc::clone(&server.engine), 0);
                let mut input = Vec::new();
                encode_command(&mut input, &[b"EVAL", script.as_bytes(), b"1", b"k"]);
                w.begin_batch();
                let _flow = runner.process(&mut &input[..], &mut w, usize::MAX);
                String::from_utf8(w.reply.take()).unwrap()
            });
            while server.engine.scripts.busy.text().is_none() {
                thread::yield_now();
            }
            for line in ["GET k", "SET other 1", "INFO", "EVAL x 0", "WATCH k"] {
                assert_eq!(fixture.run(&mut s, line), format!("-{BUSY_SCRIPT} "), "{line}");
            }
            assert!(fixture.run(&mut s, "SHUTDOWN").starts_with("-BUSY"));
            assert_eq!(fixture.run(&mut s, "MULTI\nDISCARD"), "+OK +OK ");
            let killed = fixture.run(&mut s, "SCRIPT KILL");
            assert_eq!(killed.starts_with("+OK"), is_killable, "{killed}");
            if !is_killable {
                assert!(killed.starts_with("-UNKILLABLE"), "{killed}");
                server.engine.shutdown.cancel();
            }
            run.join().unwrap()
        });
        assert!(reply.contains("Script killed by user"), "{reply}");
        assert!(server.engine.scripts.busy.text().is_none());
    }
}
