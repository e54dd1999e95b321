//! The blocking connection to the primary after the handshake. While waiting for data, it regularly checks whether the
//! link has been stopped.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::time::{Duration, Instant};

use holdfast_base_net::client::{BlockingStream, ClientError, RespClient};
use holdfast_engine::client::Client;
use holdfast_persistence::loading::LoadError;
use holdfast_rdb::envelope::EnvelopeError;
use holdfast_replication_log::replica::{BadPayload, HandshakeRefusal, LineBuffer, TooLong};

use super::PrimaryLink;
use super::format::StreamFormat;
use super::scan::BadStream;
use crate::Replication;

/// Why a link is down.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Stopped by REPLICAOF or shutdown.
    #[error("replication from this primary has stopped")]
    Stopped,
    /// Closed by CLIENT KILL.
    #[error("the connection to the primary was closed by CLIENT KILL")]
    Killed,
    /// The primary's host name could not be resolved.
    #[error("Unable to connect to MASTER: {0}")]
    Resolve(io::Error),
    /// The connection could not be established or has failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The primary closed the connection.
    #[error("Connection with master lost.")]
    Closed,
    /// The primary has sent nothing within the last `repl-timeout` seconds.
    #[error("MASTER timeout: no data nor PING received...")]
    Silence,
    /// The handshake failed.
    #[error("{0}")]
    Refused(#[from] HandshakeRefusal),
    /// The cluster does not allow a full sync to replace this replica's data yet.
    #[error("The full sync is postponed: {0}")]
    Postponed(String),
    /// A reply line is too long.
    #[error("Bad protocol from MASTER: {0}")]
    Line(#[from] TooLong),
    /// The primary sent something other than the expected snapshot.
    #[error("{0}")]
    Payload(#[from] BadPayload),
    /// The snapshot could not be loaded.
    #[error("Failed trying to load the MASTER synchronization DB: {0}")]
    Load(#[from] LoadError),
    /// The snapshot could not be stored on disk.
    #[error(
        "Failed to store the MASTER synchronization DB on disk: {0}. Free disk space, or set repl-diskless-load to \
         swapdb (needs memory for both data sets) or flushdb (drops the old data first)"
    )]
    Spool(io::Error),
    /// The new data does not fit beside the old data.
    #[error("The old and the new data do not both fit in memory: repeating the full resync through a file")]
    NoRoomForBoth,
    /// The new data would not fit even without the old data.
    #[error(
        "The primary's data needs about {} MB, but this process can load only {} MB, so the replica keeps its old data. \
         Raise the memory limit of the container, or use a larger machine. To drop the old data and try anyway, set \
         repl-diskless-load to flushdb",
        .needed_bytes >> 20,
        .usable_bytes >> 20
    )]
    NoRoomForNew {
        /// The estimated memory of the new data.
        needed_bytes: u64,
        /// The memory that a load may fill.
        usable_bytes: u64,
    },
    /// The snapshot is not followed by its EOF marker.
    #[error("Replication stream EOF marker is broken")]
    Mark,
    /// The replication stream is malformed.
    #[error("Protocol error from master: {0}")]
    Stream(#[from] BadStream),
    /// The replication stream cannot be decompressed.
    #[error("Protocol error from master: {0}")]
    Compressed(#[from] EnvelopeError),
    /// A replicated command failed in a cluster, or `propagation-error-behavior` does not allow ignoring it.
    #[error("a command from the master failed: requesting a full resync")]
    Failed,
    /// The log's end offset does not match the number of bytes that were applied.
    #[error("the stream does not match the log: requesting a full resync")]
    Offsets,
}

impl From<ClientError> for LinkError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Resolve(error) => Self::Resolve(error),
            ClientError::Connect(error) | ClientError::Tls(error) | ClientError::Io(error) => Self::Io(error),
            ClientError::Closed => Self::Closed,
            ClientError::Timeout => Self::Silence,
            ClientError::TooLarge => Self::Line(TooLong),
            ClientError::Invalid(_) | ClientError::Refused(_) => Self::Io(io::Error::other(error)),
        }
    }
}

impl LinkError {
    /// Returns `true` if this error means that the replica's data may have diverged from the primary's.
    pub fn invalidates_history(&self) -> bool {
        matches!(
            self,
            Self::Stream(_) | Self::Compressed(_) | Self::Offsets | Self::Failed
        )
    }

    /// Returns `true` if another full sync will probably lead to the same error.
    pub fn is_likely_to_repeat(&self) -> bool {
        matches!(
            self,
            Self::Failed | Self::Spool(_) | Self::NoRoomForNew { .. } | Self::Load(LoadError::TooLarge(_))
        )
    }
}

/// Interval between checks for a stop request while waiting to read from the socket.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Size of one read, in bytes.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Maximum capacity retained by an empty input buffer, in bytes.
const MAX_IDLE_BUFFER_BYTES: usize = 1 << 20;

/// Ends a blocking read when the connection's client is killed.
struct KillWaker {
    killed: Weak<Client>,
    socket: Weak<TcpStream>,
}

impl Wake for KillWaker {
    fn wake(self: Arc<Self>) {
        if self.killed.upgrade().is_some_and(|client| client.is_killed())
            && let Some(socket) = self.socket.upgrade()
        {
            let _closed_already = socket.shutdown(Shutdown::Both);
        }
    }
}

/// A blocking, interruptible connection to the primary.
pub struct Socket<'l> {
    replication: &'l Replication,
    link: &'l PrimaryLink,
    stream: BlockingStream,
    /// Bytes received but not yet consumed. A compressed stream is decompressed before it gets here.
    pub inbox: Vec<u8>,
    read: Box<[u8]>,
    has_backlog: bool,
    format: StreamFormat,
    /// True if `format` may produce more bytes without new input.
    has_undecoded: bool,
    lines: LineBuffer,
    last_received_at: Instant,
    /// The write error that stopped all further sending, if any.
    write_error: Option<io::Error>,
    /// The connection's CLIENT LIST entry, once it has one.
    pub client: Option<Arc<Client>>,
}

impl<'l> Socket<'l> {
    /// Takes over the connection of `client`, including the bytes that it has received but not read.
    ///
    /// # Errors
    /// Returns an error if the link has stopped, or a socket option cannot be set.
    pub fn new(
        replication: &'l Replication,
        link: &'l PrimaryLink,
        client: RespClient,
    ) -> Result<Self, LinkError> {
        let (stream, inbox) = client.into_blocking()?;
        stream.tcp().set_read_timeout(Some(READ_POLL_INTERVAL))?;
        *link.socket.lock() = Some(Arc::new(stream.tcp().try_clone()?));
        let mut socket = Self {
            replication,
            link,
            stream,
            inbox,
            read: vec![0; READ_BUFFER_BYTES].into(),
            has_backlog: false,
            format: StreamFormat::Plain,
            has_undecoded: false,
            lines: LineBuffer::default(),
            last_received_at: Instant::now(),
            write_error: None,
            client: None,
        };
        socket.note_received(socket.inbox.len());
        socket.check()?;
        Ok(socket)
    }

    /// Returns the peer and local addresses.
    pub fn addresses(&self) -> (String, String) {
        let text = |a: io::Result<SocketAddr>| a.map_or_else(|_| "?:0".to_owned(), |a| a.to_string());
        let tcp = self.stream.tcp();
        (text(tcp.peer_addr()), text(tcp.local_addr()))
    }

    /// Returns the file descriptor, for CLIENT LIST.
    pub fn descriptor(&self) -> i32 {
        use std::os::fd::AsRawFd;
        self.stream.tcp().as_raw_fd()
    }

    /// Sends bytes to the primary. If the write fails, the error is stored and reported after all incoming data has
    /// been read. This lets the replica apply the last commands from a primary that has died.
    pub fn send(&mut self, bytes: &[u8]) {
        if self.write_error.is_some() {
            return;
        }
        if let Err(error) = self.stream.send(bytes) {
            self.write_error = Some(error);
        } else if let Some(client) = &self.client {
            client.net_out.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
    }

    /// Marks the start of the replication stream, which may be compressed. The inbox may hold its first bytes.
    ///
    /// # Errors
    /// Returns an error if the stream has an unknown envelope.
    pub fn begin_stream(&mut self) -> Result<(), LinkError> {
        self.format = StreamFormat::Unknown(std::mem::take(&mut self.inbox));
        self.format.push(&[], &mut self.inbox)?;
        self.has_undecoded = matches!(self.format, StreamFormat::Compressed(_));
        Ok(())
    }

    /// Waits briefly for data and appends it to the inbox. Returns `false` if none arrived. However far compressed data
    /// expands, one call adds no more than the size of one read.
    ///
    /// # Errors
    /// Returns an error if the link is down.
    pub fn fill(&mut self) -> Result<bool, LinkError> {
        if self.inbox.is_empty() && self.inbox.capacity() > MAX_IDLE_BUFFER_BYTES {
            self.inbox = Vec::new();
        }
        let mut read = std::mem::take(&mut self.read);
        let count = match self.has_undecoded {
            true => self.check().map(|()| 0),
            false => self.read_some(&mut read),
        };
        self.read = read;
        let count = count?;
        self.format.push(&self.read[..count], &mut self.inbox)?;
        let decoded = self.format.decode(&mut self.read)?;
        self.inbox.extend_from_slice(&self.read[..decoded]);
        self.has_undecoded = decoded == self.read.len();
        self.has_backlog = self.has_undecoded || count == self.read.len();
        Ok(count + decoded > 0)
    }

    /// Returns the time since data has last arrived.
    pub fn silence(&self) -> Duration {
        self.last_received_at.elapsed()
    }

    /// Like [`Self::fill`], but waits up to `wait`. A stop of the link and CLIENT KILL end the wait at once.
    ///
    /// # Errors
    /// Returns an error if the link is down.
    pub fn fill_within(&mut self, wait: Duration) -> Result<bool, LinkError> {
        if let (Some(client), Some(socket)) = (&self.client, &*self.link.socket.lock()) {
            let (killed, socket) = (Arc::downgrade(client), Arc::downgrade(socket));
            client
                .waker
                .register(&Arc::new(KillWaker { killed, socket }).into());
        }
        self.set_wait(Some(wait));
        let filled = self.fill();
        self.set_wait(None);
        filled
    }

    /// Sets how long [`Self::fill`] waits for data. `None` restores the default.
    pub fn set_wait(&self, wait: Option<Duration>) {
        // If this fails, the socket is broken, and the next read reports that.
        let _ = self
            .stream
            .tcp()
            .set_read_timeout(Some(wait.unwrap_or(READ_POLL_INTERVAL)));
    }

    /// Returns `true` if the socket probably has more data, because the last [`Self::fill`] used the whole read buffer.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Reads the next line, such as the header of the snapshot.
    ///
    /// # Errors
    /// Returns an error if the link is down or the line is too long.
    pub fn line(&mut self) -> Result<Vec<u8>, LinkError> {
        loop {
            // Collapse consecutive empty lines, which the primary sends as keepalives while preparing the snapshot.
            let blank = self.inbox.iter().take_while(|b| **b == b'\n').count();
            self.inbox.drain(..blank.saturating_sub(1));
            let mut input = self.inbox.as_slice();
            let line = self.lines.next(&mut input)?;
            let taken = self.inbox.len() - input.len();
            self.inbox.drain(..taken);
            match line {
                Some(line) => return Ok(line),
                None => {
                    self.fill()?;
                }
            }
        }
    }

    /// Reads directly from the socket, bypassing the inbox. Returns 0 if nothing arrived after a short wait.
    fn read_some(&mut self, buf: &mut [u8]) -> Result<usize, LinkError> {
        self.check()?;
        match self.stream.read(buf) {
            Ok(Some(0)) => Err(self.ended(LinkError::Closed)),
            Ok(Some(n)) => {
                self.note_received(n);
                Ok(n)
            }
            Ok(None) => {
                if self.write_error.is_some()
                    || self.last_received_at.elapsed() > self.replication.engine.config.repl_timeout()
                {
                    return Err(self.ended(LinkError::Silence));
                }
                Ok(0)
            }
            Err(e) => Err(self.ended(LinkError::Io(e))),
        }
    }

    fn note_received(&mut self, n: usize) {
        self.last_received_at = Instant::now();
        let (now, n64) = (self.replication.engine.steady_ms(), n as u64);
        self.link.last_io_ms.store(now, Ordering::Relaxed);
        self.replication
            .follower
            .received
            .fetch_add(n64, Ordering::Relaxed);
        if let Some(client) = &self.client {
            client.net_in.fetch_add(n64, Ordering::Relaxed);
            client.last_active_ms.store(now, Ordering::Relaxed);
        }
    }

    /// Chooses the error to report once nothing more can be read. A stop request takes precedence, then an earlier
    /// write error, and then the read error `seen`.
    fn ended(&mut self, seen: LinkError) -> LinkError {
        let first = self.write_error.take().map(LinkError::Io);
        self.check().err().or(first).unwrap_or(seen)
    }

    /// Reads the next bytes in order, draining the inbox first. Blocks until some are available.
    ///
    /// # Errors
    /// Returns an error if the link is down.
    pub fn read(&mut self, buf: &mut [u8], mut idle: impl FnMut(&mut Self)) -> Result<usize, LinkError> {
        if !self.inbox.is_empty() {
            let n = self.inbox.len().min(buf.len());
            buf[..n].copy_from_slice(&self.inbox[..n]);
            self.inbox.drain(..n);
            return Ok(n);
        }
        loop {
            idle(self);
            match self.read_some(buf)? {
                0 => {}
                n => return Ok(n),
            }
        }
    }

    /// Checks that the link should keep running.
    ///
    /// # Errors
    /// Returns an error if the link was stopped or killed, or the server is shutting down.
    pub fn check(&self) -> Result<(), LinkError> {
        if self.link.is_stopped() || self.replication.engine.shutdown.is_cancelled() {
            return Err(LinkError::Stopped);
        }
        if self.client.as_ref().is_some_and(|client| client.is_killed()) {
            return Err(LinkError::Killed);
        }
        Ok(())
    }
}

impl Drop for Socket<'_> {
    fn drop(&mut self) {
        *self.link.socket.lock() = None;
        if let Some(client) = &self.client {
            self.replication.engine.clients.remove(client.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Ipv4Addr, TcpListener};

    use super::super::primary_link::connect;
    use super::*;

    #[test]
    fn reads_remaining_data_from_a_dead_primary() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let fs = Arc::new(holdfast_persistence_files::fs::MemoryFs::new());
        let replication = Replication::new(&holdfast_persistence::testing::persistence(fs, &[]));
        let link = PrimaryLink::new("127.0.0.1".into(), port, None, 0);
        let client = holdfast_base_threads::control::block_on(connect(&replication, &link)).unwrap();
        let mut socket = Socket::new(&replication, &link, client).unwrap();
        let (mut primary, _) = listener.accept().unwrap();
        primary.write_all(b"data").unwrap();
        drop(primary);
        while socket.write_error.is_none() {
            socket.send(b"an acknowledgement");
        }
        assert!(socket.fill().unwrap());
        assert_eq!(socket.inbox, b"data");
        assert!(matches!(socket.fill(), Err(LinkError::Io(_))));
    }
}
