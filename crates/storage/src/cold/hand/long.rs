//! The steps of a hand within one long list or stream. A chosen node gets an empty record under the lock. A change to the
//! node drops that record, so a record that is filled later is either right or unused.
//!
//! Must not know: the tables, how a node becomes cold.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{CoolingRule, HandStep, MIN_COLD_BYTES, STEP_BYTES};
use crate::cold::nodes::END_NODES;
use crate::cold::{ColdValue, NodePosition, NodeRecord, NodeSequence};
use crate::keyspace::Keyspace;
use crate::snapshot::Image;
use crate::value::{ValueMut, ValueRef};

/// A step ends when it has visited this many nodes, or has freed this many.
const STEP_NODES: usize = 8192;
const STEP_RELEASES: usize = 256;
/// One turn writes this fraction of the size of the largest value that may move. A key and its copy in a snapshot share
/// nodes, so they must advance together to free memory.
const TURN_DIVISOR: usize = 2;

#[derive(Clone, Debug)]
enum Owner {
    Key(u32, Arc<[u8]>),
    Snapshot(Weak<Mutex<Image>>),
}

impl Owner {
    /// Calls `f` with the value locked. Returns `None` if it is gone, or if a slow command has its stripe.
    fn with_nodes<R>(&self, keyspace: &Keyspace, f: impl FnOnce(&mut dyn NodeSequence) -> R) -> Option<R> {
        match self {
            Self::Key(db, key) => {
                let mut locked = keyspace.lock_unless_slow(keyspace.stripe_of(keyspace.hash(key).slot))?;
                locked.entry_to_cool(*db, key)?.value_mut().nodes().map(f)
            }
            Self::Snapshot(image) => ValueMut::of(&mut image.upgrade()?.lock().value).nodes().map(f),
        }
    }
}

/// A long value whose nodes from `next` on have not been visited in this turn.
#[derive(Debug)]
pub(super) struct LongValue {
    owner: Owner,
    next: NodePosition,
    /// True if the key is in use, so that the nodes at its ends should stay hot.
    is_used: bool,
    /// The bytes that were chosen in this turn.
    chosen_bytes: usize,
}

/// The nodes of one step.
#[derive(Debug)]
pub(super) struct ChosenNodes<T> {
    owner: Owner,
    to_write: Vec<(NodePosition, Arc<NodeRecord>, T)>,
    released: usize,
}

impl LongValue {
    pub(super) fn of_key(db: u32, key: &[u8], is_used: bool) -> Self {
        Self {
            owner: Owner::Key(db, key.into()),
            next: 0,
            is_used,
            chosen_bytes: 0,
        }
    }

    /// Returns the long values that a running snapshot has yet to write.
    pub(super) fn of_snapshot(keyspace: &Keyspace) -> Vec<Self> {
        let of_image = |image| Self {
            owner: Owner::Snapshot(Arc::downgrade(image)),
            next: 0,
            is_used: false,
            chosen_bytes: 0,
        };
        let Some(cut) = keyspace.running_snapshot() else {
            return Vec::new();
        };
        let images = cut.long_images.lock();
        images.0.iter().map(of_image).collect()
    }

    /// Visits some nodes. Returns the value again if it has more.
    pub(super) fn step<T>(
        self,
        keyspace: &Keyspace,
        rule: CoolingRule,
        max_bytes: usize,
        mut encode: impl FnMut(ValueRef<'_>, usize) -> T,
        step: &mut HandStep<T>,
    ) -> Option<Self> {
        let CoolingRule::LeastUsed {
            may_write,
            spares_used,
        } = rule
        else {
            return None;
        };
        let visit = |nodes: &mut dyn NodeSequence| {
            let ends = (nodes.nodes_from(0).take(END_NODES)).chain(nodes.nodes_from(0).rev().take(END_NODES));
            let ends: Vec<_> = ends.filter(|_| self.is_used).map(|node| node.position).collect();
            let (mut to_write, mut to_release, mut chosen_bytes, mut next) =
                (Vec::new(), Vec::new(), 0, None);
            for (visits, node) in nodes.nodes_from(self.next).enumerate() {
                if visits == STEP_NODES || to_release.len() == STEP_RELEASES || chosen_bytes >= STEP_BYTES {
                    next = Some(node.position);
                    break;
                }
                let Some(bytes) = node
                    .hot_bytes
                    .filter(|bytes| (MIN_COLD_BYTES..=max_bytes).contains(bytes))
                else {
                    continue;
                };
                step.coolable_bytes += bytes;
                let is_used =
                    node.record.is_some_and(|record| record.take_use()) || ends.contains(&node.position);
                if is_used && spares_used {
                    continue;
                }
                if node.record.is_some_and(|record| record.is_written()) {
                    to_release.push(node.position);
                } else if may_write && self.chosen_bytes + chosen_bytes <= max_bytes / TURN_DIVISOR {
                    chosen_bytes += bytes;
                    to_write.push(node.position);
                }
            }
            to_release.iter().for_each(|position| nodes.release(*position));
            let copy = |position| (position, nodes.slice(position..=position), nodes.attach(position));
            let copies: Vec<_> = to_write.into_iter().map(copy).collect();
            (copies, chosen_bytes, to_release.len(), next)
        };
        let Some((copies, chosen_bytes, released, next)) = self.owner.with_nodes(keyspace, visit) else {
            step.was_skipped = true;
            return None;
        };
        let to_write = copies.into_iter().map(|(position, copy, record)| {
            let encoded = encode(copy.as_ref(), copy.as_ref().estimated_bytes());
            (position, record, encoded)
        });
        step.nodes = Some(ChosenNodes {
            owner: self.owner.clone(),
            to_write: to_write.collect(),
            released,
        });
        Some(Self {
            next: next?,
            chosen_bytes: self.chosen_bytes + chosen_bytes,
            ..self
        })
    }
}

impl<T> ChosenNodes<T> {
    /// Writes the nodes with `cool`, and frees those that have not changed. Returns the number of nodes that went cold.
    pub(super) fn finish(self, keyspace: &Keyspace, mut cool: impl FnMut(T) -> Option<ColdValue>) -> usize {
        let write = |(position, record, node): (_, Arc<NodeRecord>, _)| {
            record.set(cool(node)?);
            Some(position)
        };
        let written: Vec<NodePosition> = self.to_write.into_iter().filter_map(write).collect();
        if !written.is_empty() {
            let release = |nodes: &mut dyn NodeSequence| written.iter().for_each(|at| nodes.release(*at));
            self.owner.with_nodes(keyspace, release);
        }
        self.released + written.len()
    }
}
