//! Assigns each thread its row in the per-thread tables, such as the statistics.
//!
//! Must not know: the tables.

/// Maximum number of extra worker threads, which take over the connections of a busy worker.
pub const STANDBY_THREADS: usize = 8;

/// A thread that has a row in the per-thread tables.
#[derive(Clone, Copy, Debug)]
pub enum RowOwner {
    /// All threads without their own row.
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

/// The layout of the per-thread tables: the workers come first, followed by each [`RowOwner`].
#[derive(Clone, Copy, Debug)]
pub struct ThreadRows {
    /// Number of event loops: `io-threads`, plus a spare loop that is started on demand.
    pub event_loops: usize,
}

impl ThreadRows {
    /// Creates the layout for the given `io-threads`.
    pub fn new(io_threads: usize) -> Self {
        Self {
            event_loops: io_threads + 1,
        }
    }

    /// Returns the rows of the worker threads.
    pub fn workers(self) -> std::ops::Range<usize> {
        0..self.event_loops + STANDBY_THREADS
    }

    /// Returns the row of a thread that is not a worker.
    pub fn of(self, owner: RowOwner) -> usize {
        self.workers().end + owner as usize
    }

    /// Returns the number of rows.
    pub fn count(self) -> usize {
        self.of(RowOwner::Applier) + 1
    }
}
