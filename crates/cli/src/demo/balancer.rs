//! The one address: passes each connection to a node whose probe `/readyz/standalone` succeeds. In production, a load
//! balancer or a Kubernetes service does this.
//!
//! Must not know: roles, or the protocol of the connections.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base_net::client::ClientError;
use holdfast_base_threads::control;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::nodes::Ports;
use super::{Result, client, report};

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Delay after `accept` has failed, which happens while no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
pub struct Balancer {
    backends: Arc<Mutex<Vec<Backend>>>,
}

#[derive(Clone)]
struct Backend {
    ports: Ports,
    health: watch::Receiver<Health>,
}

/// The result of the last probe, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Ready,
    /// The node gets connections only if no node is ready. It then tells the clients what is wrong.
    NotReady,
    Unreachable,
    /// The probe timed out. The node's connections are closed, so that their clients move to another node.
    Silent,
}

/// Listens on the port that the user chose with `option`. Otherwise tries `default`, and then any free port.
pub async fn listen(option: &str, chosen: Option<u16>, default: u16) -> Result<TcpListener> {
    let port = chosen.unwrap_or(default);
    let mut listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    if chosen.is_none()
        && listener
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    {
        report(&format!("Port {port} is in use, so the demo takes another one."));
        listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    }
    listener
        .map_err(|error| format!("Cannot listen on port {port}: {error}. Choose another port with {option}."))
}

impl Balancer {
    /// Probes a node, and keeps probing it in the background.
    pub async fn add(&self, ports: Ports) {
        let (sender, health) = watch::channel(probe(ports).await);
        self.backends.lock().push(Backend { ports, health });
        control::spawn(async move {
            while sender.send(probe(ports).await).is_ok() {
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        });
    }

    /// Passes the connections of `listener` to the port that `target` selects. Returns the listener's port.
    pub fn serve(&self, listener: TcpListener, target: fn(Ports) -> u16) -> u16 {
        let port = listener.local_addr().expect("the listener is bound").port();
        let balancer = self.clone();
        control::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((client, _)) => drop(control::spawn(relay(client, balancer.candidates(), target))),
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                }
            }
        });
        port
    }

    /// Returns the ports of the best node that answers a probe now.
    pub async fn answering_node(&self) -> Result<Ports> {
        for backend in self.candidates() {
            if probe(backend.ports).await <= Health::NotReady {
                return Ok(backend.ports);
            }
        }
        Err("No node answers. Restart or resume one.".into())
    }

    /// Returns the nodes that are not silent, best first.
    fn candidates(&self) -> Vec<Backend> {
        let mut backends = self.backends.lock().clone();
        backends.retain(|backend| *backend.health.borrow() != Health::Silent);
        backends.sort_by_cached_key(|backend| *backend.health.borrow());
        backends
    }
}

async fn probe(ports: Ports) -> Health {
    match client::probe(ports.admin, "/readyz/standalone").await {
        Ok(true) => Health::Ready,
        Ok(false) => Health::NotReady,
        Err(ClientError::Timeout) => Health::Silent,
        Err(ClientError::Connect(error)) if error.kind() == io::ErrorKind::TimedOut => Health::Silent,
        Err(_) => Health::Unreachable,
    }
}

/// Connects the client to the first candidate that accepts, until either side closes or the node falls silent.
async fn relay(mut client: TcpStream, candidates: Vec<Backend>, target: fn(Ports) -> u16) -> io::Result<()> {
    for mut backend in candidates {
        let Ok(mut node) = TcpStream::connect((Ipv4Addr::LOCALHOST, target(backend.ports))).await else {
            continue;
        };
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut node) => {}
            _ = backend.health.wait_for(|health| *health == Health::Silent) => {}
        }
        break;
    }
    Ok(())
}
