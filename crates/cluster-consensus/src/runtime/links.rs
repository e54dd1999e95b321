//! Links: connections on the bus port that carry the server's own protocol instead of gRPC. They are authenticated like
//! all others.
//!
//! Must not know: what a link carries.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use holdfast_cluster_state::BusAddress;
use tokio_rustls::rustls::pki_types::ServerName;

use super::auth::{Admitted, Purpose, Security};
use super::connect::open;

/// Takes over an inbound link. It runs on the thread that accepts all bus connections, so it must not block.
pub type LinkAcceptor = Box<dyn Fn(Admitted) + Send + Sync>;

/// The handle for links to and from other nodes.
#[derive(Clone)]
pub struct BusLinks {
    security: Security,
    acceptor: Arc<OnceLock<LinkAcceptor>>,
}

impl std::fmt::Debug for BusLinks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BusLinks").finish_non_exhaustive()
    }
}

impl BusLinks {
    pub(super) fn new(security: Security) -> Self {
        Self {
            security,
            acceptor: Arc::default(),
        }
    }

    /// Opens a link on the caller's runtime. The caller must limit the time.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or if either node does not admit the other.
    pub async fn connect(&self, address: &BusAddress) -> io::Result<Admitted> {
        let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
        let stream = open(address, &self.security, Duration::MAX).await?;
        self.security
            .connect(Purpose::Link, name, stream)
            .await
            .map_err(io::Error::other)
    }

    /// Sets the callback for inbound links. They are closed until it is set. A second callback is ignored.
    pub fn accept_with(&self, acceptor: LinkAcceptor) {
        self.acceptor.get_or_init(|| acceptor);
    }

    pub(super) fn accept(&self, stream: Admitted) {
        if let Some(acceptor) = self.acceptor.get() {
            acceptor(stream);
        }
    }
}
