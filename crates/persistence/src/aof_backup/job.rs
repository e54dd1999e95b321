//! Writes the files of BACKUP: a snapshot, the log from its offset on, and finally a manifest.
//!
//! Must not know: which command has changed the phase.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_persistence_files::aof::Manifest;
use holdfast_persistence_files::fs::{self, Fs, WriteFile};
use holdfast_persistence_files::rdb::{self, Watcher};
use parking_lot::{Mutex, MutexGuard};

use super::{BackupPhase, SharedState};
use crate::Persistence;
use crate::snapshots::{self, HeaderOptions, Progress, Purpose, QueuePosition};

const COPY_INTERVAL: Duration = Duration::from_millis(10);
const COPY_CHUNK_BYTES: usize = 1 << 20;
const TTL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REPLACED: &str = "the data was replaced, for example by a full synchronization";

/// The paths of a backup.
pub(super) struct BackupFiles {
    fs: Arc<dyn Fs>,
    directory: PathBuf,
    base: PathBuf,
    increment: PathBuf,
    manifest: PathBuf,
    manifest_text: String,
    temporary: PathBuf,
}

/// Copies the log to the incremental file. It also does so between the steps of the snapshot, to keep the log short.
struct LogCopier<'a> {
    persistence: &'a Persistence,
    file: Mutex<Box<dyn WriteFile>>,
}

/// Writes the backup. Returns when its files are to be deleted.
pub(super) fn run(persistence: &Persistence, files: &BackupFiles) -> io::Result<()> {
    let (engine, backup) = (&persistence.engine, &persistence.aof_backup);
    let copier = LogCopier {
        persistence,
        file: Mutex::new(files.fs.create(&files.increment)?),
    };
    write_base(persistence, files, &copier)?;
    advance(persistence, BackupPhase::Incrementing)?
        .status
        .files
        .push(files.base.clone());
    while !in_progress(persistence)?.wants_seal {
        copier.copy_to(engine.log.end_offset())?;
        backup.changed.wait_for(&mut backup.shared.lock(), COPY_INTERVAL);
    }
    let end = {
        let _between_transactions = engine.lock_all_applied();
        engine.log.cut().0
    };
    copier.copy_to(end)?;
    backup.shared.lock().reader = None;
    files.complete(copier.file.into_inner())?;

    let (mut shared, sealed) = (advance(persistence, BackupPhase::Sealed)?, Instant::now());
    shared.status.sealed_s = engine.now_ms() / 1000;
    shared
        .status
        .files
        .extend([files.increment.clone(), files.manifest.clone()]);
    let has_expired =
        || (1..=sealed.elapsed().as_secs() as i64).contains(&engine.config.backup_sealed_ttl_s());
    while shared.status.phase == BackupPhase::Sealed && !has_expired() {
        backup.changed.wait_for(&mut shared, TTL_CHECK_INTERVAL);
    }
    Ok(())
}

fn write_base(persistence: &Persistence, files: &BackupFiles, copier: &LogCopier<'_>) -> io::Result<()> {
    let has_failed = || in_progress(persistence).is_err();
    let claim = persistence
        .snapshots
        .claim_unless(Purpose::Backup, QueuePosition::Last, has_failed);
    let claim = claim.ok_or(io::ErrorKind::Interrupted)?;
    let header = HeaderOptions {
        aof_base: true,
        ..HeaderOptions::default()
    };
    let mut reader = None;
    let cut = snapshots::cut_then(persistence, &claim, header, |offset, _| {
        reader = persistence
            .engine
            .log
            .reader(offset)
            .filter(|_| !persistence.lacks_data());
    });
    let cut = cut.map_err(io::Error::other)?;
    let reader = reader.ok_or_else(|| io::Error::other("the server has not loaded all of its data"))?;
    advance(persistence, BackupPhase::Snapshotting)?.reader = Some(reader);
    let mut select = Vec::new();
    holdfast_resp::encode_command(
        &mut select,
        &[b"SELECT", cut.selected.unwrap_or(0).to_string().as_bytes()],
    );
    copier.file.lock().write_all(&select)?;
    let saved = rdb::save(
        &*files.fs,
        &files.base,
        &files.temporary,
        cut.walker,
        cut.file,
        copier,
    );
    saved.map(drop).map_err(io::Error::other)
}

/// Locks the state, unless the backup has failed.
fn in_progress(persistence: &Persistence) -> io::Result<MutexGuard<'_, SharedState>> {
    let shared = persistence.aof_backup.shared.lock();
    shared
        .status
        .phase
        .is_in_progress()
        .then_some(shared)
        .ok_or(io::ErrorKind::Interrupted.into())
}

fn advance(persistence: &Persistence, phase: BackupPhase) -> io::Result<MutexGuard<'_, SharedState>> {
    let mut shared = in_progress(persistence)?;
    shared.status.phase = phase;
    tracing::info!("BACKUP is now in the state '{}'", phase.name());
    persistence.aof_backup.changed.notify_all();
    Ok(shared)
}

impl LogCopier<'_> {
    fn copy_to(&self, end: u64) -> io::Result<()> {
        loop {
            let mut shared = in_progress(self.persistence)?;
            let reader = shared.reader.as_mut().ok_or(io::ErrorKind::Interrupted)?;
            let bytes = (end.saturating_sub(reader.place()) as usize).min(COPY_CHUNK_BYTES);
            let chunk = reader
                .read_changes(reader.place(), bytes)
                .map_err(|_| io::Error::other(REPLACED))?;
            reader.advance_to(chunk.end);
            drop(shared);
            let mut file = self.file.lock();
            chunk.pieces.iter().try_for_each(|piece| file.write_all(piece))?;
            if chunk.end >= end {
                return Ok(());
            }
        }
    }
}

impl Watcher for LogCopier<'_> {
    fn keys(&self, done: u64) -> bool {
        if let Err(error) = self.copy_to(self.persistence.engine.log.end_offset()) {
            self.persistence.aof_backup.fail(&error.to_string());
            return false;
        }
        Progress(self.persistence).keys(done)
    }

    fn delay(&self) -> Duration {
        Progress(self.persistence).delay()
    }

    fn incremental_fsync(&self) -> bool {
        Progress(self.persistence).incremental_fsync()
    }
}

impl BackupFiles {
    pub(super) fn new(persistence: &Persistence) -> Result<Self, String> {
        let config = &persistence.engine.config;
        if config.backupdirname() == config.appenddirname() {
            return Err("backupdirname must differ from appenddirname".into());
        }
        let (directory, name) = (config.dir().join(config.backupdirname()), config.appendfilename());
        let mut manifest = Manifest::default();
        let part = manifest.next_base(&name, "rdb");
        let base = directory.join(&part.name);
        let increment = directory.join(manifest.add_increment(&name));
        manifest.base = Some(part);
        Ok(Self {
            fs: Arc::clone(&persistence.saving.fs),
            base,
            increment,
            manifest: directory.join(format!("{name}.manifest")),
            manifest_text: manifest.to_string(),
            temporary: directory.join("unfinished.tmp"),
            directory,
        })
    }

    pub(super) fn create_directory(&self) -> Result<(), String> {
        let (path, shown) = (&self.directory, self.directory.display());
        match self.fs.create_dir(path).and_then(|()| self.fs.list(path)) {
            Ok(files) if files.is_empty() => Ok(()),
            Ok(_) => Err(format!(
                "{shown} is not empty. BACKUP CLEANUP deletes an earlier backup"
            )),
            Err(error) => Err(format!("Cannot use {shown}: {error}")),
        }
    }

    /// Deletes the files. The manifest goes first, because it marks a backup as complete.
    pub(super) fn remove(&self) -> Result<(), String> {
        for path in [&self.manifest, &self.base, &self.increment, &self.temporary] {
            if let Err(error) = self.fs.remove(path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(format!("Cannot delete {}: {error}", path.display()));
            }
        }
        Ok(())
    }

    fn complete(&self, mut increment: Box<dyn WriteFile>) -> io::Result<()> {
        increment.finish()?;
        increment.sync()?;
        fs::replace_plain(&*self.fs, &self.manifest, &self.temporary, |out| {
            out.write_all(self.manifest_text.as_bytes())
        })?;
        self.fs.sync_dir(fs::directory_of(&self.directory))
    }
}
