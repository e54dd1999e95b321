//! A temporary directory and a process group, neither of which outlives this process.
//!
//! A process cannot clean up after SIGKILL. The group's leader is therefore a shell that waits on a pipe from this
//! process. The kernel closes the pipe when this process ends, and the shell then cleans up. Ctrl-C does not reach the
//! group, because it is not the terminal's foreground group.
//!
//! Must not know: what the processes do.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::waitpid;
use nix::unistd::{Pid, mkdtemp};

use super::{Result, report};

/// The kernel sends SIGHUP to an orphaned group that has a paused process. The first `rm` can fail, because the nodes
/// still create files.
const CLEANUP_SCRIPT: &str =
    r#"trap '' HUP TERM; read -r _; rm -rf -- "$DEMO" || rm -rf -- "$DEMO"; kill -s KILL 0"#;

pub struct Sandbox {
    directory: PathBuf,
    program: PathBuf,
    /// Holds the writing end of the pipe.
    leader: Child,
}

impl Sandbox {
    pub fn create() -> Result<Self> {
        let program =
            std::env::current_exe().map_err(|error| format!("Cannot find this program: {error}"))?;
        let parent = std::path::absolute(std::env::temp_dir()).unwrap_or_else(|_| "/tmp".into());
        let directory = mkdtemp(&parent.join("holdfast-demo-XXXXXX")).map_err(|error| {
            let (parent, error) = (parent.display(), error.desc());
            format!("Cannot create a directory in {parent}: {error}. Set TMPDIR to another place.")
        })?;
        let leader = Command::new("/bin/sh")
            .args(["-c", CLEANUP_SCRIPT])
            // The path is no argument, so that `pkill -f holdfast` spares the shell.
            .env("DEMO", &directory)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .inspect_err(|_| remove(&directory))
            .map_err(|error| format!("Cannot start /bin/sh: {error}"))?;
        Ok(Self {
            directory,
            program,
            leader,
        })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns a command that runs `holdfast` in the directory and in the process group.
    pub fn holdfast(&self) -> Command {
        let mut command = Command::new(&self.program);
        command
            .current_dir(&self.directory)
            .process_group(self.group().as_raw())
            .stdin(Stdio::null())
            // These variables describe another server.
            .env_remove("REDISCLI_AUTH")
            .env_remove("HOLDFAST_HEALTH_FILE")
            .env_remove("NOTIFY_SOCKET");
        command
    }

    fn group(&self) -> Pid {
        Pid::from_raw(self.leader.id().cast_signed())
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let _may_be_empty = killpg(self.group(), Signal::SIGKILL);
        // Wait for the whole group, so that no node creates a file during the removal.
        while waitpid(Pid::from_raw(-self.group().as_raw()), None).is_ok() {}
        remove(&self.directory);
    }
}

fn remove(directory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(directory) {
        report(&format!("Cannot delete {}: {error}", directory.display()));
    }
}
