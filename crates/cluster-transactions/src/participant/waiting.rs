//! Waiting for holds: parts that want them, and slot handoffs that need them gone.
//!
//! A transaction waits for older ones, and *wounds* the younger ones in its way. Waits therefore form no cycle
//! (Rosenkrantz, Stearns and Lewis, 1978).
//!
//! Must not know: votes, decisions, records.

use std::collections::BTreeSet;

use super::{Participant, State, hold_bytes};
use crate::outbox::Outbox;
use crate::{Action, Holds, Refusal, Step, Stripes, Target, TransactionId, Work};

#[derive(Debug)]
pub(super) struct Handoff {
    slots: BTreeSet<u16>,
    is_drained: bool,
}

impl<S: Stripes> Participant<S> {
    pub fn begin_handoff(&mut self, number: u64, slots: BTreeSet<u16>, out: &mut Outbox) {
        let is_drained = false;
        let handoff = Handoff { slots, is_drained };
        let refused = self.select(|part| part.wanted().is_some_and(|wanted| handoff.overlaps(wanted)));
        for id in refused {
            self.refuse(id, Refusal::Moved, out);
        }
        self.handoffs.insert(number, handoff);
        self.has_changed = true;
    }

    pub fn end_handoff(&mut self, number: u64) {
        self.handoffs.remove(&number);
    }

    /// Grants the holds that have become free, oldest part first, and reports the handoffs that have drained.
    pub fn advance(&mut self, out: &mut Outbox) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        for (&id, part) in &mut self.parts {
            if let State::Waiting { step, wanted, .. } = &part.state
                && first_blocked(&mut self.stripes, id, wanted).is_none()
            {
                if self.stripes.is_reserved(wanted) {
                    self.has_changed = true;
                    continue;
                }
                for target in wanted.keys() {
                    self.stripes.visit(target, |table| table.grant(id, target));
                }
                let action = if *step == Step::Read {
                    Action::Read
                } else {
                    Action::Check
                };
                out.push(action(part.job(id), part.commands.clone()));
                part.state = State::Running(*step);
            }
        }
        for (&number, handoff) in self
            .handoffs
            .iter_mut()
            .filter(|(_, handoff)| !handoff.is_drained)
        {
            let is_held = self.parts.values().any(|part| handoff.overlaps(&part.holds));
            if !is_held || seeded_bug!(HandoffDoesNotWait) {
                handoff.is_drained = true;
                out.push_gated(Action::Drained(number));
            }
        }
    }

    /// Queues the part for the holds that it lacks, and wounds their younger holders. No younger transaction can take
    /// one of those holds later, so wounding once is enough.
    pub(super) fn enqueue(
        &mut self,
        id: TransactionId,
        step: Step,
        work: Work,
        out: &mut Outbox,
    ) -> Result<(), Refusal> {
        let part = self.parts.get_mut(&id).expect("the caller has created the part");
        let mut wanted = work.holds;
        wanted.retain(|target, mode| part.holds.get(target).is_none_or(|held| held < mode));
        let is_foreign = wanted.keys().any(|target| match target {
            Target::Node => false,
            Target::Key { slot, .. } => !self.stripes.serves(*slot) && !seeded_bug!(HoldsForeignKeys),
        });
        let is_leaving = self.handoffs.values().any(|handoff| handoff.overlaps(&wanted));
        if is_foreign || (is_leaving && !seeded_bug!(HandoffAdmitsHolds)) {
            return Err(Refusal::Moved);
        }
        let new = wanted.keys().filter(|target| !part.holds.contains_key(target));
        let added_bytes: usize = new.map(hold_bytes).sum();
        let bytes = self.bytes - part.commands.len() + work.commands.len() + added_bytes;
        if bytes > self.limits.part_bytes && !seeded_bug!(NoLimitOnBytes) {
            return Err(Refusal::Full);
        }
        self.bytes = bytes;
        part.hold_bytes += added_bytes;
        part.commands = work.commands;

        let mut wounded = BTreeSet::new();
        for (target, &mode) in &wanted {
            part.holds.insert(target.clone(), mode);
            self.stripes.visit(target, |table| {
                table.enqueue(id, target, mode);
                wounded.extend(table.blockers(id, target, mode).filter(|other| *other > id));
            });
        }
        let deadline_ticks = self.now_ticks.saturating_add(self.limits.hold_wait_ticks);
        part.state = State::Waiting {
            step,
            wanted,
            deadline_ticks,
        };
        self.has_changed = true;
        for other in wounded.into_iter().filter(|_| !seeded_bug!(NeverWounds)) {
            if seeded_bug!(WoundAbortsPrepared) && other.coordinator != self.group {
                self.abort(other, out);
            }
            self.resolve(other, out);
        }
        Ok(())
    }

    /// Returns the first target that each waiting part lacks.
    pub fn awaited(&mut self) -> Vec<Target> {
        let parts = self.parts.iter();
        parts
            .filter_map(|(&id, part)| first_blocked(&mut self.stripes, id, part.wanted()?).cloned())
            .collect()
    }

    pub(super) fn refuse_late_waiters(&mut self, out: &mut Outbox) {
        let mut late = Vec::new();
        for (&id, part) in &self.parts {
            if let State::Waiting {
                wanted,
                deadline_ticks,
                ..
            } = &part.state
                && self.now_ticks >= *deadline_ticks
                && !seeded_bug!(NoLimitOnHoldWait)
                && let Some(target) = first_blocked(&mut self.stripes, id, wanted)
            {
                late.push((id, target.clone()));
            }
        }
        for (id, target) in late {
            self.refuse(id, Refusal::Held(target), out);
        }
    }
}

impl Handoff {
    fn overlaps(&self, holds: &Holds) -> bool {
        holds.keys().any(|target| match target {
            Target::Node => !seeded_bug!(HandoffIgnoresNodeHolds),
            Target::Key { slot, .. } => self.slots.contains(slot),
        })
    }
}

/// Returns the first target for which the transaction must still wait.
fn first_blocked<'a>(stripes: &mut impl Stripes, id: TransactionId, wanted: &'a Holds) -> Option<&'a Target> {
    wanted.iter().find_map(|(target, &mode)| {
        let mut is_blocked = false;
        stripes.visit(target, |table| {
            is_blocked |= table.blockers(id, target, mode).next().is_some()
        });
        is_blocked.then_some(target)
    })
}
