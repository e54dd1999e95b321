//! Takes a snapshot of the slots that this node serves, and streams it as an RDB file through a bounded queue.
//!
//! Another thread reads the queue and uploads the file to the backup store. The snapshot can therefore be cancelled
//! even if the store hangs. This matters because a shutdown has to cancel the snapshot.

use std::io::{self, Cursor, Read, Write};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::time::Duration;

use bytes::Bytes;
use holdfast_cluster_state::SlotSet;
use holdfast_persistence::Persistence;
use holdfast_persistence::snapshots::{self, HeaderOptions, Progress, Purpose, QueuePosition, SnapshotPoint};
use holdfast_persistence_files::encryption::{EncryptWriter, KeyRing};
use holdfast_persistence_files::rdb::Watcher;
use holdfast_rdb::file::FileWriter;
use holdfast_replication::Replication;
use holdfast_storage::cold::Part;
use holdfast_storage::slot::key_slot;
use holdfast_storage::snapshot::{Element, KeyMeta, SnapshotSink, WalkProgress};
use holdfast_storage::value::{Kind, ValueRef};

use crate::archive::{self, chain::LogBase};
use crate::error::{BackupError, Result, failed, transient};
use crate::joint_cut::JointCut;
use crate::marker;
use crate::progress::JobControl;

const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 32;
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(2);

/// Creates the queue through which the scan sends the file. Each chunk is sent as `Some`. A final `None` means that the
/// file is complete.
pub fn queue() -> (SyncSender<Option<Bytes>>, ScanOutput) {
    let (sender, receiver) = mpsc::sync_channel(QUEUED_CHUNKS);
    (
        sender,
        ScanOutput {
            receiver,
            chunk: Some(Cursor::default()),
        },
    )
}

/// Writes a snapshot to `sender`. Returns the slots that the snapshot covers, the number of their keys, and
/// the position in the archived log.
pub fn run(
    replication: &Replication,
    keys: Option<&KeyRing>,
    control: &JobControl,
    cut: &JointCut,
    sender: SyncSender<Option<Bytes>>,
) -> Result<(SlotSet, u64, Option<LogBase>)> {
    let persistence = &*replication.persistence;
    let claim = persistence
        .snapshots
        .claim_unless(Purpose::Backup, QueuePosition::Last, || control.check().is_err());
    let claim = claim.ok_or(BackupError::Aborted)?;
    let is_archived = replication.engine.config.backup_log_interval_s() > 0;
    if is_archived {
        replication.primary.keep_backlog(replication);
    }
    let (mut slots, mut base) = (Ok(SlotSet::new()), None);
    let point = cut.run(&replication.engine, control, || {
        snapshots::cut_then(persistence, &claim, HeaderOptions::default(), |offset, db| {
            base = is_archived.then(|| archive::base_position(replication, offset, db));
            slots = complete_slots(replication);
        })
    })?;
    let (point, slots) = (point.map_err(transient)?, slots?);
    if point.libraries.iter().any(|code| marker::matches(code)) {
        return Err(failed(
            "a restore into this server is incomplete; run 'holdfast restore' again",
        ));
    }
    control.counts.lock().keys_total = persistence.snapshots.keys().1;
    let scan = BackupScan {
        persistence,
        control,
        sender,
        is_archived,
    };
    let count = match keys {
        None => scan.walk(point, &slots, &mut &scan)?,
        Some(keys) => {
            let mut out = EncryptWriter::begin(&scan, keys)?;
            let count = scan.walk(point, &slots, &mut out)?;
            out.end()?;
            count
        }
    };
    scan.send(None)?;
    Ok((slots, count, base))
}

/// Returns the slots whose keys are all on this node. All stripes must be locked, so that no key moves meanwhile.
fn complete_slots(replication: &Replication) -> Result<SlotSet> {
    let engine = &replication.engine;
    if engine.is_loading() || (engine.role.is_replica() && !replication.follower.is_whole()) {
        return Err(transient("the server has not loaded all of its data yet"));
    }
    let Some(routing) = engine.routing.get() else {
        return Ok(SlotSet::all());
    };
    let view = routing.view();
    if !view.is_primary() || engine.role.is_replica() || !routing.plane().is_lease_valid() {
        return Err(transient("the node is not serving as a primary"));
    }
    if let Some(slot) = view.state.open_slots.keys().find(|slot| view.group_owns(**slot)) {
        return Err(transient(format!(
            "slot {slot} is MIGRATING or IMPORTING; finish the reshard first"
        )));
    }
    Ok(SlotSet::all()
        .iter()
        .filter(|slot| view.may_serve(*slot))
        .collect())
}

struct BackupScan<'a> {
    persistence: &'a Persistence,
    control: &'a JobControl,
    is_archived: bool,
    sender: SyncSender<Option<Bytes>>,
}

impl BackupScan<'_> {
    fn walk(&self, mut point: SnapshotPoint<'_>, slots: &SlotSet, out: &mut dyn Write) -> Result<u64> {
        let mut sink = OwnedKeys {
            file: point.file,
            slots,
            is_skipping: false,
            seen: 0,
            keeps_all: self.is_archived,
            extra: 0,
        };
        let watcher = Progress(self.persistence);
        loop {
            let before = sink.seen;
            let is_done = point.walker.step(&mut sink).map_err(failed)? == WalkProgress::Done;
            self.control.counts.lock().keys_done = sink.seen;
            if !watcher.keys(sink.seen) {
                return Err(cancelled());
            }
            self.control
                .sleep(watcher.delay().saturating_mul((sink.seen - before) as u32))?;
            if is_done {
                sink.file.finish_into(|bytes| out.write_all(bytes))?;
                return Ok(sink.file.keys() - sink.extra);
            }
            if sink.file.pending() >= CHUNK_BYTES {
                sink.file.drain(|bytes| out.write_all(bytes))?;
            }
        }
    }

    fn send(&self, mut chunk: Option<Bytes>) -> Result<()> {
        while !self.persistence.snapshots.is_cancelled() {
            match self.sender.try_send(chunk) {
                Ok(()) => return Ok(()),
                Err(TrySendError::Full(unsent)) => chunk = unsent,
                Err(TrySendError::Disconnected(_)) => return Err(failed("the upload has stopped")),
            }
            self.control.sleep(FULL_QUEUE_PAUSE)?;
        }
        Err(cancelled())
    }
}

fn cancelled() -> BackupError {
    transient("the snapshot was cancelled by a shutdown or a full synchronization")
}

impl Write for &BackupScan<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.send(Some(bytes::Bytes::from(chunk.to_vec())))
            .map_err(io::Error::other)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The reading end of the queue. If the scan fails, reading returns an error, so a partial file is never stored.
pub struct ScanOutput {
    receiver: Receiver<Option<Bytes>>,
    /// The chunk that is being read, or `None` once the whole file has been read.
    chunk: Option<Cursor<Bytes>>,
}

impl ScanOutput {
    /// Closes the queue. Returns `true` if the scan had already ended.
    pub fn close(self) -> bool {
        matches!(self.receiver.try_recv(), Err(mpsc::TryRecvError::Disconnected))
    }
}

impl Read for ScanOutput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(chunk) = &mut self.chunk {
            if chunk.position() < chunk.get_ref().len() as u64 {
                return chunk.read(buffer);
            }
            self.chunk = self.receiver.recv().map_err(io::Error::other)?.map(Cursor::new);
        }
        Ok(0)
    }
}

/// A file writer that skips the keys that are not in `slots`. A node has such keys while it imports a slot, and for a
/// short time after a slot has moved to another node.
struct OwnedKeys<'a> {
    file: FileWriter,
    slots: &'a SlotSet,
    is_skipping: bool,
    /// Number of keys scanned so far, including the skipped keys.
    seen: u64,
    /// True if no key is skipped, because the archived log may complete the import.
    keeps_all: bool,
    /// Number of keys outside `slots` that were written.
    extra: u64,
}

impl OwnedKeys<'_> {
    fn accept(&mut self, meta: &KeyMeta<'_>) -> bool {
        self.seen += 1;
        let is_owned = self.slots.contains(key_slot(meta.key));
        self.extra += u64::from(!is_owned && self.keeps_all);
        is_owned || self.keeps_all
    }
}

impl SnapshotSink for OwnedKeys<'_> {
    fn value(&mut self, meta: &KeyMeta<'_>, value: ValueRef<'_>) {
        if self.accept(meta) {
            self.file.value(meta, value);
        }
    }

    fn part(&mut self, meta: &KeyMeta<'_>, whole: ValueRef<'_>, part: &Part) {
        if part.is_first {
            self.is_skipping = !self.accept(meta);
        }
        if !self.is_skipping {
            self.file.part(meta, whole, part);
        }
    }

    fn begin(&mut self, meta: &KeyMeta<'_>, kind: Kind, len: usize) {
        self.is_skipping = !self.accept(meta);
        if !self.is_skipping {
            self.file.begin(meta, kind, len);
        }
    }

    fn element(&mut self, element: Element<'_>) {
        if !self.is_skipping {
            self.file.element(element);
        }
    }

    fn end(&mut self) {
        if !self.is_skipping {
            self.file.end();
        }
    }

    fn written(&self) -> usize {
        self.file.written()
    }
}
