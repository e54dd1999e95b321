//! The replication history that the data files record. The `replication` crate updates it.
//!
//! Must not know: replicas, roles.

use holdfast_engine::role::new_id;
use holdfast_replication_log::{History, LogPosition, ReplId};

/// The replication history of this server's log.
#[derive(Debug)]
pub struct LogHistory {
    /// The current and the previous replication id.
    pub ids: History,
    /// The replication id and offset loaded from the RDB or AOF. They allow a partial resync if the server becomes a
    /// replica right after startup. They become invalid once the server logs a write or starts serving a replica.
    pub restored_position: Option<LogPosition>,
    crash_position: Option<CrashPosition>,
}

/// The position that a cluster node has read from its AOF after a crash. It is good enough for an election, but not for a
/// partial resync, so the log continues from it under a new replication ID.
#[derive(Clone, Copy, Debug)]
struct CrashPosition {
    id: ReplId,
    offset: u64,
    new_id: ReplId,
}

impl Default for LogHistory {
    /// Starts a history with a random id.
    fn default() -> Self {
        Self {
            ids: History::new(new_id()),
            restored_position: None,
            crash_position: None,
        }
    }
}

impl LogHistory {
    /// Returns the replication id and offset that were loaded from the RDB or AOF. Returns `None` if the log has grown
    /// since, because that position no longer describes the data.
    pub fn loaded_position(&self, end: u64) -> Option<LogPosition> {
        self.restored_position.filter(|place| place.offset == end)
    }

    /// Records the approximate position of an AOF that was not closed cleanly.
    pub(crate) fn note_crash(&mut self, id: ReplId, offset: u64) {
        let new_id = self.ids.id();
        self.crash_position = Some(CrashPosition { id, offset, new_id });
    }

    /// Returns the replication ID from before the crash, if the data has not changed since. The AOF must then keep that ID,
    /// because no other node knows the new one. It must not offer it for a partial resync.
    pub fn id_before_crash(&self, end: u64) -> Option<ReplId> {
        self.crash_position
            .filter(|crash| crash.offset == end && crash.new_id == self.ids.id())
            .map(|crash| crash.id)
    }

    /// Returns the replication id to store in an RDB or AOF file that holds the data up to log offset `end`.
    pub fn id_at(&self, end: u64) -> ReplId {
        self.loaded_position(end)
            .map_or_else(|| self.ids.id(), |place| place.id)
    }
}
