//! The one way in which the server stops writes: for a failover, a migration, a backup, a shutdown or an outdated AOF.
//!
//! The owner of a [`WriteStop`] takes those of these steps that it needs. Dropping the guard ends them all.
//!
//! | step | afterwards |
//! |---|---|
//! | [`WriteStop::drain`] | no transaction over nodes holds a key, or can get one |
//! | [`WriteStop::pause`] | new writes wait |
//! | [`WriteStop::wait_for_writes`] | the writes that were running have ended |
//! | [`WriteStop::close_log`] | nothing is logged, not even the record of a transaction |
//!
//! Must not know: what happens while writes are stopped. CLIENT PAUSE belongs to clients, and is in `engine/pause.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_cluster_state::SlotSet;
use holdfast_commands::spec::Flags;
use holdfast_storage::keyspace::StripeSet;
use parking_lot::RwLock;

use crate::Engine;
use crate::registry::{CommandEntry, KeyPlan};
use crate::transactions::protocol::Drain;
use crate::wait::WaitReason;

/// Why writes are stopped. That decides which commands wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopCause {
    /// FAILOVER. The log still gets messages, and the replica must receive those too.
    Failover,
    /// CLUSTER FAILOVER. The log gets no messages.
    ClusterFailover,
    /// A shutdown. Reads wait too once the log is closed.
    Shutdown,
    /// All primaries are about to start the snapshots of a backup.
    Backup,
    /// This primary's append-only file is from before a full sync, or lacks the local writes of this former replica. A
    /// restart would lose new writes, or replay them on other data.
    OutdatedAof,
    /// These slots are getting another owner. Writes to other slots continue, except for transactions with a script.
    Handoff(SlotSet),
    /// MIGRATE is moving a key of this slot. Commands wait as for a handoff, but a running MIGRATE continues.
    KeyTransfer(u16),
}

/// The bits of [`WriteStops::summary`].
const FAILOVER: u8 = 1;
const CLUSTER_FAILOVER: u8 = 2;
const SHUTDOWN: u8 = 4;
const BACKUP: u8 = 8;
const HANDOFF: u8 = 16;
const LOG_CLOSED: u8 = 32;
const FINAL_SAVE: u8 = 64;
const OUTDATED_AOF: u8 = 128;

/// The stops that have paused writes. A write checks them with its stripes locked, so a stop's owner that has waited
/// for those locks knows that no write has missed it.
#[derive(Debug, Default)]
pub struct WriteStops {
    paused: RwLock<Vec<PausedStop>>,
    /// The bits of all in `paused`, for the check of each command.
    summary: AtomicU8,
    last_number: AtomicU64,
}

#[derive(Debug)]
struct PausedStop {
    number: u64,
    cause: StopCause,
    has_closed_log: bool,
}

/// A guard that stops writes until it is dropped.
pub struct WriteStop {
    engine: Arc<Engine>,
    number: u64,
    cause: StopCause,
    drain: Option<Drain>,
}

impl WriteStop {
    /// Creates the guard. It stops nothing yet.
    pub fn new(engine: &Arc<Engine>, cause: StopCause) -> Self {
        Self {
            engine: Arc::clone(engine),
            number: engine.write_stops.last_number.fetch_add(1, Ordering::Relaxed),
            cause,
            drain: None,
        }
    }

    /// Creates the guard, and [pauses](Self::pause) writes.
    pub fn paused(engine: &Arc<Engine>, cause: StopCause) -> Self {
        let stop = Self::new(engine, cause);
        stop.pause();
        stop
    }

    /// Refuses new transactions over nodes, and waits for the running ones. Returns `false` if a key is still held after
    /// `timeout`.
    pub async fn drain(&mut self, timeout: Duration) -> bool {
        let (engine, slots) = (&self.engine, self.cause.slots());
        self.drain = Drain::begin(engine, &slots);
        match &mut self.drain {
            Some(drain) if engine.transactions.is_used() => {
                tokio::time::timeout(timeout, drain.wait()).await == Ok(true)
            }
            Some(_) | None => !slots.iter().any(|slot| engine.transactions.has_holds_near(slot)),
        }
    }

    /// Returns `true` if [`Self::drain`] still keeps new transactions out. It does only on a primary, until its role changes.
    pub fn refuses_transactions(&self) -> bool {
        self.drain.as_ref().is_some_and(Drain::is_in_force)
    }

    /// Makes new writes wait. CLIENT UNPAUSE does not end this.
    pub fn pause(&self) {
        self.enter(false);
    }

    /// Waits for the writes that were running at the pause, unless `give_up` returns `true`. The caller must hold no locks.
    pub fn wait_for_writes(&self, give_up: &dyn Fn() -> bool) {
        let keyspace = &self.engine.keyspace;
        for stripe in 0..keyspace.stripe_count() as u16 {
            if keyspace
                .lock_or_give_up(&StripeSet::of([stripe].into_iter()), give_up)
                .is_none()
            {
                return;
            }
        }
    }

    /// Pauses writes, and keeps the log from growing. The log's end is final once the caller has locked all stripes.
    pub fn close_log(&self) {
        self.enter(true);
    }

    fn enter(&self, closes_log: bool) {
        self.engine.write_stops.change(|paused| {
            match paused.iter_mut().find(|stop| stop.number == self.number) {
                Some(stop) => stop.has_closed_log |= closes_log,
                None => paused.push(PausedStop {
                    number: self.number,
                    cause: self.cause.clone(),
                    has_closed_log: closes_log,
                }),
            }
        });
    }
}

impl Drop for WriteStop {
    fn drop(&mut self) {
        let Self { engine, number, .. } = self;
        engine
            .write_stops
            .change(|paused| paused.retain(|stop| stop.number != *number));
        engine.waits.wake(WaitReason::Pause);
        engine.waits.wake(WaitReason::Cluster);
    }
}

impl std::fmt::Debug for WriteStop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("WriteStop").field(&self.cause).finish()
    }
}

impl WriteStops {
    /// Returns `true` if the writes to all slots are paused.
    #[inline(always)]
    pub fn pauses_all_slots(&self) -> bool {
        self.has(FAILOVER | CLUSTER_FAILOVER | SHUTDOWN | BACKUP | OUTDATED_AOF)
    }

    /// Returns `true` during a stop for [`StopCause::OutdatedAof`].
    #[inline(always)]
    pub(crate) fn awaits_aof(&self) -> bool {
        self.has(OUTDATED_AOF)
    }

    /// Returns `true` if the writes to all slots are paused for no other cause than [`StopCause::OutdatedAof`].
    pub(crate) fn awaits_only_aof(&self) -> bool {
        self.summary.load(Ordering::Acquire) & !HANDOFF == OUTDATED_AOF
    }

    /// Returns `true` if the writes to all slots are paused for no other cause than [`StopCause::ClusterFailover`].
    pub(crate) fn awaits_only_cluster_failover(&self) -> bool {
        self.summary.load(Ordering::Acquire) & !(HANDOFF | LOG_CLOSED) == CLUSTER_FAILOVER
    }

    /// Returns `true` during the handoff of any slot.
    #[inline]
    pub fn has_handoff(&self) -> bool {
        self.has(HANDOFF)
    }

    /// Returns `true` during CLUSTER FAILOVER.
    pub fn has_cluster_failover(&self) -> bool {
        self.has(CLUSTER_FAILOVER)
    }

    /// Returns `true` if nothing may be logged.
    #[inline]
    pub fn is_log_closed(&self) -> bool {
        self.has(LOG_CLOSED)
    }

    /// Returns `true` if CLUSTER FAILOVER has closed the log. It does that with all stripes locked, so no running command has written.
    #[cold]
    pub(crate) fn is_closed_for_cluster_failover(&self) -> bool {
        let has_closed = |stop: &PausedStop| stop.has_closed_log && stop.cause == StopCause::ClusterFailover;
        self.paused.read().iter().any(has_closed)
    }

    /// Returns `true` if the server is writing its last files.
    pub fn is_in_final_save(&self) -> bool {
        self.has(FINAL_SAVE)
    }

    /// Returns `true` if [`Self::would_lose`] may be true for some slot.
    #[inline]
    pub fn may_lose_writes(&self) -> bool {
        self.has(HANDOFF | LOG_CLOSED)
    }

    /// Returns `true` if a write to `slot` must wait, because the next owner or the last file would miss it.
    pub fn would_lose(&self, slot: u16) -> bool {
        self.stops_slot(slot, true)
    }

    /// Like [`Self::would_lose`], but ignores the pauses of MIGRATE commands, which must not wait for each other.
    pub fn stops_key_transfers(&self, slot: u16) -> bool {
        self.stops_slot(slot, false)
    }

    fn stops_slot(&self, slot: u16, counts_key_transfers: bool) -> bool {
        let has_slot = |stop: &PausedStop| {
            matches!(&stop.cause, StopCause::Handoff(slots) if slots.contains(slot))
                || (counts_key_transfers && stop.cause == StopCause::KeyTransfer(slot))
        };
        self.is_log_closed() || (self.has_handoff() && self.paused.read().iter().any(has_slot))
    }

    /// Returns `true` if a command such as FLUSHALL must wait for a handoff.
    pub(crate) fn blocks_keyless(&self, entry: &CommandEntry) -> bool {
        self.has_handoff() && entry.keys == KeyPlan::All && entry.is(Flags::WRITE)
    }

    /// Returns INFO's `paused_reason`, if the writes to all slots are paused.
    pub(crate) fn reason(&self) -> Option<&'static str> {
        let reasons = [
            (SHUTDOWN, "shutdown_in_progress"),
            (FAILOVER | CLUSTER_FAILOVER, "failover_in_progress"),
            (BACKUP, "backup_in_progress"),
            (OUTDATED_AOF, "aof_rewrite_in_progress"),
        ];
        reasons
            .into_iter()
            .find_map(|(bits, reason)| self.has(bits).then_some(reason))
    }

    #[inline(always)]
    fn has(&self, bits: u8) -> bool {
        self.summary.load(Ordering::Acquire) & bits != 0
    }

    fn change(&self, change: impl FnOnce(&mut Vec<PausedStop>)) {
        let mut paused = self.paused.write();
        change(&mut paused);
        let summary = paused.iter().fold(0, |bits, stop| bits | stop.bits());
        self.summary.store(summary, Ordering::Release);
    }
}

impl PausedStop {
    fn bits(&self) -> u8 {
        let cause = match self.cause {
            StopCause::Failover => FAILOVER,
            StopCause::ClusterFailover => CLUSTER_FAILOVER,
            StopCause::Shutdown if self.has_closed_log => SHUTDOWN | FINAL_SAVE,
            StopCause::Shutdown => SHUTDOWN,
            StopCause::Backup => BACKUP,
            StopCause::OutdatedAof => OUTDATED_AOF,
            StopCause::Handoff(_) | StopCause::KeyTransfer(_) => HANDOFF,
        };
        cause | if self.has_closed_log { LOG_CLOSED } else { 0 }
    }
}

impl StopCause {
    fn slots(&self) -> SlotSet {
        match self {
            Self::Handoff(slots) => slots.clone(),
            Self::KeyTransfer(slot) => SlotSet::from_iter([*slot]),
            Self::Failover | Self::ClusterFailover | Self::Shutdown | Self::Backup | Self::OutdatedAof => {
                SlotSet::all()
            }
        }
    }
}
