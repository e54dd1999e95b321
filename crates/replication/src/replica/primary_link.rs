//! The replica thread: connects to the primary, synchronizes, applies the stream, and retries on failure.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast_config::{Param, PropagationErrors};
use holdfast_engine::apply::{Applier, ApplyError};
use holdfast_engine::client::{Client, flag};
use holdfast_engine::memory;
use holdfast_engine::routing::endpoint;
use holdfast_engine::rows::RowOwner;
use holdfast_log::replica::{
    AttemptFailure, Auth, ClusterLink, Greeting, HandshakeStep, ReconnectBackoff, ReplicaHandshake,
    ResumePoint,
};
use holdfast_log::{ReplId, to_psync_offset};
use holdfast_resp::{CommandDecoder, DecodeLimits, DecodeScratch, Frame, encode_command};
use rand::Rng;

use super::super::failover;
use super::scan::{Scan, StreamItem};
use super::socket::{LinkError, Socket};
use super::sync::full_sync;
use super::{LinkState, PrimaryLink};
use crate::Replication;

/// Maximum time that the replica waits for an AOF write. After that, it continues to read the primary's stream.
const AOF_WRITE_TIMEOUT: Duration = Duration::from_millis(100);
/// How often the replica thread checks for shutdown while it is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between acknowledgements sent to the primary, as in Redis.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of commands in a batch. The replica decodes a whole batch before applying it.
const BATCH_COMMANDS: usize = 64;
/// Minimum interval between log messages about failed replicated commands.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The main loop of the replica thread. Replicates from the configured primary, if any, until shutdown.
pub fn run(replication: &Arc<Replication>) {
    let follower = &replication.follower;
    let (mut pace, mut served): (ReconnectBackoff, Option<Arc<PrimaryLink>>) =
        (ReconnectBackoff::default(), None);
    // The replication id of a stream that this replica failed to apply. After such a failure, the replica's data may
    // differ from the primary's. The replica requests a full sync for as long as it has this id.
    let mut diverged_id = None;
    while !replication.engine.shutdown.is_cancelled() {
        let Some(link) = follower.next_link(POLL_INTERVAL) else {
            continue;
        };
        if replication.engine.is_loading() {
            follower.wait_for_load(replication, &link, POLL_INTERVAL);
            continue;
        }
        if !served.as_ref().is_some_and(|s| Arc::ptr_eq(s, &link)) {
            (pace, served) = (ReconnectBackoff::default(), Some(Arc::clone(&link)));
        }
        let distrust = diverged_id == Some(replication.history().id());
        let Err(broken) = follow(replication, &link, &mut pace, distrust);
        let reached = link.state();
        link.set_state(LinkState::Connect, replication.engine.steady_ms());
        memory::publish();
        if broken.invalidates_history() {
            diverged_id = Some(replication.history().id());
        } else if reached == LinkState::Connected {
            diverged_id = None;
        }
        if matches!(broken, LinkError::Stopped) {
            continue;
        }
        log_disconnect(&link, reached, &broken);
        let failure = if reached == LinkState::Transfer || broken.invalidates_history() {
            follower.broken_syncs.fetch_add(1, Ordering::Relaxed);
            AttemptFailure::Sync
        } else {
            AttemptFailure::Link
        };
        follower.pause(&link, pace.failed(failure, rand::rng().random()));
    }
}

/// Logs why a connection ended. The messages begin with the same text as in Redis, because monitoring alerts search for
/// that text.
fn log_disconnect(link: &PrimaryLink, reached: LinkState, broken: &LinkError) {
    let line = match (reached, broken) {
        // Match on the message text, because the standard library has no error kind for a failed DNS lookup.
        (LinkState::Connecting, LinkError::Io(error))
            if error.to_string().starts_with("failed to lookup address") =>
        {
            format!("Unable to connect to MASTER: {error}")
        }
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
    tracing::warn!(primary = %format_args!("{}:{}", link.host, link.port), reached = reached.name(), "{line}");
    if reached == LinkState::Connected && !broken.invalidates_history() {
        tracing::info!("Caching the disconnected master state.");
    }
}

/// Runs one connection to the primary until it ends.
fn follow(
    replication: &Arc<Replication>,
    link: &Arc<PrimaryLink>,
    pace: &mut ReconnectBackoff,
    distrust: bool,
) -> Result<std::convert::Infallible, LinkError> {
    tracing::info!("Connecting to MASTER {}:{}", link.host, link.port);
    link.set_state(LinkState::Connecting, replication.engine.steady_ms());
    let mut socket = Socket::connect(replication, link)?;
    tracing::info!("MASTER <-> REPLICA sync started");
    link.set_state(LinkState::Handshake, replication.engine.steady_ms());
    let shaken = perform_handshake(replication, link, &mut socket, distrust);
    match &shaken {
        Ok(_) => failover::answered(replication, Ok(())),
        Err(LinkError::Refused(refusal)) => failover::answered(replication, Err(&refusal.to_string())),
        Err(_) => {} // no reply; retry
    }
    let (next, everything) = shaken?;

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
        HandshakeStep::Continue { id } => resume(replication, link, id)?,
        HandshakeStep::Wait | HandshakeStep::Send(_) => return Err(LinkError::Stopped), // `perform_handshake` returns neither step
    }
    let follower = &replication.follower;
    if let Err(error) = applier.select(follower.stream_db.load(Ordering::Relaxed)) {
        tracing::error!(%error, "the primary's stream is in a database that this server does not have");
    }
    let mut stream = Mirror {
        replication,
        link,
        socket,
        applier,
        scan: Scan::default(),
        decoder: CommandDecoder::new(),
        scratch: DecodeScratch::new(),
        begin: replication.engine.log.end_offset(),
        taken: 0,
        ack_wanted: true,
        acked_offset: 0,
        error_logged_at: None,
    };
    let end = stream.run(pace);
    follower.set_stream_db(stream.applier.db());
    end
}

/// Performs the handshake. Returns the PSYNC reply, and a flag that is `true` if this replica asked for a full sync.
fn perform_handshake(
    replication: &Replication,
    link: &PrimaryLink,
    socket: &mut Socket<'_>,
    distrust: bool,
) -> Result<(HandshakeStep, bool), LinkError> {
    let greeting = greeting(replication, link, distrust);
    let wanted = greeting.wanted;
    let (mut handshake, first) = ReplicaHandshake::begin(greeting);
    socket.send(&first);
    let mut alive = false;
    loop {
        match handshake.line(&socket.line()?)? {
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
                socket.send(&bytes);
            }
            answer @ (HandshakeStep::Full { .. } | HandshakeStep::Continue { .. }) => {
                for refused in handshake.refused() {
                    tracing::info!("(Non critical) Master does not understand REPLCONF: {refused}");
                }
                return Ok((answer, wanted == ResumePoint::Everything));
            }
        }
    }
}

/// Returns the address that this node announces in the cluster, if any. The primary shows this address in INFO instead
/// of the connection's source address, which may differ.
fn announced_cluster_address(replication: &Replication) -> Option<(Vec<u8>, u16)> {
    let view = replication.engine.routing.get()?.view();
    let at = &view.state.nodes.get(&view.me)?.endpoint;
    let port = endpoint::port(at, replication.engine.config.flag(Param::TlsReplication));
    (!at.ip.is_empty()).then(|| (at.ip.clone().into_bytes(), port))
}

/// Returns the replica's and primary's node ids, if the primary is in this node's cluster.
fn cluster_link(replication: &Replication, link: &PrimaryLink) -> Option<ClusterLink> {
    let primary = link.node?.to_string();
    let replica = replication.engine.routing.get()?.view().me.to_string();
    Some(ClusterLink { replica, primary })
}

fn greeting(replication: &Replication, link: &PrimaryLink, distrust: bool) -> Greeting {
    let config = &replication.engine.config;
    let text = |param| Some(config.text(param).to_vec()).filter(|text| !text.is_empty());
    let port = match config.int(Param::ReplicaAnnouncePort) {
        0 if config.flag(Param::TlsReplication) => config.int(Param::TlsPort),
        0 => config.int(Param::Port),
        announced => announced,
    };
    let (ip, port) = match announced_cluster_address(replication) {
        Some((ip, port)) => (Some(ip), port),
        None => (text(Param::ReplicaAnnounceIp), port as u16),
    };
    let end = replication.engine.log.end_offset();
    let has_none = end == 0 && !replication.follower.has_synced.load(Ordering::Relaxed);
    Greeting {
        auth: text(Param::Masterauth).map(|password| Auth {
            user: text(Param::Masteruser),
            password,
        }),
        port,
        ip,
        cluster: cluster_link(replication, link),
        wanted: if distrust || has_none {
            ResumePoint::Everything
        } else {
            ResumePoint::Rest {
                id: replication.history().id(),
                end,
            }
        },
        fails_over: replication.failover.record_failover_request(),
        promotable: link.has_sentinel.load(Ordering::Relaxed)
            && config.int(Param::ReplicaPriority) > 0
            && !replication.engine.keyspace.is_empty(),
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
    replication.follower.mark_data_complete();
    tracing::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
    Ok(())
}

/// The state for applying the primary's stream to the keyspace and copying it to the local replication log.
struct Mirror<'l> {
    replication: &'l Arc<Replication>,
    link: &'l PrimaryLink,
    socket: Socket<'l>,
    applier: Applier,
    scan: Scan,
    decoder: CommandDecoder,
    scratch: DecodeScratch,
    /// The log offset at which this replication stream started.
    begin: u64,
    /// Number of stream bytes consumed since `begin`.
    taken: u64,
    ack_wanted: bool,
    /// The last offset acknowledged to the primary.
    acked_offset: u64,
    /// Time of the last log message about a failed command.
    error_logged_at: Option<Instant>,
}

impl Mirror<'_> {
    fn run(&mut self, pace: &mut ReconnectBackoff) -> Result<std::convert::Infallible, LinkError> {
        let (mut acked, mut held) = (Instant::now(), false);
        loop {
            // A slow disk or a running snapshot can turn on the write throttle. Apply it to the primary's stream too,
            // so that data does not arrive faster than the replica can store it.
            let throttle = &self.replication.engine.throttle;
            held = throttle.stops() || (throttle.is_on() && !held);
            if !held {
                self.apply()?;
                if self.replication.acks_after_aof_write() && !self.socket.has_backlog() {
                    let persistence = &self.replication.persistence;
                    persistence.aof.commit_and_wait(persistence, AOF_WRITE_TIMEOUT);
                }
            }
            if acked.elapsed() >= ACK_INTERVAL {
                // The link has been stable for a while, so reset the retry backoff.
                pace.succeeded();
                self.ack_wanted = true;
            }
            // In a cluster, acknowledge without being asked, because the primary's clients get no replies until then.
            // One acknowledgement covers all commands that were read from the socket together.
            let is_awaited = self.replication.engine.routing.get().is_some()
                && self.replication.offset_to_acknowledge() != self.acked_offset;
            let is_wanted = std::mem::take(&mut self.ack_wanted);
            if is_wanted {
                acked = Instant::now();
            }
            if is_wanted || is_awaited {
                let ack = self.acknowledgement();
                self.socket.send(&ack);
            }
            if held {
                std::thread::sleep(Duration::from_millis(self.replication.engine.throttle.tick_ms()));
                self.socket.check()?;
            } else {
                self.socket.fill()?;
            }
        }
    }

    fn acknowledgement(&mut self) -> Vec<u8> {
        let end = self.replication.offset_to_acknowledge();
        self.acked_offset = end;
        let synced = self.replication.persistence.aof.synced_offset();
        let (offset, synced) = (end.to_string(), synced.to_string());
        let mut argv: Vec<&[u8]> = vec![b"REPLCONF", b"ACK", offset.as_bytes()];
        if self.replication.engine.config.flag(Param::Appendonly) {
            argv.extend([&b"FACK"[..], synced.as_bytes()]);
        }
        let mut out = Vec::new();
        encode_command(&mut out, &argv);
        out
    }

    /// Applies the commands that have been received completely.
    fn apply(&mut self) -> Result<(), LinkError> {
        let inbox = std::mem::take(&mut self.socket.inbox);
        let result = self.apply_from(&inbox);
        self.applier.flush();
        let taken = match &result {
            Ok(taken) => *taken,
            Err(_) => 0,
        };
        self.taken += taken as u64;
        self.link
            .waiting
            .store((inbox.len() - taken) as u64, Ordering::Relaxed);
        self.socket.inbox = inbox;
        self.socket.inbox.drain(..taken);
        result?;
        let agrees = self.replication.engine.log.end_offset() == self.begin + self.taken;
        if taken > 0 && !agrees && !self.applier.in_transaction() {
            // The log does not end at the expected offset. If the link was stopped, the server may have become a
            // primary and logged its own writes. If the link is still active, the mismatch is a bug.
            return Err(if self.link.is_stopped() {
                LinkError::Stopped
            } else {
                LinkError::Offsets
            });
        }
        Ok(())
    }

    /// Applies the complete commands in `inbox` and returns the number of bytes consumed.
    fn apply_from(&mut self, inbox: &[u8]) -> Result<usize, LinkError> {
        const LIMITS: DecodeLimits = DecodeLimits {
            max_bulk_len: usize::MAX,
            max_inline_len: 64 << 10,
            max_query_buffer: usize::MAX,
            authenticated: true,
        };
        let mut at = 0;
        let mut scratch = std::mem::take(&mut self.scratch);
        while at < inbox.len() {
            let rest = &inbox[at..];
            let ahead = match self.scan.is_mid_command() {
                true => 0,
                false => self.decoder.batch(rest, &mut scratch, &LIMITS, BATCH_COMMANDS),
            };
            let mut begin = 0;
            for (frame, end) in scratch.frames(rest).take(ahead) {
                self.command(frame, &rest[begin..end])?;
                begin = end;
            }
            at += begin;
            if ahead > 0 {
                continue;
            }
            match self.scan.next(rest)? {
                None => break,
                Some(StreamItem::Nothing(len)) => {
                    self.applier.aside(&rest[..len]);
                    at += len;
                }
                Some(StreamItem::Command(len)) => {
                    let raw = &rest[..len];
                    let mut decoder = std::mem::take(&mut self.decoder);
                    match decoder.next(&mut &*raw, &mut scratch, &LIMITS) {
                        Ok(Some(frame)) => self.command(frame, raw)?,
                        // The command is empty, so there is nothing to execute.
                        Ok(None) => self.applier.aside(raw),
                        Err(_) => return Err(super::scan::BadStream::Length.into()),
                    }
                    at += len;
                }
            }
        }
        self.scratch = scratch;
        Ok(at)
    }

    fn command(&mut self, frame: Frame<'_>, raw: &[u8]) -> Result<(), LinkError> {
        let asks = frame.name().eq_ignore_ascii_case(b"replconf")
            && frame
                .get(1)
                .is_some_and(|word| word.eq_ignore_ascii_case(b"getack"));
        self.ack_wanted |= asks;
        match self.applier.command(frame, raw) {
            Ok(()) => Ok(()),
            Err(ApplyError::Stopped) => Err(LinkError::Stopped),
            Err(error @ (ApplyError::Unknown(_) | ApplyError::Failed { .. } | ApplyError::TooLong)) => {
                let failed = &self.replication.follower.failed_commands;
                let count = failed.fetch_add(1, Ordering::Relaxed) + 1;
                if self
                    .error_logged_at
                    .is_none_or(|error_logged_at| error_logged_at.elapsed() >= ERROR_LOG_INTERVAL)
                {
                    self.error_logged_at = Some(Instant::now());
                    tracing::error!(
                        count,
                        "== CRITICAL == This replica failed to apply a command from its master: {error}"
                    );
                }
                match PropagationErrors::from_code(
                    self.replication
                        .engine
                        .config
                        .int(Param::PropagationErrorBehavior),
                ) {
                    PropagationErrors::Ignore => Ok(()),
                    PropagationErrors::Panic | PropagationErrors::PanicOnReplicas => Err(LinkError::Failed),
                }
            }
        }
    }
}
