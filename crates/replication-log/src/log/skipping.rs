//! Lets writers skip the replication log until it is first needed, so that they neither copy nor share anything.
//!
//! No reader misses a write. A writer decides whether to skip the log while holding its stripe locks. The log's first
//! reader starts from a snapshot. That snapshot begins with all stripes locked and with skipping turned off. Each write
//! is therefore either in the snapshot, or logged after the snapshot began.

use std::sync::atomic::Ordering::{Acquire, Release};

use super::ReplicationLog;

impl ReplicationLog {
    /// Returns `true` if the caller may skip appending its write to the log.
    ///
    /// The first skipped write advances the offset by one, and the following ones leave it unchanged. This ensures that
    /// offset 0 still means "nothing was written". It also prevents a reader from starting at an offset before the
    /// skipped writes.
    #[inline]
    pub fn try_skip(&self) -> bool {
        self.is_skipping() || (!self.is_recording.load(Acquire) && self.start_skipping())
    }

    /// Returns `true` if writes are currently left out of the log. This starts with the first skipped write.
    #[inline]
    pub fn is_skipping(&self) -> bool {
        self.is_skipping.load(Acquire)
    }

    /// Makes [`Self::try_skip`] return `false` from now on. Creating a reader or resetting the log also does this.
    pub fn start_recording(&self) {
        let _inner = self.inner.lock();
        self.is_recording.store(true, Release);
        self.is_skipping.store(false, Release);
    }

    #[cold]
    fn start_skipping(&self) -> bool {
        let mut inner = self.inner.lock();
        if !self.is_recording.load(Acquire) && !self.is_skipping() {
            self.write_locked(&mut inner, |inner| {
                inner.tail_at = inner.end() + 1;
                inner.tail.clear();
                inner.blocks.clear();
            });
            self.is_skipping.store(true, Release);
        }
        self.is_skipping()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn no_reader_can_start_before_skipped_writes() {
        let log = Arc::new(ReplicationLog::new(0));
        assert!(log.try_skip() && log.try_skip());
        assert_eq!((log.end_offset(), log.last_change_offset()), (1, 1));
        assert!(log.reader(0).is_none());
    }

    #[test]
    fn the_first_reader_ends_skipping_permanently() {
        let log = Arc::new(ReplicationLog::new(0));
        assert!(log.try_skip());
        drop(log.reader(log.end_offset()).unwrap());
        assert!(!log.try_skip());
    }
}
