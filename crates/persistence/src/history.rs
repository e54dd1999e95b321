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
}

impl Default for LogHistory {
    /// Starts a history with a random id.
    fn default() -> Self {
        Self {
            ids: History::new(new_id()),
            restored_position: None,
        }
    }
}

impl LogHistory {
    /// Returns the replication id and offset that were loaded from the RDB or AOF. Returns `None` if the log has grown
    /// since, because that position no longer describes the data.
    pub fn loaded_position(&self, end: u64) -> Option<LogPosition> {
        self.restored_position.filter(|place| place.offset == end)
    }

    /// Returns the replication id to store in an RDB or AOF file that holds the data up to log offset `end`.
    pub fn id_at(&self, end: u64) -> ReplId {
        self.loaded_position(end)
            .map_or_else(|| self.ids.id(), |place| place.id)
    }
}
