//! Computes a consumer group's `entries-read` and `lag`. Both values become unknown if a client deletes an entry that
//! the group has not read yet. They stay unknown until the group has read past that entry.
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
        // If the group's position is before the first entry, all entries are unread, so the lag is the stream's length.
        // `entries-added - entries-read` would be too high, because it also counts entries that were trimmed before the
        // group read them.
        if group.last_id.max(self.0.max_deleted_id) < self.0.first_id {
            return Some(self.0.len as i64);
        }
        let read = match group.entries_read {
            Some(read) if !self.has_tombstones_from(group.last_id) => read,
            Some(_) | None => self.entries_read_at(group.last_id)?,
        };
        Some(added.wrapping_sub(read) as i64)
    }

    /// Returns the value of a group's `entries-read` counter after the delivery of entry `id`. `read` and `last_id` are
    /// the group's counter and last delivered ID before that delivery. `id` must directly follow `last_id` in the
    /// stream.
    pub fn entries_read_after(&self, read: Option<u64>, last_id: StreamId, id: StreamId) -> Option<u64> {
        let added = self.0.entries_added;
        match read {
            // Adding 1 is correct only if no entry after `last_id` was deleted or trimmed. The counter must also
            // include any removed entries that the group skips.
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
