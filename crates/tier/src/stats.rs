//! The figures that INFO shows.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts of events since the server started.
#[derive(Debug, Default)]
pub struct TierCounters {
    /// Bytes given to the compressor.
    pub compress_in_bytes: AtomicU64,
    /// Bytes that the compressor made of them.
    pub compress_out_bytes: AtomicU64,
    /// Dictionaries that were taken into use.
    pub dictionaries: AtomicU64,
    /// Packed values that were loaded.
    pub unpacked: AtomicU64,
    /// Values that were read from disk one by one.
    pub reads: AtomicU64,
    /// Bytes of those values.
    pub read_bytes: AtomicU64,
    /// Time from the start to the end of those reads, in µs.
    pub read_us: AtomicU64,
    /// Reads for which a thread had to wait, usually with a stripe locked.
    pub blocking_reads: AtomicU64,
    /// Reads that failed or found damage.
    pub read_errors: AtomicU64,
    /// Reads that timed out.
    pub read_timeouts: AtomicU64,
    /// Bytes that snapshots and cleaning have read in file order.
    pub swept_bytes: AtomicU64,
    /// Bytes written to disk, including `cleaned_bytes`.
    pub written_bytes: AtomicU64,
    /// Bytes of the records that cleaning has moved.
    pub cleaned_bytes: AtomicU64,
    /// Writes that failed.
    pub write_errors: AtomicU64,
}

pub(crate) fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Relaxed);
}

/// What the cold values take now.
#[derive(Clone, Copy, Debug, Default)]
pub struct TierUsage {
    /// Number of packed values.
    pub packed_values: u64,
    /// Their memory in bytes, without their keys.
    pub packed_bytes: u64,
    /// Number of values on disk. Some of them may be in memory too.
    pub disk_values: u64,
    /// Bytes of their records.
    pub live_bytes: u64,
    /// Bytes of all segments.
    pub file_bytes: u64,
    /// Bytes of the segments that only the base of the AOF needs.
    pub retained_bytes: u64,
    /// The limit of `file_bytes`.
    pub max_bytes: u64,
    /// Number of segments.
    pub segments: u64,
}

/// Whether more values can go to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskStatus {
    /// There is no directory.
    #[default]
    Off,
    /// They can.
    Ok,
    /// The segments have reached their limit, or the file system is nearly full.
    Full,
    /// The last write has failed.
    Failing,
}

impl DiskStatus {
    /// Returns the name that INFO shows.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Ok => "ok",
            Self::Full => "full",
            Self::Failing => "failing",
        }
    }
}
