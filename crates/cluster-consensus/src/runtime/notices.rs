//! Limits the rate of log messages, because unauthenticated peers could otherwise flood the log.
//!
//! Must not know: the content of the messages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Minimum interval between repeats of the same log message.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of distinct log messages that the rate limiter tracks. New messages are suppressed while the table is
/// full.
const MAX_TRACKED_NOTICES: usize = 256;

/// A rate limiter for log messages. It records when each message was last logged.
#[derive(Debug, Default)]
pub(super) struct Notices {
    logged_at: Mutex<BTreeMap<String, Instant>>,
}

impl Notices {
    /// Returns `true` if the log message identified by `what` may be logged now.
    pub(super) fn due(&self, what: &str) -> bool {
        self.due_at(what, Instant::now())
    }

    fn due_at(&self, what: &str, now: Instant) -> bool {
        let mut logged_at = self.logged_at.lock();
        logged_at.retain(|_, at| now.saturating_duration_since(*at) < REPEAT_INTERVAL);
        let due = logged_at.len() < MAX_TRACKED_NOTICES && !logged_at.contains_key(what);
        if due {
            logged_at.insert(what.to_owned(), now);
        }
        due
    }

    /// Marks the problems that start with `prefix` as resolved, so that their next occurrence is logged immediately.
    pub(super) fn over(&self, prefix: &str) {
        self.logged_at.lock().retain(|what, _| !what.starts_with(prefix));
    }
}

/// Formats an error and its causes on one line.
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    with_sources(error.to_string(), error)
}

/// Formats a gRPC status and its causes on one line, without debugging details.
pub(super) fn chain_of_status(status: &tonic::Status) -> String {
    with_sources(status.message().to_owned(), status)
}

fn with_sources(mut text: String, error: &dyn std::error::Error) -> String {
    let mut source = error.source();
    while let Some(error) = source {
        let next = error.to_string();
        if !text.ends_with(&next) {
            text = format!("{text}: {next}");
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_rate_limited_with_bounded_memory() {
        let (notices, start) = (Notices::default(), Instant::now());
        assert!(notices.due_at("a", start) && !notices.due_at("a", start));
        assert!(notices.due_at("b", start));
        notices.over("b");
        assert!(notices.due_at("b", start));
        assert!(notices.due_at("a", start + REPEAT_INTERVAL));
        for n in 0..2 * MAX_TRACKED_NOTICES {
            notices.due_at(&n.to_string(), start + REPEAT_INTERVAL);
        }
        assert_eq!(notices.logged_at.lock().len(), MAX_TRACKED_NOTICES);
    }
}
