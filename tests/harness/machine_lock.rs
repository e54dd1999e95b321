//! File locks that coordinate all test processes of the same OS user. A mutex would not work, because nextest runs each
//! test in its own process.

use std::fs::File;

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};

/// Waits for the lock called `name`. Returns the lock file, which stays locked until it is dropped.
///
/// # Errors
/// Fails if the file cannot be created in the temporary directory.
pub fn acquire(name: &str) -> Result<Flock<File>> {
    let user = nix::unistd::getuid();
    // Ignore TMPDIR, because each run of the swarm has its own.
    let path = std::path::Path::new("/tmp").join(format!("holdfast-tests-{user}-{name}.lock"));
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .with_context(|| format!("opening {}", path.display()))?;
    Ok(Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error)?)
}
