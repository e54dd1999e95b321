//! A position in a replication history.

use crate::ReplId;

/// Maximum offset that is accepted from a file. The limit leaves enough headroom for the offset to keep growing without
/// overflow.
pub const MAX_OFFSET: u64 = u64::MAX / 4;

/// The position of a dataset in a replication history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The replication ID under which the log was written up to this position.
    pub id: ReplId,
    /// The replication offset.
    pub offset: u64,
    /// The database selected in the replication stream at this position.
    pub db: u32,
}
