//! Prevents two servers from writing the same append-only file. The kernel releases the lock when the process exits,
//! even after a crash. The lock file stays on disk, so its existence does not mean that the lock is held.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::Uid;

/// Why the directory could not be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another server holds the lock.
    #[error(
        "another server uses this append only file: it holds {0}. Give each server its own `dir`, or its own `appenddirname`"
    )]
    Taken(String),
    /// The lock file cannot be created.
    #[error(
        "{0}: {1}. The append only file needs a directory that user ID {user} can write to: correct it, or set another `dir`",
        user = Uid::effective()
    )]
    Io(String, io::Error),
}

/// A directory lock, released on drop.
#[derive(Debug)]
pub struct DirLock {
    _file: Flock<File>,
}

impl DirLock {
    /// Locks the directory. Returns `None` if its file system does not support locks.
    ///
    /// # Errors
    /// See [`LockError`].
    pub fn take(path: &Path) -> Result<Option<Self>, LockError> {
        let failed = |error| LockError::Io(path.display().to_string(), error);
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir).map_err(failed)?;
        }
        let mut options = OpenOptions::new();
        options.create(true).truncate(false).write(true).read(true);
        let mut file = options.open(path).map_err(failed)?;
        let shared = file.try_clone().map_err(failed)?;
        match Flock::lock(shared, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => {
                // The pid is only for operators; no code reads it.
                let _best_effort = file
                    .set_len(0)
                    .and_then(|()| writeln!(file, "{}", std::process::id()));
                Ok(Some(Self { _file: lock }))
            }
            Err((_, Errno::EWOULDBLOCK)) => Err(LockError::Taken(path.display().to_string())),
            Err((_, Errno::ENOTSUP | Errno::ENOSYS | Errno::ENOLCK)) => {
                tracing::warn!(
                    "This file system does not support locks: make sure that no other server uses this directory"
                );
                Ok(None)
            }
            Err((_, errno)) => Err(failed(errno.into())),
        }
    }
}
