//! Reports the server's state to a service manager, such as systemd. The `supervised` directive selects the manager.
//! See `sd_notify(3)`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use holdfast_config::{Config, Supervised};
use nix::sys::signal::{Signal, raise};

/// Maximum time to wait for systemd to accept a notification.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The service manager that started this process.
#[derive(Debug, PartialEq, Eq)]
pub enum Supervisor {
    /// No service manager is notified.
    None,
    /// systemd, with the address of its notification socket.
    Systemd(OsString),
    /// Upstart. Its job must use `expect stop`, because the server signals readiness with SIGSTOP.
    Upstart,
}

impl Supervisor {
    /// Looks for the configured service manager in the environment.
    pub fn detect(config: &Config) -> Self {
        let systemd = env::var_os("NOTIFY_SOCKET").map(Self::Systemd);
        let upstart = env::var_os("UPSTART_JOB").map(|_| Self::Upstart);
        let found = match config.supervised() {
            Supervised::No => None,
            Supervised::Systemd => systemd,
            Supervised::Upstart => upstart,
            Supervised::Auto => upstart.or(systemd),
        };
        found.unwrap_or(Self::None)
    }

    /// Returns the name that INFO shows.
    pub fn name(&self) -> &'static str {
        match self {
            Self::None => "no",
            Self::Systemd(_) => "systemd",
            Self::Upstart => "upstart",
        }
    }

    /// Reports that startup has begun. Logs a warning if the configured service manager is absent.
    pub fn starting(&self, config: &Config) {
        let wanted = config.supervised();
        if *self == Self::None && matches!(wanted, Supervised::Systemd | Supervised::Upstart) {
            let name = wanted.word();
            tracing::warn!(
                "'supervised {name}' has no effect: {name} expects no notification from this process"
            );
        }
        self.notify("STATUS=Loading data\n");
    }

    /// Reports that the data is loaded and the server accepts commands.
    pub fn ready(&self) {
        self.notify("STATUS=Ready to accept connections\nREADY=1\n");
        if *self == Self::Upstart
            && let Err(error) = raise(Signal::SIGSTOP)
        {
            tracing::warn!(%error, "Failed to notify Upstart");
        }
    }

    /// Reports that the server is exiting. Call this only when the shutdown can no longer be aborted.
    pub fn stopping(&self) {
        self.notify("STATUS=Shutting down\nSTOPPING=1\n");
    }

    /// Returns how often [`Self::keep_alive`] must be called, or `None` if the systemd unit does not set `WatchdogSec`.
    pub fn keep_alive_interval(&self) -> Option<Duration> {
        let is_for_other_process =
            env::var("WATCHDOG_PID").is_ok_and(|pid| pid != std::process::id().to_string());
        let timeout = Duration::from_micros(env::var("WATCHDOG_USEC").ok()?.parse().ok()?);
        (matches!(self, Self::Systemd(_)) && !is_for_other_process).then_some(timeout / 4)
    }

    /// Resets systemd's watchdog timer.
    pub fn keep_alive(&self) {
        self.notify("WATCHDOG=1\n");
    }

    fn notify(&self, state: &str) {
        if let Self::Systemd(name) = self
            && let Err(error) = send(name, state)
        {
            tracing::warn!(%error, "Failed to notify systemd");
        }
    }
}

fn send(name: &OsStr, state: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(state.as_bytes(), &address(name)?).map(drop)
}

/// Parses a socket name. A leading `@` selects Linux's abstract namespace.
fn address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
