//! The byte streams under the links. A server uses the cluster bus, and tests use streams that they can cut.
//!
//! Must not know: what a link carries.

use std::io;
use std::pin::Pin;

use holdfast_cluster_consensus::runtime::{Admitted, BusLinks};
use holdfast_cluster_state::BusAddress;
use tokio::io::{AsyncRead, AsyncWrite};

/// An authenticated connection to another node.
pub trait LinkStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> LinkStream for T {}

/// A connection that is being opened.
pub type OutboundLink<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn LinkStream>>> + Send + 'a>>;

/// A connection from another node. It must be called on the runtime that will use the stream.
pub type InboundLink = Box<dyn FnOnce() -> io::Result<Box<dyn LinkStream>> + Send>;

/// Connects the nodes of a cluster.
pub trait LinkTransport: Send + Sync {
    /// Connects to a node, on the caller's runtime. The caller limits the time.
    fn connect(&self, address: BusAddress) -> OutboundLink<'_>;

    /// Sets the callback for connections from other nodes. It must not block.
    fn accept_with(&self, acceptor: Box<dyn Fn(InboundLink) + Send + Sync>);
}

impl LinkTransport for BusLinks {
    fn connect(&self, address: BusAddress) -> OutboundLink<'_> {
        Box::pin(async move { Ok(Box::new(BusLinks::connect(self, &address).await?) as _) })
    }

    fn accept_with(&self, acceptor: Box<dyn Fn(InboundLink) + Send + Sync>) {
        let accept = move |mut stream: Admitted| {
            acceptor(Box::new(move || {
                stream.move_to_this_runtime()?;
                Ok(Box::new(stream))
            }));
        };
        BusLinks::accept_with(self, Box::new(accept));
    }
}
