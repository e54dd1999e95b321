//! Checks at startup that snapshots can be saved. Without the check, the server would accept writes and then lose them.
//!
//! Must not know: the files' contents.

use holdfast_config::Config;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::{AccessFlags, Uid, faccessat};

/// Checks that the server has permission to write to the working directory. Does nothing without save points. Free
/// space is not checked, because a server with a full disk can still load and serve its data.
///
/// # Errors
/// Returns a message for the operator. With `stop-writes-on-bgsave-error no`, the message is only logged.
pub fn check(config: &Config) -> Result<(), String> {
    if config.save_points().is_empty() {
        return Ok(());
    }
    let access = faccessat(AT_FDCWD, ".", AccessFlags::W_OK, AtFlags::AT_EACCESS);
    let Err(error @ (Errno::EACCES | Errno::EROFS)) = access else {
        return Ok(());
    };
    let message = format!(
        "Can't save snapshots in {}: {}. Make the directory writable for user ID {}, set 'dir' to another \
         directory, or disable snapshots with --save \"\"",
        std::env::current_dir().unwrap_or_default().display(),
        error.desc(),
        Uid::effective()
    );
    if config.stop_writes_on_bgsave_error() {
        return Err(message);
    }
    tracing::warn!("{message}");
    Ok(())
}
