//! A blocking RESP2 connection to a server, with pipelining.

use holdfast_resp::{RespValue, decode_value, encode_command};
use holdfast_wire::outbound::PeerStream;

use crate::error::{Result, failed, transient};

const MAX_REPLY_BYTES: usize = 64 << 20;
const PIPELINE_COMMANDS: usize = 1000;
const PIPELINE_BYTES: usize = 256 << 10;

pub struct ServerLink {
    /// The server's address, for error messages.
    pub address: String,
    stream: PeerStream,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Number of commands in `output`.
    queued: usize,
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
        };
        if !password.is_empty() {
            let user = if user.is_empty() { b"default" } else { user };
            link.call(&[b"AUTH", user, password])?;
        }
        Ok(link)
    }

    /// Sends the queued commands and this one. Returns the last reply.
    pub fn call(&mut self, command: &[&[u8]]) -> Result<RespValue> {
        self.queue(command)?;
        self.flush()
    }

    /// Adds a command to the pipeline. If the server rejects it, a later call fails.
    pub fn queue(&mut self, command: &[&[u8]]) -> Result<()> {
        if self.queued >= PIPELINE_COMMANDS || self.output.len() >= PIPELINE_BYTES {
            self.flush()?;
        }
        encode_command(&mut self.output, command);
        self.queued += 1;
        Ok(())
    }

    fn flush(&mut self) -> Result<RespValue> {
        self.exchange().map_err(|error| error.about(&self.address))
    }

    fn exchange(&mut self) -> Result<RespValue> {
        let queued = std::mem::take(&mut self.queued);
        self.stream
            .send(&std::mem::take(&mut self.output))
            .map_err(transient)?;
        let mut last = RespValue::Null;
        for _ in 0..queued {
            last = self.receive()?;
            if let RespValue::Error(text) = &last {
                return Err(failed(String::from_utf8_lossy(text)));
            }
        }
        Ok(last)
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
