//! The replication log and the rules for replicating from it. The log is a single ordered byte stream of all changes in
//! the process.
//!
//! This crate handles only bytes and offsets. It knows nothing about values, types, commands, keys or sockets.

#![forbid(unsafe_code)]

mod history;
mod log;
mod peer;
mod position;
pub mod replica;
mod sync_throttle;

pub use history::{
    FullSyncReason, History, PreviousReplId, PsyncAnswer, PsyncRequest, ReplId, to_psync_offset,
};
pub use log::{
    Extent, GrowthWatcher, LogChunk, LogReader, LogRecord, LogWriter, OffsetGone, ReplicationLog,
    UnappliedPause, UnappliedWriter,
};
pub use peer::{Introduction, ReplconfError, ReplconfOutcome, SnapshotContent};
pub use position::{LogPosition, MAX_OFFSET};
pub use sync_throttle::{FullSyncThrottle, ThrottleSample};
