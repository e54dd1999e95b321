//! The reserve: the memory beside `maxmemory`, in which everything lives that is not data.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::{allocated, data, pages, request};

/// The reserve exceeds `maxmemory` by at most this many bytes, however large the machine is.
const MAX_EXCESS_BYTES: u64 = 1 << 30;

/// The numbers of the latest [`Reserve::apply`], from which [`room`] follows.
static BYTES: AtomicU64 = AtomicU64::new(0);
static MAXMEMORY: AtomicU64 = AtomicU64::new(0);
static BESIDE_DATA: AtomicU64 = AtomicU64::new(u64::MAX);
static MAX_ALLOCATED: AtomicU64 = AtomicU64::new(u64::MAX);

/// A kind of memory with a share of the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Pages that the allocator keeps or has only partly filled, thread stacks, and the program.
    Allocator,
    /// The input, output and queued commands of connections.
    Clients,
    /// The working memory of running commands, and requests over several nodes.
    Commands,
    /// Running scripts.
    Scripts,
    /// Search queries and their cursors.
    Queries,
    /// The old values that a snapshot has yet to write.
    Snapshot,
    /// The log that replicas, the AOF and backups have yet to read. All readers share one copy.
    Log,
    /// Cached scripts, tracked keys and receipts, a third each.
    Caches,
}

impl Share {
    /// All shares.
    pub const ALL: [Self; 8] = [
        Self::Allocator,
        Self::Clients,
        Self::Commands,
        Self::Scripts,
        Self::Queries,
        Self::Snapshot,
        Self::Log,
        Self::Caches,
    ];

    /// Returns the share's part of the reserve. The parts add up to 100.
    pub const fn percent(self) -> u64 {
        match self {
            Self::Allocator => 18,
            Self::Clients => 22,
            Self::Commands => 14,
            Self::Scripts => 8,
            Self::Queries => 10,
            Self::Snapshot => 6,
            Self::Log => 16,
            Self::Caches => 6,
        }
    }
}

/// The size of the reserve for one configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserve {
    /// The memory of the cgroup or the machine, in bytes.
    pub process_limit: u64,
    /// The directive, in bytes. 0 means that it is not set.
    pub maxmemory: u64,
}

impl Reserve {
    /// Returns the size in bytes: what `maxmemory` leaves of the process's limit, but at most `maxmemory` plus 1 GiB.
    /// Without `maxmemory`, it is half of the limit.
    pub fn bytes(self) -> u64 {
        if self.maxmemory == 0 {
            return self.process_limit / 2;
        }
        let left = self.process_limit.saturating_sub(self.maxmemory);
        (left.max(self.min_bytes())).min(self.maxmemory.saturating_add(MAX_EXCESS_BYTES))
    }

    /// Returns the highest `maxmemory` that leaves room for the smallest reserve, in bytes.
    pub fn highest_maxmemory(self) -> u64 {
        self.process_limit - self.min_bytes()
    }

    fn min_bytes(self) -> u64 {
        self.process_limit / 8
    }

    /// Returns a share in bytes.
    pub fn share(self, share: Share) -> u64 {
        self.bytes() / 100 * share.percent()
    }

    /// Makes this the reserve of the process. `granted_bytes` is what directives allow beyond the shares.
    pub fn apply(self, granted_bytes: u64) {
        let for_allocator = self.share(Share::Allocator);
        BYTES.store(self.bytes(), Relaxed);
        MAXMEMORY.store(self.maxmemory, Relaxed);
        BESIDE_DATA.store(
            match self.maxmemory {
                0 => u64::MAX,
                _ => (self.bytes() - for_allocator).saturating_add(granted_bytes),
            },
            Relaxed,
        );
        MAX_ALLOCATED.store(self.process_limit - for_allocator, Relaxed);
    }
}

/// Returns the most bytes that the process should allocate. Data that exceeds `maxmemory`, as on a replica, raises it.
pub fn ceiling() -> u64 {
    let data = data::total().max(MAXMEMORY.load(Relaxed));
    (data.saturating_add(BESIDE_DATA.load(Relaxed))).min(MAX_ALLOCATED.load(Relaxed))
}

/// Returns the size of the process's reserve, in bytes.
pub(crate) fn bytes() -> u64 {
    BYTES.load(Relaxed)
}

/// Returns `bytes` if the reserve has at least 1 GiB, and proportionally less otherwise. This limits a queue that is empty
/// unless a peer is slow, and that therefore has no share.
pub fn scaled(bytes: usize) -> usize {
    const FULL_SIZE_MIB: u64 = 1024;
    match self::bytes() >> 20 {
        mib @ 1..FULL_SIZE_MIB => (bytes as u64 * mib / FULL_SIZE_MIB) as usize,
        _ => bytes,
    }
}

/// Returns the part of the [`room`] that large requests must leave. It is for what is never refused: small requests on all
/// threads, and the log.
pub fn cushion() -> u64 {
    scaled(256 << 20) as u64
}

/// Returns the bytes that this thread may still allocate below the [`ceiling`].
pub fn room() -> u64 {
    unallocated().saturating_sub(request::claimed_by_others())
}

/// Like [`room`], but includes what requests have claimed.
pub(crate) fn unallocated() -> u64 {
    // The overhead grows with the number of threads, so no share bounds it. The other half of the allocator's share is for the
    // program and the kernel.
    let excess = pages::overhead().saturating_sub(bytes() / 100 * Share::Allocator.percent() / 2);
    let limit = ceiling().min(MAX_ALLOCATED.load(Relaxed).saturating_sub(excess));
    limit.saturating_sub(allocated::total())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up() {
        assert_eq!(Share::ALL.map(Share::percent).iter().sum::<u64>(), 100);
    }

    #[test]
    fn the_reserve_is_what_maxmemory_leaves_within_bounds() {
        let megabytes = |process_limit: u64, maxmemory: u64| {
            let (process_limit, maxmemory) = (process_limit << 20, maxmemory << 20);
            Reserve {
                process_limit,
                maxmemory,
            }
            .bytes()
                >> 20
        };
        assert_eq!(megabytes(1024, 0), 512);
        assert_eq!(megabytes(1024, 600), 424);
        assert_eq!(megabytes(1024, 2000), 128);
        assert_eq!(megabytes(64_000, 100), 1124);
    }
}
