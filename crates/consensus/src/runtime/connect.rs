//! Outbound TLS connections to peers. Any certificate from the CA is accepted regardless of its host name, because node
//! addresses can change. `tonic`'s built-in connector cannot be used, because it requires a host name.
//!
//! Must not know: the content of messages.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::codegen::Service;
use tonic::transport::Uri;

use super::auth::{BusTls, HANDSHAKE_TIMEOUT};
use super::bus::CONNECT_TIMEOUT;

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
