//! A blocking RESP2 connection to a server, with pipelining.
//!
//! A pipeline is sent again after CLUSTERDOWN or an expired lease, because a busy node can lose its lease for a moment.
//! Each pipeline must therefore be safe to repeat.

use std::time::{Duration, Instant};

use holdfast_base_net::outbound::PeerStream;
use holdfast_engine::admission::slots::LATE as LEASE_EXPIRED;
use holdfast_resp::{RespValue, decode_value, encode_command};

use crate::error::{Result, failed, transient};

const MAX_REPLY_BYTES: usize = 64 << 20;
const PIPELINE_COMMANDS: usize = 1000;
const PIPELINE_BYTES: usize = 256 << 10;
const CLUSTER_DOWN_TIMEOUT: Duration = Duration::from_secs(30);
const CLUSTER_DOWN_PAUSE: Duration = Duration::from_millis(200);

pub struct ServerLink {
    /// The server's address, for error messages.
    pub address: String,
    stream: PeerStream,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Number of commands in `output`.
    queued: usize,
    /// The database number of the last SELECT command queued in `output`.
    db: Option<u32>,
}

impl ServerLink {
    /// Logs in, unless `password` is empty. The stream's read timeout limits the wait for each reply.
    pub fn open(address: String, stream: PeerStream, user: &[u8], password: &[u8]) -> Result<Self> {
        let mut link = Self {
            address,
            stream,
            input: Vec::new(),
            output: Vec::new(),
            queued: 0,
            db: None,
        };
        if !password.is_empty() {
            let user = if user.is_empty() { b"default" } else { user };
            link.call(&[b"AUTH", user, password])?;
        }
        Ok(link)
    }

    /// Sends the queued commands and this one. Returns the last reply.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<RespValue> {
        self.queue(command);
        self.flush()
    }

    /// Adds a command to the pipeline without sending it. If the server rejects the command, the error is returned by
    /// the method that later sends the pipeline.
    pub fn queue(&mut self, command: &[&[u8]]) {
        encode_command(&mut self.output, command);
        self.queued += 1;
    }

    /// Selects the database for the rest of the pipeline.
    pub fn select(&mut self, db: u32) {
        if self.db.replace(db) != Some(db) {
            self.queue(&[b"SELECT", db.to_string().as_bytes()]);
        }
    }

    pub fn flush_if_full(&mut self) -> Result<()> {
        if self.queued >= PIPELINE_COMMANDS || self.output.len() >= PIPELINE_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<RespValue> {
        let (output, queued) = (std::mem::take(&mut self.output), std::mem::take(&mut self.queued));
        self.db = None;
        let start = Instant::now();
        loop {
            let reply = self
                .exchange(&output, queued)
                .map_err(|error| error.about(&self.address))?;
            let RespValue::Error(text) = reply else {
                return Ok(reply);
            };
            let is_temporary = text.starts_with(b"CLUSTERDOWN") || text == LEASE_EXPIRED.as_bytes();
            if !is_temporary || start.elapsed() > CLUSTER_DOWN_TIMEOUT {
                return Err(failed(String::from_utf8_lossy(&text)).about(&self.address));
            }
            std::thread::sleep(CLUSTER_DOWN_PAUSE);
        }
    }

    /// Sends a pipeline and reads all replies. Returns the first error reply, or else the last reply.
    fn exchange(&mut self, output: &[u8], commands: usize) -> Result<RespValue> {
        self.stream.send(output).map_err(transient)?;
        let mut result = RespValue::Null;
        for _ in 0..commands {
            let reply = self.receive()?;
            if !matches!(result, RespValue::Error(_)) {
                result = reply;
            }
        }
        Ok(result)
    }

    fn receive(&mut self) -> Result<RespValue> {
        while self.input.len() <= MAX_REPLY_BYTES {
            if let Some((reply, bytes)) = decode_value(&self.input).map_err(failed)? {
                self.input.drain(..bytes);
                return Ok(reply);
            }
            let mut buffer = [0; 16 << 10];
            match self.stream.read(&mut buffer).map_err(transient)? {
                None => return Err(transient("the server did not reply in time")),
                Some(0) => return Err(transient("the server closed the connection")),
                Some(bytes) => self.input.extend_from_slice(&buffer[..bytes]),
            }
        }
        Err(failed("the server's reply is too large"))
    }
}

/// Returns the content of a string reply, or nothing for any other reply.
pub fn bytes(reply: &RespValue) -> &[u8] {
    if let RespValue::Bulk(bytes) = reply {
        bytes
    } else {
        &[]
    }
}

/// Returns the elements of an array reply, or nothing for any other reply.
pub fn elements(reply: &RespValue) -> &[RespValue] {
    if let RespValue::Array(elements) = reply {
        elements
    } else {
        &[]
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn pipeline_is_repeated_after_an_expired_lease() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = PeerStream::Plain(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let (mut server, _) = listener.accept().unwrap();
        write!(server, "-{LEASE_EXPIRED}\r\n:1\r\n").unwrap();
        let mut link = ServerLink::open(String::new(), stream, b"", b"").unwrap();
        assert!(matches!(link.call(&[b"DEL", b"k"]), Ok(RespValue::Int(1))));
    }
}
