//! Disks that are full, read-only or broken, under servers that are real: a small file system that only the server sees
//! (`unshare`, `mount`), and system calls that fail (`strace`).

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

/// Creates a file in `dir` that takes all free space of its file system.
///
/// # Errors
/// The file cannot be created.
pub fn fill(dir: &Path) -> Result<()> {
    let mut file = std::fs::File::create(dir.join(BALLAST))?;
    for size in [1 << 16, 1 << 12, 1] {
        while file.write_all(&vec![0; size]).is_ok() {}
    }
    Ok(())
}

/// A small file system in memory, which only the servers see that are started on it. It outlives them, and is gone with this.
pub struct SmallDisk {
    /// Sleeps in the namespace of the mount, and keeps it so.
    keeper: Child,
    mount: TempDir,
}

impl SmallDisk {
    /// Mounts one that takes so many kilobytes.
    ///
    /// # Errors
    /// No file system can be mounted, even with a user namespace.
    pub fn new(kilobytes: u32) -> Result<SmallDisk> {
        let mount = tempfile::Builder::new().prefix("holdfast-disk-").tempdir()?;
        let script = format!(
            "mount -t tmpfs -o size={kilobytes}k none '{}' && echo mounted && exec sleep infinity",
            mount.path().display()
        );
        // Root inside, whoever the tests run as: mounting takes that.
        let mut keeper = Command::new(tool("unshare", "apt-get install util-linux")?)
            .args(["--map-root-user", "--mount", "sh", "-c", &script])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let said = keeper.stdout.take().context("it was asked for")?;
        let disk = SmallDisk { keeper, mount };
        let mut line = String::new();
        BufReader::new(said).read_line(&mut line)?;
        ensure!(line == "mounted\n", "no file system could be mounted");
        Ok(disk)
    }

    /// The program, with its arguments, that starts another one where the file system is seen: for [`Options::wrapper`].
    ///
    /// # Errors
    /// `nsenter` is missing.
    pub fn wrapper(&self) -> Result<Vec<String>> {
        let nsenter = tool("nsenter", "apt-get install util-linux")?;
        let mut words = vec![nsenter.to_string_lossy().into_owned()];
        words.extend(["--target".to_owned(), self.keeper.id().to_string()]);
        words.extend(["--mount", "--user", "--preserve-credentials"].map(str::to_owned));
        Ok(words)
    }

    /// Where it is, for the servers on it.
    pub fn path(&self) -> &Path {
        self.mount.path()
    }

    /// The same, seen from here.
    pub fn dir(&self) -> PathBuf {
        let inside = self.mount.path();
        let inside = inside.strip_prefix("/").unwrap_or(inside);
        Path::new("/proc")
            .join(self.keeper.id().to_string())
            .join("root")
            .join(inside)
    }

    /// Mounts it again with other options: `size=64m`, `ro`, `rw`.
    ///
    /// # Errors
    /// The system refuses.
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

    /// Puts a file there that takes all that is left.
    ///
    /// # Errors
    /// The file cannot be made.
    pub fn fill(&self) -> Result<()> {
        fill(&self.dir())
    }

    /// Takes it away.
    ///
    /// # Errors
    /// It cannot be removed.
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
    /// Starts a server whose folder takes so many kilobytes.
    ///
    /// # Errors
    /// As for [`SmallDisk::new`] and [`Server::start`].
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
        // Both fail only when it is gone already.
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
    }
}

/// System calls of a server that fail, until this is dropped.
pub struct Failing {
    tracer: Child,
}

impl Failing {
    /// Has `calls` (`fsync,fdatasync`) of `server` on the file `path`, or on any, fail as `fault` says (`error=EIO`,
    /// `error=ENOSPC:when=3+`). Without a path, what wakes threads or goes to clients may fail, too.
    ///
    /// # Errors
    /// `strace` is missing, or may not trace.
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
        let said = tracer.stderr.take().context("it was asked for")?;
        let mut lines = BufReader::new(said).lines();
        let first = lines.next().transpose()?.unwrap_or_default();
        ensure!(first.contains("attached"), "strace: {first}");
        // It says more as threads come; nobody reads it, so it must have somewhere to go.
        std::thread::spawn(move || lines.for_each(drop));
        Ok(Failing { tracer })
    }
}

impl Failing {
    /// Lets the calls succeed again.
    ///
    /// # Errors
    /// The tracer does not let go.
    pub fn end(mut self) -> Result<()> {
        self.let_go()
    }

    fn let_go(&mut self) -> Result<()> {
        // It lets go of the server when it is asked to end; killed, it would leave it stopped.
        if self.tracer.try_wait()?.is_none() {
            signal(self.tracer.id(), Signal::SIGTERM)?;
            self.tracer.wait()?;
        }
        Ok(())
    }
}

impl Drop for Failing {
    fn drop(&mut self) {
        let _gone_already = self.let_go();
    }
}
