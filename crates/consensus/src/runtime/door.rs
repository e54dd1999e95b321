//! The door of the bus: a connection that does not begin as a peer's does is closed before gRPC sees a byte, and the log says
//! so. Must not know: who may speak (see `auth`).

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::handle::Shared;
use super::peers::Peers;
use super::room::{Guarded, Room};

/// What a peer's first bytes are without TLS: HTTP/2 with prior knowledge.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first byte of a TLS connection: a record of the handshake.
const HANDSHAKE: u8 = 0x16;
/// A beginning that is not complete is looked at again after this.
const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// A listener that fails is left alone for so long.
const PAUSE: Duration = Duration::from_millis(100);

/// The connections of a listener that begin as peers' do.
pub(super) fn guard(
    listener: TcpListener,
    by_tls: bool,
    shared: Arc<Shared>,
) -> ReceiverStream<std::io::Result<Guarded>> {
    let (inside, accepted) = mpsc::channel(16);
    let room = Arc::new(Room::default());
    tokio::spawn(async move {
        loop {
            let next = tokio::select! {
                next = listener.accept() => next,
                () = inside.closed() => return,
            };
            let Ok((stream, from)) = next else {
                // Out of descriptors, perhaps: not for long.
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let stay = room.enter(from.ip());
            let (inside, shared) = (inside.clone(), Arc::clone(&shared));
            tokio::spawn(async move {
                let begins = tokio::select! {
                    begins = begins_well(&stream, by_tls) => begins.ok(),
                    () = stay.over() => None,
                };
                match begins {
                    Some(true) => {
                        // Without it small messages wait for acknowledgements.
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
                                "the cluster bus: {ip} was sent away, as it does not speak {wanted}; this port is for nodes only"
                            );
                        }
                    }
                    // It left, or said nothing: a port scan, a check of health.
                    None => Peers::count(&shared.peers.refused),
                }
            });
        }
    });
    ReceiverStream::new(accepted)
}

async fn begins_well(stream: &TcpStream, by_tls: bool) -> std::io::Result<bool> {
    let mut first = [0; PREFACE.len()];
    loop {
        let read = stream.peek(&mut first).await?;
        if read == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        if by_tls {
            return Ok(first[0] == HANDSHAKE);
        }
        if read == PREFACE.len() || first[..read] != PREFACE[..read] {
            return Ok(first[..read] == PREFACE[..read]);
        }
        // gRPC would wait for the rest without an end.
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}
