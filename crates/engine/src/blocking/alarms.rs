//! Waits that time alone can end: XREADGROUP with CLAIM gets a pending entry when that is old enough.
//!
//! The periodic job runs their commands again, so a reply comes up to one tick of `hz` late, as in Redis 8.8.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::{Fate, Waiter};

/// The waits that have to be tried, by the steady clock in ms and by ticket.
#[derive(Debug, Default)]
pub(super) struct Alarms(Mutex<BTreeMap<(i64, u64), Arc<Waiter>>>);

impl Alarms {
    /// Has a wait tried again after some ms, unless it is over.
    pub(super) fn set(&self, waiter: &Arc<Waiter>, steady_ms: i64, after_ms: u64) {
        // An alarm that is set while the fate is open is cleared when the wait ends.
        let fate = waiter.fate.lock();
        if *fate == Fate::Open {
            let at_ms = steady_ms.saturating_add_unsigned(after_ms);
            waiter.alarm_ms.store(at_ms, Ordering::Relaxed);
            self.0
                .lock()
                .insert((at_ms, waiter.place.ticket), Arc::clone(waiter));
        }
    }

    /// Forgets a wait that has ended.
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
