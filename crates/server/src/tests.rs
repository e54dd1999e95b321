//! Tests of interactions between clients, using sessions without sockets and an adjustable clock.

mod acl;
mod aof;
mod apply;
mod changes;
mod clients;
mod clocks;
mod cluster;
mod crowds;
mod expired_keys;
mod forwarding;
mod gone_streams;
mod key_use;
mod listeners;
mod memory;
mod migration_filter;
mod observe;
mod probes;
mod redact;
mod roles;
mod scopes;
mod scripting;
mod slow_commands;
mod tracking;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;

use holdfast_commands::spec::Flags;
use holdfast_config::Invocation;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::registry::{CommandEntry, Registry};
use holdfast_engine::session::{Flow, Session};
use holdfast_engine::throttle::Cause;
use holdfast_engine::worker::Worker;
use holdfast_engine::{blocking, execute};
use holdfast_persistence::testing::disk;
use holdfast_persistence_files::fs::MemoryFs;
use holdfast_resp::encode_command;
use holdfast_storage::effects::Garbage;
use holdfast_storage::evict::EvictionPolicy;
use tokio::runtime::Runtime;

use crate::{Server, parse_command_line};

const HOUR_MS: i64 = 3_600_000;

/// Test fixture with a server, one worker and the garbage queue.
pub(crate) struct ServerFixture {
    pub server: Arc<Server>,
    pub w: Worker,
    garbage: Receiver<Vec<Garbage>>,
    /// Runs the tasks that commands start, but only while the fixture waits for a job.
    runtime: Runtime,
    /// The time that [`Self::later`] has added to the clocks, in ms.
    ahead_ms: i64,
}

impl ServerFixture {
    pub fn new() -> Self {
        Self::with(&[], |_| {})
    }

    /// Evicts one key under `policy`. Returns `false` if no key was evicted.
    fn evict(&mut self, policy: EvictionPolicy) -> bool {
        self.w.settings.policy = policy;
        execute::evict(&mut self.w).is_ok()
    }

    fn cluster(&self) -> Arc<holdfast_cluster::Cluster> {
        Arc::clone(self.server.cluster.get().expect("cluster mode"))
    }

    /// Creates a fixture with extra command-line arguments. Calls `prepare` on the server before creating the worker.
    pub fn with(more: &[&str], prepare: impl FnOnce(&Arc<Server>)) -> Self {
        let words = ["--save", "", "--enable-debug-command", "yes"];
        let words: Vec<_> = words.iter().chain(more).map(Into::into).collect();
        let Invocation::Run { config } =
            parse_command_line(&words, &mut std::io::empty()).expect("good words")
        else {
            panic!("the command line starts no server");
        };
        let (server, garbage) = Server::new(*config, 1, disk(Arc::new(MemoryFs::new())));
        server.engine.log.start_recording();
        prepare(&server);
        Self::around(server, garbage)
    }

    /// Creates a fixture whose server stores its files in `fs`.
    pub fn with_files(fs: Arc<dyn holdfast_persistence_files::fs::Fs>, more: &[&str]) -> Self {
        let mut words: Vec<std::ffi::OsString> = ["--save", ""].map(Into::into).to_vec();
        words.extend(more.iter().map(Into::into));
        let Invocation::Run { config } =
            parse_command_line(&words, &mut std::io::empty()).expect("good words")
        else {
            panic!("the command line starts no server");
        };
        let (server, garbage) = Server::new(*config, 1, disk(fs));
        Self::around(server, garbage)
    }

    fn around(server: Arc<Server>, garbage: Receiver<Vec<Garbage>>) -> Self {
        Self {
            w: Worker::new(Arc::clone(&server.engine), 0),
            server,
            garbage,
            runtime: holdfast_base_threads::runtime()
                .enable_all()
                .build()
                .expect("a runtime"),
            ahead_ms: 0,
        }
    }

    /// Advances the clocks. Real time passes too, and a busy machine can stall a test for seconds. So use timeouts of
    /// many minutes, and skip over them.
    fn later(&mut self, ms: i64) {
        self.ahead_ms += ms;
        let turned = &self.server.engine.clock.turned;
        turned.both_ms.store(self.ahead_ms, Ordering::Relaxed);
        self.w.begin_batch();
    }

    pub fn session(&self) -> Session {
        let id = self.server.engine.clients.next_id();
        let client = Client::new(
            id,
            format!("127.0.0.1:{id}"),
            "127.0.0.1:6379".into(),
            -1,
            self.server.engine.now_ms(),
            false,
        );
        let client = Arc::new(client);
        self.server.engine.clients.add(Arc::clone(&client));
        self.server.session(client)
    }

    /// Runs commands, one per line, as a pipeline and returns the client's output. Waits for jobs, such as a Raft
    /// commit, but not for blocking commands or pauses.
    pub fn run(&mut self, s: &mut Session, lines: &str) -> String {
        let mut input = Vec::new();
        for line in lines.lines().map(str::trim).filter(|l| !l.is_empty()) {
            let argv: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            encode_command(&mut input, &argv);
        }
        self.run_bytes(s, &input)
    }

    pub fn run_bytes(&mut self, s: &mut Session, mut input: &[u8]) -> String {
        let mut out = Vec::new();
        loop {
            let flow = self.run_batch(s, &mut input, &mut out);
            let was_job = self.finish_job(&flow);
            s.client.take_mail(&mut out);
            if !was_job || input.is_empty() {
                return String::from_utf8_lossy(&out).replace("\r\n", " ");
            }
        }
    }

    /// Runs commands from `input` until one has to wait, and appends their replies to `out`.
    fn run_batch(&mut self, s: &mut Session, input: &mut &[u8], out: &mut Vec<u8>) -> Flow {
        let _inside = self.runtime.enter();
        self.w.begin_batch();
        let flow = s.process(input, &mut self.w, usize::MAX);
        out.extend(self.w.reply.take());
        if let Flow::Replica { request, is_old } = flow {
            let replication = &self.server.replication;
            replication.primary.attach(replication, s, request, is_old);
        }
        self.w.end_batch();
        flow
    }

    /// Waits until the client's job has put its reply into the mailbox. Returns `false` if `flow` is not a job.
    fn finish_job(&self, flow: &Flow) -> bool {
        let Flow::Blocked(wait) = flow else { return false };
        if wait.waiter.entry.is(Flags::BLOCKING) || wait.waiter.need.is_some() {
            return false;
        }
        Worker::install(Worker::new(Arc::clone(&self.server.engine), 0));
        self.runtime.block_on(async {
            while !wait.waiter.is_done() {
                std::thread::yield_now();
                tokio::task::yield_now().await;
            }
        });
        true
    }

    pub fn log(&self) -> String {
        let bytes = self.server.engine.log.read(0, usize::MAX).expect("a short log");
        String::from_utf8_lossy(&bytes).replace("\r\n", " ")
    }
}

#[test]
fn key_expired_before_watch_does_not_abort_exec() {
    let mut fixture = ServerFixture::new();
    let (mut a, mut b) = (fixture.session(), fixture.session());
    fixture.run(&mut a, "SET k v EX 1000");
    fixture.later(HOUR_MS);
    fixture.run(&mut a, "WATCH k\nMULTI\nPING");
    assert_eq!(fixture.run(&mut a, "EXEC"), "*1 +PONG ");
    fixture.run(&mut a, "SET k v EX 1000");
    fixture.later(HOUR_MS);
    fixture.run(&mut a, "WATCH k\nMULTI\nPING");
    fixture.run(&mut b, "EXISTS k");
    assert_eq!(
        fixture.run(&mut a, "EXEC"),
        "*1 +PONG ",
        "its removal changes nothing"
    );
    fixture.run(&mut a, "SET k v EX 1000\nWATCH k\nMULTI\nPING");
    fixture.later(HOUR_MS);
    assert_eq!(
        fixture.run(&mut a, "EXEC"),
        "*-1 ",
        "it was live when it was watched"
    );
}

#[test]
fn swapping_in_an_expired_key_is_not_a_change() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "SELECT 1\nSET k v EX 1000\nSELECT 0");
    fixture.later(HOUR_MS);
    fixture.run(&mut s, "WATCH k\nSWAPDB 0 1\nMULTI\nPING");
    assert_eq!(fixture.run(&mut s, "EXEC"), "*1 +PONG ");
}

#[test]
fn messages_come_before_the_end_of_the_subscription_that_they_were_sent_to() {
    let message = "*3 $7 message $1 c $2 hi ";
    for (before, last, reply) in [
        ("SUBSCRIBE c", "UNSUBSCRIBE", "*3 $11 unsubscribe $1 c :0 "),
        (
            "SUBSCRIBE c",
            "UNSUBSCRIBE c\nPING",
            "*3 $11 unsubscribe $1 c :0 +PONG ",
        ),
        ("SUBSCRIBE c", "RESET\nPING", "+RESET +PONG "),
    ] {
        let mut fixture = ServerFixture::new();
        let (mut listener, mut other) = (fixture.session(), fixture.session());
        fixture.run(&mut listener, before);
        fixture.run(&mut other, "PUBLISH c hi");
        assert_eq!(fixture.run(&mut listener, last), format!("{message}{reply}"));
    }
    let mut fixture = ServerFixture::new();
    let (mut listener, mut other) = (fixture.session(), fixture.session());
    fixture.run(&mut listener, "HELLO 3\nSUBSCRIBE c\nMULTI\nPING\nUNSUBSCRIBE c");
    fixture.run(&mut other, "PUBLISH c hi");
    assert_eq!(
        fixture.run(&mut listener, "EXEC\nPING"),
        ">3 $7 message $1 c $2 hi *2 +PONG >3 $11 unsubscribe $1 c :0 +PONG "
    );
    fixture.run(&mut listener, "SUBSCRIBE c");
    fixture.run(&mut other, "PUBLISH c hi");
    let reply = fixture.run(&mut listener, "HELLO 2");
    assert!(reply.starts_with(">3 $7 message"), "{reply}");
}

#[test]
fn a_key_without_expiry_is_not_evicted_under_a_volatile_policy() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "SET stays v\nSET goes v EX 100");
    assert!(fixture.evict(EvictionPolicy::VolatileLru));
    assert!(!fixture.evict(EvictionPolicy::VolatileLru));
    assert_eq!(fixture.run(&mut s, "EXISTS stays"), ":1 ");
    assert!(fixture.evict(EvictionPolicy::AllKeysLru));
}

#[test]
fn evicted_memory_is_freed_before_the_next_eviction() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    for i in 0..200 {
        fixture.run(&mut s, &format!("RPUSH big {i} {}", "x".repeat(5_000)));
    }
    assert!(fixture.evict(EvictionPolicy::AllKeysLru));
    assert!(fixture.garbage.try_recv().is_err());
}

#[test]
fn a_transaction_of_one_command_that_becomes_several_is_a_block_in_the_log() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let members: Vec<String> = (0..3_000).map(|i| format!("m{i}")).collect();
    fixture.run(&mut s, &format!("SADD s {}", members.join(" ")));
    let start = fixture.server.engine.log.end_offset();
    fixture.run(&mut s, "MULTI\nSPOP s 2500\nEXEC");
    let bytes = fixture
        .server
        .engine
        .log
        .read(start, usize::MAX)
        .expect("a short log");
    let log = String::from_utf8_lossy(&bytes).replace("\r\n", " ");
    assert!(log.matches("SREM").count() > 1, "{log}");
    assert!(
        log.starts_with("*1 $5 MULTI ") && log.ends_with("*1 $4 EXEC "),
        "{log}"
    );
}

#[test]
fn throttle_delays_writers_but_not_readers() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "SET k v");
    let server = Arc::clone(&fixture.server);
    let hold = |cause, on| server.engine.throttle.set(cause, on);
    hold(Cause::Snapshot, true);
    hold(Cause::AppendOnlyFile, true);
    hold(Cause::AppendOnlyFile, true);
    assert_eq!(
        fixture.run(&mut s, "GET k\nSET k w\nPING"),
        "$1 v ",
        "the second one waits"
    );
    let mut t = fixture.session();
    assert_eq!(
        fixture.run(&mut t, "MULTI\nSET k x\nEXEC\nPING"),
        "+OK +QUEUED ",
        "EXEC waits"
    );
    hold(Cause::Snapshot, false);
    assert!(server.engine.throttle.is_on());
    hold(Cause::AppendOnlyFile, false);
    assert!(!server.engine.throttle.is_on());
    assert_eq!(server.engine.throttle.times(Cause::AppendOnlyFile), 1);
    assert_eq!(fixture.run(&mut t, "EXEC"), "*1 +OK ");
}

#[test]
fn no_keys_are_removed_during_client_pause() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    fixture.run(&mut s, "SET k v EX 1000\nCLIENT PAUSE 36000000 WRITE");
    let log = fixture.log();
    fixture.later(HOUR_MS);
    assert_eq!(fixture.run(&mut s, "GET k\nEXISTS k\nDBSIZE"), "$-1 :0 :1 ");
    assert_eq!(fixture.log(), log);
    fixture.run(&mut s, "CLIENT UNPAUSE");
    assert_eq!(fixture.run(&mut s, "GET k\nDBSIZE"), "$-1 :0 ");
    assert!(fixture.log().ends_with("$3 DEL $1 k "), "{}", fixture.log());
    // Scenario: a transaction runs CLIENT PAUSE WRITE and then SET. The pause must not block that SET.
    fixture.run(&mut s, "SET k v EX 1000");
    fixture.later(HOUR_MS);
    let reply = fixture.run(&mut s, "MULTI\nCLIENT PAUSE 100000 WRITE\nSET k w\nDBSIZE\nEXEC");
    assert!(reply.ends_with("*3 +OK +OK :1 "), "{reply}");
}

#[test]
fn a_huge_command_leaves_no_huge_buffer_behind() {
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let value = "x".repeat(8 << 20);
    fixture.run(
        &mut s,
        &format!("SET k {value}\nAPPEND k {value}\nGETSET k {value}"),
    );
    assert!(
        fixture.w.log_buf.capacity() < 1 << 20,
        "{}",
        fixture.w.log_buf.capacity()
    );
}

#[test]
fn leftovers_of_a_panicked_command_reach_no_client() {
    let mut fixture = ServerFixture::new();
    let (mut s, mut other) = (fixture.session(), fixture.session());
    fixture.w.begin_batch();
    fixture.w.reply.bulk(b"half a secret");
    fixture.w.command.transaction = Some(holdfast_engine::worker::Transaction {
        commands: vec![(0, b"half".to_vec())],
        count: 1,
        after_logging: vec![Box::new(|_| panic!("a leftover message was sent"))],
        ..Default::default()
    });
    // Leave the batch unfinished, as a panic would.
    drop(s.client.clone());
    s.close();
    assert_eq!(fixture.run(&mut other, "SET k v"), "+OK ");
    assert!(fixture.log().ends_with("$3 SET $1 k $1 v "), "{}", fixture.log());
}

#[test]
fn a_confirmed_login_that_fails_on_the_entry_node_disconnects_the_client() {
    let mut fixture = ServerFixture::new();
    let mut session = fixture.session();
    let login = holdfast_resp::OwnedFrame::from_args(["AUTH", "app", "old"].map(str::as_bytes));
    session.repeat_settings(&[login], b"*1\r\n+OK\r\n", &mut fixture.w);
    assert!(session.client.is_killed());
}

#[test]
fn killed_client_is_not_served() {
    let mut fixture = ServerFixture::new();
    let (mut slow, mut patient, mut pusher) = (fixture.session(), fixture.session(), fixture.session());
    assert_eq!(fixture.run(&mut slow, "BLPOP k 0"), "");
    assert_eq!(fixture.run(&mut patient, "BLPOP k 0"), "");
    // Simulate a client that was killed for exceeding its output limit. Its own thread has not noticed the kill yet.
    slow.client.kill();
    fixture.run(&mut pusher, "RPUSH k v");
    let mut mail = Vec::new();
    slow.client.take_mail(&mut mail);
    assert!(mail.is_empty());
    patient.client.take_mail(&mut mail);
    assert_eq!(mail, b"*2\r\n$1\r\nk\r\n$1\r\nv\r\n");
}

/// Sample values for every kind of command argument.
const WORDS: &[&str] = &[
    "a",
    "b",
    "c",
    "d",
    "e",
    "f",
    "list",
    "0",
    "1",
    "-1",
    "2",
    "3",
    "10",
    "-10",
    "1.5",
    "-inf",
    "+inf",
    "(1",
    "[a",
    "-",
    "+",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551616",
    "4294967296",
    "nan",
    "1e400",
    "",
    "*",
    "#",
    "a*",
    "a->b",
    "EX",
    "PX",
    "NX",
    "XX",
    "GT",
    "LT",
    "CH",
    "INCR",
    "GET",
    "SET",
    "KEEPTTL",
    "STORE",
    "STOREDIST",
    "BY",
    "LIMIT",
    "ASC",
    "DESC",
    "ALPHA",
    "WITHSCORES",
    "WITHVALUES",
    "WITHCOORD",
    "COUNT",
    "RANK",
    "MAXLEN",
    "MATCH",
    "TYPE",
    "LEFT",
    "RIGHT",
    "BEFORE",
    "AFTER",
    "MIN",
    "MAX",
    "AGGREGATE",
    "SUM",
    "WEIGHTS",
    "REV",
    "BYSCORE",
    "BYLEX",
    "u8",
    "i64",
    "u64",
    "#1",
    "OVERFLOW",
    "FAIL",
    "SAT",
    "AND",
    "NOT",
    "XOR",
    "BIT",
    "BYTE",
    "FROMMEMBER",
    "FROMLONLAT",
    "BYRADIUS",
    "BYBOX",
    "km",
    "m",
    "13.3",
    "38.1",
    "ANY",
    "REPLACE",
    "DB",
    "ABSTTL",
    "IDLETIME",
    "FREQ",
    "ASYNC",
    "SYNC",
    "IDX",
    "LEN",
    "MINMATCHLEN",
    "WITHMATCHLEN",
    "PERSIST",
    "EXAT",
    "PXAT",
    "ENCODING",
    "NOVALUES",
    "LIST",
    "NUMKEYS",
];

/// Commands that are not fuzzed, because they can legitimately end or stall the connection or the server.
const EXCLUDED: &[&str] = &[
    "shutdown", "debug", "quit", "monitor", "config", "client", "psync", "sync", "replconf",
];

fn reply_count(mut bytes: &[u8]) -> usize {
    fn skip(bytes: &mut &[u8]) -> Option<()> {
        let end = bytes.windows(2).position(|w| w == b"\r\n")?;
        let (line, rest) = bytes.split_at(end);
        *bytes = &rest[2..];
        let number = || std::str::from_utf8(&line[1..]).ok()?.parse::<i64>().ok();
        match line.first()? {
            b'$' | b'=' | b'!' => {
                let n = number()?;
                if n >= 0 {
                    *bytes = bytes.get(n as usize + 2..)?;
                }
            }
            b'*' | b'~' | b'>' => (0..number()?).try_for_each(|_| skip(bytes))?,
            b'%' => (0..2 * number()?).try_for_each(|_| skip(bytes))?,
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {}
            _ => return None,
        }
        Some(())
    }
    let mut n = 0;
    while !bytes.is_empty() {
        if skip(&mut bytes).is_none() {
            return usize::MAX;
        }
        n += 1;
    }
    n
}

/// Fuzzes every command with nonsensical and nearly valid arguments. Each command must produce exactly one reply. It
/// must not panic, for example because of an undeclared key, a bad index or an overflow.
#[test]
fn no_arguments_panic_and_every_command_has_one_reply() {
    use rand::{RngExt, SeedableRng};
    let seed: u64 = std::env::var("SEED")
        .ok()
        .and_then(|s| s.parse().ok())
        .unwrap_or(1);
    let rounds: u32 = std::env::var("ROUNDS")
        .ok()
        .and_then(|s| s.parse().ok())
        .unwrap_or(60_000);
    let mut rng = rand::rngs::SmallRng::seed_from_u64(seed);
    let mut fixture = ServerFixture::new();
    let mut s = fixture.session();
    let entries: Vec<&CommandEntry> = Registry::get()
        .all()
        .filter(|e| !EXCLUDED.contains(&e.spec.name.split('|').next().unwrap_or_default()))
        .filter(|e| !e.spec.name.contains("subscribe") && !e.spec.name.starts_with("auth"))
        .collect();
    for round in 0..rounds {
        if round % 500 == 0 {
            fixture.run(
                &mut s,
                "FLUSHALL\nRPUSH list 3 1 2\nRPUSH a 1 b\nSADD b 1 2 a\nZADD c 1 a 2 b 3 c\nHSET d a 1 b 2",
            );
            fixture.run(
                &mut s,
                "SET e 12\nSET f abc EX 100\nGEOADD list2 13.3 38.1 a\nSETBIT 0 9 1\nPFADD 1 a b",
            );
        }
        let entry = entries[rng.random_range(0..entries.len())];
        let mut argv: Vec<Vec<u8>> = entry
            .spec
            .name
            .split('|')
            .map(|w| w.as_bytes().to_vec())
            .collect();
        let least = entry.spec.arity.unsigned_abs() as usize;
        let most = if entry.spec.arity < 0 {
            least + rng.random_range(0..9)
        } else {
            least
        };
        while argv.len() < most {
            // Keys usually come first.
            let word = if argv.len() < 4 && rng.random_bool(0.6) {
                WORDS[rng.random_range(0..14)]
            } else {
                WORDS[rng.random_range(0..WORDS.len())]
            };
            argv.push(word.as_bytes().to_vec());
        }
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &argv);
        let text = || {
            argv.iter()
                .map(|a| String::from_utf8_lossy(a))
                .collect::<Vec<_>>()
                .join(" ")
        };
        if rng.random_bool(0.02) {
            fixture.later(700);
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let mut reply = Vec::new();
            let flow = fixture.run_batch(&mut s, &mut &bytes[..], &mut reply);
            if fixture.finish_job(&flow) {
                s.client.take_mail(&mut reply);
                return (Flow::Continue, reply);
            }
            (flow, reply)
        }));
        let Ok((flow, reply)) = result else {
            panic!("seed {seed}, round {round}: {} panicked", text());
        };
        match flow {
            Flow::Continue => assert_eq!(
                reply_count(&reply),
                1,
                "seed {seed}, round {round}: {}: {:?}",
                text(),
                String::from_utf8_lossy(&reply)
            ),
            Flow::Blocked(wait) => {
                blocking::cancel(&fixture.server.engine, &wait.waiter);
            }
            Flow::Close | Flow::Wait(_) | Flow::Replica { .. } => {}
        }
        while fixture.garbage.try_recv().is_ok() {}
    }
}

#[test]
fn only_some_commands_run_while_loading() {
    let mut d = ServerFixture::new();
    let mut s = d.session();
    d.server.engine.set_loading(true);
    let loading = "-LOADING Redis is loading the dataset in memory";
    for line in ["GET k", "SET k v", "PING", "SAVE", "BGSAVE", "DBSIZE"] {
        assert_eq!(d.run(&mut s, line).trim_end(), loading, "{line}");
    }
    for line in [
        "LASTSAVE",
        "INFO persistence",
        "CONFIG GET save",
        "MULTI",
        "CLIENT ID",
    ] {
        assert_ne!(d.run(&mut s, line).trim_end(), loading, "{line}");
    }
    assert_eq!(d.run(&mut s, "SET k v").trim_end(), loading);
    d.server.engine.set_loading(false);
    assert!(d.run(&mut s, "EXEC").starts_with("-EXECABORT"));
    assert_eq!(d.run(&mut s, "SET k v").trim_end(), "+OK");
}
