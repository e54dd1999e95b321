//! Applies the primary's stream to the keyspace, and copies it to this server's replication log.
//!
//! Must not know: the handshake, full syncs.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use holdfast_config::PropagationErrors;
use holdfast_engine::apply::{Applier, ApplyError};
use holdfast_engine::throttle::Cause;
use holdfast_engine::wait::WaitReason;
use holdfast_replication_log::replica::ReconnectBackoff;
use holdfast_resp::Frame;
use parking_lot::{Mutex, MutexGuard};

use super::PrimaryLink;
use super::intake::{self, Intake, MAX_UNAPPLIED_BYTES, StreamBatch};
use super::scan::StreamParser;
use super::socket::{LinkError, Socket};
use crate::Replication;

/// Interval between acknowledgements sent to the primary, as in Redis.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between log messages about failed replicated commands.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Applies the stream until the link ends. When this function returns, the data contains the whole log.
pub fn run(
    replication: &Replication,
    link: &PrimaryLink,
    socket: Socket<'_>,
    applier: Applier,
    pace: &mut ReconnectBackoff,
) -> Result<!, LinkError> {
    let log = &replication.engine.log;
    let shared = Mutex::new(Intake::new(replication, link, socket));
    let mut mirror = Mirror {
        replication,
        link,
        applier,
        is_cluster: replication.engine.routing.get().is_some(),
        inbox_start: log.end_offset(),
        parsed: 0,
        ack_wanted: true,
        has_failed: false,
        error_logged_at: None,
    };
    let mut parser = StreamParser::default();
    let mut end = std::thread::scope(|scope| {
        let (_is_running, ended) = mpsc::channel();
        if mirror.is_cluster {
            let shared = &shared;
            holdfast_base_threads::spawn_scoped(scope, "replica-standby", move || {
                intake::stand_by(shared, link, &ended)
            })?;
        }
        mirror.follow(&mut parser, &mut shared.lock(), pace)
    });
    if !end.as_ref().is_err_and(LinkError::invalidates_history) {
        end = mirror.apply_stored(&mut parser, &mut shared.lock()).and(end);
    }
    if log.has_unapplied() {
        replication.note_diverged();
        log.abandon_unapplied();
    }
    replication.follower.set_stream_db(mirror.applier.db());
    end
}

/// The state of the thread that applies the stream.
struct Mirror<'l> {
    replication: &'l Replication,
    link: &'l PrimaryLink,
    applier: Applier,
    is_cluster: bool,
    /// The log offset of the first byte in the socket's inbox.
    inbox_start: u64,
    /// Number of bytes in the inbox that the applier already has. They belong to an open transaction.
    parsed: usize,
    ack_wanted: bool,
    /// True if a command has failed, so the link must end.
    has_failed: bool,
    /// Time of the last log message about a failed command.
    error_logged_at: Option<Instant>,
}

impl Mirror<'_> {
    fn follow(
        &mut self,
        parser: &mut StreamParser,
        intake: &mut MutexGuard<'_, Intake<'_>>,
        pace: &mut ReconnectBackoff,
    ) -> Result<!, LinkError> {
        let (began, mut acked, mut held) = (Instant::now(), Instant::now(), false);
        let engine = &self.replication.engine;
        loop {
            // A slow disk or a running snapshot can turn on the write throttle. Apply it to the primary's stream too,
            // so that data does not arrive faster than the replica can store it.
            let throttle = &engine.throttle;
            held = self.is_throttled() || (throttle.is_on() && !held && !engine.log.has_unapplied());
            let has_more = !held && self.apply(parser, intake)?;
            if !held {
                intake.commit();
                engine.waits.wake(WaitReason::Replication);
            }
            if acked.elapsed() >= ACK_INTERVAL {
                // The link has been stable for a while, so reset the retry backoff.
                pace.succeeded(began.elapsed());
                self.ack_wanted = true;
            }
            // In a cluster, acknowledge without being asked, because the primary's clients get no replies until then.
            // One acknowledgement covers all commands that were read from the socket together.
            let is_wanted = std::mem::take(&mut self.ack_wanted);
            if is_wanted {
                acked = Instant::now();
            }
            if is_wanted || self.is_cluster {
                intake.acknowledge(engine.log.applied_offset(), is_wanted);
            }
            if has_more {
                continue;
            }
            if let Some(broken) = intake.broken.take() {
                return Err(broken);
            }
            if held {
                std::thread::sleep(Duration::from_millis(throttle.tick_ms()));
                intake.socket.check()?;
            } else if intake.is_idle() {
                let until_ack = ACK_INTERVAL.saturating_sub(acked.elapsed());
                intake
                    .socket
                    .fill_within(until_ack.max(Duration::from_millis(1)))?;
            } else {
                intake.socket.fill()?;
            }
        }
    }

    /// Applies what the standby thread has stored, after the link has ended.
    fn apply_stored(
        &mut self,
        parser: &mut StreamParser,
        intake: &mut MutexGuard<'_, Intake<'_>>,
    ) -> Result<(), LinkError> {
        let engine = &self.replication.engine;
        while engine.log.has_unapplied() {
            if self.is_throttled() {
                std::thread::sleep(Duration::from_millis(engine.throttle.tick_ms()));
            } else if !self.apply(parser, intake)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns `true` if the next command must wait.
    ///
    /// This is asked after each command, because a short one can make a snapshot keep a long value. That is also the only
    /// reason to delay what is already in the log, and it yields to a promotion.
    fn is_throttled(&self) -> bool {
        let (throttle, log) = (&self.replication.engine.throttle, &self.replication.engine.log);
        throttle.stops()
            && (!log.has_unapplied()
                || (throttle.is_on_for(Cause::SnapshotFull) && !log.is_unapplied_paused()))
    }

    /// Applies the commands that have been received completely, until it is throttled. `intake` is unlocked meanwhile.
    /// Returns `true` if it has stopped early, or if more bytes have arrived during this call.
    fn apply(
        &mut self,
        parser: &mut StreamParser,
        intake: &mut MutexGuard<'_, Intake<'_>>,
    ) -> Result<bool, LinkError> {
        if intake.socket.inbox.len() <= self.parsed {
            return Ok(false);
        }
        let bytes = Arc::new(std::mem::take(&mut intake.socket.inbox));
        intake.begin_batch(StreamBatch {
            bytes: Arc::clone(&bytes),
            start: self.inbox_start,
            db: self.applier.db(),
            began: Instant::now(),
        });
        let mut has_stopped = false;
        let taken = MutexGuard::unlocked(intake, || {
            let _applying = self.replication.follower.applying.lock();
            let mut upcoming = &bytes[self.parsed..];
            let taken = parser.parse(upcoming, |frame, raw| {
                upcoming = &upcoming[raw.len()..];
                self.item(frame, raw, upcoming)?;
                has_stopped = self.is_throttled();
                Ok::<_, LinkError>(match has_stopped {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                })
            });
            self.applier.flush();
            taken
        });
        intake.end_batch();
        self.parsed += taken?;
        let parsed_to = self.inbox_start + self.parsed as u64;
        let applied = self.replication.engine.log.applied_offset();
        if applied != parsed_to && !self.applier.in_transaction() {
            // The log does not end at the expected offset. If the link was stopped, the server may have become a
            // primary and logged its own writes. If the link is still active, the mismatch is a bug.
            return Err(if self.link.is_stopped() {
                LinkError::Stopped
            } else {
                LinkError::Offsets
            });
        }
        // Keep the bytes of an open transaction for the standby thread, because they are not in the log yet.
        let open = usize::try_from(parsed_to.saturating_sub(applied)).unwrap_or(usize::MAX);
        let kept = if self.is_cluster && open <= self.parsed.min(MAX_UNAPPLIED_BYTES) {
            open
        } else {
            0
        };
        let mut inbox = Arc::unwrap_or_clone(bytes);
        inbox.drain(..self.parsed - kept);
        (self.inbox_start, self.parsed) = (parsed_to - kept as u64, kept);
        let has_more = has_stopped || !intake.socket.inbox.is_empty();
        inbox.append(&mut intake.socket.inbox);
        intake.socket.inbox = inbox;
        Ok(has_more)
    }

    fn item(&mut self, frame: Option<Frame<'_>>, raw: &[u8], upcoming: &[u8]) -> Result<(), LinkError> {
        match frame {
            Some(frame) => self.command(frame, raw, upcoming)?,
            None => self.applier.aside(raw),
        }
        // After a failure, apply what is already in the log, because other threads may be waiting for that.
        match self.has_failed && !self.replication.engine.log.has_unapplied() {
            true => Err(LinkError::Failed),
            false => Ok(()),
        }
    }

    fn command(&mut self, frame: Frame<'_>, raw: &[u8], upcoming: &[u8]) -> Result<(), LinkError> {
        let asks = frame.name().eq_ignore_ascii_case(b"replconf")
            && frame
                .get(1)
                .is_some_and(|word| word.eq_ignore_ascii_case(b"getack"));
        self.ack_wanted |= asks;
        match self.applier.command_before(frame, raw, upcoming) {
            Ok(()) => {}
            Err(ApplyError::Stopped) => return Err(LinkError::Stopped),
            Err(
                error @ (ApplyError::Unknown(_)
                | ApplyError::Failed { .. }
                | ApplyError::NoDatabase
                | ApplyError::TooLong
                | ApplyError::Unreadable(_)),
            ) => {
                self.note_failure(&error);
            }
        }
        Ok(())
    }

    fn note_failure(&mut self, error: &ApplyError) {
        let replication = self.replication;
        // A cluster never ignores a failure, because it could promote this replica without the write.
        if self.is_cluster
            || matches!(error, ApplyError::Unreadable(_) | ApplyError::NoDatabase)
            || replication.engine.config.propagation_error_behavior() != PropagationErrors::Ignore
        {
            self.has_failed = true;
            replication.note_diverged();
        }
        let count = replication
            .follower
            .failed_commands
            .fetch_add(1, Ordering::Relaxed)
            + 1;
        if self
            .error_logged_at
            .is_none_or(|at| at.elapsed() >= ERROR_LOG_INTERVAL)
        {
            self.error_logged_at = Some(Instant::now());
            tracing::error!(
                count,
                "== CRITICAL == This replica failed to apply a command from its master: {error}"
            );
        }
    }
}
