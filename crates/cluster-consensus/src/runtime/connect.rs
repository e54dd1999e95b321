//! Outbound connections to peers. With TLS, any certificate from the CA is accepted regardless of its host name,
//! because node addresses can change. `tonic`'s built-in connector cannot be used, because it requires a host name.
//!
//! Must not know: the content of messages.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_cluster_state::BusAddress;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::codegen::Service;
use tonic::transport::{Channel, Uri};

use super::auth::{Admitted, Purpose, Security};
use super::handle::DriverShared;
use crate::proto::bus_client::BusClient;

/// Lower limit of the time that a peer has for one answer.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum amount of unread response data on one connection, in bytes. It limits how long the peer's thread can
/// spend writing to the connection without yielding.
const RESPONSE_WINDOW_BYTES: u32 = 1 << 20;

/// Connects to a peer, and pings it at the interval `keepalive`. The timeouts follow the present failover time, so a
/// connection that a slow network has broken is replaced by a more tolerant one.
pub(super) async fn connect(
    address: &BusAddress,
    purpose: Purpose,
    security: &Security,
    shared: &DriverShared,
    keepalive: Duration,
) -> Result<BusClient<Channel>, tonic::transport::Error> {
    let timeout = Duration::from_millis(shared.status.lock().failover_ms).max(MIN_TIMEOUT);
    let host = &address.host;
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.clone()
    };
    // The scheme is always `http` because the connector handles TLS underneath.
    let uri: Uri = format!("http://{host}:{}", address.port)
        .parse()
        .unwrap_or_default();
    let endpoint = Channel::builder(uri)
        .initial_connection_window_size(RESPONSE_WINDOW_BYTES)
        .http2_keep_alive_interval(keepalive)
        .keep_alive_timeout(keepalive.max(timeout))
        .keep_alive_while_idle(true);
    let channel = endpoint
        .connect_with_connector(Connector {
            address: address.clone(),
            purpose,
            security: security.clone(),
            timeout,
        })
        .await?;
    Ok(BusClient::new(channel))
}

/// Opens a TCP connection to the first address of the host that accepts it. `timeout` applies to each address.
pub(super) async fn open(to: &BusAddress, security: &Security, timeout: Duration) -> io::Result<TcpStream> {
    let source = security.source().await;
    let mut opened = Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    for address in lookup_host((to.host.as_str(), to.port)).await? {
        let attempt = tokio::time::timeout(timeout, open_address(source, address)).await;
        opened =
            attempt.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out")));
        if opened.is_ok() {
            break;
        }
    }
    opened
}

async fn open_address(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(ip) = source {
        let explain = |error| io::Error::other(format!("bind-source-addr {ip}: {error}"));
        socket.bind(SocketAddr::new(ip, 0)).map_err(explain)?;
    }
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

/// Opens connections and performs their handshakes. `tonic` also uses it to replace a broken connection.
#[derive(Clone)]
struct Connector {
    address: BusAddress,
    purpose: Purpose,
    security: Security,
    /// The time for one answer. Without a timeout, a stalled handshake would block the messages to a peer.
    timeout: Duration,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Admitted>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self {
            address,
            purpose,
            security,
            timeout,
        } = self.clone();
        Box::pin(async move {
            let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
            let stream = open(&address, &security, timeout).await?;
            let handshake = security.connect(purpose, name, stream);
            let late = |_| {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    "it accepted the connection, but did not answer in time",
                )
            };
            let stream = tokio::time::timeout(2 * timeout, handshake)
                .await
                .map_err(late)?
                .map_err(io::Error::other)?;
            Ok(TokioIo::new(stream))
        })
    }
}
