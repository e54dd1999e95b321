//! Links in memory that a test can cut. A node's bus port is its number plus one.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use holdfast_base_threads::control;
use holdfast_cluster_state::BusAddress;
use holdfast_forwarding::transport::{InboundLink, LinkTransport, OutboundLink};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Small, so that a cut often falls inside a message.
const BUFFER_BYTES: usize = 200;

type Acceptor = Box<dyn Fn(InboundLink) + Send + Sync>;

#[derive(Default)]
pub(super) struct Network {
    acceptors: Mutex<HashMap<usize, Acceptor>>,
    /// Cancelled while the links from one node to another are cut.
    routes: Mutex<HashMap<(usize, usize), CancellationToken>>,
}

/// No link can be opened until this is dropped.
pub(super) struct Cut<'a>(&'a Network, (usize, usize));

impl Network {
    /// Ends the links that node `from` has opened to node `to`.
    pub(super) fn cut(&self, from: usize, to: usize) -> Cut<'_> {
        self.routes.lock().entry((from, to)).or_default().cancel();
        Cut(self, (from, to))
    }
}

impl Drop for Cut<'_> {
    fn drop(&mut self) {
        self.0.routes.lock().remove(&self.1);
    }
}

/// One node's access to the network.
pub(super) struct Attachment {
    pub network: Arc<Network>,
    pub node: usize,
}

impl LinkTransport for Attachment {
    fn connect(&self, address: BusAddress) -> OutboundLink<'_> {
        Box::pin(async move {
            let to = usize::from(address.port) - 1;
            let route = self
                .network
                .routes
                .lock()
                .entry((self.node, to))
                .or_default()
                .clone();
            let acceptors = self.network.acceptors.lock();
            let accept = acceptors.get(&to).filter(|_| !route.is_cancelled());
            let accept = accept.ok_or(io::ErrorKind::ConnectionRefused)?;
            let [(near, mut near_wire), (far, mut far_wire)] =
                [(); 2].map(|()| tokio::io::duplex(BUFFER_BYTES));
            control::spawn(async move {
                let copy = tokio::io::copy_bidirectional(&mut near_wire, &mut far_wire);
                route.run_until_cancelled(copy).await;
            });
            accept(Box::new(move || Ok(Box::new(far))));
            Ok(Box::new(near) as _)
        })
    }

    fn accept_with(&self, acceptor: Acceptor) {
        self.network.acceptors.lock().insert(self.node, acceptor);
    }
}
