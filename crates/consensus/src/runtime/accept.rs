//! The accept loop of the bus. If a connection's first bytes do not match the bus protocol, the loop logs and closes
//! the connection instead of passing it to gRPC.
//!
//! Must not know: how peers authenticate (see `auth`).

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use super::auth::{BusTls, HANDSHAKE_TIMEOUT};
use super::handle::DriverShared;
use super::peers::Peers;
use super::preauth::{Guarded, PreauthPool};

/// The first bytes that a peer sends without TLS: the HTTP/2 prior-knowledge preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of a TLS connection: the handshake record type.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
/// Polling interval while the preface is incomplete.
const PREFACE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Delay before retrying a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections and yields those whose first bytes match the bus protocol.
pub(super) fn guard(
    listener: TcpListener,
    by_tls: bool,
    shared: Arc<DriverShared>,
) -> ReceiverStream<std::io::Result<Guarded>> {
    let (inside, accepted) = mpsc::channel(16);
    let room = Arc::new(PreauthPool::default());
    tokio::spawn(async move {
        loop {
            let next = tokio::select! {
                next = listener.accept() => next,
                () = inside.closed() => return,
            };
            let Ok((stream, from)) = next else {
                // Retry after a delay. The error is probably temporary, such as running out of file descriptors.
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let stay = room.enter(from.ip());
            let (inside, shared) = (inside.clone(), Arc::clone(&shared));
            tokio::spawn(async move {
                let begins = tokio::select! {
                    begins = has_valid_preface(&stream, by_tls) => begins.ok(),
                    () = stay.over() => None,
                };
                match begins {
                    Some(true) => {
                        // Without TCP_NODELAY, small messages wait for ACKs.
                        let _ = stream.set_nodelay(true);
                        let _ = inside
                            .send(Ok(Guarded::new(stream, stay, Arc::clone(&shared.peers))))
                            .await;
                    }
                    Some(false) => {
                        Peers::count(&shared.peers.refused);
                        let ip = from.ip().to_canonical();
                        if shared.notices.due(&format!("stranger {ip}")) {
                            let wanted = if by_tls { "TLS" } else { "the bus's protocol" };
                            tracing::warn!(
                                "Cluster bus: {ip} was disconnected because it does not speak {wanted}; this port is for nodes only"
                            );
                        }
                    }
                    // The client disconnected or sent nothing, as in a port scan or health check.
                    None => Peers::count(&shared.peers.refused),
                }
            });
        }
    });
    ReceiverStream::new(accepted)
}

/// Performs the TLS handshakes concurrently, and yields the connections that complete them.
pub(super) fn secure(
    connections: ReceiverStream<std::io::Result<Guarded>>,
    tls: Arc<dyn BusTls>,
    shared: Arc<DriverShared>,
) -> ReceiverStream<std::io::Result<TlsStream<Guarded>>> {
    let (sender, secured) = mpsc::channel(16);
    let mut connections = connections.into_inner();
    tokio::spawn(async move {
        while let Some(Ok(stream)) = connections.recv().await {
            let Some(from) = stream.connect_info().from else {
                continue;
            };
            let (sender, tls, shared) = (sender.clone(), Arc::clone(&tls), Arc::clone(&shared));
            tokio::spawn(async move {
                let ip = from.ip().to_canonical();
                match handshake(stream, &*tls).await {
                    Ok(stream) => drop(sender.send(Ok(stream)).await),
                    Err(error) if shared.notices.due(&format!("handshake {ip}")) => {
                        tracing::warn!(
                            "Cluster bus: TLS handshake with {ip} failed: {}",
                            tls.explain(&error)
                        );
                    }
                    Err(_) => {}
                }
            });
        }
    });
    ReceiverStream::new(secured)
}

async fn handshake(stream: Guarded, tls: &dyn BusTls) -> std::io::Result<TlsStream<Guarded>> {
    let mut config = Arc::unwrap_or_clone(tls.configs()?.0);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let accept = TlsAcceptor::from(Arc::new(config)).accept(stream);
    tokio::time::timeout(HANDSHAKE_TIMEOUT, accept).await?
}

async fn has_valid_preface(stream: &TcpStream, by_tls: bool) -> std::io::Result<bool> {
    let mut first = [0; PREFACE.len()];
    loop {
        let read = stream.peek(&mut first).await?;
        if read == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        if by_tls {
            return Ok(first[0] == TLS_HANDSHAKE_RECORD);
        }
        if read == PREFACE.len() || first[..read] != PREFACE[..read] {
            return Ok(first[..read] == PREFACE[..read]);
        }
        // Only a part of the HTTP/2 preface has arrived. Wait for the rest before passing the connection to gRPC,
        // because gRPC has no timeout for the preface.
        tokio::time::sleep(PREFACE_POLL_INTERVAL).await;
    }
}
