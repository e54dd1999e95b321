//! The accept loop of the bus. It passes a connection to gRPC only after the handshake has admitted the peer.
//!
//! Must not know: how peers authenticate (see `auth`).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::auth::{Admitted, HandshakeError, Purpose, Security};
use super::handle::DriverShared;
use super::links::BusLinks;
use super::peers::Peers;
use super::preauth::PreauthPool;

/// The first byte of a TLS connection: the handshake record type.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
/// Delay before retrying a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections, performs their handshakes concurrently, and yields the gRPC connections of admitted peers.
pub(super) fn admitted(
    listener: TcpListener,
    security: Security,
    links: BusLinks,
    shared: Arc<DriverShared>,
) -> ReceiverStream<std::io::Result<Admitted>> {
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
            let ip = from.ip().to_canonical();
            let stay = room.enter(ip);
            let (inside, security, shared) = (inside.clone(), security.clone(), Arc::clone(&shared));
            let links = links.clone();
            tokio::spawn(async move {
                let admitted = tokio::select! {
                    admitted = handshake(stream, ip, &security, &shared) => admitted,
                    () = stay.over() => None,
                };
                drop(stay);
                match admitted {
                    Some(stream) if stream.purpose == Purpose::Link => links.accept(stream),
                    Some(stream) => drop(inside.send(Ok(stream)).await),
                    None => Peers::count(&shared.peers.refused),
                }
            });
        }
    });
    ReceiverStream::new(accepted)
}

/// Performs the handshake of one connection. Logs a failure, unless the peer just disconnected, as in a port scan.
async fn handshake(
    stream: TcpStream,
    ip: IpAddr,
    security: &Security,
    shared: &DriverShared,
) -> Option<Admitted> {
    let is_due = |what: &str| shared.notices.due(&format!("{what} {ip}"));
    let mut first = [0];
    stream.peek(&mut first).await.ok().filter(|read| *read > 0)?;
    if first != [TLS_HANDSHAKE_RECORD] {
        if is_due("stranger") {
            tracing::warn!(
                "Cluster bus: {ip} was disconnected because it does not speak the bus's protocol; this port is for nodes only"
            );
        }
        return None;
    }
    // Without TCP_NODELAY, small messages wait for ACKs.
    let _ = stream.set_nodelay(true);
    match security.accept(stream, ip).await {
        Ok(stream) => return Some(stream),
        Err(HandshakeError::Tls(why)) if is_due("handshake") => {
            tracing::warn!("Cluster bus: the handshake with {ip} failed: {why}");
        }
        Err(HandshakeError::Refused(why)) if is_due("proof") => {
            tracing::warn!("Cluster bus: {ip} was refused because it {why}");
        }
        Err(_) => {}
    }
    None
}
