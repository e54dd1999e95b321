//! The archive of the replication log, from which `holdfast restore --until` rebuilds the data (ADR 0082).
//!
//! ```text
//! recorder   cuts this node's log into segments       segment   their names and files
//! this file  uploads them, and looks for gaps         chain     finds the segments that follow a backup
//! window     the times that can be restored
//! ```
//!
//! In this module, a *shard* is a node group, or a server outside a cluster with its replicas.
//!
//! Must not know: what the commands in the log mean.

pub mod chain;
mod recorder;
pub mod segment;
pub mod window;

use std::sync::Arc;
use std::time::Duration;

use holdfast_engine::crash;
use holdfast_replication::Replication;
use parking_lot::{Condvar, Mutex};

use crate::catalog;
use crate::error::{Result, failed};
use crate::part::PartRunner;
use crate::store::{BackupStore, StoreOptions};
use recorder::Recorder;
pub use recorder::base_position;
use segment::SegmentName;

const UPLOAD_RETRY_DELAY_MS: i64 = 1000;
/// An upload that takes longer is reported as failing, because a write to a lost mount may never return.
const STUCK_UPLOAD_MS: i64 = 60_000;
/// How long a shutdown waits for the last uploads.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Each shard waits this much longer than the previous one before it starts a backup, because one backup serves all.
const BACKUP_DELAY_PER_SHARD_MS: i64 = 2000;
/// The delay between the backups that end gaps grows from the first value to the second, because a cause may persist.
const BACKUP_BACKOFF_MS: (i64, i64) = (2000, 3600 * 1000);
/// The log after an older backup has too many segments to list in a server. A new backup is taken instead.
const MAX_CHECKED_AGE_MS: i64 = 48 * 3600 * 1000;
/// How long a backup without a manifest is assumed to be running on other nodes.
const RUNNING_BACKUP_AGE_MS: i64 = 600 * 1000;

/// The fields of INFO about the log archive.
#[derive(Debug)]
pub struct ArchiveStatus {
    /// `off`, `standby`, `starting`, `ok`, or `err` if uploads fail or the archive has a gap.
    pub status: &'static str,
    /// True if the archive does not lead from the newest backup to this node's data.
    pub has_gap: bool,
    /// The size of the segments in memory.
    pub buffer_bytes: u64,
    /// The time up to which this node has archived its log, in Unix seconds, or 0.
    pub last_time: i64,
}

/// Archives the log of one server.
pub struct Archiver {
    replication: Arc<Replication>,
    parts: Arc<PartRunner>,
    /// Locked before any stripe, so INFO must not wait for it.
    recorder: Mutex<Option<Recorder>>,
    state: Mutex<UploadState>,
    upload_ended: Condvar,
    /// The open store, which keeps its connections and credentials between uploads.
    store: Mutex<Option<(StoreOptions, Arc<dyn BackupStore>)>>,
}

#[derive(Default)]
struct UploadState {
    is_running: bool,
    /// The monotonic time at which the running upload started.
    started_ms: i64,
    is_serving: bool,
    buffer_bytes: u64,
    /// The time at which the last upload failed, in monotonic ms. `None` if it succeeded.
    failed_at_ms: Option<i64>,
    uploaded: Option<SegmentName>,
    /// True if the archive is known to lead from a backup to `uploaded`.
    is_checked: bool,
    has_gap: bool,
    /// The monotonic time at which this node last started a backup for the archive, and the delay before the next one.
    backoff_ms: (i64, i64),
    /// The monotonic time at which a backup was found to be needed, and the last backup that this node had joined then.
    needs_backup: Option<(i64, Option<String>)>,
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archiver").finish_non_exhaustive()
    }
}

impl Archiver {
    pub(crate) fn new(parts: &Arc<PartRunner>) -> Arc<Self> {
        Arc::new(Self {
            replication: Arc::clone(&parts.replication),
            parts: Arc::clone(parts),
            recorder: Mutex::default(),
            state: Mutex::default(),
            upload_ended: Condvar::new(),
            store: Mutex::default(),
        })
    }

    /// Records the new part of the log, and starts an upload if one is due. Runs on every cron tick, and in between
    /// if the log grows fast.
    pub fn tick(self: &Arc<Self>) {
        self.record(false);
    }

    /// Archives the rest of the log at shutdown. Blocks for a few seconds at most.
    pub fn finish(self: &Arc<Self>) {
        // The first round may only wait for an upload that has already found the queue empty.
        for is_last in [false, true] {
            self.record(true);
            let mut state = self.state.lock();
            self.upload_ended
                .wait_while_for(&mut state, |state| state.is_running, SHUTDOWN_TIMEOUT);
            if state.is_running || (is_last && state.failed_at_ms.is_some()) {
                return tracing::warn!("The end of the log could not be archived before the shutdown");
            }
        }
    }

    /// Returns the fields for INFO.
    pub fn status(&self) -> ArchiveStatus {
        let state = self.state.lock();
        let is_stuck =
            state.is_running && self.replication.engine.steady_ms() - state.started_ms > STUCK_UPLOAD_MS;
        let status = if self.replication.engine.config.backup_log_interval_s() == 0 {
            "off"
        } else if !state.is_serving {
            // The recorder sees a promotion only at its next tick.
            match recorder::is_primary_with_slots(&self.replication.engine) {
                true => "starting",
                false => "standby",
            }
        } else if state.failed_at_ms.is_some() || state.has_gap || is_stuck {
            "err"
        } else if state.is_checked {
            "ok"
        } else {
            "starting"
        };
        ArchiveStatus {
            status,
            has_gap: state.has_gap,
            buffer_bytes: state.buffer_bytes,
            last_time: state.uploaded.map_or(0, |name| name.end_ms / 1000),
        }
    }

    /// Returns `true` if this node should start a backup, because the log that it archives follows none.
    pub(crate) fn needs_backup(&self) -> bool {
        let engine = &self.replication.engine;
        let Some((since_ms, joined)) = self.state.lock().needs_backup.clone() else {
            return false;
        };
        let rank = engine.routing.get().map_or(Some(0), |routing| {
            let view = routing.view();
            let own = view.my_node_group()?.id;
            view.groups_with_keys().iter().position(|group| *group == own)
        });
        let (started_ms, delay_ms) = self.state.lock().backoff_ms;
        engine.steady_ms() - started_ms >= delay_ms
            && joined == self.parts.last_backup()
            && rank
                .is_some_and(|rank| engine.steady_ms() - since_ms >= rank as i64 * BACKUP_DELAY_PER_SHARD_MS)
    }

    pub(crate) fn note_backup_started(&self) {
        tracing::info!("The log archive needs a new backup to start from");
        let (now_ms, mut state) = (self.replication.engine.steady_ms(), self.state.lock());
        let ((started_ms, delay_ms), (min_ms, max_ms)) = (state.backoff_ms, BACKUP_BACKOFF_MS);
        let delay_ms = if now_ms - started_ms > 2 * max_ms {
            0
        } else {
            4 * delay_ms
        };
        state.backoff_ms = (now_ms, delay_ms.clamp(min_ms, max_ms));
    }

    fn record(self: &Arc<Self>, is_last: bool) {
        let (engine, mut recorder) = (&self.replication.engine, self.recorder.lock());
        if engine.config.backup_log_interval_s() == 0 {
            *recorder = None;
            let mut state = self.state.lock();
            *state = UploadState {
                is_running: state.is_running,
                ..UploadState::default()
            };
            return;
        }
        let recorder = recorder.get_or_insert_default();
        recorder.record(&self.replication, is_last);
        let dropped = recorder.trim(&engine.config, recorder::buffer_limit(engine));
        let mut state = self.state.lock();
        (state.is_serving, state.buffer_bytes) = (recorder.is_serving, recorder.queued_bytes);
        if !state.is_serving {
            (state.is_checked, state.has_gap, state.needs_backup) = (false, false, None);
        } else if let Some(dropped) = dropped {
            state.note_gap(&format!(
                "the writes after {} exceed 'reserve-shares log', because the store is down or too slow",
                catalog::format_time(dropped.start_ms)
            ));
        }
        let may_retry = state
            .failed_at_ms
            .is_none_or(|at| engine.steady_ms() - at >= UPLOAD_RETRY_DELAY_MS);
        if !state.is_running && (may_retry || is_last) && recorder.next_upload().is_some() {
            state.started_ms = engine.steady_ms();
            let finish = |this: &Arc<Self>, outcome: std::result::Result<_, String>| {
                this.end_upload(outcome.unwrap_or_else(|panic| Err(failed(panic))))
            };
            state.is_running =
                crash::spawn_job("backup-log", Arc::clone(self), |this| this.upload(), finish).is_ok();
        }
    }

    fn upload(&self) -> Result<()> {
        let store = &*self.open_store()?;
        let next = || self.recorder.lock().as_ref().and_then(Recorder::next_upload);
        while let Some(segment) = next() {
            let name = segment.header.name;
            segment.write(
                store,
                self.replication.persistence.saving.encryption.keys().as_deref(),
            )?;
            if let Some(recorder) = &mut *self.recorder.lock() {
                recorder.note_uploaded(&name);
            }
            let mut state = self.state.lock();
            state.started_ms = self.replication.engine.steady_ms();
            let previous = state.uploaded.replace(name);
            state.is_checked &= previous.is_some_and(|previous| name.continues(&previous));
            if state.failed_at_ms.take().is_some() {
                tracing::info!("The log can be archived again");
            }
        }
        let state = self.state.lock();
        let unchecked = state.uploaded.filter(|_| state.is_serving && !state.is_checked);
        drop(state);
        unchecked.map_or(Ok(()), |name| self.check(store, &name))
    }

    fn end_upload(&self, outcome: Result<()>) {
        let mut state = self.state.lock();
        if let Err(error) = outcome
            && state
                .failed_at_ms
                .replace(self.replication.engine.steady_ms())
                .is_none()
        {
            tracing::warn!(%error, "Failed to archive the log. It stays in memory up to 'reserve-shares log'");
        }
        state.is_running = false;
        self.upload_ended.notify_all();
    }

    fn open_store(&self) -> Result<Arc<dyn BackupStore>> {
        let (options, mut open) = (
            StoreOptions::configured(&self.replication.engine)?,
            self.store.lock(),
        );
        if let Some((_, store)) = open.as_ref().filter(|(known, _)| *known == options) {
            return Ok(Arc::clone(store));
        }
        self.state.lock().is_checked = false;
        let store: Arc<dyn BackupStore> = options.open()?.into();
        *open = Some((options, Arc::clone(&store)));
        Ok(store)
    }

    /// Checks that the archive leads from the newest backup to the segment `last`. Requests a backup otherwise.
    fn check(&self, store: &dyn BackupStore, last: &SegmentName) -> Result<()> {
        let (joined, names) = (self.parts.last_backup(), catalog::names(store)?);
        let newest = names
            .iter()
            .find_map(|name| catalog::BackupManifest::read(store, name).ok().flatten());
        let recent = catalog::new_name(last.end_ms - RUNNING_BACKUP_AGE_MS)?;
        let is_backup_running = joined.as_ref().is_some_and(|joined| {
            names.contains(joined)
                && *joined > recent
                && newest.as_ref().is_none_or(|newest| newest.name < *joined)
        });
        let is_usable = |manifest: &catalog::BackupManifest| {
            manifest
                .log_time_ms()
                .is_some_and(|time_ms| last.end_ms - time_ms < MAX_CHECKED_AGE_MS)
        };
        if newest
            .as_ref()
            .is_some_and(|newest| newest.file_of(last.shard).is_some() && newest.log_time_ms().is_none())
        {
            self.state
                .lock()
                .note_gap("backup-log-interval was not set on all primaries during the newest backup");
        }
        if let Some(manifest) = newest.filter(is_usable) {
            let mut bases = manifest.files.iter().filter_map(|file| file.log);
            if bases.any(|base| {
                [last.history, last.parent].contains(&base.history) && base.time_ms >= last.end_ms
            }) {
                return Ok(()); // The next segment is the first one that follows this backup.
            }
            let segments = segment::list(store, manifest.time * 1000..=last.end_ms, Some(last.shard))?;
            let reaches_last = |until_ms| {
                chain::of_shard(&manifest, &segments, last.shard, until_ms)
                    .is_some_and(|chain| chain.reaches(last))
            };
            // The first chain stops too early if another segment ends in the same millisecond.
            let is_complete = reaches_last(last.end_ms) || reaches_last(last.end_ms + 1);
            let mut state = self.state.lock();
            if is_complete {
                tracing::info!(
                    backup = manifest.name,
                    "The log archive is complete since the newest backup"
                );
                (state.is_checked, state.has_gap, state.needs_backup) = (true, false, None);
                return Ok(());
            }
            state.note_gap(&format!(
                "it does not lead from backup {} to this node's data",
                manifest.name
            ));
        }
        let mut state = self.state.lock();
        state.needs_backup.take_if(|(_, known)| *known != joined);
        if !is_backup_running && !self.parts.is_running() {
            state
                .needs_backup
                .get_or_insert((self.replication.engine.steady_ms(), joined));
        }
        Ok(())
    }
}

impl UploadState {
    fn note_gap(&mut self, reason: &str) {
        self.is_checked = false;
        if !std::mem::replace(&mut self.has_gap, true) {
            tracing::warn!("The log archive has a gap: {reason}. A new backup will end the gap");
        }
    }
}
