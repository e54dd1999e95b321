//! Tracks a series of slot migrations (a "run"), in which consecutive slots move between the same two node groups in
//! quick succession.
//!
//! Must not know: how changes are committed.

use std::time::{Duration, Instant};

use holdfast_topology::state::{ReshardPair, View};
use holdfast_topology::{SLOTS, SlotSet};

/// Minimum time to wait for the next SETSLOT command before batching stops.
pub(super) const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum time to wait for the next SETSLOT command before batching stops.
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait for the next SETSLOT command lasts as long as this number of Raft commits. Batching saves little time if
/// the commands are further apart.
const IDLE_TIMEOUT_COMMITS: u32 = 20;
/// Number of slots that must migrate in a row before SETSLOT commands are batched.
const MIN_BATCHING_SLOTS: usize = 3;
/// Controls how many upcoming slots are set to MIGRATING or IMPORTING in advance. The count is the number of slots
/// migrated so far, times this factor.
const LOOKAHEAD_FACTOR: usize = 4;
/// Maximum number of upcoming slots that are set to MIGRATING or IMPORTING in advance. A crash leaves these slots
/// marked, even though their migration never started.
const MAX_LOOKAHEAD_SLOTS: usize = 64;
/// How long the target collects SETSLOT NODE commands before it proposes them to Raft.
const MAX_FINISH_DELAY: Duration = Duration::from_millis(25);

/// Tracks a series of consecutive slot migrations. The source and the target each have their own copy.
#[derive(Debug)]
pub(super) struct ReshardRun {
    pub pair: ReshardPair,
    /// Slots that were committed as MIGRATING or IMPORTING before their SETSLOT command arrived. The server can answer
    /// that command without waiting for Raft.
    pub ready: SlotSet,
    /// The slots for which SETSLOT NODE has replied OK, but whose new owner is not committed through Raft yet.
    pub finished: SlotSet,
    /// The time of the last SETSLOT command.
    pub active_at: Instant,
    /// The time at which to send Raft the ownership change for the slots in `finished`.
    pub finish_at: Instant,
    /// The slot of the latest SETSLOT MIGRATING or IMPORTING command.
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

    /// Returns `true` if `slot` belongs to this series of migrations. That is the case if `slot` is the next slot that
    /// the source owns, and the idle timeout has not expired.
    pub fn continues_with(&self, view: &View, slot: u16) -> bool {
        !self.is_idle() && slots_after(view, self.pair, self.slot).next() == Some(slot)
    }

    /// Records a SETSLOT MIGRATING or IMPORTING command for `slot`.
    pub fn advance(&mut self, slot: u16) {
        self.ready.remove(slot);
        self.slot = slot;
        self.length += 1;
        self.active_at = Instant::now();
    }

    /// Sets the idle timeout to a multiple of `took`, the duration of the last Raft commit. Slow commits need a longer
    /// timeout, because redis-cli waits for the other nodes between two SETSLOT commands to this node.
    pub fn note_commit(&mut self, took: Duration) {
        self.active_at = Instant::now();
        self.idle_timeout = (took * IDLE_TIMEOUT_COMMITS).clamp(MIN_IDLE_TIMEOUT, MAX_IDLE_TIMEOUT);
    }

    /// Returns the number of slots to mark as MIGRATING or IMPORTING in advance.
    pub fn lookahead(&self) -> usize {
        if self.length < MIN_BATCHING_SLOTS {
            return 0;
        }
        (self.length * LOOKAHEAD_FACTOR).min(MAX_LOOKAHEAD_SLOTS)
    }

    /// Adds `slot` to the next batch of ownership changes. Returns `false` if this slot's change cannot be batched.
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

    /// Postpones the Raft commit of the pending SETSLOT NODE commands. The source waits longer than the target, so that
    /// normally only the target proposes the change.
    pub fn delay_finish(&mut self) {
        self.finish_at = Instant::now()
            + if self.pair.is_source {
                self.idle_timeout
            } else {
                MAX_FINISH_DELAY
            };
    }

    /// Ends batching, so that later SETSLOT commands wait for their Raft commit.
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
