//! Tests for the rotation of the incremental file. The tests that need commands are in
//! `crates/server/src/tests/aof.rs`.

use std::time::Duration;

use holdfast_persistence_files::fs::MemoryFs;
use holdfast_replication_log::LogRecord;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

fn start(disk: &MemoryFs) -> Arc<Persistence> {
    let args = ["--appendonly", "yes", "--appendfsync", "always"];
    let persistence = crate::testing::persistence(Arc::new(disk.clone()), &args);
    let dir = persistence.aof.open_dir(&persistence).unwrap();
    rewrite::create_at_startup(&persistence, dir).unwrap();
    persistence
}

fn log_push(persistence: &Persistence, element: &[u8]) {
    let mut push = Vec::new();
    holdfast_resp::encode_command(&mut push, &[b"RPUSH", b"l", element]);
    persistence.engine.log.append(LogRecord {
        db: 0,
        commands: &push,
    });
    persistence.engine.log.notify();
}

fn wait_until_written(persistence: &Persistence) {
    let started = Instant::now();
    while persistence.aof.behind(persistence) > 0 {
        assert!(started.elapsed() < TIMEOUT, "the log is not written");
        std::thread::yield_now();
    }
}

#[test]
fn rotation_after_stop_is_refused() {
    let persistence = start(&MemoryFs::new());
    persistence.aof.stop(&persistence).expect("it stops");
    let (reply, rotated) = channel();
    persistence.aof.request_rotation(Rotation {
        at: persistence.engine.log.end_offset(),
        selected: None,
        reply,
    });
    persistence.aof.begin_rotation();
    assert!(
        matches!(rotated.recv_timeout(TIMEOUT), Ok(Err(_))),
        "nobody answers"
    );
}

/// Scenario: an AOF rewrite has chosen its snapshot offset, but has not requested a new incremental file yet. At that
/// moment, a PING for the replicas is appended to the log. The rewrite's stripe locks do not prevent this, because
/// appending a PING needs no stripe lock.
#[test]
fn control_command_at_rotation_adds_no_write_to_the_old_increment() {
    let disk = MemoryFs::new();
    let persistence = start(&disk);
    log_push(&persistence, b"0");
    let all = persistence.engine.keyspace.lock(&StripeSet::All);
    let (at, selected) = persistence.engine.log.cut();
    persistence.engine.log.append_control(b"*1\r\n$4\r\nPING\r\n");
    persistence.engine.log.notify();
    wait_until_written(&persistence);
    let writer = persistence.aof.running.lock().as_ref().map(|r| r.writer.clone());
    let writer = writer.and_then(|writer| writer.upgrade()).expect("it runs");
    let held_up = writer.lock();
    let (reply, rotated) = channel();
    persistence.aof.request_rotation(Rotation { at, selected, reply });
    drop(all);
    log_push(&persistence, b"1");
    drop(held_up);
    persistence.aof.begin_rotation();
    assert!(matches!(rotated.recv_timeout(TIMEOUT), Ok(Ok(2))));
    wait_until_written(&persistence);
    let parts = persistence.aof.paths();
    let texts = parts[1..].iter().map(|path| {
        let text = String::from_utf8(disk.content(path).expect("it is there")).expect("text");
        let (first, commands) = text.split_once("\r\n").expect("a line");
        assert!(first.starts_with("#INCREMENT:"), "{first}");
        commands.to_owned()
    });
    let push = |n| format!("*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$5\r\nRPUSH\r\n$1\r\nl\r\n$1\r\n{n}\r\n");
    assert_eq!(texts.collect::<Vec<_>>(), [push(0), push(1)]);
}
