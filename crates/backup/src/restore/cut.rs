//! Decides where the replay of each shard's log stops: the *cut*.
//!
//! Each shard starts at its last mark before the requested time. Clocks differ, so cuts then move back until these hold:
//!
//! 1. A transaction is decided only if all its participants have prepared it.
//! 2. A participant has committed only if the transaction is decided.
//! 3. Each slot belongs to exactly one shard.
//!
//! The first two hold at every real instant, so they move no cut behind the instant of the earliest one. The replay then
//! commits the prepared parts of all decided transactions.
//!
//! Must not know: the store, commands.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use holdfast_cluster_state::SlotSet;
use holdfast_cluster_transactions::{Grant, Record, Term, TransactionId};

use crate::archive::segment::{Mark, StoredSegment, shard_number};
use crate::error::{Result, failed};

/// A mark at which a replay may stop.
pub struct Stop {
    pub mark: Mark,
    pub slots: Rc<SlotSet>,
    /// The segment that has the definitions. `None` at the base.
    pub segment: Option<Rc<StoredSegment>>,
}

pub struct ShardCut {
    /// The stops up to the cut. The first is the base, and is never removed.
    stops: Vec<Stop>,
    pub offset: u64,
}

/// A record that others depend on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The term and number of the grant.
    Prepared(Term, u64),
    Decided,
}

/// A step of a transaction in a shard's log.
type Event = (TransactionId, u64, Step);

#[derive(Default)]
pub struct Cut {
    pub shards: BTreeMap<u64, ShardCut>,
    /// The offset at which each event starts.
    events: BTreeMap<Event, u64>,
    /// The blocks that need an event of another shard, each as its shard and its offset.
    needs: Vec<(u64, u64, Event)>,
    /// The error for each shard whose log ends too early, earliest first. Other shards may have taken over its slots.
    pub gaps: Vec<(u64, String)>,
}

impl ShardCut {
    pub fn new(base: Stop) -> Self {
        Self {
            offset: base.mark.offset,
            stops: vec![base],
        }
    }

    pub fn push(&mut self, stop: Stop) {
        self.offset = stop.mark.offset;
        self.stops.push(stop);
    }

    pub fn last(&self) -> &Stop {
        self.stops.last().expect("the base is never removed")
    }

    fn move_to(&mut self, offset: u64) {
        while let Some(removed) = self.stops.pop_if(|stop| stop.mark.offset > offset) {
            // The slots between two stops are known only if both have the same.
            self.offset = if removed.slots == self.last().slots {
                offset
            } else {
                self.last().mark.offset
            };
        }
        self.offset = self.offset.min(offset);
    }

    /// Returns the last stop before the shard gained or lost `slot`.
    fn before_change(&self, slot: u16) -> Option<usize> {
        let has_slot = self.last().slots.contains(slot);
        self.stops
            .iter()
            .rposition(|stop| stop.slots.contains(slot) != has_slot)
    }
}

impl Cut {
    /// Notes a record in the log of `shard`. `has_writes` is true if its block changes data.
    pub fn note(&mut self, shard: u64, block: &Range<u64>, record: &Record, has_writes: bool) {
        match record {
            Record::Prepared { id, grant, .. } => {
                self.events.insert(prepared(*id, shard, grant), block.start);
            }
            Record::Decided { id, participants } => {
                self.events.insert((*id, shard, Step::Decided), block.start);
                for (group, grant) in participants {
                    self.needs
                        .push((shard, block.start, prepared(*id, shard_number(group.0), grant)));
                }
            }
            Record::Closed(id) if has_writes => {
                self.needs.push((
                    shard,
                    block.start,
                    (*id, shard_number(id.coordinator.0), Step::Decided),
                ));
            }
            Record::Closed(_) => {}
        }
    }

    /// Moves the cuts back until they fit together.
    pub fn settle(&mut self) -> Result<()> {
        self.check_gaps()?;
        while self.undo_transactions() || self.undo_migration()? {}
        Ok(())
    }

    /// Returns `true` if the decision to commit this prepared part precedes the cut.
    pub fn is_decided(&self, id: TransactionId, shard: u64, grant: &Grant) -> bool {
        let part = prepared(id, shard, grant);
        self.needs
            .iter()
            .any(|(coordinator, start, event)| *event == part && self.includes(*coordinator, *start))
    }

    fn includes(&self, shard: u64, offset: u64) -> bool {
        self.shards.get(&shard).is_some_and(|cut| offset < cut.offset)
    }

    fn shard(&mut self, shard: u64) -> &mut ShardCut {
        self.shards
            .get_mut(&shard)
            .expect("each log that was read has a cut")
    }

    fn check_gaps(&mut self) -> Result<()> {
        let (gaps, mut covered) = (std::mem::take(&mut self.gaps), SlotSet::new());
        for (shard, cut) in &self.shards {
            if gaps.iter().all(|(ended, _)| ended != shard) {
                covered.extend_from(&cut.last().slots);
            }
        }
        for (shard, error) in gaps {
            let cut = self.shard(shard);
            if !cut.last().slots.iter().all(|slot| covered.contains(slot)) {
                return Err(failed(error));
            }
            cut.push(Stop {
                mark: cut.last().mark,
                slots: Rc::default(),
                segment: None,
            });
        }
        Ok(())
    }

    /// Applies the first two rules once. Returns `true` if a cut has moved.
    fn undo_transactions(&mut self) -> bool {
        let mut has_moved = false;
        for index in 0..self.needs.len() {
            let (shard, start, event) = self.needs[index];
            let is_met = || {
                self.events
                    .get(&event)
                    .is_some_and(|offset| self.includes(event.1, *offset))
            };
            if self.includes(shard, start) && !is_met() {
                self.shard(shard).move_to(start);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Applies the third rule to one slot. Returns `true` if a cut has moved.
    fn undo_migration(&mut self) -> Result<bool> {
        let owners = |slot: u16| {
            self.shards
                .values()
                .filter(|cut| cut.last().slots.contains(slot))
                .count()
        };
        let Some(slot) = SlotSet::all().iter().find(|slot| owners(*slot) != 1) else {
            return Ok(false);
        };
        // Move the shard that has last gained a shared slot, or has last lost a missing one.
        let is_shared = owners(slot) > 1;
        let candidates = self
            .shards
            .values_mut()
            .filter(|cut| cut.last().slots.contains(slot) == is_shared);
        let changes = candidates.filter_map(|cut| Some((cut.before_change(slot)?, cut)));
        let (index, cut) = changes
            .max_by_key(|(index, cut)| cut.stops[*index].mark.time_ms)
            .ok_or_else(|| failed(format!("the archive does not show which shard had slot {slot}")))?;
        cut.stops.truncate(index + 1);
        cut.offset = cut.last().mark.offset;
        Ok(true)
    }
}

fn prepared(id: TransactionId, shard: u64, grant: &Grant) -> Event {
    (id, shard, Step::Prepared(grant.term, grant.number))
}

#[cfg(test)]
mod tests {
    use holdfast_cluster_transactions::{GroupId, Work};

    use super::*;

    const GROUPS: [GroupId; 2] = [GroupId([0; 20]), GroupId([0xff; 20])];

    /// Returns two shards with a stop at each offset up to `ends`. Slot 1 moves to the second at offset 10.
    fn two_shards(ends: [u64; 2]) -> Cut {
        let mut cut = Cut::default();
        for (shard, end) in [0, u64::MAX].into_iter().zip(ends) {
            let stop = |offset: u64| {
                let last = u16::from(offset < 10);
                let range = if shard == 0 { (0, last) } else { (last + 1, 16383) };
                Stop {
                    mark: Mark {
                        time_ms: offset as i64,
                        offset,
                    },
                    slots: Rc::new(SlotSet::from_ranges([range]).unwrap()),
                    segment: None,
                }
            };
            cut.shards.insert(shard, ShardCut::new(stop(0)));
            (1..=end).for_each(|offset| cut.shard(shard).push(stop(offset)));
        }
        cut
    }

    fn settled(cut: &mut Cut) -> Vec<u64> {
        cut.settle().unwrap();
        cut.shards.values().map(|shard| shard.offset).collect()
    }

    #[test]
    fn a_migration_is_on_the_same_side_of_both_cuts() {
        assert_eq!(settled(&mut two_shards([12, 5])), [9, 5]);
        assert_eq!(settled(&mut two_shards([5, 12])), [5, 9]);
        assert_eq!(settled(&mut two_shards([11, 12])), [11, 12]);
    }

    #[test]
    fn a_transaction_is_completed_or_left_out() {
        let term = Term::default();
        let id = TransactionId {
            age: 0,
            begun_ms: 0,
            coordinator: GROUPS[0],
            term,
            request: 0,
            attempt: 0,
        };
        let grant = Grant { term, number: 0 };
        for (ends, expected, is_decided) in [
            ([8, 1], [4, 1], false),
            ([8, 3], [8, 3], true),
            ([3, 8], [3, 6], false),
        ] {
            let mut cut = two_shards(ends);
            cut.note(
                u64::MAX,
                &(2..3),
                &Record::Prepared {
                    id,
                    grant,
                    work: Work::default(),
                },
                false,
            );
            cut.note(
                0,
                &(4..5),
                &Record::Decided {
                    id,
                    participants: [(GROUPS[1], grant)].into(),
                },
                true,
            );
            cut.note(u64::MAX, &(6..7), &Record::Closed(id), true);
            assert_eq!(settled(&mut cut), expected);
            assert_eq!(cut.is_decided(id, u64::MAX, &grant), is_decided);
        }
    }
}
