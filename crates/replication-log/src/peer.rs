//! The primary's handling of the REPLCONF options that a replica sends before requesting data.
//!
//! Sources: <https://redis.io/docs/latest/operate/oss_and_stack/management/replication/> and the replies of Redis
//! 7.0.15.
//!
//! Must not know: sockets, reply formats, what the bytes of the stream mean.

/// The contents of the snapshot sent to a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SnapshotContent {
    /// All data.
    #[default]
    All,
    /// Function libraries only.
    Functions,
    /// Nothing: neither keys nor functions.
    Nothing,
}

/// The options that a replica has announced with REPLCONF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The replica's listening port, or 0 if not announced.
    pub port: i64,
    /// The replica's announced address, which overrides the connection's address.
    pub ip: Option<String>,
    /// True if the replica accepts a snapshot of unknown length (`capa eof`).
    pub eof: bool,
    /// True if the replica accepts a new replication ID in `+CONTINUE` (`capa psync2`).
    pub psync2: bool,
    /// True if the replica announced `capa promotable`. This means two things: Sentinel may promote the replica, and
    /// the replica holds data from this server. That data may predate this server's last restart.
    pub promotable: bool,
    /// True if the replica accepts a snapshot and a stream that are compressed with LZ4 (`capa lz4`).
    pub lz4: bool,
    /// True if the replica accepts a snapshot and a stream that are compressed with Zstandard (`capa zstd`).
    pub zstd: bool,
    /// True if the replica wants only a snapshot, without the stream (`rdb-only 1`).
    pub rdb_only: bool,
    /// The requested snapshot contents (`rdb-filter-only`).
    pub content: SnapshotContent,
    /// The replica's node ID, in cluster mode (`set-cluster-node-id`, as in Valkey 9).
    pub node: Option<String>,
    /// ID of the node that the replica intends to replicate from (`cluster-primary-id`).
    pub primary: Option<String>,
    /// ID of the replica's cluster (`cluster-id`).
    pub cluster: Option<String>,
}

/// The result of handling one REPLCONF option and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplconfOutcome {
    /// The option was recorded.
    Noted,
    /// `ack`: the replica has received and applied the log up to this offset.
    Received(u64),
    /// `stored`: the replica has stored the log up to this offset, but has not applied all of it.
    Stored(u64),
    /// `fack`: the replica's append-only file is synced up to this log offset.
    Synced(u64),
    /// `getack`: a request for a replica to send an acknowledgement.
    AckWanted,
}

/// A REPLCONF error. The messages match Redis 7.0.15.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ReplconfError {
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    #[error("ERR value is out of range, value must between 0 and 1")]
    NotBit,
    #[error("ERR REPLCONF ip-address provided by replica instance is too long: {0} bytes")]
    LongAddress(usize),
    #[error("ERR Invalid node id")]
    NotNodeId,
    #[error("ERR Unsupported rdb-filter-only option: {0}")]
    Filter(String),
    #[error("ERR Unrecognized REPLCONF option: {0}")]
    Unknown(String),
}

/// Maximum length of an announced address, in bytes.
const MAX_ADDRESS_BYTES: usize = 1024;
/// Length of a node ID, in hex digits.
const NODE_ID_LEN: usize = 40;

fn node_id(text: &[u8]) -> Result<String, ReplconfError> {
    let is_id = text.len() == NODE_ID_LEN && text.iter().all(u8::is_ascii_hexdigit);
    let id = std::str::from_utf8(text).ok().filter(|_| is_id);
    id.map(str::to_owned).ok_or(ReplconfError::NotNodeId)
}

impl Introduction {
    /// Handles one option and its value. `number` is the server's integer parser.
    ///
    /// # Errors
    /// See [`ReplconfError`]. Nothing is recorded on error.
    pub fn handle_replconf(
        &mut self,
        option: &[u8],
        value: &[u8],
        number: impl Fn(&[u8]) -> Option<i64>,
    ) -> Result<ReplconfOutcome, ReplconfError> {
        let offset = |text: &[u8]| number(text).map(|offset| u64::try_from(offset).unwrap_or(0));
        match option.to_ascii_lowercase().as_slice() {
            b"listening-port" => self.port = number(value).ok_or(ReplconfError::NotInteger)?,
            b"ip-address" if value.len() > MAX_ADDRESS_BYTES => {
                return Err(ReplconfError::LongAddress(value.len()));
            }
            b"ip-address" => {
                let ip = String::from_utf8_lossy(value).into_owned();
                self.ip = Some(ip).filter(|ip| !ip.is_empty());
            }
            b"capa" if value.eq_ignore_ascii_case(b"eof") => self.eof = true,
            b"capa" if value.eq_ignore_ascii_case(b"psync2") => self.psync2 = true,
            b"capa" if value.eq_ignore_ascii_case(b"promotable") => self.promotable = true,
            b"capa" if value.eq_ignore_ascii_case(b"lz4") => self.lz4 = true,
            b"capa" if value.eq_ignore_ascii_case(b"zstd") => self.zstd = true,
            // Ignore the version and unknown capabilities, because newer replicas may announce additional capabilities.
            b"capa" | b"version" => {}
            b"rdb-only" => {
                self.rdb_only = match number(value) {
                    Some(0) => false,
                    Some(1) => true,
                    Some(_) => return Err(ReplconfError::NotBit),
                    None => return Err(ReplconfError::NotInteger),
                }
            }
            b"rdb-filter-only" => {
                let mut content = SnapshotContent::Nothing;
                for word in value.split(|b| *b == b' ').filter(|word| !word.is_empty()) {
                    if !word.eq_ignore_ascii_case(b"functions") {
                        return Err(ReplconfError::Filter(String::from_utf8_lossy(word).into_owned()));
                    }
                    content = SnapshotContent::Functions;
                }
                self.content = content;
            }
            b"set-cluster-node-id" => self.node = Some(node_id(value)?),
            b"cluster-primary-id" => self.primary = Some(node_id(value)?),
            b"cluster-id" => self.cluster = Some(node_id(value)?),
            b"ack" => {
                return offset(value)
                    .map(ReplconfOutcome::Received)
                    .ok_or(ReplconfError::NotInteger);
            }
            b"stored" => {
                return offset(value)
                    .map(ReplconfOutcome::Stored)
                    .ok_or(ReplconfError::NotInteger);
            }
            b"fack" => {
                return offset(value)
                    .map(ReplconfOutcome::Synced)
                    .ok_or(ReplconfError::NotInteger);
            }
            b"getack" => return Ok(ReplconfOutcome::AckWanted),
            _ => {
                let option = String::from_utf8_lossy(option).into_owned();
                return Err(ReplconfError::Unknown(option));
            }
        }
        Ok(ReplconfOutcome::Noted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(text: &[u8]) -> Option<i64> {
        std::str::from_utf8(text).ok()?.parse().ok()
    }

    fn handle_replconf(
        who: &mut Introduction,
        option: &str,
        value: &str,
    ) -> Result<ReplconfOutcome, ReplconfError> {
        who.handle_replconf(option.as_bytes(), value.as_bytes(), number)
    }

    #[test]
    fn a_replica_introduces_itself() {
        let mut who = Introduction::default();
        for (option, value) in [
            ("listening-port", "6380"),
            ("IP-Address", "10.0.0.7"),
            ("capa", "EOF"),
            ("capa", "psync2"),
            ("capa", "promotable"),
            ("capa", "lz4"),
            ("capa", "something-new"),
            ("rdb-only", "1"),
            ("rdb-filter-only", "functions"),
            ("set-cluster-node-id", &"1a".repeat(20)),
            ("cluster-primary-id", &"2b".repeat(20)),
            ("cluster-id", &"3c".repeat(20)),
        ] {
            assert_eq!(
                handle_replconf(&mut who, option, value),
                Ok(ReplconfOutcome::Noted),
                "{option}"
            );
        }
        let want = Introduction {
            port: 6380,
            ip: Some("10.0.0.7".into()),
            eof: true,
            psync2: true,
            lz4: true,
            zstd: false,
            promotable: true,
            rdb_only: true,
            content: SnapshotContent::Functions,
            node: Some("1a".repeat(20)),
            primary: Some("2b".repeat(20)),
            cluster: Some("3c".repeat(20)),
        };
        assert_eq!(who, want);
        assert_eq!(
            handle_replconf(&mut who, "ack", "12"),
            Ok(ReplconfOutcome::Received(12))
        );
        assert_eq!(
            handle_replconf(&mut who, "ack", "-1"),
            Ok(ReplconfOutcome::Received(0))
        );
        assert_eq!(
            handle_replconf(&mut who, "fack", "9"),
            Ok(ReplconfOutcome::Synced(9))
        );
        assert_eq!(
            handle_replconf(&mut who, "getack", "*"),
            Ok(ReplconfOutcome::AckWanted)
        );
        handle_replconf(&mut who, "rdb-filter-only", "").unwrap();
        handle_replconf(&mut who, "ip-address", "").unwrap();
        assert_eq!((who.content, who.ip), (SnapshotContent::Nothing, None));
    }

    #[test]
    fn invalid_options_are_reported() {
        let long = "a".repeat(2000);
        for (option, value, text) in [
            ("listening-port", "x", "value is not an integer or out of range"),
            ("ack", "", "value is not an integer or out of range"),
            (
                "rdb-only",
                "2",
                "value is out of range, value must between 0 and 1",
            ),
            (
                "rdb-filter-only",
                "functions keys",
                "Unsupported rdb-filter-only option: keys",
            ),
            ("what", "1", "Unrecognized REPLCONF option: what"),
            ("set-cluster-node-id", "1a", "Invalid node id"),
            ("cluster-primary-id", &"x".repeat(40), "Invalid node id"),
            (
                "ip-address",
                &long,
                "REPLCONF ip-address provided by replica instance is too long: 2000 bytes",
            ),
        ] {
            let mut who = Introduction::default();
            let error = handle_replconf(&mut who, option, value).unwrap_err();
            assert_eq!(error.to_string(), format!("ERR {text}"));
            assert_eq!(who, Introduction::default());
        }
    }
}
