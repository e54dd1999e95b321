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
}
