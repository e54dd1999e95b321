//! Starts and stops the server under test (the *subject*) and the reference server (the *oracle*).
//!
//! The subject is the `holdfast` binary that cargo built alongside the running test, or the binary in `HOLDFAST_BIN`.
//! To validate the tests themselves, point that variable at a `redis-server`. The oracle is the `redis-server` on the
//! `PATH`. A server counts as ready once its ready message appears in the log.

mod binary;
mod log;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

pub use self::binary::{Binary, Role, tool};
use self::log::Log;
use crate::client::Client;
use crate::ports::free_port;
use crate::wait::{MAX_EXTENSION, run_queue_waits, wait_until, wait_within};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const START_ATTEMPTS: usize = 5;
const READY: &str = "Ready to accept connections";

/// Options for starting a server. They are added to the settings that all tests share.
#[derive(Debug, Clone, Default)]
pub struct Options {
    arguments: Vec<String>,
    threads: Option<usize>,
    encodings_of_redis: bool,
    wrapper: Vec<String>,
    dir: Option<PathBuf>,
    files_of: Option<PathBuf>,
    config: Option<PathBuf>,
    bind: Option<IpAddr>,
    port: Option<u16>,
    program: Option<PathBuf>,
    log_file: Option<PathBuf>,
}

impl Options {
    /// Creates empty options. The server then runs with just the settings that all test servers use.
    pub fn new() -> Options {
        Options::default()
    }

    /// Adds a directive, as in `redis-server --name value`.
    #[must_use]
    pub fn directive(mut self, name: &str, value: &str) -> Options {
        self.arguments.extend([format!("--{name}"), value.to_owned()]);
        self
    }

    /// Sets a configuration file. It is passed before all directives on the command line.
    #[must_use]
    pub fn config(mut self, file: &Path) -> Options {
        self.config = Some(file.to_owned());
        self
    }

    /// Sets Holdfast's number of workers, and makes it use all of them at any load. Ignored by a `redis-server`.
    #[must_use]
    pub fn threads(mut self, threads: usize) -> Options {
        self.threads = Some(threads);
        self
    }

    /// Makes the server use the encodings of Redis 7.0, which has no listpack sets.
    #[must_use]
    pub fn encodings_of_redis(mut self) -> Options {
        self.encodings_of_redis = true;
        self
    }

    /// Uses an existing data directory. It is not deleted when the server stops, so the next server can use the same
    /// data.
    #[must_use]
    pub fn dir(mut self, dir: &Path) -> Options {
        self.dir = Some(dir.to_path_buf());
        self
    }

    /// Copies the contents of `dir` into the server's data directory before it starts.
    #[must_use]
    pub fn files_of(mut self, dir: &Path) -> Options {
        self.files_of = Some(dir.to_path_buf());
        self
    }

    /// Listens on `address` instead of 127.0.0.1, for servers on [`crate::namespaces`] hosts.
    #[must_use]
    pub fn bind(mut self, address: IpAddr) -> Options {
        self.bind = Some(address);
        self
    }

    /// Listens on `port` instead of any free port, for servers that restart at the same address.
    #[must_use]
    pub fn port(mut self, port: u16) -> Options {
        self.port = Some(port);
        self
    }

    /// Runs `program`, such as `valkey-server`, instead of the role's default binary.
    #[must_use]
    pub fn program(mut self, program: Option<PathBuf>) -> Options {
        self.program = program;
        self
    }

    /// Appends all of the server's output to `file`. [`Server::log`] keeps only the last lines.
    #[must_use]
    pub fn log_file(mut self, file: PathBuf) -> Options {
        self.log_file = Some(file);
        self
    }

    /// Starts the server through another program, such as `taskset -c 0`.
    #[must_use]
    pub fn wrapper<W: AsRef<str>>(mut self, words: &[W]) -> Options {
        self.wrapper = words.iter().map(|word| word.as_ref().to_owned()).collect();
        self
    }
}

/// A running server. Killed when dropped.
pub struct Server {
    child: Child,
    binary: Binary,
    address: SocketAddr,
    log: Arc<Log>,
    dir: DataDir,
}

enum DataDir {
    Own(TempDir),
    Lent(PathBuf),
}

impl DataDir {
    fn path(&self) -> &Path {
        match self {
            DataDir::Own(dir) => dir.path(),
            DataDir::Lent(dir) => dir,
        }
    }
}

/// Copies a directory recursively.
///
/// # Errors
/// Fails if a read or write fails.
pub fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

impl Server {
    /// Starts Holdfast with the shared settings.
    ///
    /// # Errors
    /// Fails if [`Server::start`] fails.
    pub fn subject() -> Result<Server> {
        Server::start(Role::Subject, &Options::new())
    }

    /// Starts Redis 7.0 with the shared settings.
    ///
    /// # Errors
    /// Fails if [`Server::start`] fails.
    pub fn oracle() -> Result<Server> {
        Server::start(Role::Oracle, &Options::new())
    }

    /// Starts a server on a free port with its own directory, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the binary is missing, or the server exits or is not ready in time. The error includes its log.
    pub fn start(role: Role, options: &Options) -> Result<Server> {
        let binary = match (Binary::find(role), &options.program) {
            (Err(_), Some(program)) if role == Role::Subject => Binary::holdfast(program.clone()),
            (found, _) => found?,
        };
        let mut attempt = 1;
        loop {
            let started = Server::spawn(&binary, options);
            match started.and_then(|mut s| s.wait_until_ready().map(|()| s)) {
                Ok(server) => return Ok(server),
                // Retry with a new port, because another process took the chosen port before the server could bind it.
                Err(error)
                    if attempt < START_ATTEMPTS && format!("{error:#}").contains("Failed listening") =>
                {
                    attempt += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts a server without waiting until it is ready.
    ///
    /// # Errors
    /// Fails if the binary is missing.
    pub fn launch(role: Role, options: &Options) -> Result<Server> {
        Server::spawn(&Binary::find(role)?, options)
    }

    fn spawn(binary: &Binary, options: &Options) -> Result<Server> {
        let dir = match &options.dir {
            Some(dir) => DataDir::Lent(dir.clone()),
            None => DataDir::Own(tempfile::Builder::new().prefix("holdfast-test-").tempdir()?),
        };
        if let Some(files) = &options.files_of {
            copy_folder(files, dir.path())?;
        }
        let bind = options.bind.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let port = match options.port {
            Some(port) => port,
            None => free_port()?,
        };
        let mut words: Vec<String> = options.wrapper.clone();
        words.push(
            options
                .program
                .as_ref()
                .unwrap_or(&binary.path)
                .to_string_lossy()
                .into_owned(),
        );
        let (program, wrapped) = words.split_first().context("no program")?;
        let mut command = Command::new(program);
        command.args(wrapped);
        command.args(&options.config);
        command.args(["--port", &port.to_string(), "--bind", &bind.to_string()]);
        command.arg("--dir").arg(dir.path());
        if binary.is_kvrocks {
            command.args(["--log-dir", "stdout"]);
        } else {
            command.args([
                "--save",
                "",
                "--enable-debug-command",
                "yes",
                "--appendonly",
                "no",
            ]);
        }
        if let Some(threads) = options.threads
            && !binary.is_redis
        {
            command.args([
                "--threads",
                &threads.to_string(),
                "--io-threads-always-active",
                "yes",
            ]);
        }
        if options.encodings_of_redis && binary.has_listpack_sets {
            command.args(["--set-max-listpack-entries", "0"]);
        }
        command.args(&options.arguments);
        // Use the C locale, because `SORT ... ALPHA` in redis-server depends on the locale. The C locale compares
        // bytes, so the order is identical on every machine.
        command
            .env("LC_ALL", "C")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let log = Arc::new(Log::new(options.log_file.as_deref())?);
        let mut child = command
            .spawn()
            .with_context(|| format!("starting {}", binary.path.display()))?;
        log.follow(child.stdout.take());
        log.follow(child.stderr.take());
        let address = SocketAddr::from((bind, port));
        Ok(Server {
            child,
            binary: binary.clone(),
            address,
            log,
            dir,
        })
    }

    /// Waits until a server started with `launch` is ready. Time in which it waits for a core extends the limit.
    ///
    /// # Errors
    /// Fails if the server exits or is not ready in time. The error includes its log.
    pub fn wait_until_ready(&mut self) -> Result<()> {
        let began = Instant::now();
        loop {
            if self.log.wait_for(READY, Duration::from_millis(50)) {
                return Ok(());
            }
            if let Some(status) = self.child.try_wait()? {
                let _whole = self.log.wait_for_end(STOP_TIMEOUT);
                bail!(
                    "{} ended at start with {status}; its log:\n{}",
                    self.binary.path.display(),
                    self.log()
                );
            }
            let stalled = run_queue_waits(self.pid()).map(|(_, wait)| wait).max();
            let limit = (START_TIMEOUT + stalled.unwrap_or_default()).min(START_TIMEOUT * MAX_EXTENSION);
            if began.elapsed() > limit {
                bail!(
                    "{} did not log `{READY}` within {limit:?}; its log:\n{}",
                    self.binary.path.display(),
                    self.log()
                );
            }
        }
    }

    /// Returns the listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the binary that the server runs.
    pub fn binary(&self) -> &Binary {
        &self.binary
    }

    /// Returns the data directory. It is removed with the server unless it was set with [`Options::dir`].
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Opens a new connection.
    ///
    /// # Errors
    /// Fails if the server no longer accepts connections. The error includes its log.
    pub fn connect(&self) -> Result<Client> {
        Client::connect(self.address).with_context(|| format!("the server's log ends with:\n{}", self.log()))
    }

    /// Returns the last lines of the server's log.
    pub fn log(&self) -> String {
        self.log.text()
    }

    /// Returns `true` if the process is still running.
    ///
    /// # Errors
    /// Fails if the process status cannot be read.
    pub fn is_running(&mut self) -> Result<bool> {
        Ok(self.exit_status()?.is_none())
    }

    /// Returns how the process ended, or `None` while it runs.
    ///
    /// # Errors
    /// Fails if the process status cannot be read.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Returns the resident set size in bytes.
    ///
    /// # Errors
    /// Fails if the process has exited or `/proc` is not readable.
    pub fn resident_bytes(&self) -> Result<u64> {
        resident_bytes(self.pid())
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self::signal(self.pid(), signal)
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// Fails if the process does not exit in time.
    pub fn terminate(self) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        self.wait_for_end()
    }

    /// Kills the process with SIGKILL to simulate a crash.
    ///
    /// # Errors
    /// Fails if the process cannot be killed.
    pub fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits for the process to exit after a shutdown request.
    ///
    /// # Errors
    /// Fails if the process does not exit in time.
    pub fn wait_for_end(mut self) -> Result<()> {
        let child = &mut self.child;
        wait_within(STOP_TIMEOUT, "the process ends", || Ok(child.try_wait()?))
            .with_context(|| self.log.text())?;
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a signal to a process. For SIGSTOP, also waits until the process has stopped.
///
/// # Errors
/// Fails if the process has exited.
pub fn signal(pid: u32, signal: Signal) -> Result<()> {
    kill(Pid::from_raw(i32::try_from(pid)?), signal)?;
    if signal == Signal::SIGSTOP {
        wait_until("the process is stopped", || is_suspended(pid))?;
    }
    Ok(())
}

/// Returns `true` if all threads of a process are stopped. SIGSTOP stops a thread only when the thread next enters the
/// kernel. On a busy machine, a thread can therefore still be running after `kill` returns.
fn is_suspended(pid: u32) -> Result<bool> {
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        // Ignore threads that have exited in the meantime.
        let Ok(stat) = std::fs::read_to_string(thread?.path().join("stat")) else {
            continue;
        };
        // Parse from the right, because the state comes after the thread name and that name may contain any character.
        let state = stat.rsplit(") ").next().and_then(|rest| rest.chars().next());
        // A stopped thread that is being traced has the state `t`.
        if !matches!(state, Some('T' | 't')) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the resident set size of a process in bytes, from `/proc/PID/status`.
///
/// # Errors
/// Fails if the process has exited or `/proc` is not readable.
pub fn resident_bytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .context("no VmRSS in /proc/PID/status")?;
    let kilobytes: u64 = line
        .split_whitespace()
        .nth(1)
        .context("VmRSS has no number")?
        .parse()?;
    Ok(kilobytes * 1024)
}
