//! Stream operations that affect the pending lists of consumer groups: deleting entries, and releasing them (XNACK).

use std::sync::Arc;

use super::Stream;
use super::id::StreamId;
use crate::encoding::measured::Measured;

/// The policy for deleting an entry that is still pending in a consumer group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// The entry stays pending in its groups (KEEPREF).
    #[default]
    Keep,
    /// The entry is removed from every pending list (DELREF).
    Delete,
    /// The entry is deleted only if every group has read and acknowledged it (ACKED).
    Acknowledged,
}

/// The outcome of an attempt to delete an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deleted {
    /// No entry has this id.
    Missing,
    /// The entry was deleted.
    Gone,
    /// The entry was not deleted, because at least one consumer group has not acknowledged it.
    Referenced,
}

impl Stream {
    /// Deletes an entry, using the `references` policy for consumer groups. Whenever the entry is removed from a
    /// group's pending list, the `on_remove` callback receives that group's name.
    ///
    /// The result can be [`Deleted::Referenced`] even if the entry does not exist. This happens if a group has not yet
    /// read or acknowledged the id.
    pub fn remove_with(
        &mut self,
        id: StreamId,
        references: References,
        on_remove: impl FnMut(&[u8]),
    ) -> Deleted {
        match references {
            References::Keep => {}
            References::Delete => self.remove_from_all_pending(id, on_remove),
            References::Acknowledged => {
                if !self.is_acknowledged(id) {
                    return Deleted::Referenced;
                }
            }
        }
        if self.remove(id) {
            Deleted::Gone
        } else {
            Deleted::Missing
        }
    }

    /// Releases an entry, for XNACK. Afterwards the entry is in the group's pending list, but belongs to no consumer.
    /// Does nothing if `group` does not exist.
    pub fn release(&mut self, group: &[u8], id: StreamId, deliveries: u64) {
        let released = self
            .group_mut(group)
            .map(|mut group| group.release(id, deliveries));
        self.0.may_have_released |= released.is_some();
    }

    /// Removes leftover state from idempotent XADD (IDMP) and from XNACK. A stream with such state can be saved only in
    /// newer RDB versions. After the cleanup, an older version may be enough.
    pub fn discard_unused_state(&mut self, now_ms: i64) {
        self.0.may_have_released = self.has_released_entries();
        if let Some(dedup) = &mut self.0.dedup {
            Arc::make_mut(dedup).remove_expired_producers(now_ms);
        }
    }

    /// Returns `true` if any group has a pending entry without an owner.
    pub fn has_released_entries(&self) -> bool {
        self.0.may_have_released && self.groups().any(|(_, group)| group.unowned_len() > 0)
    }

    /// Returns `true` if every group has read and acknowledged the entry.
    pub fn is_acknowledged(&self, id: StreamId) -> bool {
        self.groups()
            .all(|(_, group)| group.last_id >= id && group.pending(id).is_none())
    }

    /// Removes the entry from the pending list of every group. `on_remove` receives the name of each affected
    /// group.
    pub fn remove_from_all_pending(&mut self, id: StreamId, mut on_remove: impl FnMut(&[u8])) {
        for (name, group) in &mut self.0.groups {
            if group.pending(id).is_some() {
                Measured::new(Arc::make_mut(group), &mut self.0.group_bytes).acknowledge(id);
                on_remove(name);
            }
        }
    }
}
