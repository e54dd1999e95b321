//! Names temporary snapshots, and removes those left by killed processes. That runs at every startup, because these files
//! would otherwise fill the disk. An operator may rescue such a file by making it the `dbfilename`, so that name is spared.
//!
//! Must not know: the files' contents.

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use crate::Persistence;

/// Returns the file name of this process's temporary snapshot. `prefix` is `temp`, `temp-repl` or `temp-sync`.
pub fn temporary_name(persistence: &Persistence, prefix: &str) -> String {
    let process = std::process::id();
    let name = format!("{prefix}-{process}.rdb");
    match name == persistence.engine.config.dbfilename() {
        true => format!("{prefix}-0{process}.rdb"),
        false => name,
    }
}

/// Extracts the pid from the file name of a temporary Holdfast or Redis snapshot.
fn writer_of(name: &str) -> Option<i32> {
    let number = name.strip_circumfix("temp-", ".rdb")?;
    let purpose = number
        .strip_prefix("repl-")
        .or_else(|| number.strip_prefix("sync-"));
    purpose.unwrap_or(number).parse().ok()
}

/// Removes temporary snapshot files from the working directory. Does nothing if another server may share that
/// directory.
pub fn remove(persistence: &Persistence) {
    if !persistence.saving.neighbours.is_alone() {
        return;
    }
    let fs = &persistence.saving.fs;
    let found = fs.working_dir().and_then(|dir| Ok((fs.list(&dir)?, dir)));
    let (names, dir) = match found {
        Ok(found) => found,
        Err(error) => {
            tracing::debug!(%error, "the working directory cannot be read");
            return;
        }
    };
    let snapshot = persistence.engine.config.dbfilename();
    for name in names.iter().filter(|name| name.as_os_str() != snapshot.as_str()) {
        let Some(process) = writer_of(&name.to_string_lossy()) else {
            continue;
        };
        // Also remove a file that is named after this process's pid. An earlier run wrote it: in a container, the
        // server may get the same pid at every start.
        let is_own = process == std::process::id() as i32;
        let is_gone = process > 0 && kill(Pid::from_raw(process), None) == Err(Errno::ESRCH);
        if !is_own && !is_gone {
            continue;
        }
        let path = dir.join(name);
        match fs.remove(&path) {
            Ok(()) => tracing::info!("Removed {}, left over from a killed process", path.display()),
            Err(error) => tracing::warn!("{} cannot be removed: {error}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_temporary_snapshots_have_a_writer() {
        assert_eq!(writer_of("temp-17.rdb"), Some(17));
        assert_eq!(writer_of("temp-repl-17.rdb"), Some(17));
        assert_eq!(writer_of("temp-sync-17.rdb"), Some(17));
        for other in [
            "dump.rdb",
            "temp-.rdb",
            "temp-x.rdb",
            "temp-17.aof",
            "temp-17.rdb.old",
        ] {
            assert_eq!(writer_of(other), None, "{other}");
        }
    }
}
