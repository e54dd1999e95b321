//! Assigns each thread an index (its *row*) in the arrays that hold per-thread data, such as statistics.
//!
//! Must not know: the tables.

/// Identifies a non-worker thread in the arrays of per-thread data.
#[derive(Clone, Copy, Debug)]
pub enum RowOwner {
    /// Any thread that has no entry of its own. All such threads share one entry.
    Shared,
    /// The thread that runs periodic jobs.
    Cron,
    /// The thread that frees large values.
    Reclaim,
    /// The thread that loads files at startup.
    Loader,
    /// The thread that applies the primary's stream.
    Applier,
}

/// Assigns indexes in the arrays of per-thread data. The workers come first, followed by the threads in [`RowOwner`].
#[derive(Clone, Copy, Debug)]
pub struct ThreadRows {
    /// Number of workers: the value of `io-threads`.
    pub io_threads: usize,
    /// Number of event loops: `io-threads`, plus a spare loop that is started on demand.
    pub event_loops: usize,
}

impl ThreadRows {
    /// Creates the layout for the given `io-threads`.
    pub fn new(io_threads: usize) -> Self {
        Self {
            io_threads,
            event_loops: io_threads + 1,
        }
    }

    /// Returns the maximum number of extra worker threads, which take over the connections of a busy worker. It grows with
    /// `io-threads`, because the connections of all workers may be on one event loop.
    pub fn standby_threads(self) -> usize {
        7 + self.io_threads
    }

    /// Returns the workers' indexes in the per-thread tables.
    pub fn workers(self) -> std::ops::Range<usize> {
        0..self.event_loops + self.standby_threads()
    }

    /// Returns a non-worker thread's index in the per-thread tables.
    pub fn of(self, owner: RowOwner) -> usize {
        self.workers().end + owner as usize
    }

    /// Returns the number of entries in each per-thread table.
    pub fn count(self) -> usize {
        self.of(RowOwner::Applier) + 1
    }
}
