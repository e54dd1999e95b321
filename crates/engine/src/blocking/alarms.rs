//! Timed retries for blocked commands that can succeed even if no key changes. For example, XREADGROUP with CLAIM
//! succeeds once a pending entry is old enough.
//!
//! A periodic job reruns these commands, so a reply can be up to one `hz` tick late, as in Redis 8.8.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::{WaitState, Waiter};

/// Blocked clients scheduled for a retry. The key is (retry time in monotonic ms, order of arrival).
#[derive(Debug, Default)]
pub(super) struct Alarms(Mutex<BTreeMap<(i64, u64), Arc<Waiter>>>);

impl Alarms {
    /// Schedules a retry of the blocked command, `after_ms` from now. Does nothing if the client is no longer blocked.
    pub(super) fn set(&self, waiter: &Arc<Waiter>, steady_ms: i64, after_ms: u64) {
        // Hold the `wait_state` lock while scheduling the retry. Otherwise another thread could unblock the client just
        // before the retry is added, and nothing would cancel the retry.
        let wait_state = waiter.wait_state.lock();
        if *wait_state == WaitState::Open {
            let at_ms = steady_ms.saturating_add_unsigned(after_ms);
            waiter.alarm_ms.store(at_ms, Ordering::Relaxed);
            self.0
                .lock()
                .insert((at_ms, waiter.place.ticket), Arc::clone(waiter));
        }
    }

    /// Cancels the scheduled retry of a client that is no longer blocked.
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
