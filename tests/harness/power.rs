//! Simulates power loss for a real server. Its data directory is a dedicated file system backed by an image file. At
//! any moment, the image holds what a disk would hold after a power loss.
//!
//! ```text
//! server -> page cache of the mounted file system -> image file
//!           lost with the power                      kept
//! ```
//!
//! Data reaches the image when the server syncs it or when the kernel writes it back.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use nix::unistd::Uid;
use tempfile::TempDir;

use crate::server::{Server, copy_folder, tool};
use crate::wait::wait_until;

/// Maximum number of attempts to copy the disk image. An attempt fails if the kernel writes dirty pages to the image
/// during the copy.
const MAX_COPY_ATTEMPTS: usize = 20;

/// A file system in an image file, mounted until this is dropped.
pub struct Disk {
    /// Holds the image and the mount point.
    home: TempDir,
}

/// While this guard exists, every write to a [`Disk`] blocks.
pub struct HungDisk {
    /// A shell that thaws the file system when its input closes. It does so even if this process is killed, because a
    /// process that waits for a frozen file system cannot be killed.
    thawer: Child,
}

impl Disk {
    /// Creates and mounts a file system of the given size.
    ///
    /// # Errors
    /// Fails if the required tools are missing, or the caller has neither root nor passwordless `sudo`.
    pub fn new(megabytes: u64) -> Result<Disk> {
        let home = tempfile::Builder::new().prefix("holdfast-power-").tempdir()?;
        let disk = Disk { home };
        std::fs::File::create(disk.image())?.set_len(megabytes << 20)?;
        run(Command::new(mkfs()?).arg("-q").arg(disk.image()))?;
        std::fs::create_dir(disk.path())?;
        mount(&disk.image(), &disk.path())?;
        Ok(disk)
    }

    /// Returns the mount point.
    pub fn path(&self) -> PathBuf {
        self.home.path().join("data")
    }

    fn image(&self) -> PathBuf {
        self.home.path().join("image")
    }

    /// Stops the server immediately and returns a directory with the files that would survive a power loss at this
    /// moment.
    ///
    /// # Errors
    /// Fails if the image cannot be copied or mounted.
    pub fn lose_power(&self, server: Server) -> Result<TempDir> {
        // `signal` waits until all server threads have stopped, so nothing is written or synced after this call.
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
        // Mounting replays the file system's journal, as after a reboot.
        mount(&image, &mounted)?;
        let copied = copy_folder(&mounted, files.path());
        unmount(&mounted)?;
        copied?;
        // `lost+found` belongs to the file system, not the server.
        std::fs::remove_dir_all(files.path().join("lost+found"))?;
        Ok(files)
    }

    /// Discards unsynced data from the file system, as a power loss would. The server using this disk must already have
    /// been killed.
    ///
    /// # Errors
    /// Fails if the image cannot be copied or mounted.
    pub fn discard_unsynced(&self) -> Result<()> {
        let kept = self.copy_of_image()?;
        // Retry the unmount, because a child process of the killed redis-server may still have files open.
        wait_until("the disk is unmounted", || Ok(unmount(&self.path()).is_ok()))?;
        // Rename the copy over the image. The image is then a different file, so `mount` creates a new loop device and
        // sees no data cached by the old one.
        std::fs::rename(kept, self.image())?;
        mount(&self.image(), &self.path())
    }

    /// Freezes the file system.
    ///
    /// # Errors
    /// Fails if `fsfreeze` fails.
    pub fn hang(&self) -> Result<HungDisk> {
        const SCRIPT: &str = r#"trap '' PIPE; PATH=$PATH:/usr/sbin
            fsfreeze --freeze "$0" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$0""#;
        let mut thawer = as_root("sh")
            .args(["-c", SCRIPT])
            .arg(self.path())
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let pipe = thawer.stdout.take().context("it was asked for")?;
        let (hung, mut line) = (HungDisk { thawer }, String::new());
        BufReader::new(pipe).read_line(&mut line)?;
        ensure!(line == "frozen\n", "fsfreeze failed");
        Ok(hung)
    }

    fn copy_of_image(&self) -> Result<PathBuf> {
        let copy = self.home.path().join("copy");
        for _ in 0..MAX_COPY_ATTEMPTS {
            run(Command::new("cp")
                .arg("--sparse=always")
                .arg(self.image())
                .arg(&copy))?;
            if run(Command::new("cmp").arg(self.image()).arg(&copy)).is_ok() {
                return Ok(copy);
            }
        }
        bail!("the image of the disk changed during each of {MAX_COPY_ATTEMPTS} copies")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.path()) {
            eprintln!("{error:#}");
        }
    }
}

impl Drop for HungDisk {
    fn drop(&mut self) {
        // `wait` closes the shell's input first.
        let _ended_already = self.thawer.wait();
    }
}

/// Locates `mkfs.ext4`, which is not on every user's `PATH`.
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
    let error_text = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{command:?}: {error_text}");
    Ok(())
}
