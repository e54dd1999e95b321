//! A bounded queue that passes batches from the reader thread to the decoder threads. Processed batches are returned
//! for reuse.
//!
//! Must not know: what a batch is.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

/// A bounded, blocking queue of reusable batches.
#[derive(Debug)]
pub struct BatchQueue<T> {
    state: Mutex<BatchQueueState<T>>,
    /// Signaled when a batch is pushed or the queue is closed.
    filled: Condvar,
    /// Signaled when a batch is popped or the queue is closed.
    emptied: Condvar,
    limit: usize,
}

#[derive(Debug)]
struct BatchQueueState<T> {
    waiting: VecDeque<T>,
    used: Vec<T>,
    closed: bool,
}

impl<T: Default> BatchQueue<T> {
    /// Creates a queue that holds at most `limit` batches.
    pub fn new(limit: usize) -> Self {
        Self {
            state: Mutex::new(BatchQueueState {
                waiting: VecDeque::with_capacity(limit),
                used: Vec::new(),
                closed: false,
            }),
            filled: Condvar::new(),
            emptied: Condvar::new(),
            limit,
        }
    }

    /// Returns an empty batch to fill.
    pub fn empty(&self) -> T {
        self.state.lock().used.pop().unwrap_or_default()
    }

    /// Pushes a batch, waiting for space if needed. Returns `false` and drops the batch if the queue is closed.
    pub fn push(&self, full: T) -> bool {
        let mut state = self.state.lock();
        while state.waiting.len() >= self.limit && !state.closed {
            self.emptied.wait(&mut state);
        }
        if state.closed {
            return false;
        }
        state.waiting.push_back(full);
        self.filled.notify_one();
        true
    }

    /// Waits for the next batch. Returns `None` if the queue is closed and empty.
    pub fn pop(&self) -> Option<T> {
        let mut state = self.state.lock();
        loop {
            if let Some(full) = state.waiting.pop_front() {
                self.emptied.notify_one();
                return Some(full);
            }
            if state.closed {
                return None;
            }
            self.filled.wait(&mut state);
        }
    }

    /// Recycles a used batch.
    pub fn give_back(&self, used: T) {
        self.state.lock().used.push(used);
    }

    /// Closes the queue. Batches already queued can still be popped.
    pub fn close(&self) {
        self.state.lock().closed = true;
        self.filled.notify_all();
        self.emptied.notify_all();
    }
}

/// A guard that closes the queue if its thread panics, so that other threads do not wait forever.
#[derive(Debug)]
pub struct CloseOnPanic<'q, T: Default>(pub &'q BatchQueue<T>);

impl<T: Default> Drop for CloseOnPanic<'_, T> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_loss_and_no_deadlock() {
        let queue = BatchQueue::<u64>::new(2);
        let sums = std::thread::scope(|scope| {
            let takers = [(); 3].map(|()| {
                scope.spawn(|| {
                    let mut sum = 0;
                    while let Some(n) = queue.pop() {
                        sum += n;
                        queue.give_back(n);
                    }
                    sum
                })
            });
            assert!((1..=1_000).all(|n| queue.push(n)));
            queue.close();
            takers.map(|taker| taker.join().unwrap())
        });
        assert_eq!(sums.iter().sum::<u64>(), 500_500);
        assert!(!queue.push(1) && queue.pop().is_none());
        assert_ne!(queue.empty(), 0);
    }

    #[test]
    fn blocked_sender_sees_a_panic() {
        let queue = BatchQueue::<u64>::new(1);
        std::thread::scope(|scope| {
            let taker = scope.spawn(|| {
                let _close = CloseOnPanic(&queue);
                queue.pop();
                panic!("on purpose");
            });
            while queue.push(1) {}
            assert!(taker.join().is_err());
        });
    }
}
