//! Tests how the AOF copes with external changes, thread races and unclean shutdowns.

use std::path::PathBuf;
use std::time::Instant;

use super::*;

const WRITTEN_ONLY: &[&str] = &["--appendonly", "yes", "--appendfsync", "no"];

fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < TEST_TIMEOUT, "{what}");
        std::thread::yield_now();
    }
}

impl Run {
    /// Waits until everything is written, and synced if the current policy requires it.
    fn settled(&self) {
        let server = &self.fixture.server;
        until("it is written", || {
            server.persistence.aof.behind(&server.persistence) == 0
        });
    }

    fn parts(&self) -> Vec<PathBuf> {
        self.fixture.server.persistence.aof.paths()
    }
}

#[test]
fn rewrite_replaces_deleted_parts() {
    let disk = MemoryFs::new();
    let mut run = Run::start(Arc::new(disk.clone()), ALWAYS).expect("it starts");
    for which in [0, 1] {
        assert!(run.write(2));
        disk.remove(&run.parts()[which]).expect("it is there");
        assert!(run.rewrite(), "part {which}");
        assert!(run.write(2), "part {which}");
        let expected: Vec<u32> = (0..run.next).collect();
        assert_eq!(
            found(disk.after_crash(Survives::Synced)),
            expected,
            "part {which}"
        );
    }
}

#[test]
fn unsynced_data_of_a_killed_server_is_synced_before_new_writes() {
    let disk = MemoryFs::new();
    let mut run = Run::start(Arc::new(disk.clone()), WRITTEN_ONLY).expect("it starts");
    run.write(3);
    run.settled();
    let killed = disk.after_crash(Survives::Everything);
    let mut again = Run::start(Arc::new(killed.clone()), ALWAYS).expect("it starts");
    assert!(again.write(2));
    assert_eq!(found(killed.after_crash(Survives::Synced)), [0, 1, 2, 3, 4]);
}

#[test]
fn disk_failure_at_startup_allows_reads_and_later_recovers() {
    let disk = MemoryFs::new();
    assert!(
        Run::start(Arc::new(disk.clone()), ALWAYS)
            .expect("it starts")
            .write(3)
    );
    for fault in [
        InjectedFault::Full,
        InjectedFault::Error(std::io::ErrorKind::Other),
    ] {
        for at in 0..20 {
            let disk = disk.after_crash(Survives::Everything);
            let failing = FailingFs::new(disk.clone(), at, fault);
            let Ok(mut run) = Run::start(Arc::new(failing.clone()), ALWAYS) else {
                assert_ne!(fault, InjectedFault::Full, "it can be read");
                assert_eq!(found(disk), [0, 1, 2], "operation {at}");
                continue;
            };
            assert_eq!(run.numbers(), [0, 1, 2], "operation {at}, {fault:?}");
            if fault == InjectedFault::Full && at == 0 {
                assert!(
                    run.run("SET a 1")
                        .starts_with("-MISCONF Errors writing to the AOF file: ")
                );
            }
            failing.heal();
            let server = Arc::clone(&run.fixture.server);
            until("it writes again", || server.engine.aof_error().is_none());
            assert!(run.write(2), "operation {at}, {fault:?}");
            assert_eq!(
                found(disk.after_crash(Survives::Synced)),
                [0, 1, 2, 3, 4],
                "operation {at}, {fault:?}"
            );
        }
    }
}

#[test]
fn unsynced_data_is_synced_when_fsync_is_reenabled() {
    let disk = MemoryFs::new();
    let words = [ALWAYS, &["--no-appendfsync-on-rewrite", "yes"]].concat();
    let mut run = Run::start(Arc::new(disk.clone()), &words).expect("it starts");
    let server = Arc::clone(&run.fixture.server);
    let claim = server.persistence.snapshots.claim(Purpose::Save);
    run.run("RPUSH l 0");
    run.settled();
    let last = run.parts().pop().expect("an increment");
    let synced = || disk.after_crash(Survives::Synced).content(&last);
    assert_ne!(synced(), disk.content(&last), "the disk is left to the save");
    drop(claim);
    until("it is synced", || synced() == disk.content(&last));
}

#[test]
fn a_file_that_is_turned_off_before_it_has_begun_stays_off_and_leaves_nothing() {
    let disk = MemoryFs::new();
    let run = Run::start(Arc::new(disk.clone()), &[]).expect("it starts");
    let server = Arc::clone(&run.fixture.server);
    let all = server.engine.keyspace.lock(&StripeSet::All);
    let set = |value: &[u8]| {
        let pairs: &[(&[u8], &[u8])] = &[(b"appendonly", value)];
        let changed = server.engine.config.update(pairs, true, |update| {
            holdfast_persistence::reconfigure::prepare(&server.persistence, true, update)
        });
        assert!(changed.is_ok());
    };
    let dir = server.engine.config.dir().join("appendonlydir");
    let files = || disk.list(&dir).expect("memory");
    set(b"yes");
    until("it waits for the stripes", || !files().is_empty());
    set(b"no");
    drop(all);
    until("the rewrite ends", || {
        server.persistence.snapshots.running().is_none()
    });
    assert_eq!(server.persistence.aof.state(), AofState::Off);
    assert_eq!(files(), Vec::<PathBuf>::new());
}
