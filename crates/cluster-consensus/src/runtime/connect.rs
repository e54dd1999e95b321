//! Outbound connections to peers. With TLS, any certificate from the CA is accepted regardless of its host name,
//! because node addresses can change. `tonic`'s built-in connector cannot be used, because it requires a host name.
//!
//! Must not know: the content of messages.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_cluster_state::BusAddress;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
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
        .connect_with_connector(Connector::new(purpose, security, timeout))
        .await?;
    Ok(BusClient::new(channel))
}

/// Opens connections and performs their handshakes. `tonic` also uses it to replace a broken connection.
struct Connector {
    tcp: HttpConnector,
    purpose: Purpose,
    security: Security,
    /// Without this timeout, a stalled handshake would block the messages to a peer.
    handshake_timeout: Duration,
}

impl Connector {
    fn new(purpose: Purpose, security: &Security, timeout: Duration) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(timeout));
        tcp.set_nodelay(true);
        Self {
            tcp,
            purpose,
            security: security.clone(),
            handshake_timeout: 2 * timeout,
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Admitted>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_ready(cx).map_err(io::Error::other)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let (tcp, security) = (self.tcp.call(uri), self.security.clone());
        let (purpose, timeout) = (self.purpose, self.handshake_timeout);
        Box::pin(async move {
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            let stream = tcp.await.map_err(io::Error::other)?.into_inner();
            let handshake = security.connect(purpose, name, stream);
            let late = |_| {
                io::Error::new(
                    io::ErrorKind::TimedOut,
                    "it accepted the connection, but did not answer in time",
                )
            };
            let stream = tokio::time::timeout(timeout, handshake)
                .await
                .map_err(late)?
                .map_err(io::Error::other)?;
            Ok(TokioIo::new(stream))
        })
    }
}
