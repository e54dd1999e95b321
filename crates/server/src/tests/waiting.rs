//! Tests that each event wakes the commands that wait for it. No timer runs here, so a missing wakeup fails the test.

use std::task::{Context, Waker};

use holdfast_engine::scripting::busy::{BUSY_SCRIPT, ScriptKind};
use holdfast_engine::write_stop::{StopCause, WriteStop};

use super::*;

impl ServerFixture {
    /// Sends a command that has to wait, and lets it go to sleep.
    pub(super) fn waiting(&mut self, line: &str) -> Session {
        let mut s = self.session();
        assert_eq!(self.run(&mut s, line), "");
        assert_eq!(self.resume(&mut s), "");
        s
    }

    /// Runs the session's waiting command for as long as it is woken. Returns its reply, if any.
    pub(super) fn resume(&mut self, s: &mut Session) -> String {
        while s.client.has_flag(flag::WAITING) && s.poll_retry(&mut Context::from_waker(Waker::noop())) {
            self.w.begin_batch();
            s.retry(&mut self.w, false);
            self.w.end_batch();
        }
        String::from_utf8_lossy(&self.w.reply.take()).replace("\r\n", " ")
    }
}

#[test]
fn a_paused_command_runs_when_the_last_pause_ends() {
    let mut fixture = ServerFixture::new();
    let (engine, mut admin) = (Arc::clone(&fixture.server.engine), fixture.session());
    fixture.run(&mut admin, "CLIENT PAUSE 100000000 WRITE");
    let stop = WriteStop::paused(&engine, StopCause::Failover);
    let mut s = fixture.waiting("INCR k");
    fixture.run(&mut admin, "CLIENT UNPAUSE");
    assert_eq!(fixture.resume(&mut s), "");
    assert!(s.client.has_flag(flag::BLOCKED));
    drop(stop);
    assert_eq!(fixture.resume(&mut s), ":1 ");
    assert!(!s.client.has_flag(flag::BLOCKED));
}

#[test]
fn a_throttled_command_runs_when_the_throttle_ends() {
    let mut fixture = ServerFixture::new();
    let throttle = Arc::clone(&fixture.server.engine.throttle);
    throttle.set(Cause::SnapshotFull, true);
    let mut s = fixture.waiting("INCR k");
    throttle.set(Cause::SnapshotFull, false);
    assert_eq!(fixture.resume(&mut s), ":1 ");
}

#[test]
fn a_throttled_command_gets_the_error_of_a_failed_disk_or_a_busy_script() {
    let mut fixture = ServerFixture::new();
    let engine = Arc::clone(&fixture.server.engine);
    engine.throttle.set(Cause::AppendOnlyFile, true);
    let mut s = fixture.waiting("INCR k");
    engine.set_aof_error(Some("full".into()));
    assert_eq!(
        fixture.resume(&mut s),
        "-MISCONF Errors writing to the AOF file: full "
    );
    engine.set_aof_error(None);
    let mut s = fixture.waiting("INCR k");
    engine.scripts.busy.mark_unresponsive(0, ScriptKind::Script);
    assert_eq!(fixture.resume(&mut s), format!("-{BUSY_SCRIPT} "));
}

#[test]
fn a_command_runs_when_the_slow_command_releases_its_key() {
    let mut fixture = ServerFixture::new();
    let engine = Arc::clone(&fixture.server.engine);
    let keyspace = &engine.keyspace;
    let mut slow = keyspace.lock_one(keyspace.stripe_of(keyspace.hash(b"k").slot));
    slow.narrow([&b"k"[..]].into_iter());
    let mut s = fixture.waiting("INCR k");
    drop(slow);
    assert_eq!(fixture.resume(&mut s), ":1 ");
}

#[test]
fn a_command_frees_its_thread_when_a_slow_command_narrows_its_lock_late() {
    let mut fixture = ServerFixture::new();
    let engine = Arc::clone(&fixture.server.engine);
    let (keyspace, step) = (&engine.keyspace, std::sync::Barrier::new(2));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut slow = keyspace.lock_one(keyspace.stripe_of(keyspace.hash(b"k").slot));
            step.wait();
            // The command blocks its thread after 16 attempts.
            while keyspace.contended() <= 16 {
                std::thread::yield_now();
            }
            slow.narrow([&b"k"[..]].into_iter());
            step.wait();
        });
        step.wait();
        fixture.waiting("INCR k");
        step.wait();
    });
}

#[test]
fn a_waiting_task_is_idle_until_a_wakeup_its_deadline_or_the_shutdown() {
    use std::time::{Duration, Instant};

    use holdfast_base_threads::control::block_on;
    use holdfast_engine::wait::WaitReason::*;

    let engine = Arc::clone(&ServerFixture::new().server.engine);
    for reason in [
        Throttle,
        Cooling,
        SlowCommand,
        Cluster,
        Bus,
        Replication,
        Index,
        Release,
        Pause,
    ] {
        let mut attempts = 0;
        let never = || {
            attempts += 1;
            Err::<(), _>(reason.until_woken())
        };
        let deadline = Instant::now() + Duration::from_millis(20);
        assert_eq!(block_on(engine.retry_until(Some(deadline), never)), None);
        assert!(attempts <= 3, "{reason:?}: {attempts}");

        let mut results = [Err(reason.until_woken()), Err(reason.until_woken()), Ok(7)].into_iter();
        let woken = || {
            engine.waits.wake(reason);
            results.next().expect("the last one has ended the wait")
        };
        assert_eq!(block_on(engine.retry_until(None, woken)), Some(7));
    }
    let shut_down = || {
        engine.shutdown.cancel();
        Err::<(), _>(Pause.until_woken())
    };
    assert_eq!(block_on(engine.retry_until(None, shut_down)), None);
}
