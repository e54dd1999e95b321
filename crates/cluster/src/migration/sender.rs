//! The source's connection to the target of a migration.
//!
//! For flow control, the source inserts marks (acknowledgement requests) between the commands. The target acknowledges
//! a mark once it has executed all preceding commands. The source waits when too many marks are unacknowledged, so a
//! stalled target has to buffer only a limited amount of data.
//!
//! Must not know: what the commands contain.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use holdfast_base_net::outbound::{self, PeerStream, PeerTimeouts};
use holdfast_engine::Engine;
use holdfast_resp::{encode_command, parse_i64};

/// Timeout for connecting to the target.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for cancellation while waiting to read from the socket.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The sender asks the migration target for an acknowledgement each time it has sent this many bytes.
const MARK_INTERVAL_BYTES: usize = 256 << 10;
/// Maximum number of acknowledgement requests that the target has not answered yet.
const MAX_MARKS_IN_FLIGHT: usize = 8;
/// Maximum length of a reply line from the target, in bytes.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The reason that sending to the target failed.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The connection could not be established or has failed.
    #[error("the connection to the target failed: {0}")]
    Io(#[from] io::Error),
    /// The target closed the connection.
    #[error("the target has closed the connection")]
    Closed,
    /// The target replied with an error.
    #[error("the target: {0}")]
    Refused(String),
    /// The target sent an unexpected reply.
    #[error("unexpected reply from the target")]
    Confused,
    /// The target timed out.
    #[error("the target has accepted no data for {} s", .0.as_secs())]
    Silence(Duration),
    /// The transfer was cancelled.
    #[error("the migration is no longer active")]
    Stopped,
}

/// A flow-controlled connection to the target of a migration.
pub struct SlotSender<'a> {
    stream: PeerStream,
    /// Polled periodically; returns `true` to cancel the transfer.
    stopped: &'a dyn Fn() -> bool,
    /// Timeout for an unresponsive target.
    time_limit: Duration,
    inbox: Vec<u8>,
    marks: VecDeque<u64>,
    last_mark: u64,
    since_mark: usize,
    /// Total bytes sent.
    pub sent: u64,
}

impl std::fmt::Debug for SlotSender<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SlotSender")
            .field("sent", &self.sent)
            .finish_non_exhaustive()
    }
}

impl<'a> SlotSender<'a> {
    /// Connects to the migration target with the replication settings. Uses TLS if `tls-replication` is on, and
    /// authenticates with `masteruser` and `masterauth`.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn connect(
        engine: &Engine,
        host: &str,
        port: u16,
        time_limit: Duration,
        stopped: &'a dyn Fn() -> bool,
    ) -> Result<Self, SendError> {
        let timeouts = PeerTimeouts {
            handshake: CONNECT_TIMEOUT,
            poll: READ_POLL_INTERVAL,
            write: time_limit,
        };
        let stream = outbound::try_addresses(host, port, |address| {
            if stopped() {
                return Ok(None);
            }
            let tcp = outbound::connect(&engine.config, address, CONNECT_TIMEOUT)?;
            PeerStream::open(&engine.config, &engine.tls, host, tcp, timeouts).map(Some)
        })?;
        let mut sender = Self {
            stream: stream.ok_or(SendError::Stopped)?,
            stopped,
            time_limit,
            inbox: Vec::new(),
            marks: VecDeque::new(),
            last_mark: 0,
            since_mark: 0,
            sent: 0,
        };
        sender.log_in(engine)?;
        Ok(sender)
    }

    fn log_in(&mut self, engine: &Engine) -> Result<(), SendError> {
        let (user, password) = (engine.config.masteruser(), engine.config.masterauth());
        if password.is_empty() {
            return Ok(());
        }
        let mut words: Vec<&[u8]> = vec![b"AUTH"];
        if !user.is_empty() {
            words.push(&user);
        }
        words.push(&password);
        self.request_ok(&words, self.time_limit)
    }

    /// Sends a command and waits for its OK.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn request_ok(&mut self, words: &[&[u8]], time_limit: Duration) -> Result<(), SendError> {
        match self.ask(words, time_limit)?.as_slice() {
            b"+OK" => Ok(()),
            _ => Err(SendError::Confused),
        }
    }

    /// Sends a command and waits for its integer reply.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn request_integer(&mut self, words: &[&[u8]], time_limit: Duration) -> Result<i64, SendError> {
        let line = self.ask(words, time_limit)?;
        let number = line.strip_prefix(b":").and_then(parse_i64);
        number.ok_or(SendError::Confused)
    }

    fn ask(&mut self, words: &[&[u8]], time_limit: Duration) -> Result<Vec<u8>, SendError> {
        self.settle()?;
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words);
        self.write(&bytes)?;
        self.line(time_limit)
    }

    /// Sends `bytes` to the target. Blocks while too much data is unacknowledged. Set `whole` if `bytes` ends with a
    /// complete command, because acknowledgement requests can only be inserted between commands.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn send(&mut self, bytes: &[u8], whole: bool) -> Result<(), SendError> {
        self.write(bytes)?;
        self.sent += bytes.len() as u64;
        self.since_mark += bytes.len();
        if whole && self.since_mark >= MARK_INTERVAL_BYTES {
            self.mark()?;
        }
        while self.marks.len() > MAX_MARKS_IN_FLIGHT {
            self.take_mark()?;
        }
        Ok(())
    }

    /// Waits until the target has executed everything sent so far.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn settle(&mut self) -> Result<(), SendError> {
        if self.since_mark > 0 {
            self.mark()?;
        }
        while !self.marks.is_empty() {
            self.take_mark()?;
        }
        Ok(())
    }

    fn mark(&mut self) -> Result<(), SendError> {
        self.last_mark += 1;
        self.since_mark = 0;
        self.marks.push_back(self.last_mark);
        let number = self.last_mark.to_string();
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &[b"CLUSTER", b"SYNCSLOTS", b"ACK", number.as_bytes()]);
        self.write(&bytes)
    }

    fn take_mark(&mut self) -> Result<(), SendError> {
        let line = self.line(self.time_limit)?;
        let number = line.strip_prefix(b":").and_then(parse_i64);
        let wanted = self.marks.pop_front().and_then(|mark| i64::try_from(mark).ok());
        if number.is_none() || number != wanted {
            return Err(SendError::Confused);
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SendError> {
        // The socket's write timeout detects a target that has stopped reading.
        for piece in bytes.chunks(MARK_INTERVAL_BYTES) {
            self.check()?;
            self.stream.send(piece).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => SendError::Silence(self.time_limit),
                _ => SendError::Io(error),
            })?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), SendError> {
        if (self.stopped)() {
            return Err(SendError::Stopped);
        }
        Ok(())
    }

    /// Reads the next line, without its terminator.
    fn line(&mut self, time_limit: Duration) -> Result<Vec<u8>, SendError> {
        let began = Instant::now();
        loop {
            if let Some(end) = self.inbox.windows(2).position(|two| two == b"\r\n") {
                let line = self.inbox[..end].to_vec();
                self.inbox.drain(..end + 2);
                return match line.strip_prefix(b"-") {
                    Some(error) => Err(SendError::Refused(String::from_utf8_lossy(error).into_owned())),
                    None => Ok(line),
                };
            }
            if self.inbox.len() > MAX_LINE_BYTES {
                return Err(SendError::Confused);
            }
            self.check()?;
            let mut read = [0; 4096];
            match self.stream.read(&mut read)? {
                Some(0) => return Err(SendError::Closed),
                Some(n) => self.inbox.extend_from_slice(&read[..n]),
                None if began.elapsed() > time_limit => return Err(SendError::Silence(time_limit)),
                None => {}
            }
        }
    }
}
