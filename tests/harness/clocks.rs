//! Runs real servers with a skewed wall clock, using `libfaketime`. Monotonic clocks (CLOCK_MONOTONIC, CLOCK_BOOTTIME)
//! are unaffected.
//!
//! With `libfaketime`, `redis-server` sometimes fails to start. Its allocator reads the time before `libfaketime` is
//! initialized.

use std::path::PathBuf;

use anyhow::Result;
use tempfile::TempDir;

use crate::client::Client;
use crate::server::tool;

/// The library that Debian's `faketime` preloads into multithreaded programs. The dynamic linker expands `$LIB`.
const LIBRARY: &str = "/usr/$LIB/faketime/libfaketimeMT.so.1";

/// A fake wall clock, shared by the servers started with it.
pub struct WallClock {
    dir: TempDir,
}

impl WallClock {
    /// Creates a clock that runs ahead of the real clock by the given number of seconds. A negative value sets the
    /// clock back.
    ///
    /// # Errors
    /// Fails if `faketime` is not installed.
    pub fn new(ahead: i64) -> Result<WallClock> {
        tool("faketime", "apt-get install faketime")?;
        let dir = tempfile::Builder::new().prefix("holdfast-clock-").tempdir()?;
        let clock = WallClock { dir };
        clock.set(ahead)?;
        Ok(clock)
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("ahead")
    }

    /// Returns the command prefix that runs a program with this clock, for [`crate::server::Options::wrapper`].
    pub fn wrapper(&self) -> Vec<String> {
        vec![
            "env".to_owned(),
            format!("LD_PRELOAD={LIBRARY}"),
            format!("FAKETIME_TIMESTAMP_FILE={}", self.file().display()),
            // Make libfaketime reread the offset file every second.
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            // This workaround of libfaketime ends each timed wait on a monotonic clock at once, so jemalloc's threads would spin.
            "FAKETIME_FORCE_MONOTONIC_FIX=0".to_owned(),
        ]
    }

    /// Sets the clock offset in seconds. Running servers see the change within about two seconds.
    ///
    /// # Errors
    /// Fails if the offset file cannot be written.
    pub fn set(&self, ahead: i64) -> Result<()> {
        // Replace the file atomically, so that no server reads a partial number.
        let new = self.dir.path().join("new");
        std::fs::write(&new, format!("{ahead:+}\n"))?;
        Ok(std::fs::rename(new, self.file())?)
    }
}

/// Returns how many seconds a server's clock is ahead of this machine's, according to TIME.
///
/// # Errors
/// Fails if the server does not reply.
pub fn ahead(client: &mut Client) -> Result<i64> {
    let reply = client.command("TIME")?;
    let seconds = reply
        .elements()
        .and_then(|parts| parts.first()?.text()?.parse::<i64>().ok());
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let seconds = seconds.ok_or_else(|| anyhow::anyhow!("TIME: {reply:?}"))?;
    Ok(seconds - i64::try_from(now.as_secs())?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::{Options, Role, Server};
    use crate::wait::wait_until;

    #[test]
    #[ignore = "needs faketime"]
    fn a_server_sees_the_clock_that_it_is_given_and_how_it_jumps() -> Result<()> {
        let clock = WallClock::new(3600)?;
        let server = Server::start(Role::Subject, &Options::new().wrapper(&clock.wrapper()))?;
        let mut client = server.connect()?;
        let found = ahead(&mut client)?;
        // Allow for the time that the query takes.
        assert!((3595..=3601).contains(&found), "{found}");
        clock.set(-7200)?;
        wait_until("the clock has jumped", || Ok(ahead(&mut client)? < -7100))
    }
}
