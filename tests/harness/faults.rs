//! Runs real servers on full, read-only or failing disks. Uses a small private file system (`unshare`, `mount`) and
//! system call fault injection (`strace`).

use std::io::{BufRead, BufReader, Write};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::server::{Options, Role, Server, signal, tool};

/// Name of the file that [`fill`] creates.
pub const BALLAST: &str = "ballast";

/// Creates a file in `dir` that uses up all free space on the file system.
///
/// # Errors
/// Fails if the file cannot be created.
pub fn fill(dir: &Path) -> Result<()> {
    let mut file = std::fs::File::create(dir.join(BALLAST))?;
    for size in [1 << 16, 1 << 12, 1] {
        while file.write_all(&vec![0; size]).is_ok() {}
    }
    Ok(())
}

/// A small in-memory file system, visible only to the servers started on it. The files survive a server's exit and are
/// removed when this value is dropped.
pub struct SmallDisk {
    /// A sleeping process that keeps the mount namespace alive.
    namespace_holder: Child,
    mount: TempDir,
}

impl SmallDisk {
    /// Mounts a file system of the given size.
    ///
    /// # Errors
    /// Fails if mounting is not possible, even in a user namespace.
    pub fn new(kilobytes: u32) -> Result<SmallDisk> {
        let mount = tempfile::Builder::new().prefix("holdfast-disk-").tempdir()?;
        let script = format!(
            "mount -t tmpfs -o size={kilobytes}k none '{}' && echo mounted && exec sleep infinity",
            mount.path().display()
        );
        // Map the current user to root inside the namespace, because mounting requires root.
        let mut namespace_holder = Command::new(tool("unshare", "apt-get install util-linux")?)
            .args(["--map-root-user", "--mount", "sh", "-c", &script])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let pipe = namespace_holder.stdout.take().context("it was asked for")?;
        let disk = SmallDisk {
            namespace_holder,
            mount,
        };
        let mut line = String::new();
        BufReader::new(pipe).read_line(&mut line)?;
        ensure!(line == "mounted\n", "no file system could be mounted");
        Ok(disk)
    }

    /// Returns the command prefix that runs a program in the disk's mount namespace, for [`Options::wrapper`].
    ///
    /// # Errors
    /// Fails if `nsenter` is not installed.
    pub fn wrapper(&self) -> Result<Vec<String>> {
        let nsenter = tool("nsenter", "apt-get install util-linux")?;
        let mut words = vec![nsenter.to_string_lossy().into_owned()];
        words.extend(["--target".to_owned(), self.namespace_holder.id().to_string()]);
        words.extend(["--mount", "--user", "--preserve-credentials"].map(str::to_owned));
        Ok(words)
    }

    /// Returns the mount point as the servers see it.
    pub fn path(&self) -> &Path {
        self.mount.path()
    }

    /// Returns a path through which the test process can reach the disk.
    pub fn dir(&self) -> PathBuf {
        let inside = self.mount.path();
        let inside = inside.strip_prefix("/").unwrap_or(inside);
        Path::new("/proc")
            .join(self.namespace_holder.id().to_string())
            .join("root")
            .join(inside)
    }

    /// Remounts the disk with other options, such as `size=64m`, `ro` or `rw`.
    ///
    /// # Errors
    /// Fails if `mount` fails.
    pub fn remount(&self, options: &str) -> Result<()> {
        let wrapper = self.wrapper()?;
        let (nsenter, words) = wrapper.split_first().context("a program")?;
        let done = Command::new(nsenter)
            .args(words)
            .args(["mount", "-o", &format!("remount,{options}")])
            .arg(self.path())
            .output()?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }

    /// Creates a file that uses all remaining space.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn fill(&self) -> Result<()> {
        fill(&self.dir())
    }

    /// Frees the space that `fill` used up.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn free(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.dir().join(BALLAST))?)
    }
}

/// A server whose data folder is a [`SmallDisk`] of its own.
pub struct OnSmallDisk {
    /// The server.
    pub server: Server,
    disk: SmallDisk,
}

impl OnSmallDisk {
    /// Starts a server on a disk of the given size.
    ///
    /// # Errors
    /// Fails if [`SmallDisk::new`] or [`Server::start`] fails.
    pub fn start(role: Role, options: Options, kilobytes: u32) -> Result<OnSmallDisk> {
        let disk = SmallDisk::new(kilobytes)?;
        let options = options.dir(disk.path()).wrapper(&disk.wrapper()?);
        let server = Server::start(role, &options)?;
        Ok(OnSmallDisk { server, disk })
    }
}

impl Deref for OnSmallDisk {
    type Target = SmallDisk;

    fn deref(&self) -> &SmallDisk {
        &self.disk
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.namespace_holder.kill();
        let _ = self.namespace_holder.wait();
    }
}

/// While this guard exists, selected system calls of a server fail.
pub struct Failing {
    tracer: Child,
}

impl Failing {
    /// Makes some of the server's system calls fail. `calls` lists the system calls, such as `fsync,fdatasync`. `fault`
    /// is an strace fault, such as `error=EIO` or `error=ENOSPC:when=3+`.
    ///
    /// If `path` is given, only calls on that file fail. Otherwise all file descriptors are affected, so thread wakeups
    /// and writes to clients may fail too.
    ///
    /// # Errors
    /// Fails if `strace` is missing or is not permitted to trace.
    pub fn begin(server: &Server, calls: &str, path: Option<&Path>, fault: &str) -> Result<Failing> {
        let mut command = Command::new(tool("strace", "apt-get install strace")?);
        if let Some(path) = path {
            command.arg("-P").arg(path);
        }
        let mut tracer = command
            .args(["-f", "-o", "/dev/null", "-e", &format!("trace={calls}")])
            .args([
                "-e",
                &format!("inject={calls}:{fault}"),
                "-p",
                &server.pid().to_string(),
            ])
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let pipe = tracer.stderr.take().context("it was asked for")?;
        let mut lines = BufReader::new(pipe).lines();
        let first = lines.next().transpose()?.unwrap_or_default();
        ensure!(first.contains("attached"), "strace: {first}");
        // Keep reading strace's output. strace prints a message for each new thread, and would block on a full pipe.
        std::thread::spawn(move || lines.for_each(drop));
        Ok(Failing { tracer })
    }
}

impl Failing {
    /// Stops injecting faults, so that the server's system calls succeed again.
    ///
    /// # Errors
    /// Fails if the tracer does not detach.
    pub fn end(mut self) -> Result<()> {
        self.detach()
    }

    /// Ends the tracer of a server that is dead, or is about to be killed. It would wait for ever to detach from a dead one.
    pub fn abandon(mut self) {
        let _gone_already = self.tracer.kill().and_then(|()| self.tracer.wait());
    }

    fn detach(&mut self) -> Result<()> {
        // strace detaches on SIGTERM. SIGKILL would leave the server stopped.
        if self.tracer.try_wait()?.is_none() {
            signal(self.tracer.id(), Signal::SIGTERM)?;
            self.tracer.wait()?;
        }
        Ok(())
    }
}

impl Drop for Failing {
    fn drop(&mut self) {
        let _gone_already = self.detach();
    }
}
