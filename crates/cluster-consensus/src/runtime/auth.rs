//! Bus authentication. Each connection starts with a TLS handshake (see `anonymous`). Both nodes then prove that they have a
//! key in common, before either one sends a message ([ADR 0053](../../../../docs/internals/adr/0053-bus-access.md)).
//!
//! ```text
//! connecting node:  count and purpose, then a proof for each of its keys
//! accepting node:   PROVEN and its own proof for one of these keys, or OPEN, or REFUSED
//! ```
//!
//! A proof is an HMAC-SHA256 over the sender's role and a secret of the TLS session. It is therefore valid only on one
//! connection and in one direction, and a third party can neither replay nor relay it.
//!
//! Before the TLS handshake, a node sends its cluster's *ticket*. It admits nobody, but the handshakes of connections that
//! have it do not wait behind those of strangers (see `accept`).
//!
//! Must not know: where the keys come from, the content of messages.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hmac::{Hmac, KeyInit, Mac};
use holdfast_base_threads::lanes;
use holdfast_cluster_state::ClusterId;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::SetOnce;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ConnectionCommon, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Provides the TLS settings of the cluster bus. The bus fetches the settings again for each new connection, so
/// certificates can change at run time.
pub trait BusTls: Send + Sync {
    /// Returns the configurations for inbound and outbound connections.
    ///
    /// # Errors
    /// Returns an error if no configuration is available. The connection is then closed.
    fn configs(&self) -> io::Result<(Arc<ServerConfig>, Arc<ClientConfig>)>;

    /// Describes a failed handshake for the log.
    fn explain(&self, error: &io::Error) -> String;
}

/// Decides which peers may use the bus. The bus asks again for each new connection, so the answers can change at run
/// time.
pub trait BusAccess: Send + Sync {
    /// Returns this node's keys, the most important one first. A peer that has one of them is admitted.
    fn keys(&self) -> Vec<Vec<u8>>;

    /// Checks that a peer at `ip` may use the bus without a key.
    ///
    /// # Errors
    /// Returns the reason for the refusal, for this node's log. It completes the sentence "The peer ...".
    fn admit_without_key(&self, ip: IpAddr) -> Result<(), &'static str>;

    /// Returns the cluster that this node belongs to, if that is known.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Returns the local address of outbound connections, or `None` to let the operating system choose.
    fn source(&self) -> Option<IpAddr> {
        None
    }
}

/// The encryption and the access rules of the bus.
#[derive(Clone)]
pub struct Security {
    tls: Arc<dyn BusTls>,
    access: Arc<SetOnce<Box<dyn BusAccess>>>,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    /// The peer closed the connection, as in a port scan.
    #[error("it closed the connection during the handshake")]
    Closed,
    #[error("{0}")]
    Tls(String),
    /// This node refused the peer.
    #[error("it {0}")]
    Refused(&'static str),
    #[error(
        "it rejected this node. Give both nodes the same requirepass, masterauth or cluster-bus-secret; the log of that \
         node has details"
    )]
    Rejected,
}

/// Maximum number of keys that a node offers or accepts. It is also the mask of their number.
const MAX_KEYS: usize = 0x3f;
/// Interval between checks that a connection without a key is still allowed. The connection is closed after two failed
/// checks. The delay lets a cluster-wide password reach the nodes that are connected this way.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

const REFUSED: u8 = 0;
const PROVEN: u8 = 1;
const OPEN: u8 = 2;

/// What a connection carries after the handshake. It is sent in the two highest bits of the number of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The messages of the engine.
    Raft = 0,
    /// Calls and Pub/Sub messages.
    Bulk = 0x40,
    Link = 0x80,
}

/// The first byte of a ticket. No TLS record starts with it.
pub(super) const TICKET_MARK: u8 = 0xf0;
pub(super) type Ticket = [u8; 17];

/// Returns the ticket of a cluster. Only its nodes know its ID, so a stranger cannot guess the ticket.
pub(super) fn ticket(cluster: ClusterId) -> Ticket {
    let digest = Sha256::digest(cluster.as_str().as_bytes());
    std::array::from_fn(|at| if at == 0 { TICKET_MARK } else { digest[at] })
}

const CONNECTING_ROLE: &[u8] = b"connecting";
const ACCEPTING_ROLE: &[u8] = b"accepting";

type Proof = [u8; 32];
type SessionSecret = [u8; 32];

impl Security {
    /// Creates the settings. Handshakes wait until [`Security::set_access`] is called.
    pub fn new(tls: Arc<dyn BusTls>) -> Self {
        Self {
            tls,
            access: Arc::default(),
        }
    }

    /// Sets the access rules. A second call is ignored.
    pub fn set_access(&self, access: impl BusAccess + 'static) {
        let _already_set = self.access.set(Box::new(access));
    }

    /// Returns the local address of outbound connections. Waits until [`Security::set_access`] is called.
    pub(super) async fn source(&self) -> Option<IpAddr> {
        self.access.wait().await.source()
    }

    /// Performs the handshake of an outbound connection.
    pub(super) async fn connect(
        &self,
        purpose: Purpose,
        name: ServerName<'static>,
        mut stream: TcpStream,
    ) -> Result<Admitted, HandshakeError> {
        let failed = |error| self.handshake_error(&error);
        let access = self.access.wait().await;
        let ip = stream.peer_addr().map_err(failed)?.ip().to_canonical();
        if let Some(cluster) = access.cluster() {
            send(&mut stream, &ticket(cluster)).await.map_err(failed)?;
        }
        let connector = TlsConnector::from(self.tls.configs().map_err(failed)?.1);
        let mut stream = connector.connect(name, stream).await.map_err(failed)?;
        let session = session_secret(stream.get_ref().1).map_err(failed)?;
        let mut keys = access.keys();
        keys.truncate(MAX_KEYS);
        let mut offer = vec![keys.len() as u8 | purpose as u8];
        offer.extend(keys.iter().flat_map(|key| prove(key, CONNECTING_ROLE, &session)));
        send(&mut stream, &offer).await.map_err(failed)?;
        let is_proven = match stream.read_u8().await.map_err(failed)? {
            PROVEN => {
                let mut proof = Proof::default();
                stream.read_exact(&mut proof).await.map_err(failed)?;
                keys.iter()
                    .any(|key| verify(key, ACCEPTING_ROLE, &session, &[proof]))
            }
            OPEN => false,
            _ => return Err(HandshakeError::Rejected),
        };
        if !is_proven {
            access.admit_without_key(ip).map_err(HandshakeError::Refused)?;
        }
        Ok(self.admitted(stream.into(), purpose, ip, is_proven))
    }

    /// Performs the handshake of an inbound connection. A peer without a key receives nothing that depends on a key.
    pub(super) async fn accept(&self, stream: TcpStream, ip: IpAddr) -> Result<Admitted, HandshakeError> {
        let failed = |error| self.handshake_error(&error);
        let access = self.access.wait().await;
        let acceptor = TlsAcceptor::from(self.tls.configs().map_err(failed)?.0);
        let mut stream = acceptor.accept(stream).await.map_err(failed)?;
        let session = session_secret(stream.get_ref().1).map_err(failed)?;
        let first = stream.read_u8().await.map_err(failed)?;
        let purpose = [Purpose::Link, Purpose::Bulk]
            .into_iter()
            .find(|purpose| first & *purpose as u8 != 0);
        let purpose = purpose.unwrap_or(Purpose::Raft);
        let mut proofs = vec![Proof::default(); usize::from(first) & MAX_KEYS];
        let received = stream.read_exact(proofs.as_flattened_mut()).await;
        received.map_err(failed)?;
        let mut keys = access.keys().into_iter().take(MAX_KEYS);
        let common = keys.find(|key| verify(key, CONNECTING_ROLE, &session, &proofs));
        let answer = match &common {
            Some(key) => Ok([&[PROVEN][..], &prove(key, ACCEPTING_ROLE, &session)].concat()),
            None => access.admit_without_key(ip).map(|()| vec![OPEN]),
        };
        let sent = send(&mut stream, answer.as_deref().unwrap_or(&[REFUSED])).await;
        answer.map_err(HandshakeError::Refused)?;
        sent.map_err(failed)?;
        Ok(self.admitted(stream.into(), purpose, ip, common.is_some()))
    }

    fn admitted(
        &self,
        stream: TlsStream<TcpStream>,
        purpose: Purpose,
        ip: IpAddr,
        is_proven: bool,
    ) -> Admitted {
        let keyless = (!is_proven).then(|| Keyless {
            security: self.clone(),
            ip,
            checked_at: Instant::now(),
            was_refused: false,
        });
        Admitted {
            stream,
            purpose,
            keyless,
            event_loop: lanes::current_loop(),
        }
    }

    fn handshake_error(&self, error: &io::Error) -> HandshakeError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => {
                HandshakeError::Closed
            }
            _ => HandshakeError::Tls(self.tls.explain(error)),
        }
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Returns a secret that only the two ends of this TLS session know (RFC 5705).
fn session_secret<Side>(connection: &ConnectionCommon<Side>) -> io::Result<SessionSecret> {
    connection
        .export_keying_material(SessionSecret::default(), b"EXPERIMENTAL holdfast bus", None)
        .map_err(io::Error::other)
}

fn mac(key: &[u8], role: &[u8], session: &SessionSecret) -> Hmac<Sha256> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.chain_update(role).chain_update(session)
}

fn prove(key: &[u8], role: &[u8], session: &SessionSecret) -> Proof {
    mac(key, role, session).finalize().into_bytes().into()
}

/// Returns `true` if one of `proofs` was made with `key`.
fn verify(key: &[u8], role: &[u8], session: &SessionSecret, proofs: &[Proof]) -> bool {
    let mac = mac(key, role, session);
    proofs.iter().any(|proof| mac.clone().verify_slice(proof).is_ok())
}

/// A connection that has completed the handshake.
pub struct Admitted {
    stream: TlsStream<TcpStream>,
    pub(super) purpose: Purpose,
    keyless: Option<Keyless>,
    /// The event loop that waits for the socket. The socket follows the task that reads it.
    event_loop: Option<usize>,
}

impl std::fmt::Debug for Admitted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admitted").finish_non_exhaustive()
    }
}

impl Admitted {
    /// Makes the caller's runtime wait for the socket, instead of the runtime that has accepted it.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn move_to_this_runtime(&mut self) -> io::Result<()> {
        self.event_loop = lanes::current_loop();
        let socket = self.stream.get_mut().0;
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }
}

/// The state of a connection that was admitted without a key. Such a connection ends when the bus stops being open.
struct Keyless {
    security: Security,
    ip: IpAddr,
    checked_at: Instant,
    was_refused: bool,
}

impl Keyless {
    fn recheck(&mut self) -> io::Result<()> {
        if self.checked_at.elapsed() < RECHECK_INTERVAL {
            return Ok(());
        }
        let access = self.security.access.get();
        let is_refused = access.is_none_or(|access| access.admit_without_key(self.ip).is_err());
        // A peer that has been silent has missed the first refusal.
        let has_had_delay = self.was_refused || self.checked_at.elapsed() >= 3 * RECHECK_INTERVAL;
        if is_refused && has_had_delay {
            return Err(io::Error::other("the bus now requires authentication"));
        }
        (self.checked_at, self.was_refused) = (Instant::now(), is_refused);
        Ok(())
    }
}

impl AsyncRead for Admitted {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.keyless.as_mut().map_or(Ok(()), Keyless::recheck)?;
        if this.event_loop != lanes::current_loop() && this.move_to_this_runtime().is_ok() {
            // A pending write must register again.
            cx.waker().wake_by_ref();
        }
        Pin::new(&mut this.stream)
            .poll_read(cx, buf)
            .map(|read| match read {
                // The peer exited without ending the TLS session. HTTP/2 detects truncated messages.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                read => read,
            })
    }
}

impl AsyncWrite for Admitted {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

impl Connected for Admitted {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.get_ref().0.connect_info()
    }
}

#[cfg(test)]
mod tests;
