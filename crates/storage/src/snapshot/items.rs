//! The types that encodings report to a snapshot. Must not know: values, shards.

/// What belongs to a key beside its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta<'a> {
    /// Database at the cut.
    pub db: u32,
    /// Key.
    pub key: &'a [u8],
    /// Unix time in milliseconds.
    pub expire_at_ms: Option<i64>,
    /// Access clock, 24 bits.
    pub access: u32,
}

/// One element of a big collection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Element<'a> {
    /// Of a set.
    Member(&'a [u8]),
    /// Of a hash: field, value, and when the field expires (Unix ms).
    Field(&'a [u8], &'a [u8], Option<i64>),
    /// Of a sorted set: member and score.
    Scored(&'a [u8], f64),
    /// The next bytes of a string.
    Bytes(&'a [u8]),
}

/// Why a snapshot is not whole. Nothing is wrong with the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The state of a collection was lost on the way: a mistake of this program.
    #[error("the snapshot lost the state of a collection")]
    Lost,
    /// `Cut::give_up` was called.
    #[error("the snapshot was given up: it did not keep pace with the writers")]
    GivenUp,
    /// The data were replaced as a whole by others.
    #[error("the data were replaced by others")]
    Replaced,
}
