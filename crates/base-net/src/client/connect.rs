//! Opens a client's connection: resolves the host, connects, and performs the TLS handshake.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::Config;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio_rustls::TlsConnector;

use super::{ClientError, ClientLimits, RespClient, Transport};
use crate::tls::{Tls, explain};

/// Where and how a [`RespClient`] connects.
#[derive(Debug)]
pub struct ConnectOptions<'a> {
    /// The host name or IP address.
    pub host: &'a str,
    /// The port.
    pub port: u16,
    /// The TLS configuration and the name of the server, or `None` for plain TCP.
    pub tls: Option<(Arc<ClientConfig>, &'a str)>,
    /// The local address, or `None` to let the operating system choose.
    pub source: Option<IpAddr>,
    /// Timeout for each address of the host, and for the TLS handshake.
    pub timeout: Duration,
}

impl RespClient {
    /// Connects to the first address of the host that accepts the connection.
    ///
    /// # Errors
    /// Returns the step that failed.
    pub async fn connect(options: ConnectOptions<'_>, limits: ClientLimits) -> Result<Self, ClientError> {
        let addresses = within(limits.timeout, lookup_host((options.host, options.port)));
        let mut tcp = Err(io::Error::new(ErrorKind::NotFound, "the name has no address"));
        for address in addresses.await.map_err(ClientError::Resolve)? {
            tcp = within(options.timeout, connect_tcp(options.source, address)).await;
            if tcp.is_ok() {
                break;
            }
        }
        let tcp = tcp.map_err(ClientError::Connect)?;
        let Some((config, name)) = options.tls else {
            return Ok(Self::new(Transport::Tcp(tcp), limits));
        };
        let handshake = within(options.timeout, async {
            let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
            TlsConnector::from(config).connect(name, tcp).await
        });
        let stream = handshake.await.map_err(ClientError::Tls)?;
        Ok(Self::new(Transport::Tls(Box::new(stream)), limits))
    }

    /// Connects to another node as a replica does: from `bind-source-addr`, and with TLS if `tls` is given.
    /// `timeout` is [`ConnectOptions::timeout`].
    ///
    /// # Errors
    /// Returns the step that failed. A TLS error tells the operator which directive to check.
    pub async fn connect_to_node(
        config: &Config,
        tls: Option<&Tls>,
        (host, port): (&str, u16),
        timeout: Duration,
        limits: ClientLimits,
    ) -> Result<Self, ClientError> {
        let tls_error = |text: &str| ClientError::Tls(io::Error::other(text));
        let missing = || {
            tls_error(
                "the other node needs TLS. Set tls-port, tls-cert-file, tls-key-file and tls-ca-cert-file",
            )
        };
        let tls = match tls {
            Some(tls) => Some((tls.current().client.ok_or_else(missing)?, host)),
            None => None,
        };
        let source = config.bind_source_addr().parse();
        let options = ConnectOptions {
            host,
            port,
            tls,
            source: source.ok(),
            timeout,
        };
        let connected = Self::connect(options, limits).await;
        if let Err(ClientError::Tls(error)) = &connected {
            return Err(tls_error(&explain(error)));
        }
        connected
    }
}

async fn connect_tcp(source: Option<IpAddr>, address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(ip) = source {
        socket.bind(SocketAddr::new(ip, 0))?;
    }
    socket.set_keepalive(true)?;
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

async fn within<T>(timeout: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let outcome = tokio::time::timeout(timeout, step).await;
    outcome.map_err(|_| io::Error::new(ErrorKind::TimedOut, "connection timed out"))?
}
