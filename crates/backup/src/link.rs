//! Sends pipelines of commands to a server, and blocks until their replies arrive.
//!
//! A pipeline is sent again after CLUSTERDOWN or an expired lease, because a busy node can lose its lease for a moment.
//! Each pipeline must therefore be safe to repeat.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use holdfast_base_net::client::{ClientError, RespClient};
use holdfast_base_threads::control::block_on;
use holdfast_engine::admission::slots::LATE as LEASE_EXPIRED;
use holdfast_resp::{RespValue, encode_command};

use crate::error::{BackupError, Result, refused};

pub const MAX_REPLY_BYTES: usize = 64 << 20;
const PIPELINE_COMMANDS: usize = 1000;
const PIPELINE_BYTES: usize = 256 << 10;
const CLUSTER_DOWN_TIMEOUT: Duration = Duration::from_secs(30);
const CLUSTER_DOWN_PAUSE: Duration = Duration::from_millis(200);

/// The host and port of the new owner of each slot, from MOVED replies.
pub type Redirections = BTreeMap<u16, (String, u16)>;

/// A blocking connection to a server.
#[derive(Debug)]
pub struct ServerLink {
    /// The server's address, for error messages.
    pub address: String,
    /// Number of BUSYKEY replies. They are not errors, because RESTORE without REPLACE expects them.
    pub existing_keys: u64,
    /// The pipelines that got MOVED replies. A caller that sends keys must repeat their commands for those slots.
    pub redirected: Vec<(Vec<u8>, Redirections)>,
    client: RespClient,
    /// The pipeline. It is kept until it is answered, because it may have to be sent again.
    output: Vec<u8>,
    /// Number of commands in `output`.
    queued: usize,
    /// The database number of the last SELECT command queued in `output`.
    db: Option<u32>,
}

impl ServerLink {
    /// Waits for `connect`, and then logs in, unless `password` is empty.
    pub(crate) fn open(
        address: String,
        connect: impl Future<Output = std::result::Result<RespClient, ClientError>>,
        user: &[u8],
        password: &[u8],
    ) -> Result<Self> {
        let user = if user.is_empty() { b"default" } else { user };
        let client = block_on(async {
            let mut client = connect.await?;
            client.log_in(user, password).await?;
            Ok(client)
        });
        Ok(Self {
            client: client.map_err(|error: BackupError| error.about(&address))?,
            address,
            output: Vec::new(),
            queued: 0,
            redirected: Vec::new(),
            existing_keys: 0,
            db: None,
        })
    }

    /// Sends the queued commands and this one. Returns the last reply.
    ///
    /// # Errors
    /// Fails if the connection breaks, or a reply is an error.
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

    pub(crate) fn flush_if_full(&mut self) -> Result<()> {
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
            let mut moved = Redirections::new();
            let reply = block_on(self.exchange(&output, queued, &mut moved))
                .map_err(|error| error.about(&self.address))?;
            let RespValue::Error(text) = reply else {
                if !moved.is_empty() {
                    self.redirected.push((output, moved));
                }
                return Ok(reply);
            };
            let is_temporary = text.starts_with(b"CLUSTERDOWN") || text == LEASE_EXPIRED.as_bytes();
            if !is_temporary || start.elapsed() > CLUSTER_DOWN_TIMEOUT {
                return Err(refused(&String::from_utf8_lossy(&text)).about(&self.address));
            }
            std::thread::sleep(CLUSTER_DOWN_PAUSE);
        }
    }

    /// Sends a pipeline and reads all replies. Returns the first error reply, or else the last reply.
    async fn exchange(
        &mut self,
        output: &[u8],
        commands: usize,
        moved: &mut Redirections,
    ) -> Result<RespValue> {
        self.client.queue_encoded(output);
        self.client.flush().await?;
        let mut result = RespValue::Null;
        for _ in 0..commands {
            let reply = self.client.value().await?;
            if matches!(&reply, RespValue::Error(text) if text.starts_with(b"BUSYKEY")) {
                self.existing_keys += 1;
            } else if matches!(&reply, RespValue::Error(text) if text == b"ERR no such key") {
                // The key has expired between RESTORE and BLESS.
            } else if let Some((slot, owner)) = redirection(&reply) {
                moved.insert(slot, owner);
            } else if !matches!(result, RespValue::Error(_)) {
                result = reply;
            }
        }
        Ok(result)
    }
}

fn redirection(reply: &RespValue) -> Option<(u16, (String, u16))> {
    let RespValue::Error(text) = reply else {
        return None;
    };
    let (slot, address) = str::from_utf8(text)
        .ok()?
        .strip_prefix("MOVED ")?
        .split_once(' ')?;
    let (host, port) = address.rsplit_once(':')?;
    Some((slot.parse().ok()?, (host.to_owned(), port.parse().ok()?)))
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
    use std::net::TcpListener;

    use holdfast_base_net::client::{ClientLimits, ConnectOptions};

    use super::*;

    #[test]
    fn pipeline_is_repeated_after_an_expired_lease() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let timeout = Duration::from_secs(600);
        let options = ConnectOptions {
            host: "127.0.0.1",
            port: listener.local_addr().unwrap().port(),
            tls: None,
            source: None,
            timeout,
        };
        let limits = ClientLimits {
            timeout,
            max_reply_bytes: MAX_REPLY_BYTES,
        };
        let mut link =
            ServerLink::open(String::new(), RespClient::connect(options, limits), b"", b"").unwrap();
        let (mut server, _) = listener.accept().unwrap();
        write!(server, "-{LEASE_EXPIRED}\r\n:1\r\n").unwrap();
        assert!(matches!(link.call(&[b"DEL", b"k"]), Ok(RespValue::Int(1))));
    }
}
