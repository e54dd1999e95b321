//! Budgets for memory that is not data, such as the memory of queries and scripts (ADR 0030).
//!
//! The owner of such memory derives its budget from [`effective_limit`], and holds a [`MemoryCharge`] for the bytes that
//! it uses. Charged bytes do not count toward `maxmemory`, so they never evict a key or make a write fail. The owner must
//! therefore limit them.
//!
//! Must not know: what the memory is used for, the configuration.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use crate::memory;

/// A user of a shared budget may always take this many bytes, so that large users cannot make small ones fail.
pub const MIN_SHARE_BYTES: u64 = 1 << 20;

/// The sum of all charges, in bytes.
static CHARGED: AtomicU64 = AtomicU64::new(0);

/// The buffers and statistics of all threads. They need no budget, because each has a maximum size.
static THREADS: LazyLock<MemoryPool> = LazyLock::new(MemoryPool::default);

/// A group of charges that share one budget. Clones refer to the same group.
#[derive(Clone, Debug, Default)]
pub struct MemoryPool(Arc<AtomicU64>);

/// Allocated bytes that do not count toward `maxmemory` while this value exists.
///
/// Change a charge on the thread that has allocated or freed the memory, after it has done so. In a struct, declare the
/// charge after the fields that it pays for, so that it is dropped last.
#[derive(Debug, Default)]
pub struct MemoryCharge {
    pool: MemoryPool,
    bytes: u64,
}

/// A byte buffer that is charged to a pool until it is dropped, on whichever thread.
#[derive(Debug)]
pub struct ChargedBuffer {
    bytes: Vec<u8>,
    charge: MemoryCharge,
}

/// The error for a buffer that would exceed its share of a budget. Holds the share, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareExceeded(pub u64);

/// A pool with the limit for all of its charges together.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    /// The charges.
    pub pool: MemoryPool,
    /// The limit, in bytes.
    pub limit_bytes: u64,
}

impl MemoryPool {
    /// Charges `bytes` to this pool. The calling thread must have allocated them.
    pub fn hold(&self, bytes: Vec<u8>) -> ChargedBuffer {
        let mut charge = self.charge();
        charge.set(bytes.capacity() as u64);
        ChargedBuffer { bytes, charge }
    }

    /// Returns a new charge of 0 bytes in this pool.
    pub fn charge(&self) -> MemoryCharge {
        MemoryCharge {
            pool: self.clone(),
            bytes: 0,
        }
    }

    /// Returns the sum of this pool's charges, in bytes.
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl MemoryCharge {
    /// Returns a charge for `bytes` of a thread's buffers or statistics. The calling thread must have allocated them.
    ///
    /// Unlike [`Self::set`], this does not publish the thread's usage. In the middle of a batch, that would include an
    /// unsent reply, which must not evict keys.
    pub fn for_thread(bytes: usize) -> Self {
        let mut charge = THREADS.charge();
        charge.add(bytes as u64);
        charge
    }

    /// Returns the charged bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Changes the charge to `bytes`, and publishes this thread's memory usage.
    pub fn set(&mut self, bytes: u64) {
        // Eviction compares the usage minus the charges with `maxmemory`. This order ensures that the difference is
        // never too high, not even briefly.
        self.add(bytes.saturating_sub(self.bytes));
        memory::publish();
        let removed = std::mem::replace(&mut self.bytes, bytes) - bytes;
        for total in [&CHARGED, &*self.pool.0] {
            total.fetch_sub(removed, Ordering::SeqCst);
        }
        memory::note_charge(-(removed as i64));
    }

    fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        for total in [&CHARGED, &*self.pool.0] {
            total.fetch_add(bytes, Ordering::SeqCst);
        }
        memory::note_charge(bytes as i64);
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.set(0);
        }
    }
}

impl AsRef<[u8]> for ChargedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl MemoryBudget {
    /// Checks that `charge`, which belongs to this budget, may grow to `bytes`.
    ///
    /// # Errors
    /// Fails if `bytes` exceeds both [`MIN_SHARE_BYTES`] and the charge's [`fair_share`].
    pub fn check(&self, charge: &MemoryCharge, bytes: u64) -> Result<(), ShareExceeded> {
        let others = self.pool.bytes().saturating_sub(charge.bytes());
        let share = fair_share(self.limit_bytes, others).max(MIN_SHARE_BYTES);
        (bytes <= share).then_some(()).ok_or(ShareExceeded(share))
    }

    /// Appends `data` to `buffer`, which belongs to this budget.
    ///
    /// # Errors
    /// See [`Self::check`]. The buffer is then unchanged.
    pub fn append(&self, buffer: &mut ChargedBuffer, data: &[u8]) -> Result<(), ShareExceeded> {
        let ChargedBuffer { bytes, charge } = buffer;
        if data.len() > bytes.capacity() - bytes.len() {
            self.check(charge, (bytes.len() + data.len()) as u64)?;
            // Grow by a quarter instead of doubling, because unused capacity is charged too.
            bytes.reserve_exact(data.len().max(bytes.len() / 4));
            charge.set(bytes.capacity() as u64);
        }
        bytes.extend_from_slice(data);
        Ok(())
    }
}

/// Returns how much of `total` one user may take: half of what the `others` have left. Some of the total therefore
/// always remains for the next user.
pub fn fair_share(total: u64, others: u64) -> u64 {
    total.saturating_sub(others) / 2
}

/// Returns the sum of all charges, in bytes.
pub fn charged() -> u64 {
    CHARGED.load(Ordering::SeqCst)
}

/// Returns the part of [`charged`] that is due to [`MemoryCharge::for_thread`], in bytes.
pub fn charged_for_threads() -> u64 {
    THREADS.bytes()
}

/// Returns the limit of which budgets are a fraction, in bytes: the lower of `maxmemory` and [`process_limit`]. A
/// `maxmemory` of 0 means that it is not set.
pub fn effective_limit(maxmemory: u64) -> u64 {
    match maxmemory {
        0 => process_limit(),
        bytes => bytes.min(process_limit()),
    }
}

/// Returns the memory that the process may use, in bytes: the machine's memory or the cgroup's limit, whichever is lower.
/// Only the first call reads the limits.
pub fn process_limit() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    *LIMIT.get_or_init(|| {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        let limits = cgroup_limit(read).into_iter().chain([system_total()]);
        limits.filter(|bytes| *bytes > 0).min().unwrap_or(u64::MAX)
    })
}

/// Returns the machine's total memory, in bytes.
pub fn system_total() -> u64 {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kilobytes: u64 = info
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|n| n.parse().ok())
        .unwrap_or(0);
    kilobytes * 1024
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, for cgroup v1 and v2. In a container,
/// only the root directory may exist, and it then holds the container's limit.
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let memberships = read(Path::new("/proc/self/cgroup"))?;
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let limit = |group| read(&Path::new(root).join(group).join(file))?.trim().parse().ok();
        Path::new(group).ancestors().filter_map(limit).min()
    };
    memberships.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_applies() {
        let service = [
            ("/proc/self/cgroup", "0::/system.slice/holdfast.service\n"),
            ("/sys/fs/cgroup/system.slice/holdfast.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "500\n"),
        ];
        assert_eq!(limit_with(&service), Some(500));
        assert_eq!(limit_with(&service[..2]), None);
        let container_v1 = [
            ("/proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/1f\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "700\n"),
            ("/sys/fs/cgroup/memory/other/memory.limit_in_bytes", "1\n"),
        ];
        assert_eq!(limit_with(&container_v1), Some(700));
    }

    #[test]
    fn a_charge_counts_in_its_pool_and_in_the_total_until_it_is_dropped() {
        let pool = MemoryPool::default();
        let (mut first, mut second, mut alone) = (pool.charge(), pool.charge(), MemoryCharge::default());
        first.set(100);
        second.set(30);
        alone.set(5);
        first.set(60);
        assert_eq!((pool.bytes(), charged()), (90, 95));
        drop((first, alone));
        assert_eq!((pool.bytes(), charged()), (30, 30));
    }
}
