//! A run: consecutive slots that move between the same two node groups in quick succession.
//!
//! Must not know: how changes are committed.

use std::time::{Duration, Instant};

use holdfast_consensus::state::{ReshardPair, View};
use holdfast_consensus::{SLOTS, SlotSet};

/// Minimum time without a SETSLOT command after which a run ends.
pub(super) const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum time without a SETSLOT command after which a run ends.
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The idle timeout as a multiple of the commit time. Commits add little to a slot that takes longer than this.
const IDLE_TIMEOUT_COMMITS: u32 = 20;
/// Length at which a run starts to batch, in slots.
const MIN_BATCHING_SLOTS: usize = 3;
/// Number of slots reserved for each slot that the run has already moved.
const LOOKAHEAD_FACTOR: usize = 4;
/// Maximum number of reserved slots. A crash leaves these slots open.
const MAX_LOOKAHEAD_SLOTS: usize = 64;
/// Time after which a deferred SETSLOT NODE is proposed.
const MAX_FINISH_DELAY: Duration = Duration::from_millis(25);

/// The state of a run on its source or target.
#[derive(Debug)]
pub(super) struct ReshardRun {
    pub pair: ReshardPair,
    /// The reserved slots that may be put to use. All other reserved slots are to be released.
    pub ready: SlotSet,
    /// The slots whose SETSLOT NODE was answered but is not committed yet.
    pub finished: SlotSet,
    /// The time of the last SETSLOT command.
    pub active_at: Instant,
    /// The time at which `finished` is to be proposed.
    pub finish_at: Instant,
    /// The slot that was marked last.
    slot: u16,
    length: usize,
    idle_timeout: Duration,
}

impl ReshardRun {
    pub fn new(pair: ReshardPair, slot: u16) -> Self {
        let now = Instant::now();
        Self {
            pair,
            ready: SlotSet::new(),
            finished: SlotSet::new(),
            active_at: now,
            finish_at: now,
            slot,
            length: 1,
            idle_timeout: MIN_IDLE_TIMEOUT,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.active_at.elapsed() >= self.idle_timeout
    }

    /// Returns `true` if the run is still active and `slot` is the source's next slot.
    pub fn continues_with(&self, view: &View, slot: u16) -> bool {
        !self.is_idle() && slots_after(view, self.pair, self.slot).next() == Some(slot)
    }

    /// Records that the operator has marked a slot.
    pub fn advance(&mut self, slot: u16) {
        self.ready.remove(slot);
        self.slot = slot;
        self.length += 1;
        self.active_at = Instant::now();
    }

    /// Records how long a mark took to commit. The pauses between commands include the commits of other nodes.
    pub fn note_commit(&mut self, took: Duration) {
        self.active_at = Instant::now();
        self.idle_timeout = (took * IDLE_TIMEOUT_COMMITS).clamp(MIN_IDLE_TIMEOUT, MAX_IDLE_TIMEOUT);
    }

    /// Returns the number of slots to reserve.
    pub fn lookahead(&self) -> usize {
        if self.length < MIN_BATCHING_SLOTS {
            return 0;
        }
        (self.length * LOOKAHEAD_FACTOR).min(MAX_LOOKAHEAD_SLOTS)
    }

    /// Queues the change of a slot's owner. Returns `false` if the change cannot be deferred.
    pub fn finish(&mut self, slot: u16) -> bool {
        if slot != self.slot || self.length < MIN_BATCHING_SLOTS || self.is_idle() {
            return false;
        }
        self.active_at = Instant::now();
        if self.finished.is_empty() {
            self.delay_finish();
        }
        self.finished.insert(slot);
        true
    }

    /// Restarts the delay of the finished slots. The source waits longer, because it only backs up the target.
    pub fn delay_finish(&mut self) {
        self.finish_at = Instant::now()
            + if self.pair.is_source {
                self.idle_timeout
            } else {
                MAX_FINISH_DELAY
            };
    }

    /// Ends the run, so that no further command is answered without a commit.
    pub fn end(&mut self) {
        self.ready = SlotSet::new();
        self.length = 0;
        self.finish_at = Instant::now();
    }
}

/// Returns the source's slots after `slot`, in the order in which redis-cli moves them.
pub(super) fn slots_after(view: &View, pair: ReshardPair, slot: u16) -> impl Iterator<Item = u16> {
    (slot + 1..SLOTS).filter(move |slot| view.state.is_owner(pair.source(), *slot))
}
