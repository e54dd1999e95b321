//! Connects the console of one node to the own port of another node, over a link (ADR 0083).
//!
//! ```text
//! admin port --- socket pair --- this node --- channel --- visited node: an ordinary client
//! ```
//!
//! The opener sends a [`Visitor`] after its length. The visited node answers with one byte, or closes the channel with a
//! reason. After that, the channel carries RESP. Nothing is repeated or sent elsewhere.
//!
//! Must not know: HTTP, what the commands are.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use holdfast_acl::Account;
use holdfast_base_net::stream::ClientStream;
use holdfast_cluster_state::NodeId;
use holdfast_engine::client::Client;
use holdfast_engine::wait::WaitReason;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use crate::links::{self, NoLink, RECONNECT_DELAY};
use crate::mux::{Channel, ChannelStream, Link};
use crate::profile::Login;
use crate::{Forwarding, wire};

/// The content of the frame that opens the channel of a visit. It is not a valid [`wire::Opening`].
pub(crate) const OPENING: &[u8] = b"visit";
/// Time for getting a link and being admitted.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(4);
/// A visit waits this long for a link whose last connection attempt has failed, because that attempt may be old.
const RECONNECT_TIME: Duration = Duration::from_millis(500);
/// Maximum size of an encoded [`Visitor`], in bytes.
const MAX_VISITOR_BYTES: u32 = 16 << 20;

/// The user of the console, and the addresses of its HTTP connection.
#[derive(Debug, Serialize, Deserialize)]
struct Visitor {
    addr: SocketAddr,
    laddr: SocketAddr,
    login: Login,
    /// False if the console's node has accepted the login with users that may be outdated.
    has_rights_lease: bool,
}

impl Forwarding {
    /// Returns a socket to the own port of the member `node`, which is logged in with the rules of `account`. The first
    /// line on it is `+OK`, or an error if the node was not reached. `addr` and `laddr` become the client's addresses.
    ///
    /// # Errors
    /// Fails if `node` is not the id of a member, or if no socket can be created.
    pub fn visit(
        self: &Arc<Self>,
        node: &str,
        account: &Account,
        addr: SocketAddr,
        laddr: SocketAddr,
    ) -> io::Result<std::os::unix::net::UnixStream> {
        let view = self.cluster.view();
        let node = NodeId::parse(node).filter(|node| view.state.nodes.contains_key(node));
        let node = node.ok_or_else(|| io::Error::other("no member of the cluster has this id"))?;
        let host = self.host.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let login = Login::of(account.name(), &account.user(), 0, &self.engine);
        let has_rights_lease = self.engine.acl.lease.is_valid(self.engine.steady_ms());
        let visitor = wire::encode(&Visitor {
            addr,
            laddr,
            login,
            has_rights_lease,
        });
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        far.set_nonblocking(true)?;
        let forwarding = Arc::clone(self);
        host.assign(Box::new(move |lane| {
            Box::pin(async move {
                if let Err(error) = relay(&forwarding, node, lane, &visitor, far).await {
                    tracing::debug!(%error, "a connection of the console to another node has ended");
                }
            })
        }));
        Ok(near)
    }
}

/// Reports on `socket` whether `node` has admitted the visitor, and then copies bytes between the two.
async fn relay(
    forwarding: &Arc<Forwarding>,
    node: NodeId,
    lane: usize,
    visitor: &[u8],
    socket: std::os::unix::net::UnixStream,
) -> io::Result<()> {
    let mut socket = UnixStream::from_std(socket)?;
    let admitted = timeout(ADMISSION_TIMEOUT, open(forwarding, node, lane, visitor)).await;
    match admitted.unwrap_or_else(|_| Err("it does not answer".to_owned())) {
        Ok(mut stream) => {
            socket.write_all(b"+OK\r\n").await?;
            tokio::io::copy_bidirectional(&mut socket, &mut stream).await?;
            Ok(())
        }
        Err(why) => {
            let line = format!("-{}\r\n", why.replace(['\r', '\n'], " "));
            socket.write_all(line.as_bytes()).await
        }
    }
}

/// Opens a channel to `node`, and waits until the visitor is admitted. The error is the reason why it was not.
async fn open(
    forwarding: &Arc<Forwarding>,
    node: NodeId,
    lane: usize,
    visitor: &[u8],
) -> Result<ChannelStream, String> {
    let mut stream = ChannelStream(Arc::new(link(forwarding, node, lane).await?.open(OPENING)));
    let greet = async {
        stream.write_u32(visitor.len() as u32).await?;
        stream.write_all(visitor).await?;
        stream.read_u8().await
    };
    if greet.await.is_ok() {
        return Ok(stream);
    }
    let reason = stream.0.close_reason();
    Err(match reason.is_empty() {
        true => "the link to it has closed".to_owned(),
        false => String::from_utf8_lossy(&reason).into_owned(),
    })
}

async fn link(forwarding: &Arc<Forwarding>, node: NodeId, lane: usize) -> Result<Arc<Link>, String> {
    let start = Instant::now();
    let attempt = || match links::get(forwarding, node, lane) {
        Ok(link) => Ok(Ok(link)),
        Err(NoLink::Failed(why)) if start.elapsed() > RECONNECT_TIME => Ok(Err(why.to_string())),
        Err(NoLink::Failed(_)) => Err(WaitReason::Cluster.at_most(RECONNECT_DELAY.as_millis() as u64)),
        Err(NoLink::Connecting) => Err(WaitReason::Cluster.until_woken()),
    };
    let link = forwarding.engine.retry_until(None, attempt).await;
    link.unwrap_or_else(|| Err("this node is shutting down".to_owned()))
}

/// Serves a channel that another node has opened for its console, in `lane`.
pub(crate) fn accept(forwarding: &Arc<Forwarding>, channel: Channel, lane: usize) {
    let Some(host) = forwarding.host.upgrade() else {
        return;
    };
    let (engine, own_host) = (Arc::clone(&forwarding.engine), Arc::clone(&host));
    let serve = async move {
        let mut stream = ChannelStream(Arc::new(channel));
        let Ok(Some(mut visitor)) = timeout(ADMISSION_TIMEOUT, read_visitor(&mut stream)).await else {
            return stream.0.close(b"it cannot read the user's rules");
        };
        let account = match visitor.login.account(&engine) {
            Ok(Some(account)) => account,
            Ok(None) => return stream.0.close(b"the user has been deleted"),
            Err(_) => return stream.0.close(b"it cannot apply the user's rules"),
        };
        if visitor.login.is_open && engine.acl.configured.protected(account.name()).is_some() {
            return stream
                .0
                .close(b"it requires a password for this user. Open its own console");
        }
        if !visitor.has_rights_lease && engine.acl.lease.is_valid(engine.steady_ms()) {
            return stream
                .0
                .close(b"the console's node is behind the cluster. Open the console of another node");
        }
        if engine.clients.count() >= engine.config.maxclients() {
            return stream.0.close(b"it has reached maxclients");
        }
        // A client on the machine of another node must not count as local here.
        if visitor.addr.ip().to_canonical().is_loopback() || visitor.addr.ip() == visitor.laddr.ip() {
            visitor.addr.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        if stream.write_u8(0).await.is_ok() {
            let (addr, laddr) = (visitor.addr.to_string(), visitor.laddr.to_string());
            let client = Client::new(
                engine.clients.next_id(),
                addr,
                laddr,
                -1,
                engine.steady_ms(),
                false,
            );
            let stream = ClientStream::Forwarded(Box::new(stream));
            own_host.serve_console(stream, client, account).await;
        }
    };
    host.spawn(lane, Box::pin(serve));
}

async fn read_visitor(stream: &mut ChannelStream) -> Option<Visitor> {
    let len = stream
        .read_u32()
        .await
        .ok()
        .filter(|len| *len <= MAX_VISITOR_BYTES)?;
    let mut bytes = vec![0; len as usize];
    stream.read_exact(&mut bytes).await.ok()?;
    postcard::from_bytes(&bytes).ok()
}
