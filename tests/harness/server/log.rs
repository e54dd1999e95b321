//! Captures the last lines of a server's stdout and stderr, and lets tests wait for a line.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const LINES_KEPT: usize = 200;

/// The last lines that a server wrote.
pub(super) struct Log {
    /// A file that gets every line.
    file: Option<File>,
    state: Mutex<LogState>,
    grown: Condvar,
}

#[derive(Default)]
struct LogState {
    lines: VecDeque<String>,
    /// Number of streams that have not reached EOF.
    open: usize,
}

impl Log {
    pub(super) fn new(file: Option<&Path>) -> io::Result<Log> {
        let open = |path| File::options().create(true).append(true).open(path);
        Ok(Log {
            file: file.map(open).transpose()?,
            state: Mutex::default(),
            grown: Condvar::new(),
        })
    }

    pub(super) fn follow(self: &Arc<Log>, source: Option<impl Read + Send + 'static>) {
        let Some(source) = source else { return };
        self.lock().open += 1;
        let log = Arc::clone(self);
        std::thread::spawn(move || {
            for line in BufReader::new(source).split(b'\n') {
                let Ok(line) = line else { break };
                if let Some(mut file) = log.file.as_ref() {
                    let _best_effort = file.write_all(&[&line[..], b"\n"].concat());
                }
                let mut state = log.lock();
                if state.lines.len() == LINES_KEPT {
                    state.lines.pop_front();
                }
                state.lines.push_back(String::from_utf8_lossy(&line).into_owned());
                log.grown.notify_all();
            }
            log.lock().open -= 1;
            log.grown.notify_all();
        });
    }

    /// Waits until one of the captured log lines contains `text`. Returns `false` on timeout.
    pub(super) fn wait_for(&self, text: &str, wait: Duration) -> bool {
        self.wait(wait, |state| state.lines.iter().any(|line| line.contains(text)))
    }

    /// Waits until all output of an exited process has been read. Returns `false` on timeout, which can happen if one
    /// of its children is still running.
    pub(super) fn wait_for_end(&self, wait: Duration) -> bool {
        self.wait(wait, |state| state.open == 0)
    }

    fn wait(&self, wait: Duration, condition: impl Fn(&LogState) -> bool) -> bool {
        let (_state, timeout) = self
            .grown
            .wait_timeout_while(self.lock(), wait, |state| !condition(state))
            .unwrap_or_else(PoisonError::into_inner);
        !timeout.timed_out()
    }

    fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn text(&self) -> String {
        self.lock()
            .lines
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join("\n")
    }
}
