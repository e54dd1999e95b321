//! The background work of a [`Tier`], in short steps on one thread: it packs idle values, moves the least used values
//! to disk when memory is short, and cleans segments.
//!
//! Must not know: how memory is measured, the clients that wait for room.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use holdfast_rdb::exact;
use holdfast_storage::access::AccessPolicy;
use holdfast_storage::cold::{ColdForm, ColdRecord, ColdValue, CoolingRule, Hand, NodeRecord};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::value::ValueRef;

use crate::scan::SegmentScan;
use crate::stats::{DiskStatus, add};
use crate::tier::{MAX_PACKED_BYTES, Tier};
use crate::writer::{Disk, Purpose};

/// Values move to disk from the first of these percentages of the memory limit, until the second is reached.
const START_PERCENT: u64 = 90;
const STOP_PERCENT: u64 = 88;
/// Above this percentage, the search for values does not rest.
const URGENT_PERCENT: u64 = 95;
/// After this many turns without a value to move, values move even though they are in use, because writers wait.
const MAX_IDLE_TURNS: u8 = 8;
/// A value larger than this fraction of the memory limit, or than this many bytes, stays in memory. Moving it takes
/// three times its size.
const MAX_VALUE_DIVISOR: u64 = 16;
const MAX_VALUE_BYTES: u64 = 256 << 20;
/// The bytes of records that one step of cleaning looks at. That is four times what a step of cooling writes, so that
/// cleaning keeps up.
const CLEANING_STEP_BYTES: usize = 512 << 10;
/// The time for which idle values are packed without a pause.
const PACKING_SLICE: Duration = Duration::from_millis(2);
/// After a search that has found nothing to do, the next one waits this many times as long as the search took.
const SEARCH_REST_FACTOR: u32 = 30;
/// The interval at which the disk is checked when there is no other work.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest pause between two searches for idle values.
const MIN_PACKING_PAUSE: Duration = Duration::from_millis(250);

/// The state of the server, as [`Cooler::step`] needs it.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// The bytes that count toward the memory limit.
    pub used_bytes: u64,
    /// The memory limit in bytes.
    pub limit_bytes: u64,
    /// The idle time after which a value is packed, or `None` if values are not packed.
    pub pack_after: Option<Duration>,
    /// True while RDB data is being loaded. Its keys may still claim records that look like garbage.
    pub is_loading: bool,
    /// How accesses are recorded.
    pub access: AccessPolicy,
    /// The Unix time in ms.
    pub now_ms: i64,
}

impl Conditions {
    /// Returns `true` if values should move to disk, or should stay packed after a read.
    pub fn is_short_of_memory(used_bytes: u64, limit_bytes: u64) -> bool {
        used_bytes > percent_of(limit_bytes, START_PERCENT)
    }

    /// Returns the size of the largest value that may move to disk, in bytes.
    pub fn max_value_bytes(limit_bytes: u64) -> usize {
        (limit_bytes / MAX_VALUE_DIVISOR).min(MAX_VALUE_BYTES) as usize
    }
}

/// The progress of the background work.
#[derive(Debug, Default)]
pub struct Cooler {
    packing_hand: Hand,
    pack_at: Option<Instant>,
    /// The number of dictionaries when the last turn and the current turn of `packing_hand` began.
    dictionaries: (u64, u64),
    moving_hand: Hand,
    is_moving: bool,
    move_at: Option<Instant>,
    turn: Turn,
    /// The memory that could not move to disk in the last turn of `moving_hand`, in bytes.
    pinned_bytes: u64,
    is_exhausted: bool,
    /// The number of turns in a row in which no value has moved.
    idle_turns: u8,
    /// The segment that is being cleaned, and its nodes by their offsets.
    cleaning: Option<(SegmentScan, HashMap<u64, Weak<NodeRecord>>)>,
}

/// What one turn of the moving hand has found so far.
#[derive(Debug, Default)]
struct Turn {
    coolable_bytes: u64,
    moved: usize,
    has_skipped: bool,
    took: Duration,
}

/// A value that a hand has chosen.
enum Chosen {
    /// The result of [`exact::encode`].
    Hot(ColdForm, Vec<u8>),
    Packed(ColdValue),
}

impl Chosen {
    fn of(value: ValueRef<'_>) -> Option<Self> {
        Some(match value {
            ValueRef::Cold(cold) => Self::Packed(cold.to_owned()),
            hot => Self::Hot(ColdForm::of(hot)?, exact::encode(hot)),
        })
    }

    fn encode(self) -> Option<(ColdForm, Vec<u8>)> {
        match self {
            Self::Hot(form, plain) => Some((form, plain)),
            Self::Packed(cold) => Some((
                cold.as_ref().form(),
                exact::encode(cold.as_ref().load().ok()?.as_ref()),
            )),
        }
    }
}

impl Cooler {
    /// Does a little of each kind of work. Returns the time until there is more, or `None` if only new conditions can
    /// bring more. The caller must hold no locks.
    pub fn step(&mut self, tier: &Tier, keyspace: &Keyspace, conditions: &Conditions) -> Option<Duration> {
        let disk_pause = tier.disk.get().map(|disk| {
            tier.maintain(disk);
            let is_cleaning = !conditions.is_loading && self.clean(tier, disk, keyspace);
            if self.move_to_disk(tier, keyspace, conditions) || is_cleaning {
                Duration::ZERO
            } else {
                DISK_CHECK_INTERVAL
            }
        });
        let packing_pause = (conditions.pack_after).map(|idle| self.pack(tier, keyspace, idle, conditions));
        disk_pause.into_iter().chain(packing_pause).min()
    }

    /// Returns `true` if writers should wait for values to move to disk. Otherwise `maxmemory-policy` applies.
    pub fn can_make_room(&self, tier: &Tier) -> bool {
        let is_reclaimable = |disk: &Arc<Disk>| disk.is_reclaimable(self.cleaning.is_some());
        !self.is_exhausted && (tier.status() == DiskStatus::Ok || tier.disk.get().is_some_and(is_reclaimable))
    }

    /// Returns `true` if memory is full of keys and values that cannot move to disk.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Returns the memory that could not move to disk when memory was last short, in bytes.
    pub fn pinned_bytes(&self) -> u64 {
        self.pinned_bytes
    }

    /// Returns `true` if there is more to move.
    fn move_to_disk(&mut self, tier: &Tier, keyspace: &Keyspace, conditions: &Conditions) -> bool {
        let Conditions {
            used_bytes,
            limit_bytes,
            ..
        } = *conditions;
        self.is_moving = Conditions::is_short_of_memory(used_bytes, limit_bytes)
            || (self.is_moving && used_bytes > percent_of(limit_bytes, STOP_PERCENT));
        self.is_exhausted &= self.is_moving;
        let began = Instant::now();
        let is_urgent = !self.is_exhausted
            && tier.status() == DiskStatus::Ok
            && used_bytes > percent_of(limit_bytes, URGENT_PERCENT);
        if !self.is_moving || (!is_urgent && self.move_at.is_some_and(|at| began < at)) {
            return false;
        }
        let rule = CoolingRule::LeastUsed {
            may_write: tier.status() == DiskStatus::Ok,
            spares_used: !is_urgent || self.idle_turns < MAX_IDLE_TURNS,
        };
        let max_bytes = Conditions::max_value_bytes(limit_bytes);
        let step = (self.moving_hand).step(keyspace, rule, max_bytes, |value, _| Chosen::of(value));
        let ends_turn = step.ends_turn;
        self.turn.has_skipped |= step.was_skipped;
        self.turn.coolable_bytes += step.coolable_bytes as u64;
        self.turn.moved += step.finish(keyspace, |key, chosen| {
            let (form, plain) = chosen?.encode()?;
            tier.store(key, form, &plain, Purpose::Cooling)
        });
        self.turn.took += began.elapsed();
        if ends_turn {
            let turn = std::mem::take(&mut self.turn);
            self.idle_turns = if turn.moved == 0 {
                self.idle_turns.saturating_add(1)
            } else {
                0
            };
            if turn.has_skipped {
                return turn.moved > 0; // the skipped stripe may hold most of the values
            }
            self.pinned_bytes = used_bytes.saturating_sub(turn.coolable_bytes);
            let was_exhausted = self.is_exhausted;
            self.is_exhausted = turn.coolable_bytes <= percent_of(limit_bytes, 100 - START_PERCENT)
                && Conditions::is_short_of_memory(self.pinned_bytes, limit_bytes);
            if self.is_exhausted && !was_exhausted {
                tracing::warn!(
                    "Keys and values that cannot move to tier-dir fill 90 % of maxmemory, so maxmemory-policy applies. Raise maxmemory"
                );
            }
            let is_futile = self.is_exhausted
                || turn.coolable_bytes <= percent_of(limit_bytes, START_PERCENT - STOP_PERCENT)
                || (turn.moved == 0 && tier.status() != DiskStatus::Ok);
            self.move_at = is_futile.then(|| Instant::now() + turn.took * SEARCH_REST_FACTOR);
        }
        true
    }

    /// Moves some live records out of a segment. Returns `true` if there may be more to do.
    fn clean(&mut self, tier: &Tier, disk: &Disk, keyspace: &Keyspace) -> bool {
        let start = || {
            let scan = disk.start_cleaning()?;
            let nodes = scan.nodes();
            Some((scan, nodes))
        };
        let Some((mut scan, nodes)) = self.cleaning.take().or_else(start) else {
            return false;
        };
        let mut scanned_bytes = 0;
        while let Some(found) = scan.next(&tier.counters) {
            let write_again = |form| {
                let store = |plain: &[u8]| tier.store(found.key(), form, plain, Purpose::Cleaning);
                let moved = found.segment.dictionary.with_plain(found.record.parts().1, store);
                add(&tier.counters.cleaned_bytes, found.place.len);
                moved.ok().flatten().ok_or(())
            };
            let moved = match nodes.get(&found.place.offset).map(Weak::upgrade) {
                None => keyspace.move_record(&found, write_again),
                Some(None) => Ok(()),
                Some(Some(node)) => {
                    let form = node.get(b"").map(|cold| cold.as_ref().form());
                    form.ok_or(()).and_then(write_again).map(|cold| node.set(cold))
                }
            };
            if moved.is_err() {
                return false;
            }
            scanned_bytes += found.place.len;
            if scanned_bytes >= CLEANING_STEP_BYTES {
                self.cleaning = Some((scan, nodes));
                break;
            }
        }
        true
    }

    /// Packs idle values, with at most half of the thread's time. Returns the time until it continues.
    fn pack(
        &mut self,
        tier: &Tier,
        keyspace: &Keyspace,
        idle: Duration,
        conditions: &Conditions,
    ) -> Duration {
        let began = Instant::now();
        // The idle time may have been lowered.
        let turn_pause = (idle / 4).max(MIN_PACKING_PAUSE);
        if let Some(left) = self.pack_at.and_then(|at| at.checked_duration_since(began))
            && left <= turn_pause.max(PACKING_SLICE * SEARCH_REST_FACTOR)
        {
            return left;
        }
        let rule = CoolingRule::Idle {
            min_idle_ms: idle.as_millis() as u64,
            access: conditions.access,
            now_ms: conditions.now_ms,
            retries: self.dictionaries.0 != self.dictionaries.1,
        };
        let mut has_chosen = false;
        let pause = loop {
            let step = (self.packing_hand).step(keyspace, rule, MAX_PACKED_BYTES, |value, bytes| {
                (Chosen::of(value), bytes)
            });
            let ends_turn = step.ends_turn;
            step.finish(keyspace, |key, (chosen, bytes)| {
                has_chosen = true;
                let (form, plain) = chosen?.encode()?;
                tier.pack(key, form, &plain, bytes)
            });
            if ends_turn {
                tier.train_early();
                self.dictionaries = (self.dictionaries.1, tier.counters.dictionaries.load(Relaxed));
                break turn_pause;
            }
            if began.elapsed() >= PACKING_SLICE {
                break PACKING_SLICE * if has_chosen { 1 } else { SEARCH_REST_FACTOR };
            }
        };
        self.pack_at = Some(Instant::now() + pause);
        pause
    }
}

fn percent_of(bytes: u64, percent: u64) -> u64 {
    bytes / 100 * percent
}
