//! Detects another server in the same working directory. Two servers that save under the same name overwrite each
//! other's data. Redis does not detect this. In Holdfast, the second server logs a warning.
//!
//! Detection uses a kernel lock on the directory itself, so no file is created and the lock is released when the
//! process exits. The append-only file has its own lock, which prevents a second server from starting
//! ([`crate::aof::lock`]).

use std::fs::File;

use holdfast_config::Config;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;

/// The file lock on the working directory. If several servers share the directory, only the first one holds the lock.
#[derive(Debug, Default)]
pub struct Neighbours(Mutex<Option<Flock<File>>>);

impl Neighbours {
    /// Locks the new working directory. Logs a warning if another server uses that directory and might save to the same
    /// RDB file.
    pub fn enter(&self, config: &Config) {
        let mut own = self.0.lock();
        *own = None;
        let dir = config.dir();
        // Skip the check for other servers if the directory cannot be opened or the file system has no locks.
        let Ok(opened) = File::open(&dir) else { return };
        match Flock::lock(opened, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => *own = Some(lock),
            Err((_, Errno::EWOULDBLOCK)) if !config.save_points().is_empty() => tracing::warn!(
                "Another server is running in {}. If it saves to {} as well, they overwrite each other's \
                 snapshots: give each its own `dir` or `dbfilename`.",
                dir.display(),
                config.dbfilename()
            ),
            Err(_) => {}
        }
    }

    /// Returns `true` if no other Holdfast server uses the directory.
    pub fn is_alone(&self) -> bool {
        self.0.lock().is_some()
    }
}
