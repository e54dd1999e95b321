//! The demo's requests to ports on 127.0.0.1.
//!
//! Must not know: which node has which port.

use std::time::Duration;

use holdfast_base_net::client::{ClientError, ClientLimits, ConnectOptions, RespClient};
use holdfast_resp::RespValue;

/// Exceeds `cluster-node-timeout`, after which the cluster itself answers with an error.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// A node that does not answer a probe within this time counts as silent.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REPLY_BYTES: usize = 64 << 20;

pub async fn connect(port: u16, timeout: Duration) -> Result<RespClient, ClientError> {
    let options = ConnectOptions {
        host: "127.0.0.1",
        port,
        tls: None,
        source: None,
        timeout,
    };
    let limits = ClientLimits {
        timeout,
        max_reply_bytes: MAX_REPLY_BYTES,
    };
    RespClient::connect(options, limits).await
}

pub fn queue(connection: &mut RespClient, words: &[impl AsRef<[u8]>]) {
    connection.queue(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>());
}

/// Runs a command. An error reply is returned as [`ClientError::Refused`].
pub async fn call(connection: &mut RespClient, words: &[impl AsRef<[u8]>]) -> Result<RespValue, ClientError> {
    queue(connection, words);
    match connection.value().await? {
        RespValue::Error(text) => Err(ClientError::Refused(String::from_utf8_lossy(&text).into_owned())),
        reply => Ok(reply),
    }
}

/// Returns `true` if the probe at `path` of an admin port answers with status 200.
pub async fn probe(admin_port: u16, path: &str) -> Result<bool, ClientError> {
    let mut connection = connect(admin_port, PROBE_TIMEOUT).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n");
    connection.queue_encoded(request.as_bytes());
    Ok(connection.line().await?.starts_with(b"HTTP/1.1 200"))
}

/// The reply to INFO.
pub struct Info(String);

impl Info {
    pub async fn read(port: u16, section: &str) -> Result<Self, ClientError> {
        let mut connection = connect(port, PROBE_TIMEOUT).await?;
        let RespValue::Bulk(text) = call(&mut connection, &["INFO", section]).await? else {
            return Err(ClientError::Refused("INFO did not return a string".into()));
        };
        Ok(Self(String::from_utf8_lossy(&text).into_owned()))
    }

    /// Returns the value of a field, or an empty string if it is missing.
    pub fn field(&self, name: &str) -> &str {
        let mut values = self
            .0
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        values.next().unwrap_or_default()
    }
}

/// Returns the role that the node at `port` has in its own view of the cluster: `primary`, `replica`, or `spare` for a
/// node without data. Returns `None` if the node does not answer.
pub async fn role(port: u16) -> Option<&'static str> {
    let mut connection = connect(port, PROBE_TIMEOUT).await.ok()?;
    let RespValue::Bulk(nodes) = call(&mut connection, &["CLUSTER", "NODES"]).await.ok()? else {
        return None;
    };
    // The third word of a line has the flags, and the slots start at the ninth.
    let nodes = String::from_utf8_lossy(&nodes);
    let words: Vec<_> = nodes
        .lines()
        .find(|line| line.contains("myself"))?
        .split(' ')
        .collect();
    Some(match (words.get(2)?.contains("slave"), words.len() > 8) {
        (true, _) => "replica",
        (false, true) => "primary",
        (false, false) => "spare",
    })
}
