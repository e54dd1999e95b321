//! The replica thread: connects to the primary, synchronizes, applies the stream, and retries on failure.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_base_net::client::{ClientError, ClientLimits, RespClient};
use holdfast_engine::apply::Applier;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::routing::endpoint;
use holdfast_engine::rows::RowOwner;
use holdfast_engine::wait::WaitReason;
use holdfast_replication_log::replica::{
    AttemptFailure, Auth, ClusterLink, Greeting, HandshakeRefusal, HandshakeStep, MAX_LINE_BYTES,
    ReconnectBackoff, ReplicaHandshake, ResumePoint,
};
use holdfast_replication_log::{ReplId, to_psync_offset};
use holdfast_resp::RespValue;
use rand::RngExt;

use super::super::failover;
use super::socket::{LinkError, Socket};
use super::sync::full_sync;
use super::{LinkState, PrimaryLink, mirror};
use crate::Replication;

/// How often the replica thread checks for shutdown while it is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for connecting to the primary.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the primary's reply to `INFO replication`, which has a line for each replica.
const MAX_INFO_BYTES: usize = 64 << 10;

/// The main loop of the replica thread. Replicates from the configured primary, if any, until shutdown.
pub fn run(replication: &Arc<Replication>) {
    let follower = &replication.follower;
    let (mut pace, mut served): (ReconnectBackoff, Option<Arc<PrimaryLink>>) =
        (ReconnectBackoff::default(), None);
    while !replication.engine.shutdown.is_cancelled() {
        let Some(link) = follower.next_link(POLL_INTERVAL) else {
            continue;
        };
        if must_wait(replication) {
            follower.wait_for_load(replication, &link, POLL_INTERVAL);
            continue;
        }
        if !served.as_ref().is_some_and(|s| Arc::ptr_eq(s, &link)) {
            (pace, served) = (ReconnectBackoff::default(), Some(Arc::clone(&link)));
        }
        let Err(broken) = follow(replication, &link, &mut pace);
        let reached = link.state();
        link.set_state(LinkState::Connect, replication.engine.steady_ms());
        replication.engine.waits.wake(WaitReason::Replication);
        if broken.invalidates_history() {
            replication.note_diverged();
        }
        if matches!(broken, LinkError::Stopped) {
            continue;
        }
        log_disconnect(replication, &link, reached, &broken);
        link.note_failure(broken.to_string());
        let failure = if reached == LinkState::Transfer || broken.invalidates_history() {
            follower.broken_syncs.fetch_add(1, Ordering::Relaxed);
            match broken.is_likely_to_repeat() {
                true => AttemptFailure::Data,
                false => AttemptFailure::Sync,
            }
        } else {
            AttemptFailure::Link
        };
        follower.pause(&link, pace.failed(failure, rand::rng().random()));
    }
}

/// Returns `true` if the data is still loading, or if the cluster does not allow a connection yet.
pub(super) fn must_wait(replication: &Replication) -> bool {
    let hooks = replication.hooks.get().and_then(std::sync::Weak::upgrade);
    replication.engine.is_loading() || hooks.is_some_and(|hooks| !hooks.may_connect())
}

/// Logs why a connection ended. The messages begin with the same text as in Redis, because monitoring alerts search for
/// that text.
fn log_disconnect(replication: &Replication, link: &PrimaryLink, reached: LinkState, broken: &LinkError) {
    let line = match (reached, broken) {
        (LinkState::Connecting | LinkState::Handshake, LinkError::Io(error)) => {
            format!("Error condition on socket for SYNC: {error}")
        }
        (LinkState::Transfer, LinkError::Io(error)) => format!("I/O error trying to sync with MASTER: {error}"),
        (LinkState::Transfer, LinkError::Closed) => {
            "I/O error trying to sync with MASTER: connection lost".to_owned()
        }
        (LinkState::Transfer, LinkError::Silence) => {
            "Timeout receiving bulk data from MASTER... If the problem persists try to set the 'repl-timeout' \
             parameter to a larger value."
                .to_owned()
        }
        (LinkState::Connecting | LinkState::Handshake, LinkError::Silence) => {
            "Timeout connecting to the MASTER...".to_owned()
        }
        (LinkState::Connected, LinkError::Io(error)) => format!("Connection with master lost. {error}"),
        (_, broken) => broken.to_string(),
    };
    let primary = node_name(replication, link).unwrap_or_else(|| format!("{}:{}", link.host, link.port));
    tracing::warn!(%primary, reached = reached.name(), "{line}");
    if reached == LinkState::Connected && !broken.invalidates_history() {
        tracing::info!("Caching the disconnected master state.");
    }
}

/// Returns the primary's name in the cluster, or `None` outside a cluster.
fn node_name(replication: &Replication, link: &PrimaryLink) -> Option<String> {
    Some(replication.engine.routing.get()?.view().state.name_of(link.node?))
}

/// Runs one connection to the primary until it ends.
fn follow(
    replication: &Arc<Replication>,
    link: &Arc<PrimaryLink>,
    pace: &mut ReconnectBackoff,
) -> Result<!, LinkError> {
    let primary = node_name(replication, link).map(tracing::field::display);
    tracing::info!(primary, "Connecting to MASTER {}:{}", link.host, link.port);
    link.set_state(LinkState::Connecting, replication.engine.steady_ms());
    let shaken = holdfast_base_threads::control::block_on(async {
        tokio::select! {
            biased;
            () = link.stopping.until(|| link.is_stopped().then_some(())) => Err(LinkError::Stopped),
            () = replication.engine.shutdown.cancelled() => Err(LinkError::Stopped),
            shaken = perform_handshake(replication, link) => shaken,
        }
    });
    match &shaken {
        Ok(_) => failover::answered(replication, Ok(())),
        Err(LinkError::Refused(refusal)) => failover::answered(replication, Err(&refusal.to_string())),
        Err(_) => {} // no reply; retry
    }
    let (connection, next, everything) = shaken?;
    let mut socket = Socket::new(replication, link, connection)?;

    let (addr, laddr) = socket.addresses();
    let client = Arc::new(Client::new(
        replication.engine.clients.next_id(),
        addr,
        laddr,
        socket.descriptor(),
        replication.engine.steady_ms(),
        false,
    ));
    client.set_flag(flag::PRIMARY, true);
    replication.engine.clients.add(Arc::clone(&client));
    socket.client = Some(Arc::clone(&client));
    let row = replication.engine.rows.of(RowOwner::Applier);
    let mut applier = Applier::mirror(
        &replication.engine,
        &replication.persistence.commands,
        row,
        client,
        Arc::clone(&link.stop),
    );
    match next {
        HandshakeStep::Full { id, offset } => {
            tracing::info!("Full resync from master: {id}:{offset}");
            link.needs_full_sync.store(true, Ordering::Release);
            if let Some(cluster) = replication.hooks() {
                cluster.before_full_sync(id).map_err(LinkError::Postponed)?;
            }
            if !everything {
                tracing::info!("Discarding previously cached master state.");
            }
            full_sync(replication, link, &mut socket, &mut applier, (id, offset))?;
        }
        HandshakeStep::Continue { id } => {
            resume(replication, link, id)?;
            if let Some(cluster) = replication.hooks() {
                cluster.resumed();
            }
        }
        HandshakeStep::Wait | HandshakeStep::Send(_) => return Err(LinkError::Stopped), // `perform_handshake` returns neither step
    }
    let follower = &replication.follower;
    if let Err(error) = applier.select(follower.stream_db.load(Ordering::Relaxed)) {
        tracing::error!(%error, "the primary's stream is in a database that this server does not have");
    }
    socket.begin_stream()?;
    mirror::run(replication, link, socket, applier, pace)
}

/// Opens a connection to the primary.
pub(super) async fn connect(replication: &Replication, link: &PrimaryLink) -> Result<RespClient, LinkError> {
    let limits = ClientLimits {
        timeout: replication.engine.config.repl_timeout(),
        max_reply_bytes: MAX_LINE_BYTES,
    };
    let (engine, timeout) = (&replication.engine, CONNECT_TIMEOUT.min(limits.timeout));
    let address = (link.host.as_str(), link.port);
    if let Some(node) = link.node {
        let cluster = replication.hooks().ok_or(LinkError::Stopped)?;
        return Ok(cluster.connect(node, address, timeout, limits).await?);
    }
    let tls = engine.config.tls_replication().then_some(&engine.tls);
    Ok(RespClient::connect_to_node(&engine.config, tls, address, timeout, limits).await?)
}

/// Reads a line of the handshake. A change of `repl-timeout` also applies to a read that is already waiting.
async fn next_line(replication: &Replication, client: &mut RespClient) -> Result<Vec<u8>, ClientError> {
    let began = Instant::now();
    loop {
        client.limits.timeout = POLL_INTERVAL;
        let line = client.line().await;
        client.limits.timeout = replication.engine.config.repl_timeout();
        if !matches!(line, Err(ClientError::Timeout)) || began.elapsed() >= client.limits.timeout {
            return line;
        }
    }
}

/// Connects and performs the handshake. Returns the connection, the PSYNC reply, and a flag that is `true` if this
/// replica asked for a full sync.
async fn perform_handshake(
    replication: &Replication,
    link: &PrimaryLink,
) -> Result<(RespClient, HandshakeStep, bool), LinkError> {
    let mut client = connect(replication, link).await?;
    tracing::info!("MASTER <-> REPLICA sync started");
    link.set_state(LinkState::Handshake, replication.engine.steady_ms());
    let greeting = greeting(replication, link);
    let (wanted, failover_offset) = (greeting.wanted, greeting.failover_offset);
    let (mut handshake, first) = ReplicaHandshake::begin(greeting);
    client.queue_encoded(&first);
    let mut alive = false;
    loop {
        let line = next_line(replication, &mut client).await;
        if line.is_err() && handshake.has_requested_failover() {
            replication.failover.note_doubt();
        }
        match handshake.line(&line?)? {
            HandshakeStep::Wait => {}
            HandshakeStep::Send(bytes) => {
                if !std::mem::replace(&mut alive, true) {
                    tracing::info!("Master replied to PING, replication can continue...");
                } else if let ResumePoint::Rest { id, end } = wanted {
                    tracing::info!(
                        "Trying a partial resynchronization (request {id}:{}).",
                        to_psync_offset(end)
                    );
                } else {
                    tracing::info!("Partial resynchronization not possible (no cached master)");
                }
                client.queue_encoded(&bytes);
            }
            answer @ (HandshakeStep::Full { .. } | HandshakeStep::Continue { .. }) => {
                if let (HandshakeStep::Full { id, .. }, Some(required @ 1..)) = (&answer, failover_offset) {
                    verify_failover_target(replication, link, *id, required).await?;
                }
                for refused in handshake.refused() {
                    tracing::info!("(Non critical) Master does not understand REPLCONF: {refused}");
                }
                return Ok((client, answer, wanted == ResumePoint::Everything));
            }
        }
    }
}

/// Checks that the target of FAILOVER, which offers a snapshot with replication ID `id`, had this server's log up to offset
/// `required` when it took over.
///
/// Redis and Valkey take over even if they have restarted from an older file. The snapshot's offset proves nothing, because
/// it includes the target's own writes. INFO tells where the two histories diverge.
async fn verify_failover_target(
    replication: &Replication,
    link: &PrimaryLink,
    id: ReplId,
    required: u64,
) -> Result<(), HandshakeRefusal> {
    let info = read_replication_info(replication, link)
        .await
        .unwrap_or_else(|error| {
            tracing::warn!("Cannot read INFO from the failover target: {error}");
            String::new()
        });
    let field = |name: &str| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    };
    let diverges_at = field("second_repl_offset").and_then(|offset| offset.parse::<u64>().ok());
    if field("master_replid") == Some(id.as_str())
        && field("master_replid2") == Some(replication.history().id().as_str())
        && diverges_at >= Some(to_psync_offset(required))
    {
        return Ok(());
    }
    replication.failover.note_doubt();
    Err(HandshakeRefusal::OutdatedTarget)
}

/// Returns the primary's reply to `INFO replication`, read on a new connection.
async fn read_replication_info(replication: &Replication, link: &PrimaryLink) -> Result<String, LinkError> {
    let config = &replication.engine.config;
    let mut client = connect(replication, link).await?;
    client.limits.max_reply_bytes = MAX_INFO_BYTES;
    client.log_in(&config.masteruser(), &config.masterauth()).await?;
    client.queue(&[b"INFO", b"replication"]);
    match client.value().await? {
        RespValue::Bulk(text) => Ok(String::from_utf8_lossy(&text).into_owned()),
        other => Err(LinkError::Io(std::io::Error::other(other.to_string()))),
    }
}

/// Returns the address that this node announces in the cluster, if any. The primary shows this address in INFO instead
/// of the connection's source address, which may differ.
fn announced_cluster_address(replication: &Replication) -> Option<(Vec<u8>, u16)> {
    let view = replication.engine.routing.get()?.view();
    let at = &view.state.nodes.get(&view.me)?.endpoint;
    let port = endpoint::port(at, replication.engine.config.tls_replication());
    (!at.ip.is_empty()).then(|| (at.ip.clone().into_bytes(), port))
}

/// Returns the IDs of the replica, the primary and the cluster, if the primary is in this node's cluster.
fn cluster_link(replication: &Replication, link: &PrimaryLink) -> Option<ClusterLink> {
    let view = replication.engine.routing.get()?.view();
    Some(ClusterLink {
        replica: view.me.to_string(),
        primary: link.node?.to_string(),
        cluster: view.state.cluster.to_string(),
    })
}

fn greeting(replication: &Replication, link: &PrimaryLink) -> Greeting {
    let config = &replication.engine.config;
    let text = |text: Arc<[u8]>| Some(text.to_vec()).filter(|text| !text.is_empty());
    let port = match config.replica_announce_port() {
        0 if config.tls_replication() => config.tls_port(),
        0 => config.port(),
        announced => announced,
    };
    let (ip, port) = match announced_cluster_address(replication) {
        Some((ip, port)) => (Some(ip), port),
        None => (text(config.replica_announce_ip()), port),
    };
    let end = replication.engine.log.end_offset();
    let has_none = end == 0 && !replication.follower.has_synced.load(Ordering::Relaxed);
    Greeting {
        auth: text(config.masterauth()).map(|password| Auth {
            user: text(config.masteruser()),
            password,
        }),
        port,
        ip,
        cluster: cluster_link(replication, link),
        wanted: if replication.lacks_valid_data() || has_none {
            ResumePoint::Everything
        } else {
            ResumePoint::Rest {
                id: replication.history().id(),
                end,
            }
        },
        failover_offset: replication.failover.required_offset(),
        promotable: link.has_sentinel.load(Ordering::Relaxed)
            && config.replica_priority() > 0
            && !replication.engine.keyspace.is_empty(),
        codecs: config
            .repl_compression()
            .codecs()
            .iter()
            .map(|codec| codec.name())
            .collect(),
    }
}

/// Completes a partial resync. The primary's stream continues from the end of this replica's log.
fn resume(replication: &Replication, link: &PrimaryLink, id: Option<ReplId>) -> Result<(), LinkError> {
    tracing::info!("Successful partial resynchronization with master.");
    let _role_stays = replication.engine.keyspace.lock_one(0);
    if link.is_stopped() {
        return Err(LinkError::Stopped);
    }
    if let Some(id) = id
        && id != replication.history().id()
    {
        tracing::info!("Master replication ID changed to {id}");
    }
    replication.partial_sync_done(id);
    link.set_state(LinkState::Connected, replication.engine.steady_ms());
    replication.follower.set_whole(true);
    tracing::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
    Ok(())
}
