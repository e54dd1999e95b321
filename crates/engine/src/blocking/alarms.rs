//! Timed retries for blocked commands that can succeed even if no key changes. For example, XREADGROUP with CLAIM
//! succeeds once a pending entry is old enough.
//!
//! A periodic job reruns these commands, so a reply can be up to one `hz` tick late, as in Redis 8.8.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::{WaitState, Waiter};

/// Waiters scheduled for a retry, keyed by monotonic clock time in ms and by ticket.
#[derive(Debug, Default)]
pub(super) struct Alarms(Mutex<BTreeMap<(i64, u64), Arc<Waiter>>>);

impl Alarms {
    /// Schedules a retry in `after_ms`, unless the wait has ended.
    pub(super) fn set(&self, waiter: &Arc<Waiter>, steady_ms: i64, after_ms: u64) {
        // Hold the `wait_state` lock, and set the alarm only if the client is still waiting. The thread that later
        // unblocks the client is then sure to see the alarm and clear it.
        let wait_state = waiter.wait_state.lock();
        if *wait_state == WaitState::Open {
            let at_ms = steady_ms.saturating_add_unsigned(after_ms);
            waiter.alarm_ms.store(at_ms, Ordering::Relaxed);
            self.0
                .lock()
                .insert((at_ms, waiter.place.ticket), Arc::clone(waiter));
        }
    }

    /// Removes the alarm of a wait that has ended.
    pub(super) fn clear(&self, waiter: &Waiter) {
        let at_ms = waiter.alarm_ms.load(Ordering::Relaxed);
        if at_ms != 0 {
            self.0.lock().remove(&(at_ms, waiter.place.ticket));
        }
    }

    pub(super) fn take_due(&self, steady_ms: i64) -> Vec<Arc<Waiter>> {
        let mut alarms = self.0.lock();
        let later = alarms.split_off(&(steady_ms + 1, 0));
        std::mem::replace(&mut *alarms, later).into_values().collect()
    }
}
