//! The progress and the cancellation flag that a job shares with its observers.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use crate::error::{BackupError, Result};

/// The progress of a job.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct BackupCounts {
    /// Keys scanned so far.
    pub keys_done: u64,
    /// Keys to scan.
    pub keys_total: u64,
    /// Bytes passed to the store.
    pub bytes_written: u64,
    /// Bytes read back from the store.
    pub bytes_verified: u64,
}

impl BackupCounts {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            keys_done: self.keys_done.saturating_add(other.keys_done),
            keys_total: self.keys_total.saturating_add(other.keys_total),
            bytes_written: self.bytes_written.saturating_add(other.bytes_written),
            bytes_verified: self.bytes_verified.saturating_add(other.bytes_verified),
        }
    }
}

#[derive(Debug, Default)]
pub struct JobControl {
    pub counts: Mutex<BackupCounts>,
    is_aborted: Mutex<bool>,
    aborted: Condvar,
}

impl JobControl {
    pub fn abort(&self) {
        *self.is_aborted.lock() = true;
        self.aborted.notify_all();
    }

    /// Fails if the job was aborted.
    pub fn check(&self) -> Result<()> {
        match *self.is_aborted.lock() {
            true => Err(BackupError::Aborted),
            false => Ok(()),
        }
    }

    /// Sleeps for `time`, or until the job is aborted.
    pub fn sleep(&self, time: Duration) -> Result<()> {
        if !time.is_zero() {
            self.aborted
                .wait_while_for(&mut self.is_aborted.lock(), |is_aborted| !*is_aborted, time);
        }
        self.check()
    }
}
