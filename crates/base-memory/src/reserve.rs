//! The reserve: the memory beside `maxmemory`, in which everything lives that is not data.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::{allocated, data};

/// The reserve exceeds `maxmemory` by at most this many bytes, however large the machine is.
const MAX_EXCESS_BYTES: u64 = 1 << 30;

/// The three numbers of the latest [`Reserve::apply`], from which [`room`] follows.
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

/// Returns the bytes that may still be allocated below the [`ceiling`].
pub fn room() -> u64 {
    ceiling().saturating_sub(allocated::total())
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
