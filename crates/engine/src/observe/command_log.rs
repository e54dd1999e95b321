//! SLOWLOG and COMMANDLOG: logs of slow commands, large requests and large replies.
//!
//! Each log keeps only its newest entries. Each entry is truncated to a maximum size.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_resp::Frame;
use parking_lot::Mutex;

use super::redact::Secrets;

/// The size limits of a log.
#[derive(Clone, Copy, Debug)]
pub struct CommandLogLimits {
    /// Maximum number of entries.
    pub entries: usize,
    /// Maximum number of arguments per entry, at least 2. For a longer command, the last stored argument is replaced by
    /// a count of the omitted arguments.
    pub arguments: usize,
    /// Maximum number of bytes stored per argument. A longer argument is truncated, and gets a suffix with the number
    /// of omitted bytes.
    pub argument_bytes: usize,
}

/// The kind of command log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogKind {
    /// Slow commands. The value is the duration in microseconds.
    Slow,
    /// Large requests. The value is the request size in bytes.
    LargeRequest,
    /// Large replies. The value is the reply size in bytes.
    LargeReply,
}

/// A logged command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Entry id. Ids start at 0 at server startup and are never reused.
    pub id: u64,
    /// Unix time in seconds.
    pub time: i64,
    /// Duration or size, depending on the [`LogKind`].
    pub value: u64,
    /// Command name and arguments, truncated.
    pub args: Vec<Box<[u8]>>,
    /// The client's address.
    pub addr: String,
    /// The client's name.
    pub name: String,
}

/// The client that sent a logged command.
#[derive(Clone, Debug, Default)]
pub struct Sender {
    /// The client's address.
    pub addr: String,
    /// The client's name.
    pub name: String,
}

/// A bounded log of commands of one [`LogKind`], such as slow commands.
#[derive(Debug, Default)]
pub struct CommandLog {
    entries: Mutex<VecDeque<LogEntry>>,
    next: AtomicU64,
}

impl CommandLog {
    /// Adds a command to the log. If the log then has too many entries, the oldest are dropped.
    pub fn push(
        &self,
        frame: &Frame<'_>,
        secrets: Secrets,
        sender: &Sender,
        time: i64,
        value: u64,
        limits: CommandLogLimits,
    ) {
        let args = cut(frame, secrets, limits);
        let mut entries = self.entries.lock();
        entries.push_front(LogEntry {
            id: self.next.fetch_add(1, Ordering::Relaxed),
            time,
            value,
            args,
            addr: sender.addr.clone(),
            name: sender.name.clone(),
        });
        entries.truncate(limits.entries);
    }

    /// Returns up to `count` entries, newest first.
    pub fn newest(&self, count: usize) -> Vec<LogEntry> {
        self.entries.lock().iter().take(count).cloned().collect()
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.lock().len()
    }

    /// Returns `true` if the log has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes all entries. Ids are not reset.
    pub fn clear(&self) {
        self.entries.lock().clear();
    }
}

/// The logs of slow commands, large requests and large replies.
#[derive(Debug, Default)]
pub struct CommandLogs {
    slow: CommandLog,
    large_request: CommandLog,
    large_reply: CommandLog,
}

impl CommandLogs {
    /// Returns the log of the given kind.
    pub fn of(&self, kind: LogKind) -> &CommandLog {
        match kind {
            LogKind::Slow => &self.slow,
            LogKind::LargeRequest => &self.large_request,
            LogKind::LargeReply => &self.large_reply,
        }
    }
}

fn cut(frame: &Frame<'_>, secrets: Secrets, limits: CommandLogLimits) -> Vec<Box<[u8]>> {
    let kept = if frame.len() > limits.arguments {
        limits.arguments - 1
    } else {
        frame.len()
    };
    let mut args: Vec<Box<[u8]>> = (0..kept)
        .map(|i| shorten(secrets.show(frame, i), limits.argument_bytes))
        .collect();
    if kept < frame.len() {
        let more = format!("... ({} more arguments)", frame.len() - kept);
        args.push(more.into_bytes().into());
    }
    args
}

fn shorten(arg: &[u8], max_bytes: usize) -> Box<[u8]> {
    if arg.len() <= max_bytes {
        return arg.into();
    }
    let more = format!("... ({} more bytes)", arg.len() - max_bytes);
    [&arg[..max_bytes], more.as_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use holdfast_resp::OwnedFrame;

    use super::*;

    fn push(log: &CommandLog, words: &[&[u8]], most: usize) {
        let owned = OwnedFrame::from_args(words.iter().copied());
        let sender = Sender::default();
        let limits = CommandLogLimits {
            entries: most,
            arguments: 32,
            argument_bytes: 128,
        };
        log.push(&owned.frame().unwrap(), Secrets::None, &sender, 1, 2, limits);
    }

    #[test]
    fn the_newest_are_kept() {
        let log = CommandLog::default();
        for _ in 0..5 {
            push(&log, &[b"GET", b"k"], 3);
        }
        let ids = |n| log.newest(n).iter().map(|e| e.id).collect::<Vec<_>>();
        assert_eq!(ids(9), [4, 3, 2]);
        assert_eq!(ids(1), [4]);
        log.clear();
        assert!(log.is_empty());
        push(&log, &[b"GET", b"k"], 3);
        assert_eq!(ids(9), [5]);
        push(&log, &[b"GET", b"k"], 0);
        assert_eq!(log.len(), 0);
    }

    #[test]
    fn long_commands_are_truncated() {
        let log = CommandLog::default();
        let long = [b'x'; 129];
        let mut words: Vec<&[u8]> = vec![b"MSET", &long, &long[..128]];
        words.resize(32, b"y");
        push(&log, &words, 9);
        let args = &log.newest(1)[0].args;
        assert_eq!(args.len(), 32);
        assert_eq!(&*args[1], [&long[..128], b"... (1 more bytes)"].concat());
        assert_eq!(&*args[2], &long[..128]);
        words.push(b"z");
        push(&log, &words, 9);
        let args = &log.newest(1)[0].args;
        assert_eq!(args.len(), 32);
        assert_eq!(&*args[31], b"... (2 more arguments)");
    }
}
