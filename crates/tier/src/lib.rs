//! Makes values cold, and loads them again (ADR 0072). A cold value is *packed*, which means compressed in memory, or it
//! is a *record* in an append-only file, a *segment*. The keyspace is the only index of the records.
//!
//! ```text
//! cooler.rs    decides what to do next               tier.rs      the shared state; cools one value
//! compress.rs  zstd and its dictionaries             writer.rs    appends records, within the limits of the disk
//! segment.rs   the format of a record                reads.rs     the threads that read records
//! scan.rs      reads a segment in file order         files.rs     the directory
//! durable.rs   the segments that the AOF refers to
//! ```
//!
//! Must not know: commands, sessions, the configuration, how much memory is used.

#![forbid(unsafe_code)]

mod compress;
mod cooler;
mod durable;
mod files;
mod reads;
mod scan;
mod segment;
mod stats;
#[cfg(test)]
mod tests;
mod tier;
mod writer;

pub use cooler::{Conditions, Cooler};
pub use durable::BaseSegments;
pub use files::{AofNeed, Directory, SegmentFile, SegmentFiles, StoredSegment};
pub use stats::{DiskStatus, TierCounters, TierUsage};
pub use tier::{Tier, TierSettings};
