//! Decides which commits a query sees (ADR 0067).
//!
//! ```text
//! version    0        1             2        3
//!            no view  view open     no view  view open
//! commits    a b      c d (held)    e        f (held)
//! view sees           a b                    a b c d e
//! ```
//!
//! Each commit takes the current version. A view contains exactly the commits with a lower version than its own. The
//! partitions have only one state, so one view is open at a time, and queries share it.
//!
//! Must not know: partitions, documents.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::{QueryDeadline, QueryTimeout};

/// Interval at which a waiting query checks its deadline.
pub(crate) const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The version of one index, and the queries that share its view.
#[derive(Debug, Default)]
pub(crate) struct IndexVersions {
    /// Odd while a view is open. Modified only while `readers` is locked.
    current: AtomicU64,
    /// The latest view that has held a commit.
    outdated: AtomicU64,
    /// The latest view that has held too many changes. Its queries must stop.
    pub(crate) interrupted: Arc<AtomicU64>,
    /// The number of queries in the open view.
    readers: Mutex<usize>,
    view_closed: Condvar,
}

impl IndexVersions {
    /// Returns the version for a commit that begins now.
    pub(crate) fn for_commit(&self) -> u64 {
        let version = self.current.load(SeqCst);
        if version % 2 == 1 && self.outdated.load(SeqCst) < version {
            self.outdated.fetch_max(version, SeqCst);
        }
        version
    }

    /// Returns `true` if the changes of a commit must stay queued, because the open view must not contain them.
    pub(crate) fn is_held(&self, version: u64) -> bool {
        version % 2 == 1 && self.current.load(SeqCst) == version
    }

    /// Enters a view that contains every commit that has ended, and returns its version. If the open view lacks such a
    /// commit, waits for the next view. The caller must call [`Self::leave`].
    pub(crate) fn enter(&self, deadline: &QueryDeadline) -> Result<u64, QueryTimeout> {
        let mut readers = self.readers.lock();
        let at_arrival = self.current.load(SeqCst);
        loop {
            deadline.check()?;
            if *readers == 0 {
                *readers = 1;
                return Ok(self.current.fetch_add(1, SeqCst) + 1);
            }
            let open = self.current.load(SeqCst);
            let is_recent = open > at_arrival || self.outdated.load(SeqCst) < open;
            if is_recent && self.interrupted.load(SeqCst) < open {
                *readers += 1;
                return Ok(open);
            }
            self.view_closed.wait_for(&mut readers, DEADLINE_CHECK_INTERVAL);
        }
    }

    /// Leaves the open view. The last query closes it.
    pub(crate) fn leave(&self) {
        let mut readers = self.readers.lock();
        *readers -= 1;
        if *readers == 0 {
            self.current.fetch_add(1, SeqCst);
            self.view_closed.notify_all();
        }
    }

    /// Stops the queries of the view `version`, and waits until they have left it.
    pub(crate) fn interrupt(&self, version: u64) {
        self.interrupted.fetch_max(version, SeqCst);
        let mut readers = self.readers.lock();
        self.view_closed
            .wait_while(&mut readers, |_| self.is_held(version));
    }
}
