//! The admin port's interface to the layers above the engine.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_acl::Account;
use holdfast_base_net::bind::Service;

use crate::history::LoadSample;
use crate::row::InfoLine;
use crate::status::ServiceReport;

/// A result for which the backend may have to ask other nodes. It arrives within a few seconds.
pub type BackendFuture<'b, T> = Pin<Box<dyn Future<Output = T> + Send + 'b>>;

/// The services that the admin port needs from the server.
pub trait AdminBackend: Send + Sync {
    /// Returns the lines of INFO and CLUSTER INFO. May block while a slow command holds a lock.
    fn info(&self) -> Vec<InfoLine>;

    /// Returns the reason why clients should not be sent to this server, or `None` if it is ready. Never blocks.
    fn unready_reason(&self) -> Option<String>;

    /// Returns the reason why clients should not be sent to the standalone port, or `None` if this node can forward their
    /// requests. Never blocks.
    fn standalone_unready_reason(&self) -> Option<String>;

    /// Finds out whether this server, or its whole cluster, serves clients. Needs no worker and locks no keys.
    fn service_report(&self) -> BackendFuture<'_, ServiceReport>;

    /// Returns the latest `count` samples of the cluster node with the id `node`, or else of this server.
    ///
    /// # Errors
    /// Returns an error if the node is unknown, does not answer, or does not admit `account`.
    fn load_samples<'b>(
        &'b self,
        node: Option<&'b str>,
        count: usize,
        account: &'b Account,
    ) -> BackendFuture<'b, io::Result<Vec<LoadSample>>>;

    /// Opens a client connection to `service` that is logged in as `account`. The server reports the addresses in `peer`
    /// as this client's addresses. The returned socket is non-blocking.
    ///
    /// # Errors
    /// Returns an error if the server cannot accept another client.
    fn connect(
        self: Arc<Self>,
        peer: HttpPeer,
        account: Arc<Account>,
        service: Service,
    ) -> io::Result<UnixStream>;

    /// Returns this node's id, or `None` without a cluster.
    fn node_id(&self) -> Option<String>;

    /// Opens a client connection to the own port of another node, with the rules of `account`. The first line on the
    /// returned non-blocking socket is `+OK`, or an error with the reason why that node was not reached.
    ///
    /// # Errors
    /// Returns an error if `node` is not the id of a member of the cluster.
    fn connect_to_node(&self, node: &str, peer: HttpPeer, account: &Account) -> io::Result<UnixStream>;
}

/// The addresses of an HTTP connection.
#[derive(Clone, Copy, Debug)]
pub struct HttpPeer {
    /// The client's address.
    pub remote: SocketAddr,
    /// The address of the admin port.
    pub local: SocketAddr,
}
