//! Loss of power under a server that is real: its data folder is a file system of its own in an image file, and what the image
//! holds at a moment is what a disk would hold after a loss of power at that moment.
//!
//! ```text
//! server -> page cache of the mounted file system -> image file
//!           lost with the power                      kept
//! ```
//!
//! Bytes reach the image when the server syncs them, or when the kernel writes them back by itself.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Uid;
use tempfile::TempDir;

use crate::server::{Server, copy_folder, tool};
use crate::wait::wait_until;

/// The image is copied again until two copies are equal. Write-back by the kernel takes some milliseconds every few seconds.
const COPIES: usize = 20;

/// A file system in an image file, mounted until this is dropped.
pub struct Disk {
    /// Holds the image and the mount point.
    home: TempDir,
}

impl Disk {
    /// Makes a file system of this size and mounts it.
    ///
    /// # Errors
    /// The programs for it are missing, or the caller is not root and has no `sudo` without a password.
    pub fn new(megabytes: u64) -> Result<Disk> {
        let home = tempfile::Builder::new().prefix("holdfast-power-").tempdir()?;
        let disk = Disk { home };
        std::fs::File::create(disk.image())?.set_len(megabytes << 20)?;
        run(Command::new(mkfs()?).arg("-q").arg(disk.image()))?;
        std::fs::create_dir(disk.path())?;
        mount(&disk.image(), &disk.path())?;
        Ok(disk)
    }

    /// The mounted folder.
    pub fn path(&self) -> PathBuf {
        self.home.path().join("data")
    }

    fn image(&self) -> PathBuf {
        self.home.path().join("image")
    }

    /// Stops the server on this disk at once, and returns a folder with the files that a machine would find after a loss of power
    /// at this moment.
    ///
    /// # Errors
    /// The image cannot be copied or mounted.
    pub fn lose_power(&self, server: Server) -> Result<TempDir> {
        // All threads stand when this returns: nothing more is written or synced.
        server.signal(Signal::SIGSTOP)?;
        let kept = self.copy_of_image()?;
        server.kill()?;
        let home = tempfile::Builder::new().prefix("holdfast-power-").tempdir()?;
        let (image, mounted, files) = (
            home.path().join("image"),
            home.path().join("mounted"),
            tempfile::Builder::new().prefix("holdfast-power-").tempdir()?,
        );
        std::fs::rename(kept, &image)?;
        std::fs::create_dir(&mounted)?;
        // The file system replays its journal now, as after a start of the machine.
        mount(&image, &mounted)?;
        let copied = copy_folder(&mounted, files.path());
        unmount(&mounted)?;
        copied?;
        // It belongs to the file system.
        std::fs::remove_dir_all(files.path().join("lost+found"))?;
        Ok(files)
    }

    /// Resets the file system to what a loss of power would leave. Its server must have been killed.
    ///
    /// # Errors
    /// The image cannot be copied or mounted.
    pub fn discard_unsynced(&self) -> Result<()> {
        let kept = self.copy_of_image()?;
        // A child of a killed redis-server may still have files open.
        wait_until("the disk is unmounted", || Ok(unmount(&self.path()).is_ok()))?;
        // A new file gets a new loop device, without the cache of the old one.
        std::fs::rename(kept, self.image())?;
        mount(&self.image(), &self.path())
    }

    fn copy_of_image(&self) -> Result<PathBuf> {
        let copy = self.home.path().join("copy");
        for _ in 0..COPIES {
            run(Command::new("cp")
                .arg("--sparse=always")
                .arg(self.image())
                .arg(&copy))?;
            if run(Command::new("cmp").arg(self.image()).arg(&copy)).is_ok() {
                return Ok(copy);
            }
        }
        bail!("the image of the disk changed during each of {COPIES} copies")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.path()) {
            eprintln!("{error:#}");
        }
    }
}

/// `mkfs.ext4`, which is not on every user's path.
fn mkfs() -> Result<PathBuf> {
    let usual = Path::new("/usr/sbin/mkfs.ext4");
    if usual.exists() {
        return Ok(usual.to_owned());
    }
    tool("mkfs.ext4", "apt-get install e2fsprogs")
}

fn mount(image: &Path, at: &Path) -> Result<()> {
    run(as_root("mount").args(["-o", "loop"]).arg(image).arg(at))?;
    if !Uid::effective().is_root() {
        run(as_root("chown").arg(Uid::effective().to_string()).arg(at))?;
    }
    Ok(())
}

fn unmount(at: &Path) -> Result<()> {
    run(as_root("umount").arg(at))
}

fn as_root(program: &str) -> Command {
    if Uid::effective().is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("sudo");
    command.args(["-n", program]);
    command
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{command:?}: {said}");
    Ok(())
}
