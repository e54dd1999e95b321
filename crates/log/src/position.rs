//! A position in a replication history.

use crate::ReplId;

/// Offsets that a file says must be below this, or those of the protocol could not be counted on.
pub const MOST_OFFSET: u64 = u64::MAX / 4;

/// A place in a history, which some data are at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPlace {
    /// Whose bytes are before it.
    pub id: ReplId,
    /// Offset of the log.
    pub offset: u64,
    /// The database that a replica's stream has selected there.
    pub db: u32,
}
