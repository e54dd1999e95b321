//! Snapshots, the append-only file and loading, for a running server. The file formats are in the crate
//! `persistence-files`.
//!
//! Must not know: replicas, other nodes, sockets.

#![forbid(unsafe_code)]

pub mod aof;
pub mod aof_backup;
pub mod directory_lock;
pub mod encryption;
pub mod existing_files;
pub mod history;
pub mod images;
pub mod leftovers;
pub mod loading;
pub mod lost_writes;
pub mod reconfigure;
pub mod saving;
pub mod snapshots;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod writable;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_engine::Engine;
use holdfast_engine::changes::{ChangeContext, ChangeListener};
use holdfast_engine::session::ServerCommands;
use holdfast_persistence_files::fs::{Fs, RealFs};
use holdfast_storage::effects::DatabaseChange;
use parking_lot::Mutex;

use aof::Aof;
use aof_backup::AofBackup;
use history::LogHistory;
use loading::Loading;
use lost_writes::DroppedFiles;
use saving::Saving;
use snapshots::Snapshots;

/// The persistence state of one server.
pub struct Persistence {
    /// The engine, which holds the keyspace and the client list.
    pub engine: Arc<Engine>,
    /// Runs the server-level (non-data) commands found while replaying the AOF.
    pub commands: Weak<dyn ServerCommands>,
    /// The file system and its timeouts.
    pub disk: DiskOptions,
    /// The status of RDB saves.
    pub saving: Saving,
    /// The snapshot that is in progress, if any.
    pub snapshots: Arc<Snapshots>,
    /// The append-only file.
    pub aof: Aof,
    /// The state of the command BACKUP.
    pub aof_backup: AofBackup,
    /// The load that is in progress, if any.
    pub loading: Loading,
    /// The files that must be set aside after a promotion without data.
    pub dropped_files: DroppedFiles,
    /// The replication history of the log. A thread that also needs the role of `Replication` locks that first.
    pub history: Mutex<LogHistory>,
}

impl std::fmt::Debug for Persistence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Persistence").finish_non_exhaustive()
    }
}

/// The error of a save or rewrite while the server [lacks data](Persistence::lacks_data).
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the files may hold the last copy of the data, because a load or a full sync has not finished")]
pub struct LacksData;

/// Options for disk access, including which file system to use. Tests replace the real file system with an in-memory
/// one.
#[derive(Debug)]
pub struct DiskOptions {
    /// The file system, without encryption.
    pub fs: Arc<dyn Fs>,
    /// Whether the append-only directory is locked against other processes.
    pub lock_directory: bool,
    /// Interval between attempts to write the append-only file after an error.
    pub retry_interval: Duration,
    /// Turning on the AOF starts a rewrite that creates the first base file. A shutdown waits at most this long for
    /// that rewrite.
    pub first_base_timeout: Duration,
}

impl Default for DiskOptions {
    fn default() -> Self {
        Self {
            fs: Arc::new(RealFs),
            lock_directory: true,
            retry_interval: Duration::from_secs(1),
            first_base_timeout: Duration::from_secs(5),
        }
    }
}

impl Persistence {
    /// Creates the persistence layer of `engine`. Opens no file.
    pub fn new(engine: &Arc<Engine>, commands: Weak<dyn ServerCommands>, disk: DiskOptions) -> Arc<Self> {
        let persistence = Arc::new(Self {
            engine: Arc::clone(engine),
            commands,
            saving: Saving::new(Arc::clone(&disk.fs), engine.clock.started_ms()),
            disk,
            snapshots: Arc::new(Snapshots::new(images::Images::new(engine))),
            aof: Aof::default(),
            aof_backup: AofBackup::default(),
            loading: Loading::default(),
            dropped_files: DroppedFiles::default(),
            history: Mutex::default(),
        });
        persistence.loading.set_key_delay(engine.config.key_load_delay());
        engine.listeners.add(&persistence);
        persistence
    }

    /// Returns the value in bytes up to which temporary copies of the data may raise `used_memory`. It is at most
    /// `maxmemory`, and leaves a quarter of the process's limit for memory that `used_memory` does not count.
    pub fn memory_for_copies(&self) -> u64 {
        let of_process = holdfast_engine::memory::process_limit() / 4 * 3;
        match self.engine.config.maxmemory() {
            0 => of_process,
            maxmemory => maxmemory.min(of_process),
        }
    }

    /// Returns `true` if the keyspace is incomplete, so that it must not replace the files.
    pub fn lacks_data(&self) -> bool {
        self.engine.is_loading() || self.loading.is_discarded()
    }

    /// Checks that a save or rewrite may replace the files. The caller must hold the snapshot's claim, because that keeps
    /// a full sync from dropping the data after the check.
    fn check_has_data(&self) -> Result<(), LacksData> {
        if self.lacks_data() {
            tracing::warn!("Refusing to save or rewrite: {LacksData}");
            return Err(LacksData);
        }
        Ok(())
    }

    /// Returns `true` while new data is loading and the old data is still being served.
    pub fn is_async_loading(&self) -> bool {
        !self.engine.is_loading() && self.loading.current().is_some()
    }
}

impl ChangeListener for Persistence {
    /// Cancels a background save after FLUSHALL, and schedules a new one. Otherwise a restart after a crash would load
    /// the deleted keys from a snapshot.
    fn flushed(&self, _: &ChangeContext<'_, '_>, changes: &[DatabaseChange]) {
        if !changes.contains(&DatabaseChange::AllEmptied) {
            return;
        }
        self.snapshots.cancel_background_save();
        if !self.engine.config.save_points().is_empty() {
            self.saving.scheduled.store(true, Ordering::Relaxed);
        }
    }
}
