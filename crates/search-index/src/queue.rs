//! The lock of one partition, and the queue that lets writers continue while a query holds it (ADR 0044).
//!
//! Changes are applied in the order of their submission. A change leaves the queue only while the write lock is held,
//! so a thread that gets the lock and finds the queue empty has seen every earlier change.
//!
//! Must not know: what a query does with the partition.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use holdfast_base_threads::budget::MemoryCharge;
use holdfast_search_query::schema::IndexDefinition;
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard, RwLockWriteGuard};

use crate::store::{IndexChange, PartitionContent};
use crate::{IndexStats, QueryDeadline, QueryTimeout};

/// Maximum size of a partition's queue, in bytes. Beyond it, writers interrupt the partition's running queries.
pub(crate) const MAX_QUEUE_BYTES: usize = 64 << 20;

/// Number of bytes of queued changes that a query or the periodic job applies each time it takes the write lock.
const BATCH_BYTES: usize = 8 << 10;

/// Time limit for the periodic job's work on one partition.
const PERIODIC_TIME_LIMIT: Duration = Duration::from_millis(10);

/// How long a writer waits for the lock before it checks again whether a query has taken it.
const WRITER_RETRY_INTERVAL: Duration = Duration::from_micros(200);

/// How long a query waits for the write lock before it checks whether another thread has applied the queued changes.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A partition with its lock and its queue of changes. The alignment prevents false sharing between partitions.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct SharedPartition {
    /// The index definition that writers use to prepare changes. Kept per partition to avoid contention on one lock.
    pub(crate) definition: RwLock<Arc<IndexDefinition>>,
    content: RwLock<PartitionContent>,
    queue: Mutex<ChangeQueue>,
    /// The size of the queued changes. Modified only while `queue` is locked, and 0 if and only if the queue is empty.
    queued_bytes: AtomicUsize,
    pub(crate) max_queued_bytes: AtomicUsize,
    /// The number of queries that hold the read lock.
    running_queries: AtomicUsize,
    /// The number of writers that wait for the lock because the queue is full.
    blocked_writers: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct ChangeQueue {
    changes: VecDeque<IndexChange>,
    /// The total number of changes dequeued so far.
    taken: u64,
    /// Keeps the changes from evicting keys, because only a slow query makes them pile up.
    charge: MemoryCharge,
}

/// Decrements `running_queries` when dropped, even if the query panics.
struct RunningQueryGuard<'a>(&'a AtomicUsize);

impl SharedPartition {
    pub(crate) fn new(definition: &Arc<IndexDefinition>, max_queued_bytes: usize) -> Self {
        Self {
            definition: RwLock::new(Arc::clone(definition)),
            content: RwLock::new(PartitionContent::new(Arc::clone(definition))),
            queue: Mutex::default(),
            queued_bytes: AtomicUsize::new(0),
            max_queued_bytes: AtomicUsize::new(max_queued_bytes),
            running_queries: AtomicUsize::new(0),
            blocked_writers: Arc::default(),
        }
    }

    /// Applies `change`, or queues it if a query holds the lock. May wait for other writers. If the queue is full,
    /// interrupts the running queries and waits for them to stop.
    pub(crate) fn submit(&self, change: IndexChange) {
        let mut content = self.lock_unless_queried();
        if let Some(content) = &mut content
            && self.queued_bytes() == 0
        {
            return content.apply(change);
        }
        let bytes = change.bytes();
        if self.enqueue(change) > self.max_queued_bytes.load(Ordering::Relaxed) && content.is_none() {
            content = Some(self.interrupt_queries());
        }
        if let Some(content) = &mut content {
            // Each writer applies more bytes than it has queued, so the queue shrinks.
            self.apply_queued(content, 2 * bytes);
        }
    }

    /// Takes the write lock if it is free and no change is queued. The content then reflects every earlier change.
    pub(crate) fn lock_if_idle(&self) -> Option<RwLockWriteGuard<'_, PartitionContent>> {
        self.content.try_write().filter(|_| self.queued_bytes() == 0)
    }

    /// Applies the changes that were queued before this call.
    pub(crate) fn catch_up(&self, deadline: &QueryDeadline) -> Result<(), QueryTimeout> {
        if self.queued_bytes() == 0 {
            return Ok(());
        }
        let target = {
            let queue = self.queue.lock();
            queue.taken + queue.changes.len() as u64
        };
        while self.queue.lock().taken < target {
            deadline.check()?;
            if let Some(mut content) = self.content.try_write_for(QUERY_RETRY_INTERVAL) {
                self.apply_queued(&mut content, BATCH_BYTES);
            }
        }
        Ok(())
    }

    /// Applies queued changes until the queue is empty, the lock is busy, or the time limit is reached.
    pub(crate) fn catch_up_if_idle(&self) {
        let start = Instant::now();
        while self.queued_bytes() > 0
            && start.elapsed() < PERIODIC_TIME_LIMIT
            && let Some(mut content) = self.content.try_write()
        {
            self.apply_queued(&mut content, BATCH_BYTES);
        }
    }

    /// Runs `query` under the read lock. `query` must use the deadline passed to it, because only that deadline reports
    /// an interruption by blocked writers.
    pub(crate) fn read<T>(
        &self,
        deadline: &QueryDeadline,
        query: impl FnOnce(&PartitionContent, &QueryDeadline) -> Result<T, QueryTimeout>,
    ) -> Result<T, QueryTimeout> {
        deadline.check()?;
        let content = match deadline.end() {
            Some(end) => self.content.try_read_until(end).ok_or(QueryTimeout::Elapsed)?,
            None => self.content.read(),
        };
        self.running_queries.fetch_add(1, Ordering::Relaxed);
        let _running = RunningQueryGuard(&self.running_queries);
        query(&content, &deadline.interrupted_by(&self.blocked_writers))
    }

    /// Runs a short function under the read lock, without waiting for queries.
    pub(crate) fn peek<T>(&self, look: impl FnOnce(&PartitionContent) -> T) -> T {
        // A plain `read` would block behind a thread that wants the write lock and is itself waiting for a query.
        look(&self.content.read_recursive())
    }

    /// Runs a short function under the write lock. It must not change any document.
    /// A waiting thread gets the lock next.
    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut PartitionContent) -> T) -> T {
        let mut content = self.content.write();
        let result = change(&mut content);
        RwLockWriteGuard::unlock_fair(content);
        result
    }

    /// Runs `prepare` under the read lock, and then `apply` under the write lock, with no change in between. Writers
    /// queue their changes as they do behind a query, but they cannot interrupt it.
    pub(crate) fn read_then_write<P, T>(
        &self,
        prepare: impl FnOnce(&PartitionContent) -> Option<P>,
        apply: impl FnOnce(&mut PartitionContent, P) -> Option<T>,
    ) -> Option<T> {
        let content = self.content.upgradable_read();
        self.running_queries.fetch_add(1, Ordering::Relaxed);
        let _running = RunningQueryGuard(&self.running_queries);
        let prepared = prepare(&content)?;
        apply(&mut RwLockUpgradableReadGuard::upgrade(content), prepared)
    }

    pub(crate) fn add_to_stats(&self, stats: &mut IndexStats) {
        self.peek(|content| content.add_to_stats(stats));
        stats.document_bytes += self.queued_bytes() as u64;
    }

    /// Takes the write lock, or returns `None` if a query holds the lock. If another writer holds it, this waits,
    /// because queueing the change instead would let changes arrive faster than they are applied.
    fn lock_unless_queried(&self) -> Option<RwLockWriteGuard<'_, PartitionContent>> {
        let mut content = self.content.try_write();
        while content.is_none() && self.running_queries.load(Ordering::Relaxed) == 0 {
            content = self.content.try_write_for(WRITER_RETRY_INTERVAL);
        }
        content
    }

    fn interrupt_queries(&self) -> RwLockWriteGuard<'_, PartitionContent> {
        self.blocked_writers.fetch_add(1, Ordering::Relaxed);
        let content = self.content.write();
        self.blocked_writers.fetch_sub(1, Ordering::Relaxed);
        content
    }

    /// Appends `change` to the queue. Returns the new size of the queue in bytes.
    fn enqueue(&self, change: IndexChange) -> usize {
        let bytes = change.bytes();
        let mut queue = self.queue.lock();
        queue.changes.push_back(change);
        let total = self.queued_bytes.fetch_add(bytes, Ordering::AcqRel) + bytes;
        queue.charge.set(total as u64);
        total
    }

    fn dequeue(&self) -> Option<IndexChange> {
        let mut queue = self.queue.lock();
        let change = queue.changes.pop_front()?;
        queue.taken += 1;
        if queue.changes.is_empty() {
            queue.changes.shrink_to(16);
        }
        self.queued_bytes.fetch_sub(change.bytes(), Ordering::AcqRel);
        queue.charge.set(self.queued_bytes() as u64);
        Some(change)
    }

    /// Applies queued changes, oldest first, until their total size reaches `bytes` or the queue is empty.
    fn apply_queued(&self, content: &mut PartitionContent, mut bytes: usize) {
        while bytes > 0
            && let Some(change) = self.dequeue()
        {
            bytes = bytes.saturating_sub(change.bytes());
            content.apply(change);
        }
    }

    fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Acquire)
    }
}

impl Drop for RunningQueryGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
