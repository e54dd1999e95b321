//! Persistence: RDB files, the append-only file, encryption at rest and the underlying file system.

#![forbid(unsafe_code)]

pub mod aof;
pub mod encryption;
pub mod fs;
pub mod rdb;
pub mod writeback;

/// The `appendfsync` policy: when the append-only file is synced to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    /// Sync before replying to any write.
    Always,
    /// Sync once a second.
    EverySecond,
    /// Let the operating system decide when the data reaches the disk.
    No,
}
