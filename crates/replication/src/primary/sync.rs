//! The primary's side of full syncs. Replicas that need a snapshot wait in a queue, and are grouped so that they can
//! share one snapshot.
//!
//! ```text
//!   PSYNC -> wait (repl-diskless-sync-delay) -> snapshot point -> scan -> +----> replica's task -> socket
//!                                                                         +----> another replica's task
//! ```
//!
//! The snapshot is normally streamed to all replicas in a group without touching the disk. The slowest replica sets the
//! pace. The snapshot is written to a file first if a replica needs the length up front, or if `repl-diskless-sync` is
//! `no`.
//!
//! Writing during a sync costs extra memory in two ways. The log is retained until each replica has read it, and the
//! snapshot keeps the old values of changed keys. [`super::cron`] throttles writers before this memory grows too large.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_base_threads::control;
use holdfast_engine::crash;
use holdfast_persistence::snapshots::{
    self, Audience, Claim, HeaderOptions, Progress, Purpose, SnapshotPoint,
};
use holdfast_persistence_files::rdb::Watcher;
use holdfast_rdb::envelope::Codec;
use holdfast_rdb::file::FileWriter;
use holdfast_replication_log::{LogReader, ReplId, SnapshotContent};
use holdfast_storage::snapshot::{WalkProgress, Walker};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::{mpsc, oneshot};

use super::{AttachedReplica, ReplicaStage, cron};
use crate::Replication;

/// Size of a snapshot chunk sent to replicas, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks queued per replica. The replica's task takes a chunk from the queue only after the socket
/// has accepted the previous chunk.
const MAX_QUEUED_CHUNKS: usize = 8;
/// Interval between cancellation checks while the snapshot scan waits for a replica.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The reason for a failed sync that is logged if its snapshot was cancelled.
const CANCELLED: &str = "it was cancelled";

/// A part of a snapshot.
#[derive(Debug)]
pub enum SnapshotChunk {
    /// The next bytes of the snapshot.
    Bytes(Bytes),
    /// The snapshot is complete.
    End,
}

/// How a snapshot is delivered to a replica.
pub enum Payload {
    /// The snapshot is streamed as it is produced. It is incomplete if the channel closes without
    /// [`SnapshotChunk::End`].
    Stream(mpsc::Receiver<SnapshotChunk>),
    /// The snapshot is written to a file first. Once the file is complete, the channel delivers the file and its
    /// length.
    File(oneshot::Receiver<(Box<dyn Read + Send>, u64)>),
}

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Stream(_) => "Stream",
            Self::File(_) => "File",
        })
    }
}

/// Everything that a waiting replica needs to start its full sync.
#[derive(Debug)]
pub struct Start {
    /// The replication id that the replica adopts.
    pub id: ReplId,
    /// A log reader positioned just after the snapshot.
    pub reader: LogReader,
    /// The snapshot.
    pub payload: Payload,
    /// The 40-character EOF marker for a snapshot of unknown length.
    pub mark: [u8; 40],
}

/// The properties of a requested snapshot. Replicas can share a snapshot only if these are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SyncKind {
    on_disk: bool,
    content: SnapshotContent,
    codec: Option<Codec>,
}

#[derive(Debug)]
struct WaitingReplica {
    replica: Arc<AttachedReplica>,
    kind: SyncKind,
    since: Instant,
    /// True if `repl-diskless-sync-delay` does not apply.
    is_urgent: bool,
    /// The sync must not start before this time. The time is set later for a replica that was previously disconnected
    /// because it fell too far behind.
    not_before: Instant,
    start: oneshot::Sender<Start>,
}

/// Pending and running full syncs.
#[derive(Debug, Default)]
pub struct Syncs {
    waiting: Mutex<Vec<WaitingReplica>>,
}

/// Queues a replica for a snapshot, which arrives through the returned receiver. If the channel closes, no snapshot is
/// coming.
pub fn wait(replication: &Arc<Replication>, replica: &Arc<AttachedReplica>) -> oneshot::Receiver<Start> {
    let (start, started) = oneshot::channel();
    let primary = &replication.primary;
    let now = Instant::now();
    let penalty = primary
        .lagged
        .lock()
        .penalty(replica, replication.engine.steady_ms());
    if let Some(penalty) = penalty {
        let name = replica.name();
        let seconds = penalty.as_secs();
        tracing::warn!(
            "Replica {name} was dropped because it could not keep up: its full synchronization is delayed by {seconds} s"
        );
        primary
            .counts
            .put_off
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
    let kind = SyncKind {
        on_disk: !replica.who.eof || !replication.engine.config.repl_diskless_sync(),
        content: replica.who.content,
        codec: replica.codec,
    };
    let is_urgent =
        (replication.hooks().zip(replica.node)).is_some_and(|(hooks, node)| hooks.is_sync_urgent(node));
    primary.syncs.waiting.lock().push(WaitingReplica {
        replica: Arc::clone(replica),
        kind,
        since: now,
        is_urgent,
        not_before: now + penalty.unwrap_or_default(),
        start,
    });
    if !start_if_due(replication) && !kind.on_disk {
        tracing::info!("Delay next BGSAVE for diskless SYNC");
    }
    started
}

/// Starts a full sync if one is due and no other snapshot is running. Returns `true` if it started one.
pub fn start_if_due(replication: &Arc<Replication>) -> bool {
    let syncs = &replication.primary.syncs;
    let mut waiting = syncs.waiting.lock();
    waiting.retain(|w| !w.replica.client.is_killed() && !w.start.is_closed());
    let Some(kind) = due(replication, &waiting) else {
        return false;
    };
    let Some(claim) = replication.persistence.snapshots.claim(Purpose::FullSync) else {
        return false;
    };
    let now = Instant::now();
    let group: Vec<WaitingReplica> = waiting
        .extract_if(.., |w| w.kind == kind && w.not_before <= now)
        .collect();
    drop(waiting);
    let target = if kind.on_disk { "disk" } else { "replicas sockets" };
    tracing::info!("Starting BGSAVE for SYNC with target: {target}");
    // If the thread cannot start, `group` is dropped, which closes the replicas' connections.
    let _logged = crash::spawn_job(
        "full-sync",
        (Arc::clone(replication), claim),
        move |(replication, claim)| make(replication, claim, kind, group),
        |_, made| {
            if let Err(error) = made.and_then(|made| made) {
                tracing::warn!("SYNC failed. {error}");
            }
        },
    );
    true
}

/// Returns the kind of snapshot to start now, or `None` if it is too early. A snapshot starts when a replica has waited
/// long enough or is urgent, or when enough replicas are waiting for the same kind.
fn due(replication: &Replication, waiting: &[WaitingReplica]) -> Option<SyncKind> {
    let config = &replication.engine.config;
    let now = Instant::now();
    let delay = config.repl_diskless_sync_delay();
    let enough = config.repl_diskless_sync_max_replicas();
    let ready = || waiting.iter().filter(|w| w.not_before <= now);
    let oldest = ready().find(|w| {
        let count = ready().filter(|other| other.kind == w.kind).count();
        w.kind.on_disk || w.is_urgent || now - w.since >= delay || (enough > 0 && count >= enough)
    });
    oldest.map(|w| w.kind)
}

/// Produces a snapshot and sends it to a group of replicas.
fn make(
    replication: &Arc<Replication>,
    claim: &Claim,
    kind: SyncKind,
    group: Vec<WaitingReplica>,
) -> Result<(), String> {
    let began = Instant::now();
    // The replicas will need all writes that follow the snapshot. Until each replica has its own log reader, this
    // temporary reader prevents the log from discarding those writes.
    let pin = replication.engine.log.reader(replication.engine.log.end_offset());
    let notes = HeaderOptions {
        content: kind.content,
        audience: Audience::Replicas(kind.codec),
        ..HeaderOptions::default()
    };
    replication.mark_id_shared();
    let cut = snapshots::cut(&replication.persistence, claim, notes).map_err(|e| e.to_string())?;
    let format = cut.file.format();
    if !format.is_portable() {
        tracing::warn!("Replicas that run older servers will reject this snapshot: it uses {format}");
    }
    let id = replication.history().id();
    let mut targets = Vec::new();
    for waiter in group {
        let Some(reader) = replication.engine.log.reader(cut.offset) else {
            return Err("the replication log was reset".to_owned());
        };
        targets.extend(begin(replication, waiter, id, reader, kind));
    }
    drop(pin);
    cron::begin_pacing(replication);
    let bytes = if kind.on_disk {
        into_file(replication, cut, kind, targets)?
    } else {
        sync_diskless(replication, cut, kind, targets)?
    };
    tracing::info!(
        bytes,
        compression = kind.codec.map(Codec::name),
        seconds = began.elapsed().as_secs_f64(),
        "Background transfer terminated with success"
    );
    Ok(())
}

/// The destination of the snapshot for one replica.
enum SyncTarget {
    Socket(mpsc::Sender<SnapshotChunk>),
    File(oneshot::Sender<(Box<dyn Read + Send>, u64)>),
}

/// Notifies a replica's task that its snapshot is starting. Returns `None` if the replica has disconnected.
fn begin(
    replication: &Replication,
    waiter: WaitingReplica,
    id: ReplId,
    reader: LogReader,
    kind: SyncKind,
) -> Option<(Arc<AttachedReplica>, SyncTarget)> {
    let replica = waiter.replica;
    replica.set_position(reader.place());
    replica.record_send_progress(replication.engine.steady_ms());
    replica.set_catching_up(true);
    let (payload, target) = if kind.on_disk {
        let (file, made) = oneshot::channel();
        (Payload::File(made), SyncTarget::File(file))
    } else {
        replica.set_stage(ReplicaStage::Sending);
        let (pieces, sent) = mpsc::channel(MAX_QUEUED_CHUNKS);
        (Payload::Stream(sent), SyncTarget::Socket(pieces))
    };
    let start = Start {
        id,
        reader,
        payload,
        mark: mark(),
    };
    waiter.start.send(start).ok()?;
    replica.client.waker.wake();
    Some((replica, target))
}

fn mark() -> [u8; 40] {
    let text = holdfast_engine::role::new_id();
    let mut mark = [0; 40];
    mark.copy_from_slice(text.as_str().as_bytes());
    // The EOF marker must not occur inside the snapshot, which contains a replication id of 40 hex digits. Replace one
    // digit of the marker with `x`, so that the two can never be equal.
    mark[rand::rng().random_range(0..40)] = b'x';
    mark
}

/// Serializes the snapshot, passing each full chunk to `take`. An error from `take` aborts the scan.
fn walk(
    replication: &Replication,
    cut: SnapshotPoint<'_>,
    kind: SyncKind,
    mut take: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<u64, String> {
    let SnapshotPoint {
        mut walker, mut file, ..
    } = cut;
    let mut bytes = 0;
    let mut hand_over = |part: &[u8]| {
        bytes += part.len() as u64;
        take(part)
    };
    let watcher = Progress(&replication.persistence);
    while kind.content == SnapshotContent::All && step(&mut walker, &mut file, &watcher)? {
        if file.pending() >= CHUNK_BYTES {
            file.drain(&mut hand_over)?;
        }
    }
    let keys = file.keys();
    file.finish_into(|part| match watcher.keys(keys) {
        true => hand_over(part),
        false => Err(CANCELLED.to_owned()),
    })?;
    Ok(bytes)
}

/// Serializes one slice of the snapshot. Returns `false` when the scan is complete.
fn step(walker: &mut Walker<'_>, file: &mut FileWriter, watcher: &Progress<'_>) -> Result<bool, String> {
    let before = file.keys();
    let walked = walker.step(file).map_err(|lost| lost.to_string())?;
    let new = file.keys() - before;
    if !watcher.keys(file.keys()) {
        return Err(CANCELLED.to_owned());
    }
    let delay = watcher.delay();
    if new > 0 && !delay.is_zero() {
        std::thread::sleep(delay.saturating_mul(u32::try_from(new).unwrap_or(u32::MAX)));
    }
    Ok(walked == WalkProgress::More)
}

fn sync_diskless(
    replication: &Arc<Replication>,
    cut: SnapshotPoint<'_>,
    kind: SyncKind,
    mut targets: Vec<(Arc<AttachedReplica>, SyncTarget)>,
) -> Result<u64, String> {
    let bytes = walk(replication, cut, kind, |part| {
        let piece = Bytes::copy_from_slice(part);
        targets.retain(|(replica, target)| {
            let piece = SnapshotChunk::Bytes(piece.clone());
            control::block_on(send(replication, replica, target, piece))
        });
        if targets.is_empty() {
            return Err("Diskless rdb transfer, last replica dropped, aborting the snapshot.".to_owned());
        }
        Ok(())
    })?;
    tracing::info!(
        "Diskless rdb transfer, done reading from pipe, {} replicas still up.",
        targets.len()
    );
    for (replica, target) in &targets {
        control::block_on(send(replication, replica, target, SnapshotChunk::End));
    }
    Ok(bytes)
}

/// Sends a chunk to a replica's task, waiting for queue capacity. Returns `false` if the replica has disconnected or
/// has read nothing for `repl-timeout`.
async fn send(
    replication: &Replication,
    replica: &AttachedReplica,
    target: &SyncTarget,
    mut piece: SnapshotChunk,
) -> bool {
    let SyncTarget::Socket(pieces) = target else {
        return false;
    };
    loop {
        match pieces.send_timeout(piece, POLL_INTERVAL).await {
            Ok(()) => return true,
            Err(SendTimeoutError::Closed(_)) => return false,
            Err(SendTimeoutError::Timeout(back)) => piece = back,
        }
        // Stop waiting if the replica was disconnected or the snapshot was cancelled. Without this check, a cancelled
        // scan would wait until the periodic job disconnects the stalled replica.
        if replica.client.is_killed()
            || !Progress(&replication.persistence).keys(replication.persistence.snapshots.keys().0)
        {
            return false;
        }
    }
}

/// Returns the absolute path of the temporary file. A relative path would break if CONFIG SET dir ran before the file
/// is removed.
fn temporary(replication: &Replication) -> PathBuf {
    let name = holdfast_persistence::leftovers::temporary_name(&replication.persistence, "temp-repl");
    replication
        .persistence
        .saving
        .fs
        .working_dir()
        .unwrap_or_default()
        .join(name)
}

fn into_file(
    replication: &Arc<Replication>,
    cut: SnapshotPoint<'_>,
    kind: SyncKind,
    targets: Vec<(Arc<AttachedReplica>, SyncTarget)>,
) -> Result<u64, String> {
    let path = temporary(replication);
    let made = write_file(replication, cut, kind, &path);
    if let Ok(bytes) = made {
        for (replica, target) in targets {
            let SyncTarget::File(give) = target else { continue };
            match replication.persistence.saving.fs.open(&path) {
                Ok(file) => {
                    replica.set_stage(ReplicaStage::Sending);
                    replica.record_send_progress(replication.engine.steady_ms());
                    let _gone_meanwhile = give.send((file, bytes));
                    replica.client.waker.wake();
                }
                Err(error) => tracing::warn!("SYNC failed. Can't open DB after BGSAVE: {error}"),
            }
        }
    }
    // Delete the file now. The replica connections have already opened it, so they can still read it.
    if let Err(error) = replication.persistence.saving.fs.remove(&path) {
        tracing::warn!(%error, "The snapshot for replicas was left on disk as {}", path.display());
    }
    made
}

fn write_file(
    replication: &Arc<Replication>,
    cut: SnapshotPoint<'_>,
    kind: SyncKind,
    path: &Path,
) -> Result<u64, String> {
    let text = |e: std::io::Error| e.to_string();
    let mut out = replication.persistence.saving.fs.create(path).map_err(text)?;
    let bytes = walk(replication, cut, kind, |part| out.write_all(part).map_err(text))?;
    out.finish().map_err(text)?;
    Ok(bytes)
}
