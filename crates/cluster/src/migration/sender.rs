//! The source's connection to the target of a migration.
//!
//! For flow control, the source inserts marks (acknowledgement requests) between the commands. The target acknowledges
//! a mark once it has executed all preceding commands. The source waits when too many marks are unacknowledged, so a
//! stalled target has to buffer only a limited amount of data.
//!
//! Must not know: what the commands contain.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use holdfast_base_net::client::{ClientError, ClientLimits, RespClient};
use holdfast_cluster_state::NodeId;
use holdfast_resp::parse_i64;

use crate::{Cluster, dial};

/// Timeout for connecting to the target.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between checks for cancellation while waiting for the target.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(20);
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
    client: RespClient,
    /// Polled periodically; returns `true` to cancel the transfer.
    stopped: &'a dyn Fn() -> bool,
    /// Timeout for an unresponsive target.
    time_limit: Duration,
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
    /// Connects to the migration target with the replication settings. Uses TLS if a replica would, and
    /// authenticates with `masteruser` and `masterauth`.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn connect(
        cluster: &Cluster,
        target: NodeId,
        host: &str,
        port: u16,
        time_limit: Duration,
        stopped: &'a dyn Fn() -> bool,
    ) -> Result<Self, SendError> {
        let limits = ClientLimits {
            timeout: time_limit,
            max_reply_bytes: MAX_LINE_BYTES,
        };
        let config = &cluster.engine.config;
        let client = wait(stopped, time_limit, async {
            let mut client = dial::connect(cluster, target, (host, port), CONNECT_TIMEOUT, limits).await?;
            let (user, password) = (config.masteruser(), config.masterauth());
            client.log_in(&user, &password).await?;
            Ok(client)
        })?;
        Ok(Self {
            client,
            stopped,
            time_limit,
            marks: VecDeque::new(),
            last_mark: 0,
            since_mark: 0,
            sent: 0,
        })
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
        self.client.queue(words);
        self.status(time_limit)
    }

    /// Sends `bytes` to the target. Blocks while too much data is unacknowledged. Set `whole` if `bytes` ends with a
    /// complete command, because acknowledgement requests can only be inserted between commands.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn send(&mut self, bytes: &[u8], whole: bool) -> Result<(), SendError> {
        // Send in pieces, so that a large value is not copied as a whole.
        for piece in bytes.chunks(MARK_INTERVAL_BYTES) {
            self.client.queue_encoded(piece);
            self.flush()?;
        }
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
        self.client
            .queue(&[b"CLUSTER", b"SYNCSLOTS", b"ACK", number.as_bytes()]);
        self.flush()
    }

    fn take_mark(&mut self) -> Result<(), SendError> {
        let line = self.status(self.time_limit)?;
        let number = line.strip_prefix(b":").and_then(parse_i64);
        let wanted = self.marks.pop_front().and_then(|mark| i64::try_from(mark).ok());
        if number.is_none() || number != wanted {
            return Err(SendError::Confused);
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), SendError> {
        self.client.limits.timeout = self.time_limit;
        wait(self.stopped, self.time_limit, self.client.flush())
    }

    fn status(&mut self, time_limit: Duration) -> Result<Vec<u8>, SendError> {
        self.client.limits.timeout = time_limit;
        wait(self.stopped, time_limit, self.client.status())
    }
}

/// Blocks until `operation` completes or `stopped` returns `true`. `time_limit` is the client's timeout.
fn wait<T>(
    stopped: &dyn Fn() -> bool,
    time_limit: Duration,
    operation: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, SendError> {
    let mut operation = std::pin::pin!(operation);
    let outcome = holdfast_base_threads::control::block_on(async {
        while !stopped() {
            if let Ok(outcome) = tokio::time::timeout(STOP_CHECK_INTERVAL, &mut operation).await {
                return Ok(outcome);
            }
        }
        Err(SendError::Stopped)
    })?;
    outcome.map_err(|error| match error {
        ClientError::Resolve(error)
        | ClientError::Connect(error)
        | ClientError::Tls(error)
        | ClientError::Io(error) => SendError::Io(error),
        ClientError::Closed => SendError::Closed,
        ClientError::Timeout => SendError::Silence(time_limit),
        ClientError::TooLarge | ClientError::Invalid(_) => SendError::Confused,
        ClientError::Refused(reply) => SendError::Refused(reply),
    })
}
