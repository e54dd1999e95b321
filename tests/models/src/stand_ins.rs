//! The items that the included files need from the rest of their crates.

use std::io;
use std::thread::JoinHandle;

/// The part of a connection that the reply gate uses.
#[allow(missing_docs, reason = "see the engine's `client`")]
pub mod client {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures_util::task::AtomicWaker;

    pub mod flag {
        pub const NO_REPLICATION_ACKS: u32 = 1;
        pub const KILLED: u32 = 2;
        pub const STANDALONE: u32 = 4;
        pub const GUEST: u32 = 8;
        pub const MAILBOX_INVALID: u32 = 16;
    }

    #[derive(Debug, Default)]
    pub struct Client {
        pub released_in: AtomicU32,
        pub waker: AtomicWaker,
        pub flags: AtomicU32,
    }

    impl Client {
        pub fn has_flag(&self, bit: u32) -> bool {
            self.flags.load(Ordering::Relaxed) & bit != 0
        }

        pub fn set_flag(&self, bit: u32, is_set: bool) {
            match is_set {
                true => self.flags.fetch_or(bit, Ordering::Relaxed),
                false => self.flags.fetch_and(!bit, Ordering::Relaxed),
            };
        }

        pub fn kill(&self) {
            self.set_flag(flag::KILLED, true);
            self.waker.wake();
        }
    }
}

/// The models have no time, so a thread does not spin.
#[allow(missing_docs, reason = "see the storage's `contention`")]
pub mod contention {
    use std::time::Duration;

    use crate::{Mutex, MutexGuard};

    #[derive(Debug, Default)]
    pub struct ParkedThreads(());

    impl ParkedThreads {
        pub fn during<R>(&self, wait: impl FnOnce() -> R) -> R {
            wait()
        }

        pub fn let_pass<T>(&self, _lock: &Mutex<T>) {}
    }

    pub fn lock_for<'l, T>(
        lock: &'l Mutex<T>,
        _number: u16,
        _: &ParkedThreads,
        timeout: Duration,
    ) -> Option<MutexGuard<'l, T>> {
        lock.try_lock_for(timeout)
    }
}

/// The models run no blocking jobs.
pub mod jobs {
    /// Returns `false`.
    pub fn is_awaited() -> bool {
        false
    }
}

/// The models have no control runtime.
pub mod control {
    /// Returns `false`.
    pub fn in_essential_task() -> bool {
        false
    }
}

/// The models do not count memory.
pub mod allocated {
    /// Does nothing.
    pub fn publish() {}
}

/// Starts a thread.
pub fn spawn(_: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    Ok(shuttle::thread::spawn(run))
}

/// Starts a thread with shuttle's default stack.
pub fn spawn_with_stack(
    name: &str,
    _: usize,
    run: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn(name, run)
}
