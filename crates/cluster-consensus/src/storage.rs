//! Storage for a node's Raft log. It performs the engine's write requests in order.
//!
//! Must not know: what the entries mean.

mod disk;
mod guard;
mod memory;

pub use disk::DiskStore;
pub use memory::MemoryStore;

use crate::engine::{Persist, Restored};

/// Why a store cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A disk or database error.
    #[error("the cluster's log: {0}")]
    Database(String),
    /// The file is in use by another process.
    #[error("the cluster's log is used by another process")]
    InUse,
    /// The file was not written by this program.
    #[error("the file is not a cluster log")]
    Foreign,
    /// The file or one of its records is corrupt.
    #[error("the cluster's log is damaged: {0}")]
    Damaged(String),
}

/// Encrypts the records of a [`DiskStore`]. Its keys may change at any time.
pub trait RecordCipher: Send + Sync {
    /// Returns the ID of the key for new records, or `None` if they are not encrypted.
    fn key_id(&self) -> Option<String>;

    /// Returns the bytes to store for `record`.
    ///
    /// # Errors
    /// Fails if the system has no random numbers.
    fn encrypt(&self, record: Vec<u8>) -> std::io::Result<Vec<u8>>;

    /// Returns the record, and the ID of its key if it was encrypted.
    ///
    /// # Errors
    /// Fails if the key is missing or wrong.
    fn decrypt(&self, stored: &[u8]) -> std::io::Result<(Vec<u8>, Option<String>)>;
}

/// Single-writer storage for the log.
pub trait Store: Send {
    /// Loads the stored state.
    ///
    /// # Errors
    /// Returns an error if the store is unreadable or corrupt.
    fn load(&mut self) -> Result<Restored, StoreError>;

    /// Writes a batch in order. If any write requests a sync, the whole batch is durable on return.
    ///
    /// # Errors
    /// After an error, none of the writes may be reported as complete, and the node must not proceed.
    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError>;

    /// Encrypts the stored records again if the key has changed. Call this periodically.
    ///
    /// # Errors
    /// Returns an error if the store cannot be read or written. Its contents are then still valid.
    fn follow_key(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}
