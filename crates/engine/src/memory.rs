//! Memory statistics from the allocator and the system.

pub use holdfast_base_memory::allocated::{by_thread as allocated_by_thread, total as used};
pub use holdfast_base_memory::budget::{MemoryCharge, MemoryPool};
pub use holdfast_base_memory::reserve::Share;
pub use holdfast_base_memory::system::{process_limit, system_total};
use nix::unistd::{SysconfVar, sysconf};
use parking_lot::Mutex;
use tikv_jemalloc_ctl::{Access, AsName, arenas, background_thread, epoch, stats, stats_print};

/// Returns the memory that an allocation of `bytes` takes. jemalloc has four size classes per power of two.
#[inline]
pub fn size_class(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// Allocator statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllocatorStats {
    /// Bytes allocated by the program.
    pub allocated: u64,
    /// Bytes in pages that contain allocations.
    pub active: u64,
    /// Bytes in physical pages.
    pub resident: u64,
    /// Bytes mapped.
    pub mapped: u64,
    /// Bytes of virtual memory that the allocator keeps for reuse.
    pub retained: u64,
    /// Bytes of the allocator's own structures.
    pub metadata: u64,
}

/// Reads the allocator statistics. Takes a few microseconds.
pub fn figures() -> AllocatorStats {
    let _advanced = epoch::advance();
    AllocatorStats {
        allocated: stats::allocated::read().unwrap_or(0) as u64,
        active: stats::active::read().unwrap_or(0) as u64,
        resident: stats::resident::read().unwrap_or(0) as u64,
        mapped: stats::mapped::read().unwrap_or(0) as u64,
        retained: stats::retained::read().unwrap_or(0) as u64,
        metadata: stats::metadata::read().unwrap_or(0) as u64,
    }
}

/// True while the allocator keeps no unused pages. The lock serializes changes of its decay times.
static KEEPS_NO_PAGES: Mutex<bool> = Mutex::new(false);

/// Immediately releases all unused pages to the system. Returns `false` if the allocator refuses.
///
/// The allocator normally releases a page once it has been unused for `dirty_decay_ms`. This function temporarily sets
/// that time to 0, which forces the release and needs no `unsafe` code.
pub fn purge() -> bool {
    let keeps_no_pages = KEEPS_NO_PAGES.lock();
    set_decay(true) && set_decay(*keeps_no_pages)
}

/// Makes the allocator release each page as soon as it is unused, or return to its usual delay.
pub fn keep_no_pages(is_on: bool) {
    let mut keeps_no_pages = KEEPS_NO_PAGES.lock();
    if std::mem::replace(&mut *keeps_no_pages, is_on) != is_on {
        set_decay(is_on);
    }
}

/// Sets the decay times of all arenas to 0, or to their initial values. Returns `false` if the allocator refuses.
fn set_decay(is_immediate: bool) -> bool {
    let Ok(arenas) = arenas::narenas::read() else {
        return false;
    };
    let mut done = false;
    for (name, initial) in [
        (b"arena.0.dirty_decay_ms\0".name(), b"opt.dirty_decay_ms\0".name()),
        (b"arena.0.muzzy_decay_ms\0".name(), b"opt.muzzy_decay_ms\0".name()),
    ] {
        let (Ok(mut mib), Ok(initial_ms)) = (name.mib::<[usize; 3]>(), Access::<isize>::read(initial)) else {
            continue;
        };
        for arena in 0..arenas as usize {
            mib[1] = arena;
            // The write fails for an arena that was never used, which has no pages.
            done |= mib.write(if is_immediate { 0 } else { initial_ms }).is_ok();
        }
    }
    done
}

/// Starts or stops the allocator's threads that release unused pages. Without them, an idle server releases none.
pub fn set_background_purge(enabled: bool) {
    if background_thread::read() == Ok(!enabled)
        && let Err(error) = background_thread::write(enabled)
    {
        tracing::debug!(%error, "cannot apply jemalloc-bg-thread");
    }
}

/// Returns the allocator's statistics report.
pub fn report() -> String {
    let mut text = Vec::new();
    let options = stats_print::Options::default();
    match stats_print::stats_print(&mut text, options) {
        Ok(()) => String::from_utf8_lossy(&text).into_owned(),
        Err(e) => format!("The allocator gave no report: {e}\n"),
    }
}

/// Returns the resident set size reported by the kernel, in bytes.
pub fn rss() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm
        .split_whitespace()
        .nth(1)
        .and_then(|p| p.parse().ok())
        .unwrap_or(0);
    let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(0);
    pages * page_bytes as u64
}

/// The allocator and its version.
pub const ALLOCATOR: &str = "jemalloc-5.3.0";
