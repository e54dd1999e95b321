//! Computes a consumer group's `entries-read` and `lag`. If an entry after the group's position was explicitly deleted,
//! neither value can be computed exactly. Both then remain unknown until the group has read past the deleted entry.
//!
//! Source: the XINFO GROUPS page, and the replies of Redis 8.8 and Valkey 9.1.

use super::Stream;
use super::group::ConsumerGroup;
use super::id::StreamId;

impl Stream {
    /// Returns the `entries-read` counter for a group that has read up to `id`. The count starts at the first entry
    /// ever added. Returns `None` if the count cannot be determined because entries were deleted.
    pub fn entries_read_at(&self, id: StreamId) -> Option<u64> {
        let inner = &*self.0;
        let added = inner.entries_added;
        if added == 0 {
            return Some(0);
        }
        if inner.len == 0 && id <= inner.last_id {
            return Some(added);
        }
        if id == inner.last_id {
            return Some(added);
        }
        if id > inner.last_id {
            return None;
        }
        let before_first = added.checked_sub(inner.len)?;
        if inner.max_deleted_id.is_zero() || inner.max_deleted_id < inner.first_id {
            if id < inner.first_id {
                return Some(before_first);
            }
            if id == inner.first_id {
                return Some(before_first + 1);
            }
        }
        None
    }

    /// Returns `true` if an entry at or after `from` was explicitly deleted. Deletions before the stream's current
    /// first entry do not count.
    pub fn has_tombstones_from(&self, from: StreamId) -> bool {
        let inner = &*self.0;
        let is_inside = inner.first_id <= inner.max_deleted_id;
        inner.len > 0 && is_inside && from <= inner.max_deleted_id
    }

    /// Returns the number of entries not yet delivered to a group, or `None` if unknown. The result is negative if the
    /// group's entries-read counter was set above the number of entries ever added.
    pub fn lag(&self, group: &ConsumerGroup) -> Option<i64> {
        let added = self.0.entries_added;
        if added == 0 || self.is_empty() {
            return Some(0);
        }
        // The group has read none of the entries that are still in the stream, so the lag is the stream's length. Do
        // not use `entries-read` here, because the result would include unread entries that were trimmed.
        if group.last_id.max(self.0.max_deleted_id) < self.0.first_id {
            return Some(self.0.len as i64);
        }
        let read = match group.entries_read {
            Some(read) if !self.has_tombstones_from(group.last_id) => read,
            Some(_) | None => self.entries_read_at(group.last_id)?,
        };
        Some(added.wrapping_sub(read) as i64)
    }

    /// Returns a group's new `entries-read` counter after entry `id` is delivered to the group. `read` is the previous
    /// counter, and `last_id` is the previous position. `id` must be the next entry after `last_id`.
    pub fn entries_read_after(&self, read: Option<u64>, last_id: StreamId, id: StreamId) -> Option<u64> {
        let added = self.0.entries_added;
        match read {
            // Increment the counter only if no entry after `last_id` was deleted or trimmed. Otherwise the group may
            // have skipped removed entries, and the counter would be too low.
            Some(read)
                if read < added && last_id >= self.0.first_id && !self.has_tombstones_from(last_id) =>
            {
                Some(read + 1)
            }
            Some(_) | None if added > 0 => self.entries_read_at(id),
            unknown => unknown,
        }
    }
}
