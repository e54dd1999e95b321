//! Injects a crash or an error at each of the server's file operations, using in-memory disks.

mod accidents;

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use holdfast_config::{Appendfsync, Param};
use holdfast_engine::session::Session;
use holdfast_persistence::aof::{load, *};
use holdfast_persistence::snapshots::{Purpose, QueuePosition};
use holdfast_persistence_files::fs::{FailingFs, Fs, InjectedFault, MemoryFs, Survives};
use holdfast_storage::keyspace::StripeSet;

use crate::tests::ServerFixture;

/// Timeout for any step of a test.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// A test server that has loaded its data from the given disk.
struct Run {
    fixture: ServerFixture,
    session: Session,
    /// Next number to be written.
    next: u32,
    /// The test writes consecutive numbers. The server has acknowledged every number below this value.
    acknowledged: u32,
}

impl Run {
    fn start(fs: Arc<dyn Fs>, words: &[&str]) -> Result<Self, load::StartError> {
        let mut fixture = ServerFixture::with_files(fs, words);
        holdfast_replication::files::load(&fixture.server.replication)?;
        let session = fixture.session();
        let next = fixture.run(&mut fixture.session(), "LLEN l");
        let next = next.trim().trim_start_matches(':').parse().expect("a number");
        Ok(Self {
            fixture,
            session,
            next,
            acknowledged: next,
        })
    }

    fn run(&mut self, lines: &str) -> String {
        self.fixture.run(&mut self.session, lines)
    }

    fn numbers(&mut self) -> Vec<u32> {
        let reply = self.run("LRANGE l 0 -1");
        let words = reply.split(' ').filter(|word| !word.starts_with(['*', '$']));
        words.filter_map(|word| word.parse().ok()).collect()
    }

    /// Waits until all writes so far are durable enough to be acknowledged. Returns `false` on a disk error.
    fn synced(&self) -> bool {
        let server = &self.fixture.server;
        let end = server.engine.log.end_offset();
        loop {
            if server.engine.gate.open_to() >= end {
                return true;
            }
            if server.engine.aof_error().is_some() {
                return false;
            }
            if server.engine.config.appendfsync() != Appendfsync::Always {
                // Commit the AOF on this thread, as a worker does before it sleeps.
                server.persistence.aof.commit(&server.persistence, end);
            }
            std::thread::yield_now();
        }
    }

    /// Writes `count` consecutive numbers. Each number is written to two keys in one transaction. Returns `false` on a
    /// disk error.
    fn write(&mut self, count: u32) -> bool {
        (0..count).all(|_| {
            let n = self.next;
            let reply = self.run(&format!(
                "SELECT {}\nMULTI\nSET last {n}\nSELECT 0\nRPUSH l {n}\nEXEC",
                n % 3
            ));
            if reply.contains("MISCONF") {
                return false;
            }
            self.next += 1;
            let synced = self.synced();
            if synced {
                self.acknowledged = self.next;
            }
            synced
        })
    }

    /// Simulates a full sync that replaces the data. The server abandons the current AOF, because it belongs to the old
    /// replication history.
    fn replace_log(&self) {
        let server = &self.fixture.server;
        server.engine.log.start_at(10_000_000);
        while server.persistence.aof.state() != AofState::Off {
            std::thread::yield_now();
        }
    }

    fn rewrite(&self) -> bool {
        let server = &self.fixture.server;
        let claim = server
            .persistence
            .snapshots
            .claim_when_free(Purpose::Rewrite, QueuePosition::Last);
        let begun = rewrite::begin_in_background(&server.persistence, claim).is_ok();
        while server.persistence.snapshots.running().is_some() {
            std::thread::yield_now();
        }
        begun && !server.persistence.aof.rewriting.last_failed()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.fixture.server.persistence.snapshots.cancel();
        let _disk_may_fail = self.fixture.server.persistence.aof.close_before_exit();
    }
}

const ALL: [Survives; 4] = [
    Survives::Everything,
    Survives::Synced,
    Survives::HalfOfTheRest,
    Survives::OtherHalf,
];
const ALWAYS: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
const COMMANDS: &[&str] = &[
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
    "--aof-use-rdb-preamble",
    "no",
];

/// Starts a server, writes some numbers, rewrites the AOF and writes more numbers. Then restarts the server and repeats
/// these steps. Stops early if the disk fails. Returns how many numbers were acknowledged and how many were written.
fn campaign(fs: &Arc<dyn Fs>, words: &[&str]) -> (u32, u32) {
    let mut counts = (0, 0);
    for _ in 0..2 {
        let Ok(mut run) = Run::start(Arc::clone(fs), words) else {
            return counts;
        };
        run.acknowledged = counts.0;
        let done = run.write(5) && run.rewrite() && run.write(5);
        counts = (run.acknowledged, run.next);
        if !done {
            return counts;
        }
    }
    counts
}

fn found(fs: MemoryFs) -> Vec<u32> {
    let mut run =
        Run::start(Arc::new(fs), ALWAYS).unwrap_or_else(|e| panic!("the existing files can be loaded: {e}"));
    run.numbers()
}

#[test]
fn acknowledged_writes_survive_a_crash_at_any_point() {
    for words in [ALWAYS, COMMANDS] {
        let counter = FailingFs::new(MemoryFs::new(), u64::MAX, InjectedFault::Stop);
        let fs: Arc<dyn Fs> = Arc::new(counter.clone());
        assert_eq!(campaign(&fs, words), (20, 20));
        let operations = counter.operations();
        assert!(operations > 50, "{operations}");
        for stop in 0..operations {
            let disk = MemoryFs::new();
            let fs: Arc<dyn Fs> = Arc::new(FailingFs::new(disk.clone(), stop, InjectedFault::Stop));
            let (acknowledged, written) = campaign(&fs, words);
            for survives in ALL {
                let numbers = found(disk.after_crash(survives));
                let count = numbers.len() as u32;
                assert_eq!(
                    numbers,
                    (0..count).collect::<Vec<_>>(),
                    "operation {stop}, {survives:?}"
                );
                assert!(
                    (acknowledged..=written).contains(&count),
                    "operation {stop}, {survives:?}: {count} of {acknowledged} to {written}"
                );
            }
        }
    }
}

/// Simulates killing the process before, during and after a disk failure. The machine keeps running, so unsynced file
/// data survives.
#[test]
fn without_syncs_nothing_acknowledged_is_lost_with_the_process() {
    for policy in ["everysec", "no"] {
        let words = ["--appendonly", "yes", "--appendfsync", policy];
        for fault in [
            InjectedFault::Full,
            InjectedFault::Error(std::io::ErrorKind::Other),
        ] {
            for at in (0..90).step_by(2) {
                let disk = MemoryFs::new();
                let failing = FailingFs::new(disk.clone(), at, fault);
                let Ok(mut run) = Run::start(Arc::new(failing.clone()), &words) else {
                    continue;
                };
                let check = |run: &Run, when: &str| {
                    let numbers = found(disk.after_crash(Survives::Everything));
                    let count = numbers.len() as u32;
                    assert_eq!(
                        numbers,
                        (0..count).collect::<Vec<_>>(),
                        "{policy}, {fault:?}, {at}, {when}"
                    );
                    let expected = run.acknowledged..=run.next;
                    assert!(
                        expected.contains(&count),
                        "{policy}, {fault:?}, {at}, {when}: {count}, {expected:?}"
                    );
                };
                let _may_fail = run.write(5) && run.rewrite() && run.write(5);
                check(&run, "while the disk fails");
                failing.heal();
                let server = Arc::clone(&run.fixture.server);
                while server.engine.aof_error().is_some()
                    || server.engine.gate.open_to() < server.engine.log.end_offset()
                {
                    std::thread::yield_now();
                }
                run.acknowledged = run.next;
                assert!(run.write(2), "{policy}, {fault:?}, {at}");
                check(&run, "afterwards");
            }
        }
    }
}

#[test]
fn a_disk_that_fails_and_comes_back_loses_and_tears_nothing() {
    let faults = [
        InjectedFault::Full,
        InjectedFault::Error(std::io::ErrorKind::Other),
        InjectedFault::Error(std::io::ErrorKind::StorageFull),
    ];
    for fault in faults {
        for at in 0..90 {
            let disk = MemoryFs::new();
            let failing = FailingFs::new(disk.clone(), at, fault);
            let Ok(mut run) = Run::start(Arc::new(failing.clone()), ALWAYS) else {
                // The fault made startup fail. Check that the files left on disk still load and hold no data.
                assert!(found(disk.after_crash(Survives::Synced)).is_empty());
                continue;
            };
            let mut done = run.write(5);
            let _may_fail = run.rewrite();
            done = done && run.write(5);
            if !done {
                let wrote = run.next;
                assert!(run.fixture.server.engine.gate.open_to() < u64::MAX);
                assert_eq!(
                    run.run("SELECT 0\nLLEN l"),
                    format!("+OK :{wrote} "),
                    "reads continue"
                );
            }
            failing.heal();
            let server = Arc::clone(&run.fixture.server);
            while server.engine.aof_error().is_some()
                || server.engine.gate.open_to() < server.engine.log.end_offset()
            {
                std::thread::yield_now();
            }
            assert!(run.write(2), "operation {at}, {fault:?}");
            assert!(run.rewrite(), "operation {at}, {fault:?}");
            assert!(run.write(1), "operation {at}, {fault:?}");
            let expected: Vec<u32> = (0..run.next).collect();
            for survives in [Survives::Everything, Survives::Synced] {
                assert_eq!(
                    found(disk.after_crash(survives)),
                    expected,
                    "operation {at}, {fault:?}, {survives:?}"
                );
            }
        }
    }
}

#[test]
fn while_the_disk_fails_writes_are_refused_and_reads_are_not() {
    let disk = MemoryFs::new();
    // The disk must fail only after startup. Start a throwaway server first, to count how many file operations startup
    // needs.
    let counter = FailingFs::new(MemoryFs::new(), u64::MAX, InjectedFault::Full);
    drop(Run::start(Arc::new(counter.clone()), ALWAYS).expect("it starts"));
    let failing = FailingFs::new(disk, counter.operations() - 1, InjectedFault::Full);
    let mut run = Run::start(Arc::new(failing.clone()), ALWAYS).expect("it starts");
    let server = Arc::clone(&run.fixture.server);
    run.run("SET a 1");
    while server.engine.aof_error().is_none() {
        std::thread::yield_now();
    }
    let refused = run.run("SET b 1\nGET a\nPING");
    assert!(
        refused.starts_with("-MISCONF Errors writing to the AOF file: ") && refused.contains("$1 1 "),
        "{refused}"
    );
    assert!(server.engine.gate.is_stuck());
    failing.heal();
    while server.engine.aof_error().is_some() {
        std::thread::yield_now();
    }
    assert_eq!(run.run("SET b 1\nPING"), "+OK +PONG ");
    assert!(run.synced());
}

#[test]
fn log_reset_triggers_a_new_base() {
    let disk = MemoryFs::new();
    let mut run = Run::start(Arc::new(disk.clone()), ALWAYS).expect("it starts");
    assert!(run.write(3));
    let server = Arc::clone(&run.fixture.server);
    run.run("FLUSHALL");
    run.run("SET other 1");
    run.replace_log();
    run.next = 0;
    assert!(server.engine.is_paused(), "no file would have a write");
    assert_eq!(
        server.engine.gate.open_to(),
        u64::MAX,
        "no client waits for a write that cannot complete"
    );
    assert!(run.rewrite());
    assert_eq!(server.persistence.aof.state(), AofState::On);
    assert!(run.write(2));
    let mut again = Run::start(Arc::new(disk.after_crash(Survives::Synced)), ALWAYS).expect("it starts");
    assert_eq!(again.numbers(), [0, 1]);
    assert_eq!(again.run("EXISTS other"), ":1 ");
}

/// Scenario: after a full sync, a replica has no disk space for the new AOF base file. If the replica is promoted, it
/// must refuse writes, because a restart would lose them.
#[test]
fn without_a_base_for_new_data_writes_are_refused() {
    let disk = MemoryFs::new();
    let failing = FailingFs::new(disk.clone(), u64::MAX, InjectedFault::Full);
    let mut run = Run::start(Arc::new(failing.clone()), ALWAYS).expect("it starts");
    assert!(run.write(3));
    failing.fail_from_now_on();
    run.replace_log();
    assert!(!run.rewrite());
    let refused = run.run("SELECT 0\nSET other 1\nLLEN l");
    assert!(
        refused.starts_with("+OK -MISCONF Errors writing to the AOF file: "),
        "{refused}"
    );
    assert!(refused.ends_with(":3 "), "{refused}");
    let refused = run.run("EVAL redis.call('set','other',1) 0");
    assert!(refused.starts_with("-MISCONF"), "{refused}");
    failing.heal();
    assert!(run.rewrite());
    assert_eq!(run.run("SET other 1"), "+OK ");
    assert!(run.synced());
    let mut again = Run::start(Arc::new(disk.after_crash(Survives::Synced)), ALWAYS).expect("it starts");
    assert_eq!(again.run("EXISTS other"), ":1 ");
}

/// Scenario: the server refuses writes because its AOF has no base file. After the AOF is turned off, writes must
/// succeed again, because the server no longer promises to persist them.
#[test]
fn disabling_an_aof_without_a_base_allows_writes() {
    let failing = FailingFs::new(MemoryFs::new(), u64::MAX, InjectedFault::Full);
    let mut run = Run::start(Arc::new(failing.clone()), ALWAYS).expect("it starts");
    failing.fail_from_now_on();
    run.replace_log();
    assert!(!run.rewrite());
    assert!(run.run("SET a 1").starts_with("-MISCONF"));
    assert_eq!(run.run("CONFIG SET appendonly no\nSET a 1"), "+OK +OK ");
}

/// Checks that CONFIG SET changes nothing if the AOF cannot start.
#[test]
fn config_set_is_undone_if_the_aof_cannot_start() {
    let failing = FailingFs::new(MemoryFs::new(), u64::MAX, InjectedFault::Full);
    let mut run = Run::start(Arc::new(failing.clone()), &[]).expect("it starts");
    failing.fail_from_now_on();
    assert_eq!(run.run("ACL SETUSER default >secret"), "+OK ");
    let refused = run.run("CONFIG SET hz 11 requirepass other appendonly yes");
    assert!(run.run("AUTH default other").contains("WRONGPASS"));
    assert_eq!(run.run("AUTH default secret"), "+OK ");
    assert!(refused.contains("Unable to turn on AOF"), "{refused}");
    let config = &run.fixture.server.engine.config;
    assert_eq!((config.hz(), config.appendonly()), (10, false));
    assert_eq!(run.run("SET a 1"), "+OK ");
}

/// Checks that enabling the AOF releases the configuration lock before waiting for the stripes. A role change locks the
/// stripes first and then the configuration, so the opposite order could deadlock.
#[test]
fn enabling_aof_does_not_lock_config_while_waiting_for_stripes() {
    let run = Run::start(Arc::new(MemoryFs::new()), &[]).expect("it starts");
    let server = Arc::clone(&run.fixture.server);
    let all = server.engine.keyspace.lock(&StripeSet::All);
    let (done, set) = channel();
    let setter = std::thread::spawn({
        let server = Arc::clone(&server);
        move || {
            let pairs: &[(&[u8], &[u8])] = &[(b"appendonly", b"yes")];
            let changed = server.engine.config.update(pairs, true, |update| {
                holdfast_persistence::reconfigure::prepare(&server.persistence, true, update)
            });
            done.send(changed.is_ok()).expect("somebody waits");
            server.persistence.aof.wait_until_started()
        }
    });
    assert_eq!(
        set.recv_timeout(TEST_TIMEOUT),
        Ok(true),
        "it keeps the configuration"
    );
    server
        .engine
        .config
        .store(Param::Masteruser, &[b"somebody"])
        .expect("it is set");
    drop(all);
    setter.join().expect("no panic").expect("it begins");
    assert!(server.persistence.aof.state() != AofState::Off);
}

/// Checks that an unrelated CONFIG SET returns while another client is still enabling the AOF. If CONFIG SET waited, it
/// would deadlock inside EXEC: enabling the AOF needs the stripe locks, and EXEC holds them.
#[test]
fn unrelated_config_set_does_not_wait_for_aof_start() {
    let mut run = Run::start(Arc::new(MemoryFs::new()), &[]).expect("it starts");
    let server = Arc::clone(&run.fixture.server);
    let all = server.engine.keyspace.lock(&StripeSet::All);
    let pairs: &[(&[u8], &[u8])] = &[(b"appendonly", b"yes")];
    let changed = server.engine.config.update(pairs, true, |update| {
        holdfast_persistence::reconfigure::prepare(&server.persistence, true, update)
    });
    assert!(changed.is_ok());
    assert_eq!(run.run("CONFIG SET hz 11"), "+OK ");
    drop(all);
    server.persistence.aof.wait_until_started().expect("it begins");
}

/// Starts a server with a replication backlog, runs five writes, and shuts the server down cleanly. Returns
/// `(acknowledged writes, attempted writes, final log offset)`.
fn write_until_shutdown(fs: Arc<dyn Fs>) -> (u32, u32, u64) {
    let Ok(mut run) = Run::start(fs, ALWAYS) else {
        return (0, 0, 0);
    };
    let server = Arc::clone(&run.fixture.server);
    server.replication.primary.keep_backlog(&server.replication);
    run.write(5);
    holdfast_replication::files::close_aof(&server.replication);
    (run.acknowledged, run.next, server.engine.log.end_offset())
}

#[test]
fn history_resumes_only_after_clean_shutdown() {
    let disk = MemoryFs::new();
    let (.., end) = write_until_shutdown(Arc::new(disk.clone()));
    let mut run = Run::start(Arc::new(disk.clone()), ALWAYS).expect("it starts");
    let second = run.fixture.server.replication.history().second();
    assert_eq!(second.map(|second| second.end), Some(end));
    assert_eq!(run.fixture.server.engine.log.end_offset(), end);
    assert!(run.write(1));
    let again = Run::start(Arc::new(disk.after_crash(Survives::Synced)), ALWAYS).expect("it starts");
    assert_eq!(again.fixture.server.replication.history().second(), None);
}

#[test]
fn late_replica_resumes_from_its_file_unless_it_has_written() {
    for writes in [false, true] {
        let disk = MemoryFs::new();
        write_until_shutdown(Arc::new(disk.clone()));
        let mut run = Run::start(Arc::new(disk), ALWAYS).expect("it starts");
        let server = Arc::clone(&run.fixture.server);
        let own = server.replication.history();
        let old = own.second().expect("the file's");
        assert!(!writes || run.write(1));
        let all = server.engine.keyspace.lock(&StripeSet::All);
        let known = server
            .persistence
            .history
            .lock()
            .id_at(server.engine.log.end_offset());
        server
            .replication
            .become_replica(&all, "primary".to_owned(), 1, None);
        let expected = if writes { own.id() } else { old.id };
        assert_eq!((known, server.replication.history().id()), (expected, expected));
    }
}

#[test]
fn the_last_line_costs_no_data_wherever_the_machine_stops_or_the_disk_fails() {
    let counter = FailingFs::new(MemoryFs::new(), u64::MAX, InjectedFault::Stop);
    assert_eq!(write_until_shutdown(Arc::new(counter.clone())).0, 5);
    for fault in [
        InjectedFault::Stop,
        InjectedFault::Full,
        InjectedFault::Error(std::io::ErrorKind::Other),
    ] {
        for at in 0..counter.operations() {
            let disk = MemoryFs::new();
            let (acknowledged, written, end) =
                write_until_shutdown(Arc::new(FailingFs::new(disk.clone(), at, fault)));
            for survives in ALL {
                let mut run = Run::start(Arc::new(disk.after_crash(survives)), ALWAYS)
                    .unwrap_or_else(|e| panic!("operation {at}, {fault:?}, {survives:?}: {e}"));
                let numbers = run.numbers().len() as u32;
                assert!(
                    (acknowledged..=written).contains(&numbers),
                    "operation {at}, {fault:?}, {survives:?}"
                );
                let second = run.fixture.server.replication.history().second();
                assert!(
                    second.is_none_or(|second| (second.end, numbers) == (end, written)),
                    "operation {at}, {fault:?}, {survives:?}: {second:?}"
                );
            }
        }
    }
}
