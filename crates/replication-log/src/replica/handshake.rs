//! The replica's side of the handshake. This module builds the commands and interprets the primary's replies, up to
//! FULLRESYNC or CONTINUE.
//!
//! ```text
//! PING -> +PONG -> [AUTH] [REPLCONF of node and cluster IDs] REPLCONF listening-port, ip-address, capa
//!   -> their answers, in order -> PSYNC
//!   -> +FULLRESYNC id offset | +CONTINUE [id]
//! ```

use crate::history::{ReplId, to_psync_offset};

/// The Valkey version announced with `REPLCONF version`. This server can read that version's snapshots.
const VALKEY_VERSION: &[u8] = b"9.0.0";

/// Credentials for authenticating to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    /// The user name from the `masteruser` directive.
    pub user: Option<Vec<u8>>,
    /// The password from the `masterauth` directive.
    pub password: Vec<u8>,
}

/// The kind of synchronization that the replica requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResumePoint {
    /// A full synchronization.
    Everything,
    /// A partial resynchronization from the end of the replica's log.
    Rest {
        /// The replica's replication ID.
        id: ReplId,
        /// End offset of the replica's log.
        end: u64,
    },
}

/// The node IDs at both ends of a replication link in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterLink {
    /// Node ID of the replica.
    pub replica: String,
    /// Node ID of the intended primary. The ID is checked because the primary's address may now belong to another node.
    pub primary: String,
    /// The cluster's ID. It is checked because a fork of the cluster has the same node IDs.
    pub cluster: String,
}

/// The information that the replica sends during the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// Credentials, if the primary requires them.
    pub auth: Option<Auth>,
    /// The replica's client port.
    pub port: u16,
    /// The address that the replica announces to its primary (`replica-announce-ip`).
    pub ip: Option<Vec<u8>>,
    /// Node IDs, in cluster mode only.
    pub cluster: Option<ClusterLink>,
    /// The requested kind of synchronization.
    pub wanted: ResumePoint,
    /// `Some` during FAILOVER, when this server is the old primary and is connecting to the replica that will replace it.
    /// That replica may take over only if its log reaches this offset.
    pub failover_offset: Option<u64>,
    /// True if Sentinel may promote this replica, and its data came from the primary that it is now reconnecting to.
    pub promotable: bool,
    /// The names of the codecs that the primary may use.
    pub codecs: Vec<&'static str>,
}

/// The next step of the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandshakeStep {
    /// Wait for another line.
    Wait,
    /// Send these bytes, then wait for another line.
    Send(Vec<u8>),
    /// The primary will send a snapshot, and then the replication stream starting at `offset`.
    Full {
        /// The primary's replication ID.
        id: ReplId,
        /// The replication offset of the snapshot.
        offset: u64,
    },
    /// The stream resumes at the replica's offset.
    Continue {
        /// The replication ID to use from now on, if the primary sent one.
        id: Option<ReplId>,
    },
}

/// The reason why a handshake failed. The error messages are written to the server log. The replica retries the
/// handshake after any of these errors.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRefusal {
    /// The primary sent a bad reply to PING.
    #[error("Error reply to PING from master: '{0}'")]
    Ping(String),
    /// The password is wrong.
    #[error("Unable to AUTH to MASTER: {0} (check masterauth and masteruser on this replica)")]
    Auth(String),
    /// The server did not confirm that it is this replica's primary in the cluster. A different node may now have the
    /// primary's address.
    #[error("The server at this address is not node {wanted}, the primary of this replica: {reply}")]
    OtherNode {
        /// The node ID of the expected primary.
        wanted: String,
        /// The server's reply.
        reply: String,
    },
    /// The primary is loading, busy, or disconnected from its own primary.
    #[error("MASTER is currently unable to PSYNC but should be in the future: {0}")]
    NotNow(String),
    /// The primary does not support PSYNC or denied it.
    #[error("Master does not support PSYNC or is in error state (reply: {0})")]
    NoPsync(String),
    /// The reply is not valid.
    #[error("Unexpected reply to PSYNC from master: {0}")]
    Garbage(String),
    /// The primary replied with CONTINUE to a request for a full synchronization.
    #[error("MASTER wants to continue a history that this replica does not have")]
    NothingToContinue,
    /// The target of FAILOVER offers a snapshot that may lack the writes up to [`Greeting::failover_offset`].
    #[error("The failover target has taken over, but may lack writes that it had acknowledged")]
    OutdatedTarget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedReply {
    Pong,
    Auth,
    /// The reply that confirms the primary's cluster node ID. Only `+OK` is accepted.
    Node,
    Conf,
    /// The reply to `REPLCONF version`, which only some primaries support.
    Version,
    Psync,
}

/// The handshake state machine for one connection.
#[derive(Debug)]
pub struct ReplicaHandshake {
    greeting: Greeting,
    /// The outstanding replies, in order.
    awaited: Vec<ExpectedReply>,
    refused: Vec<String>,
}

impl ReplicaHandshake {
    /// Starts the handshake and returns the first bytes to send.
    pub fn begin(greeting: Greeting) -> (Self, Vec<u8>) {
        let first = command(&[b"PING"]);
        let begun = Self {
            greeting,
            awaited: vec![ExpectedReply::Pong],
            refused: Vec::new(),
        };
        (begun, first)
    }

    /// Returns the primary's non-fatal error replies.
    pub fn refused(&self) -> &[String] {
        &self.refused
    }

    /// Returns the requested kind of synchronization.
    pub fn wanted(&self) -> ResumePoint {
        self.greeting.wanted
    }

    /// Returns `true` once the handshake has reached `PSYNC ... FAILOVER`.
    pub fn has_requested_failover(&self) -> bool {
        self.greeting.failover_offset.is_some() && self.awaited == [ExpectedReply::Psync]
    }

    /// Handles a line from the primary. An empty line is a keepalive.
    ///
    /// # Errors
    /// See [`HandshakeRefusal`]. The connection is unusable after an error.
    pub fn line(&mut self, line: &[u8]) -> Result<HandshakeStep, HandshakeRefusal> {
        if line.is_empty() {
            return Ok(HandshakeStep::Wait);
        }
        let Some(awaited) = self.awaited.first().copied() else {
            return Err(HandshakeRefusal::Garbage(shown(line)));
        };
        if awaited != ExpectedReply::Psync {
            self.awaited.remove(0);
        }
        let is_error = line.first() == Some(&b'-');
        match awaited {
            ExpectedReply::Pong => {
                // A primary whose disk fails needs its replicas most, but such a server must not become a primary. The
                // target of a failover may have lost its link.
                let harmless = if self.greeting.failover_offset.is_some() {
                    "-MASTERDOWN"
                } else {
                    "-MISCONF"
                };
                // An authentication or permission error still proves that the primary is alive.
                let alive = [
                    "+",
                    "-NOAUTH",
                    "-NOPERM",
                    "-ERR operation not permitted",
                    harmless,
                ];
                if !alive.iter().any(|start| line.starts_with(start.as_bytes())) {
                    return Err(HandshakeRefusal::Ping(shown(line)));
                }
                return Ok(HandshakeStep::Send(self.introduce()));
            }
            ExpectedReply::Auth if is_error => return Err(HandshakeRefusal::Auth(shown(line))),
            ExpectedReply::Node | ExpectedReply::Psync if line.starts_with(b"-NOAUTH") => {
                return Err(HandshakeRefusal::Auth(shown(line)));
            }
            ExpectedReply::Node if line != b"+OK" => {
                let wanted = self.greeting.cluster.as_ref();
                return Err(HandshakeRefusal::OtherNode {
                    wanted: wanted.map_or_else(String::new, |link| link.primary.clone()),
                    reply: shown(line),
                });
            }
            ExpectedReply::Conf if is_error => self.refused.push(shown(line)),
            ExpectedReply::Auth | ExpectedReply::Node | ExpectedReply::Conf | ExpectedReply::Version => {}
            ExpectedReply::Psync => return self.psync_answer(line),
        }
        if self.awaited.is_empty() {
            self.awaited.push(ExpectedReply::Psync);
            return Ok(HandshakeStep::Send(self.psync()));
        }
        Ok(HandshakeStep::Wait)
    }

    fn introduce(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(Auth { user, password }) = &self.greeting.auth {
            match user {
                Some(user) => out.extend(command(&[b"AUTH", user, password])),
                None => out.extend(command(&[b"AUTH", password])),
            }
            self.awaited.push(ExpectedReply::Auth);
        }
        if let Some(ClusterLink {
            replica,
            primary,
            cluster,
        }) = &self.greeting.cluster
        {
            out.extend(command(&[
                b"REPLCONF",
                b"set-cluster-node-id",
                replica.as_bytes(),
                b"cluster-primary-id",
                primary.as_bytes(),
                b"cluster-id",
                cluster.as_bytes(),
            ]));
            self.awaited.push(ExpectedReply::Node);
        }
        let port = self.greeting.port.to_string();
        let mut conf = |words: &[&[u8]]| {
            let mut argv: Vec<&[u8]> = vec![b"REPLCONF"];
            argv.extend_from_slice(words);
            out.extend(command(&argv));
            self.awaited.push(ExpectedReply::Conf);
        };
        conf(&[b"listening-port", port.as_bytes()]);
        if let Some(ip) = &self.greeting.ip {
            conf(&[b"ip-address", ip]);
        }
        conf(&[b"capa", b"eof", b"capa", b"psync2"]);
        if self.greeting.promotable {
            conf(&[b"capa", b"promotable"]);
        }
        for codec in &self.greeting.codecs {
            conf(&[b"capa", codec.as_bytes()]);
        }
        // Announce a Valkey version in which hash fields can expire. If a Valkey primary has such fields, it refuses to
        // send its snapshot to a replica with an older version.
        out.extend(command(&[b"REPLCONF", b"version", VALKEY_VERSION]));
        self.awaited.push(ExpectedReply::Version);
        out
    }

    fn psync(&self) -> Vec<u8> {
        match self.greeting.wanted {
            ResumePoint::Everything => command(&[b"PSYNC", b"?", b"-1"]),
            ResumePoint::Rest { id, end } => {
                let first = to_psync_offset(end).to_string();
                let required = self.greeting.failover_offset.map(|offset| offset.to_string());
                let mut words: Vec<&[u8]> = vec![b"PSYNC", id.as_str().as_bytes(), first.as_bytes()];
                if let Some(required) = &required {
                    // Redis and Valkey ignore the offset.
                    words.push(b"FAILOVER");
                    words.push(required.as_bytes());
                }
                command(&words)
            }
        }
    }

    fn psync_answer(&self, line: &[u8]) -> Result<HandshakeStep, HandshakeRefusal> {
        let words: Vec<&[u8]> = line.split(|&b| b == b' ').filter(|w| !w.is_empty()).collect();
        let garbage = || HandshakeRefusal::Garbage(shown(line));
        match words.as_slice() {
            [b"+FULLRESYNC", id, offset] => {
                let id = ReplId::parse(id).ok_or_else(garbage)?;
                let offset = std::str::from_utf8(offset)
                    .ok()
                    .and_then(|o| o.parse::<i64>().ok());
                // Reject offsets of 2^62 or more, so that the offset cannot overflow as the log grows.
                let offset = offset
                    .and_then(|o| u64::try_from(o).ok())
                    .filter(|o| *o < 1 << 62);
                Ok(HandshakeStep::Full {
                    id,
                    offset: offset.ok_or_else(garbage)?,
                })
            }
            [b"+CONTINUE", rest @ ..] if rest.len() < 2 => {
                if self.greeting.wanted == ResumePoint::Everything {
                    return Err(HandshakeRefusal::NothingToContinue);
                }
                let id = match rest.first() {
                    Some(id) => Some(ReplId::parse(id).ok_or_else(garbage)?),
                    None => None,
                };
                Ok(HandshakeStep::Continue { id })
            }
            [b"-NOMASTERLINK" | b"-LOADING" | b"-BUSY" | b"-MASTERDOWN", ..] => {
                Err(HandshakeRefusal::NotNow(shown(line)))
            }
            [error, ..] if error.starts_with(b"-") => Err(HandshakeRefusal::NoPsync(shown(line))),
            _ => Err(garbage()),
        }
    }
}

/// Encodes a command as RESP.
fn command(argv: &[&[u8]]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", argv.len()).into_bytes();
    for word in argv {
        out.extend(format!("${}\r\n", word.len()).into_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    out
}

fn shown(line: &[u8]) -> String {
    const MAX_SHOWN_BYTES: usize = 128;
    line[..line.len().min(MAX_SHOWN_BYTES)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn greeting(wanted: ResumePoint) -> Greeting {
        Greeting {
            auth: None,
            port: 7000,
            ip: None,
            cluster: None,
            wanted,
            failover_offset: None,
            promotable: false,
            codecs: Vec::new(),
        }
    }

    fn rest() -> ResumePoint {
        ResumePoint::Rest {
            id: ReplId::new([7; 20]),
            end: 41,
        }
    }

    /// Returns a handshake that has just sent PSYNC, along with the bytes it sent last.
    fn asked(greeting: Greeting) -> (ReplicaHandshake, Vec<u8>) {
        let lines = 2 + usize::from(greeting.auth.is_some()) + 1 + usize::from(greeting.ip.is_some());
        let (mut handshake, first) = ReplicaHandshake::begin(greeting);
        assert_eq!(first, b"*1\r\n$4\r\nPING\r\n");
        assert!(matches!(handshake.line(b"+PONG"), Ok(HandshakeStep::Send(_))));
        for _ in 1..lines {
            assert_eq!(handshake.line(b"+OK"), Ok(HandshakeStep::Wait));
        }
        match handshake.line(b"+OK") {
            Ok(HandshakeStep::Send(psync)) => (handshake, psync),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_failover_accepts_other_replies_to_ping_than_a_sync() {
        for fails_over in [false, true] {
            let accepts = |line: &[u8]| {
                let (mut handshake, _) = ReplicaHandshake::begin(Greeting {
                    failover_offset: fails_over.then_some(0),
                    ..greeting(rest())
                });
                handshake.line(line).is_ok()
            };
            assert_eq!(accepts(b"-MASTERDOWN no link"), fails_over);
            assert_eq!(accepts(b"-MISCONF no disk"), !fails_over);
            assert!(!accepts(b"-NODATA restarted"));
        }
    }

    #[test]
    fn identifies_itself_and_requests_partial_resync() {
        let mut g = greeting(rest());
        g.auth = Some(Auth {
            user: Some(b"u".to_vec()),
            password: b"p".to_vec(),
        });
        g.ip = Some(b"10.0.0.1".to_vec());
        let (mut handshake, _) = ReplicaHandshake::begin(g.clone());
        assert_eq!(handshake.line(b""), Ok(HandshakeStep::Wait));
        let Ok(HandshakeStep::Send(request)) = handshake.line(b"-NOAUTH Authentication required.") else {
            panic!("a primary that wants a password is alive");
        };
        let request = String::from_utf8(request).unwrap();
        for part in [
            "AUTH\r\n$1\r\nu\r\n$1\r\np",
            "listening-port\r\n$4\r\n7000",
            "10.0.0.1",
            "psync2",
            "version\r\n$5\r\n9",
        ] {
            assert!(request.contains(part), "{request}");
        }
        let (mut handshake, psync) = asked(g);
        let psync = String::from_utf8(psync).unwrap();
        assert!(
            psync.contains(&"07".repeat(20)) && psync.contains("$2\r\n42\r\n"),
            "{psync}"
        );
        assert_eq!(handshake.line(b""), Ok(HandshakeStep::Wait));
        assert_eq!(
            handshake.line(b"+CONTINUE"),
            Ok(HandshakeStep::Continue { id: None })
        );
    }

    #[test]
    fn unknown_options_are_tolerated_but_a_wrong_password_is_fatal() {
        let (mut handshake, _) = ReplicaHandshake::begin(greeting(rest()));
        handshake.line(b"+PONG").unwrap();
        assert_eq!(
            handshake.line(b"-ERR Unrecognized REPLCONF option"),
            Ok(HandshakeStep::Wait)
        );
        assert_eq!(handshake.line(b"+OK"), Ok(HandshakeStep::Wait));
        // Redis does not support `REPLCONF version`, so this error is expected and is not reported.
        let unknown = b"-ERR Unrecognized REPLCONF option: version";
        assert!(matches!(handshake.line(unknown), Ok(HandshakeStep::Send(_))));
        assert_eq!(handshake.refused().len(), 1);
        let mut g = greeting(rest());
        g.auth = Some(Auth {
            user: None,
            password: b"p".to_vec(),
        });
        let (mut handshake, _) = ReplicaHandshake::begin(g);
        handshake.line(b"+PONG").unwrap();
        assert!(matches!(
            handshake.line(b"-WRONGPASS no"),
            Err(HandshakeRefusal::Auth(_))
        ));
        let (mut handshake, _) = ReplicaHandshake::begin(greeting(rest()));
        assert!(matches!(
            handshake.line(b"-LOADING wait"),
            Err(HandshakeRefusal::Ping(_))
        ));
    }

    #[test]
    fn a_server_that_is_not_the_wanted_node_is_not_asked_for_data() {
        let link = ClusterLink {
            replica: "1a".repeat(20),
            primary: "2b".repeat(20),
            cluster: "3c".repeat(20),
        };
        let introduced = || {
            let mut greeting = greeting(rest());
            greeting.cluster = Some(link.clone());
            let (mut handshake, _) = ReplicaHandshake::begin(greeting);
            let Ok(HandshakeStep::Send(request)) = handshake.line(b"+PONG") else {
                panic!("it introduces itself");
            };
            let request = String::from_utf8(request).unwrap();
            assert!(
                [&link.replica, &link.primary, &link.cluster]
                    .iter()
                    .all(|id| request.contains(*id)),
                "{request}"
            );
            handshake
        };
        for stranger in [
            "-ERR This node is another one",
            "-ERR Unrecognized REPLCONF option: set-cluster-node-id",
            "+FINE",
        ] {
            let refusal = introduced().line(stranger.as_bytes());
            assert!(
                matches!(refusal, Err(HandshakeRefusal::OtherNode { .. })),
                "{stranger}"
            );
        }
        assert_eq!(introduced().line(b"+OK"), Ok(HandshakeStep::Wait));
    }

    #[test]
    fn answers_to_psync() {
        let id = ReplId::new([9; 20]);
        let answer = |wanted, line: &str| asked(greeting(wanted)).0.line(line.as_bytes());
        assert_eq!(
            answer(ResumePoint::Everything, &format!("+FULLRESYNC {id} 77")),
            Ok(HandshakeStep::Full { id, offset: 77 })
        );
        assert_eq!(
            answer(rest(), &format!("+CONTINUE {id}")),
            Ok(HandshakeStep::Continue { id: Some(id) })
        );
        assert_eq!(
            answer(ResumePoint::Everything, "+CONTINUE"),
            Err(HandshakeRefusal::NothingToContinue)
        );
        for later in ["-NOMASTERLINK Can't SYNC", "-LOADING x", "-BUSY script"] {
            assert!(
                matches!(answer(rest(), later), Err(HandshakeRefusal::NotNow(_))),
                "{later}"
            );
        }
        assert!(matches!(
            answer(rest(), "-ERR unknown command"),
            Err(HandshakeRefusal::NoPsync(_))
        ));
        for bad in [
            "+FULLRESYNC",
            "+FULLRESYNC abc 1",
            &format!("+FULLRESYNC {id}"),
            &format!("+FULLRESYNC {id} -1"),
            &format!("+FULLRESYNC {id} 9223372036854775807"),
            &format!("+FULLRESYNC {id} 1 2"),
            "+CONTINUE nohex",
            &format!("+CONTINUE {id} {id}"),
            "+OK",
            "$10",
            "HTTP/1.1 400 Bad Request",
            " ",
        ] {
            assert!(
                matches!(answer(rest(), bad), Err(HandshakeRefusal::Garbage(_))),
                "{bad}"
            );
        }
    }
}
