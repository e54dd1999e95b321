//! Decides how a thread waits for a lock that another thread holds
//! ([ADR 0063](../../../../docs/internals/adr/0063-parallel-log-appends.md)).
//!
//! Most conflicts are rare and short, so the thread spins briefly and then parks. A *saturated* lock needs another rule.
//! Threads that pass it back and forth are slower than one thread, because its data moves between their caches and the
//! holder has to wake the others. A thread that keeps waiting for the same lock therefore [reports it](take_saturated_lock),
//! so that the connections which use it can come together on fewer threads (ADR 0088).
//!
//! A lock is not fair: a thread that unlocks and locks again wins against a parked thread, which needs time to wake up.
//! Background work locks the same stripe many times in a row, so it must [let such threads
//! pass](ParkedThreads::let_pass).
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
/// The most debt that one wait adds, because a long wait is no sign of saturation.
const MAX_DEBT_PER_WAIT: Duration = Duration::from_micros(100);
/// The debt at which a lock counts as saturated.
const SATURATION_DEBT: Duration = Duration::from_micros(400);
/// Upper limit of the debt, so that a burst of waits is soon forgotten.
const MAX_DEBT: Duration = Duration::from_millis(1);
/// Interval at which background work checks whether a parked thread has taken the lock.
const LET_PASS_INTERVAL: Duration = Duration::from_micros(20);

/// The number of threads that have stopped spinning for one lock, and do not have it yet.
#[derive(Debug, Default)]
pub(super) struct ParkedThreads(AtomicU32);

/// A thread's recent waits.
#[derive(Clone, Copy, Debug)]
struct Waits {
    /// The number of the lock that has caused most of them.
    lock: u16,
    /// The end of the last wait.
    ended: Instant,
    /// A leaky bucket, which waiting for that lock fills. Running and other waits empty it.
    debt: Duration,
}

thread_local! {
    static WAITS: Cell<Option<Waits>> = const { Cell::new(None) };
    static SATURATED_LOCK: Cell<Option<u16>> = const { Cell::new(None) };
}

/// Locks `lock`, which `number` identifies. Returns `None` after about `timeout`.
pub(super) fn lock_for<'l, T>(
    lock: &'l Mutex<T>,
    number: u16,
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
    let waits = Waits::after_wait(WAITS.get(), number, began, Instant::now());
    WAITS.set(Some(waits));
    if waits.is_saturated(number) {
        SATURATED_LOCK.set(Some(number));
    }
    Some(guard)
}

/// Returns the number of a stripe whose lock this thread has found saturated since the last call.
pub fn take_saturated_lock() -> Option<u16> {
    SATURATED_LOCK.take()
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
    fn after_wait(earlier: Option<Self>, lock: u16, began: Instant, ended: Instant) -> Self {
        let waited = (ended - began).min(MAX_DEBT_PER_WAIT);
        let (lock, debt) = match earlier.map(|earlier| (earlier.lock, earlier.debt_at(began))) {
            Some((same, debt)) if same == lock => (lock, (debt + waited).min(MAX_DEBT)),
            Some((other, debt)) if debt > waited => (other, debt - waited),
            Some(_) | None => (lock, waited),
        };
        Self { lock, ended, debt }
    }

    fn is_saturated(&self, lock: u16) -> bool {
        self.lock == lock && self.debt >= SATURATION_DEBT
    }

    fn debt_at(&self, now: Instant) -> Duration {
        self.debt
            .saturating_sub((now - self.ended) / RUN_TIME_PER_WAIT_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a thread finds a lock saturated if it repeats `steps`. Each is a lock, a wait and a run, in µs.
    fn saturates(steps: &[(u16, u64, u64)]) -> bool {
        let (mut now, mut waits) = (Instant::now(), None);
        steps.iter().cycle().take(1000).any(|&(lock, wait_us, run_us)| {
            let new = Waits::after_wait(waits, lock, now, now + Duration::from_micros(wait_us));
            (now, waits) = (new.ended + Duration::from_micros(run_us), Some(new));
            new.is_saturated(lock)
        })
    }

    #[test]
    fn only_frequent_waits_saturate_a_lock() {
        assert!(saturates(&[(0, 1, 1)]), "pipelined commands on one key");
        assert!(saturates(&[(0, 15, 20)]), "scripts on one key");
        assert!(
            saturates(&[(0, 80, 0), (7, 1, 120)]),
            "long scripts that lock all stripes"
        );
        assert!(!saturates(&[(0, 2, 12)]), "most of the time goes to the sockets");
        assert!(!saturates(&[(0, 900, 1000)]), "a long wait now and then");
        assert!(!saturates(&[(1, 9, 1), (2, 9, 1), (3, 9, 1)]), "many locks");
    }
}
