//! Decides how a thread waits for a lock that another thread holds
//! ([ADR 0063](../../../../docs/internals/adr/0063-parallel-log-appends.md)).
//!
//! Most conflicts are rare and short, so the thread spins briefly and then parks. A *saturated* lock needs another rule.
//! Threads that pass it back and forth are slower than one thread, because its data moves between their caches and the
//! holder has to wake the others. A thread that keeps waiting for the same lock therefore sleeps for a fixed time, and
//! the holder runs undisturbed. This is the concurrency restriction of Dice, "Malthusian Locks" (EuroSys 2017).
//!
//! A lock is not fair: a thread that unlocks and locks again wins against a parked thread, which needs time to wake up.
//! Background work locks the same shard many times in a row, so it must [let such threads pass](ParkedThreads::let_pass).
//!
//! Must not know: what the locks protect.

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// Time after which a spinning thread parks. It is about the CPU time that parking and waking take.
const MAX_SPIN: Duration = Duration::from_micros(10);
/// Bounds of the interval between two attempts. Each attempt costs the holder a cache miss, so the interval grows with
/// the thread's [`Waits::debt`].
const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_nanos(100);
const MAX_ATTEMPT_INTERVAL: Duration = Duration::from_micros(2);
/// A thread's debt grows if it runs for less than this multiple of the time that it waits.
const RUN_TIME_PER_WAIT_TIME: u32 = 5;
/// The debt at which a lock counts as saturated.
const SATURATION_DEBT: Duration = Duration::from_micros(20);
/// Upper limit of the debt, so that a burst of waits is soon forgotten.
const MAX_DEBT: Duration = Duration::from_micros(60);
/// Time for which a thread leaves a saturated lock to the others.
const STEP_ASIDE_TIME: Duration = Duration::from_micros(200);
/// Interval at which background work checks whether a parked thread has taken the lock.
const LET_PASS_INTERVAL: Duration = Duration::from_micros(20);

/// The number of threads that have stopped spinning for one lock, and do not have it yet.
#[derive(Debug, Default)]
pub(super) struct ParkedThreads(AtomicU32);

/// A thread's recent waits.
#[derive(Clone, Copy, Debug)]
struct Waits {
    /// The address of the lock of the last wait.
    lock: usize,
    /// The end of the last wait.
    ended: Instant,
    /// A leaky bucket, which waiting fills and running empties.
    debt: Duration,
}

thread_local! {
    static WAITS: Cell<Option<Waits>> = const { Cell::new(None) };
}

/// Locks `lock`. Returns `None` after about `timeout`.
pub(super) fn lock_for<'l, T>(
    lock: &'l Mutex<T>,
    parked: &ParkedThreads,
    timeout: Duration,
) -> Option<MutexGuard<'l, T>> {
    if let Some(guard) = lock.try_lock() {
        return Some(guard);
    }
    let began = Instant::now();
    let debt = WAITS.get().map_or(Duration::ZERO, |waits| waits.debt_at(began));
    let mut now = began;
    let guard = loop {
        let next = now + ((debt + (now - began)) / 4).clamp(MIN_ATTEMPT_INTERVAL, MAX_ATTEMPT_INTERVAL);
        while now < next {
            std::hint::spin_loop();
            now = Instant::now();
        }
        if now - began >= MAX_SPIN {
            break parked.during(|| lock.try_lock_for(timeout))?;
        }
        if let Some(guard) = lock.try_lock() {
            break guard;
        }
    };
    let ended = Instant::now();
    WAITS.set(Some(Waits::new(address(lock), debt, began, ended)));
    Some(guard)
}

/// Sleeps if one of `locks` is saturated and in use. Call this before taking them, with no shard locked.
///
/// The lock does not stay idle, because its holder is running. The caller does not starve, because sleeping pays its
/// debt: it then waits like any other thread.
#[inline]
pub(super) fn step_aside_if_saturated<'l, T: 'l>(mut locks: impl Iterator<Item = &'l Mutex<T>>) {
    let Some(waits) = WAITS.get().filter(|waits| waits.debt >= SATURATION_DEBT) else {
        return;
    };
    if !waits.is_saturated_at(Instant::now()) {
        WAITS.set(None);
    } else if locks.any(|lock| address(lock) == waits.lock && lock.is_locked()) {
        std::thread::sleep(STEP_ASIDE_TIME);
        WAITS.set(None);
    }
}

/// Keeps this thread from stepping aside at its next lock. Call this if other threads would have to wait for its sleep.
pub fn skip_stepping_aside() {
    WAITS.set(None);
}

fn address<T>(lock: &Mutex<T>) -> usize {
    std::ptr::from_ref(lock).addr()
}

impl ParkedThreads {
    /// Counts the calling thread while it runs `wait`.
    pub(super) fn during<R>(&self, wait: impl FnOnce() -> R) -> R {
        self.0.fetch_add(1, Relaxed);
        let result = wait();
        self.0.fetch_sub(1, Relaxed);
        result
    }

    /// Sleeps while `lock` is free and a parked thread is about to take it.
    pub(super) fn let_pass<T>(&self, lock: &Mutex<T>) {
        while !self.is_empty() && !lock.is_locked() {
            std::thread::sleep(LET_PASS_INTERVAL);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.load(Relaxed) == 0
    }
}

impl Waits {
    fn new(lock: usize, earlier_debt: Duration, began: Instant, ended: Instant) -> Self {
        // One long wait is no sign of saturation.
        let debt = (earlier_debt + (ended - began).min(MAX_SPIN)).min(MAX_DEBT);
        Self { lock, ended, debt }
    }

    fn debt_at(&self, now: Instant) -> Duration {
        self.debt
            .saturating_sub((now - self.ended) / RUN_TIME_PER_WAIT_TIME)
    }

    fn is_saturated_at(&self, now: Instant) -> bool {
        self.debt_at(now) >= SATURATION_DEBT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a thread that waits and runs in turn finds the lock saturated within 100 conflicts.
    fn saturates(wait_us: u64, run_us: u64) -> bool {
        let (mut now, mut debt) = (Instant::now(), Duration::ZERO);
        (0..100).any(|_| {
            let waits = Waits::new(0, debt, now, now + Duration::from_micros(wait_us));
            now = waits.ended + Duration::from_micros(run_us);
            debt = waits.debt_at(now);
            waits.is_saturated_at(now)
        })
    }

    #[test]
    fn only_frequent_waits_saturate_a_lock() {
        assert!(saturates(1, 1), "pipelined commands on one key");
        assert!(saturates(15, 20), "scripts on one key");
        assert!(!saturates(2, 12), "most of the time goes to the sockets");
        assert!(!saturates(900, 100), "a long wait now and then");
    }
}
