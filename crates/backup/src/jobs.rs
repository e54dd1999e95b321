//! The operations behind HF.BACKUP, and the schedule. One backup or verification runs at a time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use holdfast_engine::{Engine, crash};
use holdfast_replication::Replication;
use holdfast_resp::RespValue;
use parking_lot::Mutex;

use crate::archive::Archiver;
use crate::archive::window::{self, RestoreWindow};
use crate::catalog::{self, BackupManifest};
use crate::coordinator::BackupCoordinator;
use crate::error::{Result, failed};
use crate::file::BackupFolder;
use crate::lineage::{Lineage, OwnHistory};
use crate::part::{BackupNodes, PartReport, PartRequest, PartRunner};
use crate::progress::{BackupCounts, JobControl};
use crate::retention;
use crate::store::{self, BackupStore};

/// Maximum time between a failed scheduled backup and the next attempt, in seconds.
const RETRY_DELAY_S: i64 = 60;
const MAX_CONCURRENT_LISTINGS: usize = 8;

/// A job that accesses the backup store with blocking I/O. Its result is the reply for the client.
pub struct BackupJob(Box<dyn FnOnce() -> Result<RespValue> + Send>);

impl BackupJob {
    /// Runs the job on a new thread, and passes its result to `done`.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn spawn(self, done: impl FnOnce(Result<RespValue>) + Send + 'static) -> Result<()> {
        let finish = |_: &(), outcome: std::result::Result<_, String>| {
            done(outcome.unwrap_or_else(|panic| Err(failed(panic))))
        };
        crash::spawn_job("backup", (), |()| (self.0)(), finish).map_err(failed)
    }
}

/// The backup fields of INFO.
#[derive(Debug)]
pub struct BackupStatus {
    /// True while this node coordinates a backup.
    pub in_progress: bool,
    /// The progress of the current or last job.
    pub counts: BackupCounts,
    /// The result of the last backup: `ok`, `err` or `none`.
    pub last_status: &'static str,
    /// The start of the last successful backup in Unix seconds, or 0.
    pub last_success_time: i64,
}

/// The backup state of one server.
#[derive(Debug)]
pub struct Backups {
    engine: Arc<Engine>,
    parts: Arc<PartRunner>,
    /// Unset outside a cluster.
    nodes: OnceLock<Box<dyn BackupNodes>>,
    /// The archive of the log.
    pub archiver: Arc<Archiver>,
    history: OwnHistory,
    state: Mutex<BackupState>,
    /// Counts the running HF.BACKUP LIST commands. Each of them holds a clone of this `Arc`.
    listings: Arc<()>,
    has_warned_of_restore: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BackupOperation {
    Backup,
    Verify,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BackupCause {
    Request,
    Schedule { interval_s: i64 },
    Gap,
}

#[derive(Debug, Default)]
struct BackupState {
    /// The current or last job.
    operation: Option<BackupOperation>,
    is_running: bool,
    name: String,
    error: Option<String>,
    control: Arc<JobControl>,
    last_success_time: i64,
    /// The time at which the last backup failed, in monotonic ms. `None` if it succeeded.
    failed_at_ms: Option<i64>,
}

/// A guard that the running job holds, so that no other job can start. Dropping the guard records the job's result,
/// even after a panic.
struct BackupGuard {
    backups: Arc<Backups>,
    control: Arc<JobControl>,
    /// The job's result. On success, it holds the backup's timestamp.
    outcome: Result<i64>,
}

impl Backups {
    /// Creates the state without starting a thread.
    pub fn new(replication: &Arc<Replication>) -> Arc<Self> {
        let parts = Arc::new(PartRunner::new(Arc::clone(replication)));
        Arc::new(Self {
            engine: Arc::clone(&replication.engine),
            archiver: Archiver::new(&parts),
            parts,
            nodes: OnceLock::new(),
            history: OwnHistory::default(),
            state: Mutex::default(),
            listings: Arc::default(),
            has_warned_of_restore: AtomicBool::new(false),
        })
    }

    /// Prepares a backup. Returns the backup's name and a job that the caller must run.
    ///
    /// # Errors
    /// Fails if no destination is set or another job is running.
    pub fn start(self: &Arc<Self>) -> Result<(String, BackupJob)> {
        store::destination(&self.engine.config)?;
        self.prepare(BackupCause::Request)
    }

    /// Prepares the verification of a backup, by default the newest.
    ///
    /// # Errors
    /// Fails if no destination is set or another job is running.
    pub fn verify(self: &Arc<Self>, name: Option<String>) -> Result<BackupJob> {
        store::destination(&self.engine.config)?;
        let guard = self.begin(BackupOperation::Verify, "")?;
        Ok(BackupJob(Box::new(move || {
            let outcome = guard.verify(name.as_deref());
            guard.finish(outcome).map(|()| RespValue::Simple(b"OK".into()))
        })))
    }

    /// Prepares the reply to HF.BACKUP LIST. `with_times` adds the times that can be restored, which takes a listing of
    /// the whole log archive.
    ///
    /// # Errors
    /// Fails if no destination is set or too many listings are running.
    pub fn list(&self, with_times: bool) -> Result<BackupJob> {
        store::destination(&self.engine.config)?;
        let (engine, listing) = (Arc::clone(&self.engine), Arc::clone(&self.listings));
        if Arc::strong_count(&listing) > MAX_CONCURRENT_LISTINGS + 1 {
            return Err(failed(
                "too many HF.BACKUP LIST commands are waiting for the store",
            ));
        }
        Ok(BackupJob(Box::new(move || {
            let _listing = listing;
            let store = store::configured(&engine)?;
            let names = catalog::names(&*store)?;
            let read: Vec<_> = names
                .iter()
                .map(|name| BackupManifest::read(&*store, name))
                .collect();
            let timed: Vec<_> = read.iter().flatten().flatten().filter(|_| with_times).collect();
            let mut timed = window::list(&*store, &timed)?.into_iter();
            let rows = names
                .iter()
                .zip(&read)
                .filter_map(|(name, manifest)| match manifest {
                    Ok(Some(manifest)) if with_times => {
                        Some(describe_with_times(manifest, timed.next()?.window))
                    }
                    Ok(manifest) => manifest.as_ref().map(describe),
                    Err(error) => Some(map([("name", text(name)), ("error", text(&error.to_string()))])),
                });
            Ok(RespValue::Array(rows.collect()))
        })))
    }

    /// Asks the running job to stop.
    ///
    /// # Errors
    /// Fails if no job is running.
    pub fn abort(&self) -> Result<()> {
        let state = self.state.lock();
        if !state.is_running {
            return Err(failed("no backup or verification is running"));
        }
        state.control.abort();
        Ok(())
    }

    /// Lets this node coordinate the backups of its cluster. A second call is ignored.
    pub fn join_cluster(&self, nodes: Box<dyn BackupNodes>) {
        self.nodes.get_or_init(|| nodes);
    }

    /// Handles a request from the node that coordinates a backup.
    ///
    /// # Errors
    /// Fails if this node cannot start or finish its part.
    pub async fn answer(&self, request: PartRequest) -> Result<PartReport> {
        self.parts.handle(&request).await
    }

    /// Returns the fields for INFO.
    pub fn status(&self) -> BackupStatus {
        let state = self.state.lock();
        let counts = *state.control.counts.lock();
        BackupStatus {
            in_progress: state.is_running && state.operation == Some(BackupOperation::Backup),
            counts,
            last_status: match (state.failed_at_ms, state.last_success_time) {
                (Some(_), _) => "err",
                (None, 0) => "none",
                (None, _) => "ok",
            },
            last_success_time: state.last_success_time,
        }
    }

    /// Returns the reply to HF.BACKUP STATUS.
    pub fn report(&self) -> RespValue {
        let state = self.state.lock();
        let operation = match state.operation {
            None => return map([("state", text("none"))]),
            Some(BackupOperation::Backup) => "backup",
            Some(BackupOperation::Verify) => "verify",
        };
        let stage = match (state.is_running, &state.error) {
            (true, _) => "running",
            (false, None) => "ok",
            (false, Some(_)) => "err",
        };
        let counts = *state.control.counts.lock();
        map([
            ("state", text(stage)),
            ("operation", text(operation)),
            ("name", text(&state.name)),
            ("keys-done", number(counts.keys_done)),
            ("keys-total", number(counts.keys_total)),
            ("bytes-written", number(counts.bytes_written)),
            ("bytes-verified", number(counts.bytes_verified)),
            ("error", state.error.as_deref().map_or(RespValue::Null, text)),
        ])
    }

    /// Sets whether the server is shutting down. During a shutdown, a running backup snapshot is stopped and no new one
    /// can start, because it would delay the final save.
    pub fn set_shutting_down(&self, on: bool) {
        self.parts.set_shutting_down(on);
    }

    /// Starts a backup if the schedule or the log archive needs one. Runs once a second.
    pub fn cron(self: &Arc<Self>) {
        self.parts.abort_if_orphaned();
        self.history.observe(&self.parts.replication);
        let is_incomplete = self.engine.is_restore_incomplete();
        if !self.has_warned_of_restore.swap(is_incomplete, Ordering::Relaxed) && is_incomplete {
            tracing::warn!(
                "The data is incomplete until 'holdfast restore' finishes. If it was interrupted, run it again."
            );
        }
        let interval_s = self.engine.config.backup_interval_s();
        if interval_s > 0
            && self.is_scheduler()
            && self.is_due(interval_s)
            && let Ok((_, job)) = self.prepare(BackupCause::Schedule { interval_s })
        {
            let _logged = job.spawn(drop);
        } else if !is_incomplete
            && self.archiver.needs_backup()
            && self.may_retry(RETRY_DELAY_S)
            && let Ok((_, job)) = self.prepare(BackupCause::Gap)
        {
            self.archiver.note_backup_started();
            let _logged = job.spawn(drop);
        }
    }

    fn is_scheduler(&self) -> bool {
        !self.engine.is_loading()
            && !self.engine.role.is_replica()
            && self
                .engine
                .routing
                .get()
                .is_none_or(|routing| routing.view().may_serve(0) && routing.plane().is_lease_valid())
    }

    fn is_due(&self, interval_s: i64) -> bool {
        let last_success_time = self.state.lock().last_success_time;
        let period = self.engine.now_ms() / 1000 / interval_s;
        (last_success_time == 0 || last_success_time / interval_s != period)
            && self.may_retry(interval_s.min(RETRY_DELAY_S))
    }

    fn may_retry(&self, delay_s: i64) -> bool {
        self.state
            .lock()
            .failed_at_ms
            .is_none_or(|at| self.engine.steady_ms() - at >= 1000 * delay_s)
    }

    fn prepare(self: &Arc<Self>, cause: BackupCause) -> Result<(String, BackupJob)> {
        let now_ms = self.engine.now_ms();
        let name = catalog::new_name(now_ms)?;
        let guard = self.begin(BackupOperation::Backup, &name)?;
        let returned_name = name.clone();
        let job = move || {
            let outcome = guard.back_up(&name, now_ms / 1000, cause);
            guard.finish(outcome).map(|()| text(&name))
        };
        Ok((returned_name, BackupJob(Box::new(job))))
    }

    fn begin(self: &Arc<Self>, operation: BackupOperation, name: &str) -> Result<BackupGuard> {
        let mut state = self.state.lock();
        if state.is_running {
            return Err(failed(
                "a backup or verification is already running; see HF.BACKUP STATUS",
            ));
        }
        *state = BackupState {
            operation: Some(operation),
            is_running: true,
            name: name.to_owned(),
            error: None,
            control: Arc::default(),
            ..*state
        };
        Ok(BackupGuard {
            backups: Arc::clone(self),
            control: Arc::clone(&state.control),
            outcome: Err(failed("the job ended unexpectedly; see the server log")),
        })
    }
}

impl BackupGuard {
    fn back_up(&self, name: &str, time: i64, cause: BackupCause) -> Result<i64> {
        let config = &self.backups.engine.config;
        let store = &*store::configured(&self.backups.engine)?;
        if let BackupCause::Schedule { interval_s } = cause
            && let Some(taken) = self.own_backup_of_period(store, time / interval_s, interval_s)
        {
            self.backups.state.lock().name = taken.name;
            return Ok(taken.time);
        }
        tracing::info!(name, "Backup started");
        let manifest = BackupCoordinator {
            local: &self.backups.parts,
            nodes: self.backups.nodes.get().map(|nodes| &**nodes),
            store,
            control: &self.control,
            name,
            time,
            ends_gap: cause == BackupCause::Gap,
            history: &self.backups.history,
        }
        .run()?;
        tracing::info!(
            name,
            keys = manifest.keys(),
            bytes = manifest.bytes(),
            "Backup complete"
        );
        let keep = config.backup_keep();
        if keep > 0
            && !manifest.ends_gap
            && let Err(error) = retention::prune(store, &manifest, keep, config.backup_interval_s())
        {
            tracing::warn!(%error, "Failed to delete old backups");
        }
        Ok(time)
    }

    /// Returns a backup of this server's data from a period of the schedule. Asks the store, because this node does not
    /// know about backups from before a restart or a failover.
    fn own_backup_of_period(
        &self,
        store: &dyn BackupStore,
        period: i64,
        interval_s: i64,
    ) -> Option<BackupManifest> {
        let names = catalog::names(store).ok()?;
        let manifests = names
            .iter()
            .filter_map(|name| BackupManifest::read(store, name).ok()?);
        // The previous period shows whether several servers take backups.
        let recent: Vec<_> = manifests
            .take_while(|manifest| manifest.time / interval_s >= period - 1)
            .collect();
        let own = self
            .backups
            .history
            .observe(&self.backups.parts.replication)
            .history;
        let mut lineage = Lineage::of(&recent);
        lineage.add(own);
        recent
            .into_iter()
            .find(|manifest| manifest.time / interval_s == period && lineage.is_own(&own, manifest))
    }

    fn verify(&self, name: Option<&str>) -> Result<i64> {
        let store = &*store::configured(&self.backups.engine)?;
        let manifest = match name {
            Some(name) => catalog::named(store, name)?,
            None => catalog::newest(store, |_| true)?
                .ok_or_else(|| failed("the destination has no complete backup"))?,
        };
        self.backups.state.lock().name.clone_from(&manifest.name);
        self.control.counts.lock().bytes_written = manifest.bytes();
        manifest.check_sizes(store)?;
        let keys = self
            .backups
            .parts
            .replication
            .persistence
            .saving
            .encryption
            .keys();
        let folder = BackupFolder {
            store,
            name: &manifest.name,
            keys: keys.as_deref(),
            control: &self.control,
        };
        manifest.files.iter().try_for_each(|file| folder.verify(file))?;
        Ok(manifest.time)
    }

    fn finish(mut self, outcome: Result<i64>) -> Result<()> {
        self.outcome.clone_from(&outcome);
        outcome.map(drop)
    }
}

impl Drop for BackupGuard {
    fn drop(&mut self) {
        let mut state = self.backups.state.lock();
        state.is_running = false;
        state.error = self.outcome.as_ref().err().map(ToString::to_string);
        match (&self.outcome, state.operation == Some(BackupOperation::Backup)) {
            (Ok(time), true) => {
                state.last_success_time = *time;
                state.failed_at_ms = None;
            }
            (Err(error), true) => {
                state.failed_at_ms = Some(self.backups.engine.steady_ms());
                tracing::warn!(%error, "Backup failed");
            }
            (Ok(_), false) => {}
            (Err(error), false) => tracing::warn!(%error, "Backup verification failed"),
        }
    }
}

fn describe_with_times(manifest: &BackupManifest, window: Option<RestoreWindow>) -> RespValue {
    let periods = window.into_iter().flat_map(RestoreWindow::periods_ms);
    let periods = periods.map(|ends_ms| RespValue::Array(ends_ms.map(RespValue::Int).into()));
    let mut row = describe(manifest);
    if let RespValue::Map(fields) = &mut row {
        fields.push((text("restorable-ms"), RespValue::Array(periods.collect())));
    }
    row
}

fn describe(manifest: &BackupManifest) -> RespValue {
    let is_encrypted = manifest.files.iter().all(|file| file.encryption_key_id.is_some());
    map([
        ("name", text(&manifest.name)),
        ("time", RespValue::Int(manifest.time)),
        ("keys", number(manifest.keys())),
        ("bytes", number(manifest.bytes())),
        ("files", number(manifest.files.len() as u64)),
        ("encrypted", RespValue::Bool(is_encrypted)),
    ])
}

fn map<const N: usize>(fields: [(&str, RespValue); N]) -> RespValue {
    RespValue::Map(fields.map(|(name, value)| (text(name), value)).into())
}

fn text(text: &str) -> RespValue {
    RespValue::Bulk(text.into())
}

fn number(number: u64) -> RespValue {
    RespValue::Int(number.try_into().unwrap_or(i64::MAX))
}
