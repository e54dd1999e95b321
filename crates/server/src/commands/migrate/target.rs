//! The connection to a MIGRATE target, used to send keys with RESTORE and to delete them.
//!
//! Must not know: the local keyspace.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_net::client::{ClientError, ClientLimits, ConnectOptions, RespClient};
use holdfast_rdb::RdbFormat;
use holdfast_resp::parse_i64;
use rustls::ClientConfig;

/// Maximum length of a reply line from the target, in bytes.
const MAX_LINE_BYTES: usize = 64 << 10;
/// How much earlier a key may expire on the target than by this server's measurement, in ms. Servers cache the time.
const CLOCK_TOLERANCE_MS: i64 = 100;

/// The keys that the target has restored for one MIGRATE command, and that this server has not given up yet.
pub type Copies = BTreeSet<Box<[u8]>>;

/// A serialized key to restore on the target, or a key to delete there.
#[derive(Debug)]
pub struct DumpedKey {
    /// The key.
    pub key: Box<[u8]>,
    /// Time to live in ms, or 0 for no expiry.
    pub ttl_ms: i64,
    /// The DUMP payload, or `None` to delete the key on the target.
    pub payload: Option<Vec<u8>>,
    /// The format of the payload.
    pub format: RdbFormat,
    /// Whether the target must protect the key from eviction, or `None` to send no BLESS.
    pub protection: Option<bool>,
}

impl DumpedKey {
    /// Returns the request to delete `key` on the target.
    pub fn deletion(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            ttl_ms: 0,
            payload: None,
            format: RdbFormat::default(),
            protection: None,
        }
    }

    /// Converts the target's error reply to a `TargetError`. If the reply suggests that the target cannot read the
    /// payload's RDB format, the name of that format is added to the message.
    fn refusal(&self, reply: String) -> TargetError {
        let is_unreadable = reply.contains("payload version") || reply.contains("Bad data format");
        if is_unreadable && !self.format.is_portable() {
            return TargetError::Refused(format!("{reply} (the payload uses {})", self.format));
        }
        TargetError::Refused(reply)
    }
}

/// The target's address and connection options.
#[derive(Clone, Debug)]
pub struct Address {
    /// Host name or IP address.
    pub host: String,
    /// Port, as the client gave it.
    pub port: String,
    /// The database to select on the target.
    pub db: i64,
    /// Timeout for each connect, write and read.
    pub time_limit: Duration,
    /// The arguments for AUTH, if any.
    pub auth: Vec<Vec<u8>>,
    /// True if both servers are cluster nodes. ASKING is then needed, because the target is still importing the slot.
    pub asking: bool,
    /// The TLS configuration, if TLS is used.
    pub tls: Option<Arc<ClientConfig>>,
}

impl Address {
    /// Returns `true` if connections to the two addresses are interchangeable.
    pub fn is_same(&self, other: &Self) -> bool {
        let tls = match (&self.tls, &other.tls) {
            (None, None) => true,
            (Some(mine), Some(theirs)) => Arc::ptr_eq(mine, theirs),
            (None, Some(_)) | (Some(_), None) => false,
        };
        let place = (&self.host, &self.port, self.db, self.asking, &self.auth);
        tls && place == (&other.host, &other.port, other.db, other.asking, &other.auth)
    }
}

/// Why keys could not be sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// The address could not be resolved, or TLS setup failed.
    #[error("IOERR error or timeout connecting to the client")]
    Connect,
    /// Writing to the target failed or timed out.
    #[error("IOERR error or timeout writing to target instance")]
    Write,
    /// Reading from the target failed or timed out.
    #[error("IOERR error or timeout reading from target instance")]
    Read,
    /// The target replied with an error.
    #[error("ERR Target instance replied with error: {0}")]
    Refused(String),
    /// A protected key was gone when its BLESS arrived.
    #[error(
        "OOM A protected key stays here, because the target evicted it on arrival. Raise the target's maxmemory, and \
         try again"
    )]
    Evicted,
    /// Too few of the target's replicas have confirmed the keys.
    #[error(
        "NOREPLICAS The keys stay here, because too few replicas of the target have received them. Repair those \
         replicas, and try again with REPLACE"
    )]
    Unconfirmed,
}

/// An open connection.
#[derive(Debug)]
pub struct MigrateTarget {
    client: RespClient,
    asking: bool,
    /// True while replies are outstanding.
    busy: bool,
    /// True if an earlier command used this connection.
    is_old: bool,
}

impl MigrateTarget {
    /// Connects, authenticates and selects the database.
    pub async fn open(address: &Address) -> Result<Self, TargetError> {
        let options = ConnectOptions {
            host: &address.host,
            port: address.port.parse().map_err(|_| TargetError::Connect)?,
            tls: address.tls.clone().map(|config| (config, &*address.host)),
            source: None,
            timeout: address.time_limit,
        };
        let limits = ClientLimits {
            timeout: address.time_limit,
            max_reply_bytes: MAX_LINE_BYTES,
        };
        let client = match RespClient::connect(options, limits).await {
            Ok(client) => client,
            // Report a failure to connect as a write error, to match Redis. Redis uses a non-blocking connect, so it
            // notices the failure only when it first writes.
            Err(ClientError::Connect(_)) => return Err(TargetError::Write),
            Err(_) => return Err(TargetError::Connect),
        };
        let mut target = Self {
            client,
            asking: address.asking,
            busy: false,
            is_old: false,
        };
        if !address.auth.is_empty() {
            let words: Vec<&[u8]> = [&b"AUTH"[..]]
                .into_iter()
                .chain(address.auth.iter().map(Vec::as_slice))
                .collect();
            target.client.queue(&words);
        }
        target
            .client
            .queue(&[b"SELECT", address.db.to_string().as_bytes()]);
        target.flush().await?;
        // Wait for AUTH and SELECT to succeed before sending keys. Otherwise the keys might end up in the wrong
        // database.
        for _ in 0..1 + usize::from(!address.auth.is_empty()) {
            target.reply().await?.map_err(TargetError::Refused)?;
        }
        Ok(target)
    }

    /// Prepares the connection for reuse. Returns `None` if replies are still outstanding, or if the target has closed
    /// the connection or sent unexpected data.
    pub fn again(mut self, time_limit: Duration) -> Option<Self> {
        (self.client.limits.timeout, self.is_old) = (time_limit, true);
        (!self.busy && self.client.is_idle()).then_some(self)
    }

    /// Returns the target's address if it is on this machine.
    pub fn local_target_address(&self) -> Option<SocketAddr> {
        let stream = self.client.tcp()?;
        let (theirs, mine) = (stream.peer_addr().ok()?, stream.local_addr().ok()?);
        (theirs.ip() == mine.ip()).then_some(theirs)
    }

    /// Returns `true` if the connection came from the cache. The target may have closed such a connection before this
    /// command started.
    pub fn is_old(&self) -> bool {
        self.is_old
    }

    /// Returns `true` if a request has failed with replies outstanding. The connection is then useless.
    pub fn is_broken(&self) -> bool {
        self.busy
    }

    /// Sends a batch from the start of `dumps`, and calls `each` with the target's reply for every key in it. Returns the
    /// number of those keys. If this function fails, the keys without a reply may or may not have reached the target.
    pub async fn deliver_batch(
        &mut self,
        dumps: &[DumpedKey],
        replace: bool,
        copies: &mut Copies,
        mut each: impl FnMut(usize, Result<(), TargetError>),
    ) -> Result<usize, TargetError> {
        // Send in batches of this many bytes, so that neither side has to buffer everything.
        const BATCH_BYTES: usize = 1 << 20;
        self.busy = true;
        let (began, mut count) = (Instant::now(), 0);
        for dump in dumps {
            self.queue(dump, replace);
            count += 1;
            // BLESS must wait for the reply to RESTORE, because it must not change a key that the target already had. It must
            // also precede the next RESTORE, which could evict the key.
            if dump.protection.is_some() || self.client.queued_bytes() >= BATCH_BYTES {
                break;
            }
        }
        self.flush().await?;
        for (i, dump) in dumps[..count].iter().enumerate() {
            if self.asking && dump.payload.is_none() {
                // Skip the reply to ASKING. Only the reply to DEL matters.
                let _asked = self.reply().await?;
            }
            let reply = self.reply().await?;
            match (&reply, &dump.payload) {
                (Ok(()), Some(_)) => _ = copies.insert(dump.key.clone()),
                (Ok(()), None) => _ = copies.remove(&dump.key),
                (Err(_), _) => {}
            }
            let answer = match (reply, dump.protection) {
                (Ok(()), Some(is_protected)) if dump.payload.is_some() => {
                    self.bless(dump, is_protected, began).await?
                }
                (reply, _) => reply.map_err(|text| dump.refusal(text)),
            };
            each(i, answer);
        }
        self.busy = false;
        Ok(count)
    }

    /// Waits until `replicas` of the target's replicas have the keys that were delivered.
    pub async fn confirm(&mut self, replicas: usize) -> Result<(), TargetError> {
        let wait_ms = (self.client.limits.timeout / 2).as_millis().max(1).to_string();
        self.busy = true;
        self.client
            .queue(&[b"WAIT", replicas.to_string().as_bytes(), wait_ms.as_bytes()]);
        self.flush().await?;
        let answer = match self.client.status().await {
            Ok(line) => Ok(line),
            Err(ClientError::Refused(message)) => Err(TargetError::Refused(message)),
            Err(_) => return Err(TargetError::Read),
        };
        self.busy = false;
        match answer?.strip_prefix(b":").and_then(parse_i64) {
            Some(count) if count >= replicas as i64 => Ok(()),
            Some(_) | None => Err(TargetError::Unconfirmed),
        }
    }

    fn queue(&mut self, dump: &DumpedKey, replace: bool) {
        let Some(payload) = &dump.payload else {
            if self.asking {
                self.client.queue(&[b"ASKING"]);
            }
            return self.client.queue(&[b"DEL", &dump.key]);
        };
        let ttl = dump.ttl_ms.to_string();
        let words: [&[u8]; 5] = [
            if self.asking {
                b"RESTORE-ASKING"
            } else {
                b"RESTORE"
            },
            &dump.key,
            ttl.as_bytes(),
            payload,
            b"REPLACE",
        ];
        self.client.queue(if replace { &words[..] } else { &words[..4] });
    }

    /// Sets the protection of a key that was sent at `sent_at`. It is no error if the target lacks BLESS, or if the key has
    /// expired there.
    async fn bless(
        &mut self,
        dump: &DumpedKey,
        is_protected: bool,
        sent_at: Instant,
    ) -> Result<Result<(), TargetError>, TargetError> {
        if self.asking {
            self.client.queue(&[b"ASKING"]);
        }
        let action: &[u8] = if is_protected { b"SET" } else { b"CLEAR" };
        self.client.queue(&[b"BLESS", action, &dump.key, b"NO-EVICT"]);
        self.flush().await?;
        if self.asking {
            let _asked = self.reply().await?;
        }
        let reply = self.reply().await?;
        let has_expired =
            (1..=sent_at.elapsed().as_millis() as i64 + CLOCK_TOLERANCE_MS).contains(&dump.ttl_ms);
        Ok(match reply {
            Err(error) if error == "ERR no such key" => match is_protected && !has_expired {
                true => Err(TargetError::Evicted),
                false => Ok(()),
            },
            Err(error) if error.starts_with("ERR unknown command") => Ok(()),
            reply => reply.map_err(TargetError::Refused),
        })
    }

    async fn flush(&mut self) -> Result<(), TargetError> {
        self.client.flush().await.map_err(|_| TargetError::Write)
    }

    /// Reads the next single-line reply. Returns `Ok(Err(message))` if the target replied with an error.
    async fn reply(&mut self) -> Result<Result<(), String>, TargetError> {
        match self.client.status().await {
            Ok(_) => Ok(Ok(())),
            Err(ClientError::Refused(message)) => Ok(Err(message)),
            Err(_) => Err(TargetError::Read),
        }
    }
}
