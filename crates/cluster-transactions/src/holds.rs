//! Holds: shared or exclusive marks on keys or on the whole node, which last across round trips.
//!
//! Each stripe of the keyspace has one [`HoldTable`] under its lock. Only the participant changes the tables. Other
//! commands, expiry and eviction read them.
//!
//! Must not know: messages, records, the state of a transaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::TransactionId;

/// The holds that a transaction has or wants on one node.
pub type Holds = BTreeMap<Target, Mode>;

/// What a hold covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Target {
    /// Every key of the node, including keys that do not exist yet.
    Node,
    /// One key, which need not exist.
    Key {
        /// The key's hash slot.
        slot: u16,
        /// The key's name. A hold covers that name in every database.
        name: Bytes,
    },
}

/// The strength of a hold. Two holds on the same key conflict unless both are shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mode {
    /// Allows reads.
    Shared,
    /// Allows reads and writes.
    Exclusive,
}

/// The participant's access to the keyspace.
pub trait Stripes {
    /// Calls `visit` with the table of the key's stripe, under its lock. For [`Target::Node`], visits every table.
    fn visit(&mut self, target: &Target, visit: impl FnMut(&mut HoldTable));

    /// Returns `true` if this node group owns the slot and has all its keys.
    fn serves(&self, slot: u16) -> bool;

    /// Returns `true` if work outside the protocol must run before a transaction gets `wanted`. The server must poll again
    /// when that work has run.
    fn is_reserved(&self, _wanted: &Holds) -> bool {
        false
    }
}

/// The holds on the keys of one stripe, and the transactions that wait for them.
#[derive(Debug, Default)]
pub struct HoldTable {
    /// The claims on each target, oldest first. No inner map is empty.
    claims: BTreeMap<Target, BTreeMap<TransactionId, Claim>>,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    /// The strongest mode that the transaction has asked for.
    wanted: Mode,
    /// The mode that the transaction has. It differs from `wanted` while the transaction waits.
    held: Option<Mode>,
}

impl HoldTable {
    /// Returns `true` if no transaction holds or awaits a key of this stripe. Most commands need only this test.
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Returns `true` if a command outside the protocol may use `target` in `mode` now. Otherwise the command must wait
    /// for its turn, with a transaction of its own.
    pub fn allows(&self, target: &Target, mode: Mode) -> bool {
        !self
            .overlapping(target)
            .any(|(_, claim)| conflicts(claim.wanted, mode))
    }

    /// Like [`Self::allows`], for a command that need not wait for its turn. Ignores the transactions that only wait,
    /// and the holds of `own`.
    pub fn is_free_for(&self, own: Option<TransactionId>, target: &Target, mode: Mode) -> bool {
        !self
            .overlapping(target)
            .any(|(id, claim)| Some(*id) != own && claim.held.is_some_and(|held| conflicts(held, mode)))
    }

    /// Queues a claim. The mode must be stronger than any that the transaction already has on `target`.
    pub(crate) fn enqueue(&mut self, id: TransactionId, target: &Target, wanted: Mode) {
        let claims = self.claims.entry(target.clone()).or_default();
        claims.entry(id).or_insert(Claim { wanted, held: None }).wanted = wanted;
    }

    /// Turns a queued claim into a hold.
    pub(crate) fn grant(&mut self, id: TransactionId, target: &Target) {
        if let Some(claim) = self.claims.get_mut(target).and_then(|claims| claims.get_mut(&id)) {
            claim.held = Some(claim.wanted);
        }
    }

    /// Removes a hold or a queued claim.
    pub(crate) fn remove(&mut self, id: TransactionId, target: &Target) {
        if let Some(claims) = self.claims.get_mut(target) {
            claims.remove(&id);
            if claims.is_empty() {
                self.claims.remove(target);
            }
        }
    }

    /// Returns the transactions that `id` must wait for: all conflicting holders, and the older conflicting waiters.
    pub(crate) fn blockers(
        &self,
        id: TransactionId,
        target: &Target,
        mode: Mode,
    ) -> impl Iterator<Item = TransactionId> {
        self.overlapping(target).filter_map(move |(&other, claim)| {
            let goes_first = other < id && !seeded_bug!(YoungerOvertakesWaiter);
            let theirs = if goes_first { claim.wanted } else { claim.held? };
            (other != id && conflicts(theirs, mode)).then_some(other)
        })
    }

    fn overlapping(&self, target: &Target) -> impl Iterator<Item = (&TransactionId, &Claim)> {
        let (node, keys) = match target {
            Target::Node if seeded_bug!(NodeHoldIgnoresKeys) => (None, self.claims.range(target..=target)),
            Target::Node => (None, self.claims.range(target..)),
            Target::Key { .. } => (self.claims.get(&Target::Node), self.claims.range(target..=target)),
        };
        let node = node.filter(|_| !seeded_bug!(KeyHoldIgnoresNode));
        node.into_iter().chain(keys.map(|(_, claims)| claims)).flatten()
    }
}

fn conflicts(existing: Mode, new: Mode) -> bool {
    existing == Mode::Exclusive || (new == Mode::Exclusive && !seeded_bug!(WriterIgnoresReaders))
}
