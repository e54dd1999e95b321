//! Whether another server works in the same directory. Two that save under one name replace each other's data, in Redis without
//! a word; here the one that comes second says so.
//!
//! The lock is the kernel's, on the directory itself: no file is made, and it ends with the process. The append-only file has a
//! lock of its own, which keeps a second server from starting ([`crate::aof::lock`]).

use std::fs::File;

use holdfast_config::{Config, Param};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use parking_lot::Mutex;

/// The directory that this server has entered first.
#[derive(Debug, Default)]
pub struct Neighbours(Mutex<Option<Flock<File>>>);

impl Neighbours {
    /// The server works in another directory from now on: warns if one that works there may save under the same name.
    pub fn enter(&self, config: &Config) {
        let mut own = self.0.lock();
        *own = None;
        let dir = config.dir();
        // A directory that cannot be opened, or a file system without locks, tells nothing.
        let Ok(opened) = File::open(&dir) else { return };
        match Flock::lock(opened, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => *own = Some(lock),
            Err((_, Errno::EWOULDBLOCK)) if !config.save_points().is_empty() => tracing::warn!(
                "Another server works in {}. If it saves to {} as well, each replaces what the other has saved: give each \
                 its own `dir` or `dbfilename`.",
                dir.display(),
                String::from_utf8_lossy(&config.text(Param::Dbfilename))
            ),
            Err(_) => {}
        }
    }

    /// Returns `true` if no other server of this kind works in the directory.
    pub fn is_alone(&self) -> bool {
        self.0.lock().is_some()
    }
}
