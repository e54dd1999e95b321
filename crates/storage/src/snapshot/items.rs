//! The types used to pass data from the encodings to a snapshot.
//!
//! Must not know: values, stripes.

/// A key and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyMeta<'a> {
    /// The number of the database that held the key when the snapshot started.
    pub db: u32,
    /// Key.
    pub key: &'a [u8],
    /// Expiry time, in Unix milliseconds.
    pub expire_at_ms: Option<i64>,
    /// Access clock, 24 bits.
    pub access: u32,
    /// True if the key is protected from eviction.
    pub is_protected: bool,
}

/// One element of a big collection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Element<'a> {
    /// A set member and its expiry (Unix ms).
    Member(&'a [u8], Option<i64>),
    /// A hash field, its value and its expiry (Unix ms).
    Field(&'a [u8], &'a [u8], Option<i64>),
    /// A sorted set member and its score.
    Scored(&'a [u8], f64),
    /// The next bytes of a string.
    Bytes(&'a [u8]),
}

/// The reason a snapshot is incomplete. The live data is unaffected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// A collection's snapshot state was lost, which indicates a bug.
    #[error("the snapshot lost the state of a collection")]
    Lost,
    /// The snapshot was aborted with `SnapshotCut::give_up`.
    #[error("the snapshot was aborted: it did not keep pace with the writers")]
    GivenUp,
    /// A value cannot be read from disk. The server log names its key.
    #[error(transparent)]
    Unreadable(#[from] crate::cold::ColdError),
    /// The whole data set was replaced.
    #[error("the dataset was replaced")]
    Replaced,
}
