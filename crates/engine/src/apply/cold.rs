//! Lets an [`Applier`] make room, and wait for room and for values on disk while it holds no lock.
//!
//! Must not know: where the commands come from.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Waker};
use std::time::Duration;

use holdfast_commands::spec::LogRole;
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame};
use holdfast_storage::cold::{ColdError, ColdRead};
use holdfast_storage::keyspace::{Locked, StripeSet};

use super::{Applier, find};
use crate::cold::command::{needed_keys, queued, start_reads};
use crate::locking::{add_stripes_of_queue, stripes_of};
use crate::registry::CommandEntry;
use crate::worker::Source;

/// The number of later commands whose values are read together with those of the current one.
const READ_AHEAD_COMMANDS: usize = 128;
/// The interval at which a wait checks whether the applier has been stopped.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Applier {
    /// Packs the values that a replay has written and not packed yet. Call it after the last command, so that the server
    /// starts within `maxmemory`. The caller either passes the lock of all stripes in `held`, or holds no lock.
    pub fn pack_written_values(&mut self, held: Option<&mut Locked<'_>>) {
        match held {
            Some(locked) => self.w.packing.pack_locked(&self.w.engine, locked),
            None => self.w.packing.pack_all(&self.w.engine),
        }
    }

    /// Waits until memory is within `maxmemory`, and until the values that a command needs have been read. Returns those
    /// reads. A timeout does not end the wait, because a logged command must not fail.
    pub(super) fn wait_for_disk(
        &mut self,
        entry: &'static CommandEntry,
        frame: Frame<'_>,
        upcoming: &[u8],
    ) -> Vec<Arc<dyn ColdRead>> {
        let (engine, db) = (self.w.engine_handle(), self.session.db);
        if self.w.source == Source::Replay {
            engine.cold.is_replaying.store(true, Relaxed);
        }
        while self.must_wait_for_cooling() && !self.must_stop_waiting() {
            engine.cold.wake_cooler();
            engine.cold.wait_for_room(STOP_CHECK_INTERVAL);
        }
        let keyspace = &engine.keyspace;
        let reads = match &self.queue {
            Some(queue) if entry.spec.log_role == LogRole::Exec => {
                let locked = keyspace.lock(&add_stripes_of_queue(
                    keyspace,
                    &queue.commands,
                    StripeSet::none(),
                ));
                start_reads(&engine, db, queued(&queue.commands), &locked, usize::MAX)
            }
            None if !needed_keys(&engine, db, entry, &frame).is_empty() => {
                let locked = keyspace.lock(&stripes_of(keyspace, entry, &frame));
                start_reads(&engine, db, [(entry, frame)].into_iter(), &locked, usize::MAX)
            }
            Some(_) | None => Ok(Vec::new()),
        };
        let reads = reads.unwrap_or_default();
        if reads.iter().all(|read| {
            read.poll_finished(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        }) {
            return reads;
        }
        let _shared_with_the_new_reads = self.session.reads.keep(reads.clone());
        let (mut decoder, mut scratch) = (CommandDecoder::default(), DecodeScratch::default());
        let limits = DecodeLimits {
            authenticated: true,
            ..self.w.settings.decode_limits
        };
        let count = decoder.batch(upcoming, &mut scratch, &limits, READ_AHEAD_COMMANDS);
        let frames = scratch.frames(upcoming).take(count);
        let later = frames.filter_map(|(frame, _)| Some((find(&frame).ok()?, frame)));
        self.session.reads.read_ahead(&engine, db, later);
        for read in &reads {
            while read.wait() == Err(ColdError::Timeout) && !self.must_stop_waiting() {
                std::thread::sleep(STOP_CHECK_INTERVAL);
            }
        }
        reads
    }

    /// Returns `true` if memory is full while values move to disk. An applier's own settings have no `maxmemory`.
    fn must_wait_for_cooling(&self) -> bool {
        let engine = &self.w.engine;
        let maxmemory = engine.config.maxmemory();
        maxmemory > 0 && engine.cold.can_make_room() && engine.is_over(maxmemory)
    }

    /// Returns `true`, after a pause, if a command that has failed with `error` must run again. It has changed nothing.
    #[cold]
    pub(super) fn should_retry(&self, error: ColdError) -> bool {
        let is_slow = error == ColdError::Timeout && !self.must_stop_waiting();
        if is_slow {
            std::thread::sleep(STOP_CHECK_INTERVAL);
        }
        is_slow
    }

    fn must_stop_waiting(&self) -> bool {
        self.is_stopped() || self.w.engine.shutdown.is_cancelled()
    }
}
