//! Opens and accepts links. Each lane of an entry node has its own link to each node that it uses.
//!
//! A request that an entry node has given up on one link must never run later, because the entry node may have repeated
//! it. Two rules ensure that: a new link replaces the previous one of the same lane before it is confirmed, and a
//! link runs no request once its owner's role has changed.
//!
//! Must not know: requests, how nodes authenticate.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use holdfast_cluster_state::state::View;
use holdfast_cluster_state::{BusAddress, NodeId};
use holdfast_engine::transactions::ReadPoint;
use holdfast_engine::wait::WaitReason;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::mux::{Link, PeerClock};
use crate::transactions::Input;
use crate::transport::{InboundLink, LinkStream};
use crate::{Forwarding, Task, guest, placement, visit};

/// Time for connecting, authenticating and exchanging greetings.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between a failed connection attempt and the next.
pub(crate) const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// Additional time until the next attempt to reach a node that serves no keys.
const REPLICA_RECONNECT_DELAY: Duration = Duration::from_millis(450);
/// Buffer size of a link from this node to itself, in bytes.
const LOOPBACK_BYTES: usize = 64 << 10;

/// This node's links, by peer and by the entry node's lane.
#[derive(Debug, Default)]
pub(crate) struct Links {
    outbound: Mutex<HashMap<(NodeId, usize), Outbound>>,
    inbound: Mutex<HashMap<(NodeId, usize), Weak<Link>>>,
}

#[derive(Debug, Default)]
struct Outbound {
    link: Option<Arc<Link>>,
    is_connecting: bool,
    /// When and why the last connection attempt failed, unless a later one has succeeded.
    failure: Option<(Instant, Arc<str>)>,
    /// The time of the first failed attempt since the last successful one.
    failing_since: Option<Instant>,
    /// See [`peer_started_ms`].
    peer_started_ms: Option<i64>,
}

/// Why there is no link to a node.
#[derive(Clone, Debug)]
pub(crate) enum NoLink {
    /// The first attempt to connect is running.
    Connecting,
    /// The last attempt failed for this reason.
    Failed(Arc<str>),
}

/// The first message on a link. The answer is the owner's clock and its uptime in ms, or the reason for a refusal.
#[derive(Debug, Serialize, Deserialize)]
struct Greeting {
    cluster: String,
    from: String,
    to: String,
    lane: usize,
    clock_ms: i64,
}

/// Returns when the process at the other end of the link from `lane` to `node` started, on this node's monotonic clock in ms.
pub(crate) fn peer_started_ms(forwarding: &Forwarding, node: NodeId, lane: usize) -> Option<i64> {
    forwarding
        .links
        .outbound
        .lock()
        .get(&(node, lane))?
        .peer_started_ms
}

/// Returns the link from `lane` to `node`.
///
/// # Errors
/// Fails if there is none. It is then opened in the background.
pub(crate) fn get(forwarding: &Arc<Forwarding>, node: NodeId, lane: usize) -> Result<Arc<Link>, NoLink> {
    let mut all = forwarding.links.outbound.lock();
    let outbound = all.entry((node, lane)).or_default();
    if let Some(link) = outbound.link.as_ref().filter(|link| !link.is_closed()) {
        return Ok(Arc::clone(link));
    }
    let failure = outbound.failure.clone();
    let is_due = failure
        .as_ref()
        .is_none_or(|(at, _)| at.elapsed() >= RECONNECT_DELAY);
    if is_due
        && !outbound.is_connecting
        && let Some(host) = forwarding.host.upgrade()
    {
        outbound.is_connecting = true;
        host.spawn(lane, Box::pin(run_outbound(Arc::clone(forwarding), node, lane)));
    }
    Err(failure.map_or(NoLink::Connecting, |(_, why)| NoLink::Failed(why)))
}

/// Returns how long all attempts to connect to `node` have failed. Starts one if there has been none.
pub(crate) fn failing_for(forwarding: &Arc<Forwarding>, node: NodeId) -> Duration {
    const LANE: usize = 0;
    let _is_connecting = get(forwarding, node, LANE);
    let all = forwarding.links.outbound.lock();
    let since = all.get(&(node, LANE)).and_then(|outbound| outbound.failing_since);
    since.map_or(Duration::ZERO, |since| since.elapsed())
}

/// Connects to `node`, and runs the link until it fails or the node's role changes. Guests on a former primary are of
/// no use, and the node may be unable to say so.
///
/// A failed attempt is repeated while the node is a member. Idle clients and [`failing_for`] depend on that, and a command for all
/// nodes skips a replica whose last attempt has failed.
async fn run_outbound(forwarding: Arc<Forwarding>, node: NodeId, lane: usize) {
    let cluster = &forwarding.cluster;
    let role = |view: &View| {
        view.state
            .node_group_of(node)
            .map(|group| (group.id, group.primary == node))
    };
    let role_before = role(&cluster.view());
    let role_changed = || {
        cluster
            .view_changed
            .until(|| (role(&cluster.view()) != role_before).then_some(()))
    };
    let connected = tokio::select! {
        connected = tokio::time::timeout(CONNECT_TIMEOUT, connect(&forwarding, node, lane)) => {
            connected.unwrap_or_else(|_| Err(io::Error::other("it does not answer")))
        }
        () = role_changed() => Err(io::Error::other("its role has changed")),
    };
    let (link, failure) = match &connected {
        Ok((link, ..)) => (Some(Arc::clone(link)), None),
        Err(error) => (None, Some((Instant::now(), Arc::from(error.to_string())))),
    };
    let before = {
        let (view, mut all) = (cluster.view(), forwarding.links.outbound.lock());
        all.retain(|(node, _), outbound| outbound.is_connecting || view.state.nodes.contains_key(node));
        let earlier = all.get(&(node, lane)).and_then(|outbound| outbound.failing_since);
        let failing_since = failure.as_ref().map(|(at, _)| earlier.unwrap_or(*at));
        all.insert(
            (node, lane),
            Outbound {
                link,
                is_connecting: false,
                failure,
                failing_since,
                peer_started_ms: connected.as_ref().ok().map(|(.., started_ms)| *started_ms),
            },
        )
    };
    forwarding.engine.waits.wake(WaitReason::Cluster);
    let is_home = || placement::home(&cluster.view()) == Some(node);
    let name = cluster.view().state.name_of(node);
    let had_failed = before.is_some_and(|before| before.failure.is_some());
    match connected {
        Ok((link, stream, _)) => {
            if had_failed {
                tracing::info!("Requests can be forwarded to node {name} again");
            }
            if is_home() {
                forwarding.announce_home();
            }
            tokio::select! {
                ended = link.run(stream, || forwarding.engine.steady_ms(), || None, |_, _| {}) => {
                    if let Err(error) = ended {
                        tracing::info!("The forwarding link to node {name} has ended: {error}");
                    }
                }
                () = role_changed() => {}
            }
            link.close();
        }
        Err(error) => {
            if !had_failed {
                tracing::warn!("Cannot forward requests to node {name}: {error}");
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
            if !placement::primaries(&cluster.view()).any(|primary| primary == node) {
                if let Some(outbound) = forwarding.links.outbound.lock().get_mut(&(node, lane)) {
                    outbound.failing_since = None;
                }
                tokio::time::sleep(REPLICA_RECONNECT_DELAY).await;
            }
            if cluster.view().state.nodes.contains_key(&node) {
                let _is_connecting = get(&forwarding, node, lane);
            }
        }
    }
}

/// Returns a new link, its stream, and the time for [`peer_started_ms`].
async fn connect(
    forwarding: &Arc<Forwarding>,
    node: NodeId,
    lane: usize,
) -> io::Result<(Arc<Link>, Box<dyn LinkStream>, i64)> {
    let view = forwarding.cluster.view();
    let mut stream: Box<dyn LinkStream> = if node == view.me {
        let (near, far) = tokio::io::duplex(LOOPBACK_BYTES);
        let host = forwarding.host.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        host.spawn(lane, run_inbound(Arc::clone(forwarding), far, lane));
        Box::new(near)
    } else {
        let node = view.state.nodes.get(&node);
        let node = node.ok_or_else(|| io::Error::other("it has left the cluster"))?;
        forwarding
            .transport
            .connect(BusAddress::from(&node.endpoint))
            .await?
    };
    let greeting = Greeting {
        cluster: view.state.cluster.to_string(),
        from: view.me.to_string(),
        to: node.to_string(),
        lane,
        clock_ms: forwarding.engine.steady_ms(),
    };
    send(&mut stream, &greeting).await?;
    let answer: Result<(i64, i64), String> = receive(&mut stream).await?;
    let (peer_ms, uptime_ms) = answer.map_err(io::Error::other)?;
    let local_ms = forwarding.engine.steady_ms();
    Ok((
        new_link(forwarding, PeerClock { peer_ms, local_ms }),
        stream,
        local_ms.saturating_sub(uptime_ms),
    ))
}

/// Creates a link that spreads `has_skipped_acks`. An entry node therefore has that flag before it gets the reply to such a write,
/// even if the write was part of a transaction that a third node coordinated.
fn new_link(forwarding: &Forwarding, peer_clock: PeerClock) -> Arc<Link> {
    Link::new(peer_clock, Arc::clone(&forwarding.cluster.has_skipped_acks))
}

/// Serves the links that arrive from now on, each in the least busy lane.
pub(crate) fn listen(forwarding: &Arc<Forwarding>) {
    let weak = Arc::downgrade(forwarding);
    forwarding
        .transport
        .accept_with(Box::new(move |link: InboundLink| {
            let Some(forwarding) = weak.upgrade() else { return };
            let Some(host) = forwarding.host.upgrade() else {
                return;
            };
            host.assign(Box::new(move |lane| {
                Box::pin(async move {
                    match link() {
                        Ok(stream) => run_inbound(forwarding, stream, lane).await,
                        Err(error) => tracing::warn!("Cannot accept a forwarding link: {error}"),
                    }
                })
            }));
        }));
}

fn run_inbound(forwarding: Arc<Forwarding>, mut stream: impl LinkStream + 'static, lane: usize) -> Task {
    Box::pin(async move {
        let era = forwarding.engine.gate.era();
        let greeted = tokio::time::timeout(CONNECT_TIMEOUT, answer_greeting(&forwarding, &mut stream)).await;
        let Ok(Ok(link)) = greeted else { return };
        let accept = |channel, opening: &[u8]| match opening {
            [] => forwarding.transactions.give(Input::Accept(channel)),
            visit::OPENING => visit::accept(&forwarding, channel, lane),
            _ => guest::accept(&forwarding, channel, opening, era, lane),
        };
        let stamp = || Some(ReadPoint::now(&forwarding.engine).to_numbers());
        if let Err(error) = link
            .run(stream, || forwarding.engine.steady_ms(), stamp, accept)
            .await
        {
            tracing::debug!(%error, "a forwarding link has ended");
        }
        link.close();
    })
}

async fn answer_greeting(forwarding: &Forwarding, stream: &mut impl LinkStream) -> io::Result<Arc<Link>> {
    let greeting: Greeting = receive(stream).await?;
    let (view, local_ms) = (forwarding.cluster.view(), forwarding.engine.steady_ms());
    let from = NodeId::parse(&greeting.from).filter(|from| view.state.nodes.contains_key(from));
    let is_for_me = greeting.to == view.me.as_str() && greeting.cluster == view.state.cluster.as_str();
    let Some(from) = from.filter(|_| is_for_me) else {
        send(
            stream,
            &Err::<(i64, i64), _>("the node at its address is not in the same cluster, or is another node"),
        )
        .await?;
        return Err(io::ErrorKind::PermissionDenied.into());
    };
    let link = new_link(
        forwarding,
        PeerClock {
            peer_ms: greeting.clock_ms,
            local_ms,
        },
    );
    let previous = {
        let mut inbound = forwarding.links.inbound.lock();
        inbound.retain(|_, link| link.strong_count() > 0);
        inbound.insert((from, greeting.lane), Arc::downgrade(&link))
    };
    if let Some(previous) = previous.as_ref().and_then(Weak::upgrade) {
        previous.close();
    }
    send(
        stream,
        &Ok::<_, String>((local_ms, local_ms - forwarding.started_ms)),
    )
    .await?;
    Ok(link)
}

async fn send(stream: &mut impl LinkStream, message: &impl Serialize) -> io::Result<()> {
    let bytes = crate::wire::encode(message);
    stream
        .write_all(&[&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat())
        .await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut impl LinkStream) -> io::Result<T> {
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    postcard::from_bytes(&bytes).map_err(|_| io::Error::other("its greeting is invalid"))
}
