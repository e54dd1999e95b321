//! Reads the snapshot of a full sync from the connection to the primary.
//!
//! Must not know: where the snapshot goes.

use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_engine::memory;
use holdfast_replication_log::replica::{MARK, PayloadHeader};

use super::PrimaryLink;
use super::socket::{LinkError, Socket};

/// Interval between keepalives sent to the primary during the transfer and the load.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A reader for the incoming snapshot.
pub struct Transfer<'t, 'l> {
    link: &'t PrimaryLink,
    socket: &'t mut Socket<'l>,
    /// Tells how the snapshot ends.
    pub payload: PayloadHeader,
    /// Number of bytes remaining, if known.
    left: Option<u64>,
    last_keepalive: Instant,
    /// Reading fails once `used_memory` exceeds this many bytes.
    pub memory_ceiling: u64,
    /// The error that ended the transfer, if any.
    pub broken: Option<LinkError>,
}

impl<'t, 'l> Transfer<'t, 'l> {
    /// Waits until the primary announces the snapshot.
    pub fn begin(link: &'t PrimaryLink, socket: &'t mut Socket<'l>) -> Result<Self, LinkError> {
        let payload = loop {
            // Skip the empty lines that the primary sends while it prepares the snapshot.
            if let Some(payload) = PayloadHeader::parse(&socket.line()?)? {
                break payload;
            }
        };
        let left = match payload {
            PayloadHeader::Length(total) => Some(total),
            PayloadHeader::Marked(_) => None,
        };
        link.sync_total.store(left.unwrap_or(0), Ordering::Relaxed);
        Ok(Self {
            link,
            socket,
            payload,
            left,
            last_keepalive: Instant::now(),
            memory_ceiling: u64::MAX,
            broken: None,
        })
    }

    /// Tells the primary that this replica is alive, at most once per `KEEPALIVE_INTERVAL`.
    pub fn keep_alive(&mut self) {
        keep_alive(&mut self.last_keepalive, self.socket);
    }

    /// Reads the next bytes. Returns 0 at the end of a snapshot whose length is known.
    pub fn read_more(&mut self, buf: &mut [u8]) -> Result<usize, LinkError> {
        let most = match self.left {
            None => buf.len(),
            Some(left) => buf.len().min(usize::try_from(left).unwrap_or(usize::MAX)),
        };
        if most == 0 && !buf.is_empty() {
            return Ok(0);
        }
        if memory::used() > self.memory_ceiling {
            return Err(LinkError::NoRoomForBoth);
        }
        // An empty read announces a piece of decompressed data.
        if buf.is_empty() {
            self.keep_alive();
            return self.socket.check().map(|()| 0);
        }
        let sent_at = &mut self.last_keepalive;
        let n = self
            .socket
            .read(&mut buf[..most], |socket| keep_alive(sent_at, socket))?;
        if let Some(left) = &mut self.left {
            *left -= n as u64;
        }
        self.link.sync_read.fetch_add(n as u64, Ordering::Relaxed);
        Ok(n)
    }

    /// Reads the part of the transfer that follows the RDB. If the transfer ends with an EOF marker, this is the
    /// marker. If the primary announced a length, it is any bytes left up to that length. `rest` holds the bytes that
    /// the loader has already read past the RDB.
    pub fn end(&mut self, mut rest: Vec<u8>) -> Result<(), LinkError> {
        let mut buf = [0; 4096];
        match self.payload {
            PayloadHeader::Marked(mark) => {
                while rest.len() < MARK {
                    let n = self.read_more(&mut buf[..MARK - rest.len()])?;
                    rest.extend_from_slice(&buf[..n]);
                }
                if rest[..MARK] != mark {
                    return Err(LinkError::Mark);
                }
                rest.drain(..MARK);
                // Any remaining bytes are the start of the replication stream.
                rest.append(&mut self.socket.inbox);
                self.socket.inbox = rest;
            }
            PayloadHeader::Length(_) => while self.read_more(&mut buf)? > 0 {},
        }
        Ok(())
    }
}

impl Read for Transfer<'_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.read_more(buf).map_err(|broken| {
            let text = broken.to_string();
            self.broken = Some(broken);
            io::Error::new(io::ErrorKind::ConnectionAborted, text)
        })
    }
}

/// Reads the stored snapshot, and keeps the primary from timing out meanwhile.
pub struct KeepingAlive<'k, 't, 'l> {
    pub file: Box<dyn Read + Send>,
    pub transfer: &'k mut Transfer<'t, 'l>,
}

impl Read for KeepingAlive<'_, '_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.transfer.keep_alive();
        self.file.read(buf)
    }
}

fn keep_alive(sent_at: &mut Instant, socket: &mut Socket<'_>) {
    if sent_at.elapsed() >= KEEPALIVE_INTERVAL {
        *sent_at = Instant::now();
        socket.send(b"\n");
    }
}
