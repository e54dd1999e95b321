//! Lets writers bypass a log that has never been needed, so that they do not contend for its lock.
//!
//! A writer decides while it holds its shard locks. The first reader starts at a snapshot point, which is fixed while
//! all shards are locked and recording is on. Each write is therefore either in the snapshot or in the log after it.

use std::sync::atomic::Ordering::{Acquire, Release};

use super::ReplicationLog;

impl ReplicationLog {
    /// Returns `true` if the caller need not append its write.
    ///
    /// All skipped writes together advance the offset by one. Offset 0 therefore still means that nothing was written,
    /// and no reader can start before the skipped writes.
    #[inline]
    pub fn try_skip(&self) -> bool {
        self.is_skipping() || (!self.is_recording.load(Acquire) && self.start_skipping())
    }

    /// Returns `true` if a write has been skipped and further writes may be skipped, too.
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
            inner.tail_at = inner.end() + 1;
            inner.tail.clear();
            inner.blocks.clear();
            self.changed.store(inner.tail_at, Release);
            self.end.store(inner.tail_at, Release);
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
