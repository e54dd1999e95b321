//! The parts of `std`, `parking_lot` and `tokio` that the included files use, built on shuttle's types.

use real_std::ops::{Deref, DerefMut};
use real_std::time::Duration;
pub use real_std::{cell, collections, fmt, future, io, mem, ops, panic, pin, time};

/// Replaces `std::sync`.
pub mod sync {
    pub use real_std::sync::{Arc, OnceLock};
    pub use shuttle::sync::atomic;
}

/// Replaces `std::thread`.
pub mod thread {
    pub use shuttle::thread::{JoinHandle, Thread, park};

    /// Lets the other threads run. The models have no time.
    pub fn sleep(_: crate::time::Duration) {
        shuttle::thread::yield_now();
    }
}

/// Replaces `std::task` and `tokio::task`.
pub mod task {
    pub use real_std::task::{Context, Poll, Waker};
    pub use shuttle::future::{spawn, yield_now};

    /// Returns `None`, because no model has a tokio task.
    pub fn try_id() -> Option<()> {
        None
    }
}

/// Replaces `tokio::runtime`.
pub mod runtime {
    use shuttle::sync::atomic::{AtomicBool, Ordering};

    /// A runtime without sockets and timers.
    #[derive(Debug, Default)]
    pub struct Runtime {
        is_driven: AtomicBool,
    }

    impl Runtime {
        /// Returns a guard that does nothing.
        pub fn enter(&self) -> &Self {
            self
        }

        /// Runs `future` on this thread.
        ///
        /// # Panics
        /// Panics if another thread is in this function, because an event loop must have one owner.
        pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
            let was_driven = self.is_driven.swap(true, Ordering::SeqCst);
            assert!(!was_driven, "two threads own the event loop");
            let result = shuttle::future::block_on(future);
            self.is_driven.store(false, Ordering::SeqCst);
            result
        }
    }
}

/// Replaces `parking_lot::Mutex`.
#[derive(Debug, Default)]
pub struct Mutex<T>(shuttle::sync::Mutex<T>);

/// Replaces `parking_lot::MutexGuard`.
#[derive(Debug)]
pub struct MutexGuard<'m, T> {
    mutex: &'m Mutex<T>,
    /// `None` only while a function of this file has released the lock.
    held: Option<shuttle::sync::MutexGuard<'m, T>>,
}

/// Replaces `parking_lot::Condvar`.
#[derive(Debug, Default)]
pub struct Condvar(shuttle::sync::Condvar);

#[allow(missing_docs, reason = "see parking_lot")]
impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(shuttle::sync::Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        let held = self.0.lock().ok();
        MutexGuard { mutex: self, held }
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        let held = Some(self.0.try_lock().ok()?);
        Some(MutexGuard { mutex: self, held })
    }

    pub fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T>> {
        self.try_lock().or_else(|| {
            thread::sleep(timeout);
            self.try_lock()
        })
    }
}

#[allow(missing_docs, reason = "see parking_lot")]
impl<T> MutexGuard<'_, T> {
    pub fn unlocked(guard: &mut Self, work: impl FnOnce()) {
        guard.held = None;
        work();
        *guard = guard.mutex.lock();
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.held.as_ref().expect("no thread has panicked")
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.held.as_mut().expect("no thread has panicked")
    }
}

#[allow(missing_docs, reason = "see parking_lot")]
impl Condvar {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        guard.held = guard.held.take().and_then(|held| self.0.wait(held).ok());
    }

    pub fn wait_while<T>(&self, guard: &mut MutexGuard<'_, T>, must_wait: impl Fn(&mut T) -> bool) {
        while must_wait(guard) {
            self.wait(guard);
        }
    }

    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}
