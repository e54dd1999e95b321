//! What the allocator and the system say about memory; how much is in use, for `maxmemory`.

pub use holdfast_threads::memory::{note_unsent, publish, unsent, used};
use parking_lot::Mutex;
use tikv_jemalloc_ctl::{Access, AsName, arenas, epoch, stats, stats_print};

/// The allocator's own figures.
#[derive(Clone, Copy, Debug, Default)]
pub struct Figures {
    /// Bytes in allocations of the program.
    pub allocated: u64,
    /// Bytes in pages with such allocations.
    pub active: u64,
    /// Bytes in physical pages.
    pub resident: u64,
    /// Bytes mapped.
    pub mapped: u64,
    /// Bytes kept by the allocator for later.
    pub retained: u64,
    /// Bytes of the allocator's own structures.
    pub metadata: u64,
}

/// Asks the allocator; costs some microseconds.
pub fn figures() -> Figures {
    let _advanced = epoch::advance();
    Figures {
        allocated: stats::allocated::read().unwrap_or(0) as u64,
        active: stats::active::read().unwrap_or(0) as u64,
        resident: stats::resident::read().unwrap_or(0) as u64,
        mapped: stats::mapped::read().unwrap_or(0) as u64,
        retained: stats::retained::read().unwrap_or(0) as u64,
        metadata: stats::metadata::read().unwrap_or(0) as u64,
    }
}

/// Gives unused pages back to the system at once, all of them.
///
/// The allocator gives them back by itself when they have not been needed for `dirty_decay_ms`; setting that time to 0
/// makes it do so now, by a call that is safe. False: it refused.
pub fn purge() -> bool {
    /// Two at once would take each other's 0 for the time to go back to.
    static ONE: Mutex<()> = Mutex::new(());
    let _one = ONE.lock();
    let Ok(arenas) = arenas::narenas::read() else {
        return false;
    };
    let mut done = false;
    for name in [
        b"arena.0.dirty_decay_ms\0".name(),
        b"arena.0.muzzy_decay_ms\0".name(),
    ] {
        let Ok(mut mib) = name.mib::<[usize; 3]>() else {
            continue;
        };
        for arena in 0..arenas as usize {
            mib[1] = arena;
            // An arena that nobody has used yet is refused: it has nothing to give.
            if let Ok(before) = Access::<isize>::update(&mib, 0) {
                done |= mib.write(before).is_ok();
            }
        }
    }
    done
}

/// The allocator's own report.
pub fn report() -> String {
    let mut text = Vec::new();
    let options = stats_print::Options::default();
    match stats_print::stats_print(&mut text, options) {
        Ok(()) => String::from_utf8_lossy(&text).into_owned(),
        Err(e) => format!("The allocator gave no report: {e}\n"),
    }
}

/// Resident set of the process in bytes, from the kernel.
pub fn rss() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = statm
        .split_whitespace()
        .nth(1)
        .and_then(|p| p.parse().ok())
        .unwrap_or(0);
    pages * 4096
}

/// The allocator and its version.
pub const ALLOCATOR: &str = "jemalloc-5.3.0";

/// Memory of the machine in bytes.
pub fn of_machine() -> u64 {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kilobytes: u64 = info
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|n| n.parse().ok())
        .unwrap_or(0);
    kilobytes * 1024
}

/// Bytes that the process may use: the memory of the machine, or the limit of its control group if that is lower.
pub fn available_at_most() -> u64 {
    let limits = [
        "/sys/fs/cgroup/memory.max",
        "/sys/fs/cgroup/memory/memory.limit_in_bytes",
    ];
    let limits = limits
        .iter()
        .filter_map(|path| std::fs::read_to_string(path).ok()?.trim().parse().ok());
    limits
        .chain([of_machine()])
        .filter(|bytes| *bytes > 0)
        .min()
        .unwrap_or(u64::MAX)
}
