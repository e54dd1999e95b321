//! Polling helpers for waiting on servers and threads. They check immediately, then after 1 ms, 2 ms, 4 ms and so on,
//! up to 20 ms between checks. Sleeping between checks frees the CPU for the server or thread.
//!
//! Must not know: servers.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Default timeout for waits. It allows for a busy machine, or a virtual machine that stalls for tens of seconds.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// A wait continues after this many closed connections, because a server closes its clients' connections when its role
/// changes. A condition that reuses a closed connection, or whose server has exited, still fails at once.
const MAX_CLOSED_CONNECTIONS: usize = 5;

/// A time limit that stalls extend ends after this multiple of its length, however long the machine has stalled.
pub(crate) const MAX_EXTENSION: u32 = 10;

/// Returns the total time for which each thread of a process has waited for a core. See `schedstat` in proc(5).
pub(crate) fn run_queue_waits(pid: u32) -> impl Iterator<Item = (PathBuf, Duration)> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();
    threads.filter_map(|thread| {
        let thread = thread.ok()?.path();
        let fields = std::fs::read_to_string(thread.join("schedstat")).ok()?;
        Some((
            thread,
            Duration::from_nanos(fields.split(' ').nth(1)?.parse().ok()?),
        ))
    })
}

/// Polls until `condition` returns `true`.
///
/// # Errors
/// Fails if `condition` fails or the wait times out. The error includes `what`.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    wait_for(what, || Ok(condition()?.then_some(())))
}

/// Polls until `poll` returns a value.
///
/// # Errors
/// Fails if `poll` fails or the wait times out.
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    wait_within(WAIT_TIMEOUT, what, poll)
}

/// Polls like [`wait_for`], with a custom timeout.
///
/// # Errors
/// Fails if `poll` fails or the wait times out.
pub fn wait_within<T>(
    timeout: Duration,
    what: &str,
    mut poll: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let mut closed = 0;
    let poll = || match poll() {
        Err(error) if is_closed_connection(&error) && closed < MAX_CLOSED_CONNECTIONS => {
            closed += 1;
            Ok(None)
        }
        found => found,
    };
    poll_until(timeout, poll)
        .with_context(|| what.to_owned())?
        .with_context(|| format!("timed out after {timeout:?} waiting until: {what}"))
}

fn is_closed_connection(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(io::Error::kind);
    matches!(
        kind,
        Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
    )
}

/// Measures the time until `condition` returns `true`. This function never sleeps, because a sleep would distort short
/// measurements. `condition` must block, for example on a server's reply, or the loop will spin.
///
/// # Errors
/// Fails if `condition` fails or the wait times out.
pub fn time_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<Duration> {
    let began = Instant::now();
    while !condition().with_context(|| what.to_owned())? {
        ensure!(
            began.elapsed() < WAIT_TIMEOUT,
            "timed out after {WAIT_TIMEOUT:?} waiting until: {what}"
        );
    }
    Ok(began.elapsed())
}

/// Polls until `poll` returns a value. Returns `None` once `timeout` has elapsed.
///
/// # Errors
/// Fails if `poll` fails.
pub fn poll_until<T>(timeout: Duration, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<Option<T>> {
    let deadline = Instant::now() + timeout;
    let mut pauses = Pauses::default();
    loop {
        let found = poll()?;
        if found.is_some() || Instant::now() >= deadline {
            return Ok(found);
        }
        pauses.rest();
    }
}

/// Exponential backoff for polling loops that cannot use [`poll_until`].
#[derive(Debug, Default)]
pub struct Pauses {
    taken: u32,
}

impl Pauses {
    const MAX_POLL_INTERVAL: Duration = Duration::from_millis(20);

    /// Sleeps for the next backoff interval.
    pub fn rest(&mut self) {
        std::thread::sleep(self.next());
    }

    fn next(&mut self) -> Duration {
        let pause = Duration::from_millis(1 << self.taken.min(8));
        self.taken += 1;
        pause.min(Self::MAX_POLL_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_their_limit() {
        let mut pauses = Pauses::default();
        let first: Vec<u128> = (0..7).map(|_| pauses.next().as_millis()).collect();
        assert_eq!(first, [1, 2, 4, 8, 16, 20, 20]);
    }

    #[test]
    fn continues_only_after_a_few_closed_connections() {
        let fail = |kind: ErrorKind, mut times: usize| {
            wait_until("the server answers", || match times.checked_sub(1) {
                None => Ok(true),
                Some(left) => {
                    times = left;
                    Err(io::Error::from(kind)).context("INFO")
                }
            })
        };
        assert!(fail(ErrorKind::UnexpectedEof, MAX_CLOSED_CONNECTIONS).is_ok());
        assert!(fail(ErrorKind::UnexpectedEof, MAX_CLOSED_CONNECTIONS + 1).is_err());
        assert!(fail(ErrorKind::ConnectionRefused, 1).is_err());
    }

    #[test]
    fn returns_immediately_or_reports_the_timeout() {
        let found = poll_until(Duration::ZERO, || Ok(Some(7)));
        assert_eq!(found.unwrap(), Some(7));
        let mut polls = 0;
        let error = wait_within(Duration::from_millis(50), "an impossible condition holds", || {
            polls += 1;
            Ok(None::<()>)
        });
        assert!(format!("{:#}", error.unwrap_err()).contains("an impossible condition holds"));
        // Polls happen after 0, 1, 3, 7, 15, 31 and 51 ms at the earliest.
        assert!(polls <= 7, "{polls}");
    }
}
