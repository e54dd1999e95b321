//! Outbound connections to peers. With TLS, any certificate from the CA is accepted regardless of its host name,
//! because node addresses can change. `tonic`'s built-in connector cannot be used, because it requires a host name.
//!
//! Must not know: the content of messages.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_topology::BusAddress;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::Status;
use tonic::codegen::Service;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Uri};

use super::auth::{BusTls, HANDSHAKE_TIMEOUT, Security, answer};
use crate::proto::ChallengeRequest;
use crate::proto::bus_client::BusClient;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum amount of unread response data on one connection, in bytes. It limits how long the peer's Raft thread can
/// spend writing to the connection without yielding.
const RESPONSE_WINDOW_BYTES: u32 = 1 << 20;

/// Connects to a peer. The connection is closed if the peer does not answer a ping within `keepalive`.
pub(super) async fn connect(
    address: &BusAddress,
    tls: Option<&Connector>,
    keepalive: Duration,
) -> Result<BusClient<Channel>, tonic::transport::Error> {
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
        .tcp_nodelay(true)
        .initial_connection_window_size(RESPONSE_WINDOW_BYTES)
        .http2_keep_alive_interval(keepalive)
        .keep_alive_timeout(keepalive)
        .keep_alive_while_idle(true);
    let channel = match tls {
        Some(tls) => endpoint.connect_with_connector(tls.clone()).await?,
        None => endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await?,
    };
    Ok(BusClient::new(channel))
}

/// If the bus uses a shared secret, requests a challenge from the peer and puts the answer in `metadata`. The answer
/// proves that this node knows the secret.
pub(super) async fn prove(
    security: &Security,
    client: &mut BusClient<Channel>,
    metadata: &mut MetadataMap,
) -> Result<(), Status> {
    if security.secret().is_some() {
        let asked = client.ask(ChallengeRequest {});
        let late = |_| Status::deadline_exceeded("no answer");
        let challenge = tokio::time::timeout(CONNECT_TIMEOUT, asked)
            .await
            .map_err(late)??;
        answer(security, metadata, &challenge.get_ref().text);
    }
    Ok(())
}

/// Connector for outbound TLS connections.
#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    tls: Arc<dyn BusTls>,
}

impl Connector {
    /// Creates a connector. `tls` determines which certificates are trusted.
    pub(super) fn new(tls: Arc<dyn BusTls>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_nodelay(true);
        Self { tcp, tls }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_ready(cx).map_err(io::Error::other)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let (tcp, tls) = (self.tcp.call(uri), self.tls.clone());
        Box::pin(async move {
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            let stream = tcp.await.map_err(io::Error::other)?.into_inner();
            let mut config = Arc::unwrap_or_clone(tls.configs()?.1);
            config.alpn_protocols = vec![b"h2".to_vec()];
            let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
            let late = |_| io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timeout");
            let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
                .await
                .map_err(late)?
                .map_err(|error| io::Error::new(error.kind(), tls.explain(&error)))?;
            Ok(TokioIo::new(stream))
        })
    }
}
