//! Loads the server's RDB file at startup and for DEBUG RELOAD. [`load_stream`] loads RDB data from any reader into any
//! keyspace.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use holdfast_engine::definitions::DefinitionLoad;
use holdfast_engine::scripting::run::read_library;
use holdfast_engine::worker::Worker;
use holdfast_persistence_files::rdb::RdbOpenError;
use holdfast_rdb::file::FileError;
use holdfast_replication_log::ReplId;
use holdfast_storage::keyspace::Locked;
use parking_lot::Mutex;

use crate::{Persistence, saving};

mod guard;
mod insert;
mod progress;
mod queue;
mod stream;

pub(crate) use guard::MemoryGuard;
pub use guard::{TooLarge, usable_bytes};
pub use progress::LoadProgress;
pub(crate) use progress::{LoadDelay, ProgressLogger};
pub use stream::{LoadOptions, Loaded, load_locked, load_stream};

/// Why an RDB could not be loaded. Keys read before the error stay in the keyspace.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file could not be opened or read.
    #[error(transparent)]
    Open(#[from] RdbOpenError),
    /// The file is corrupt or unsupported.
    #[error(transparent)]
    File(#[from] FileError),
    /// A key belongs to a database that this server does not have.
    #[error("the file has a database {0}, and `databases` is {1}")]
    Database(u32, u32),
    /// A duplicate key, with its byte offset.
    #[error("the file has the key '{0}' twice, at byte {1}")]
    Twice(String, u64),
    /// A function library cannot be loaded or already exists.
    #[error("function library: {0}")]
    Library(String),
    /// The records of transactions over nodes are invalid.
    #[error("{0}")]
    Transactions(String),
    /// The definitions of search indexes are invalid.
    #[error("search indexes: {0}")]
    Definitions(String),
    /// The data does not fit into memory.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The load was cancelled.
    #[error("the load was cancelled")]
    Cancelled,
}

impl From<std::io::Error> for LoadError {
    fn from(error: std::io::Error) -> Self {
        Self::Open(RdbOpenError::Io(error))
    }
}

impl From<insert::LoadFailure> for LoadError {
    fn from(failure: insert::LoadFailure) -> Self {
        failure.error
    }
}

/// How to handle keys that already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Loading fails if a key already exists or appears twice in the file.
    Refuse,
    /// Existing keys are replaced.
    Replace,
}

/// The files from which the server started.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadedFiles {
    /// True if the data came from an append-only file. One that was changed outside a cluster counts as a snapshot, because
    /// it proves nothing about the writes that a cluster has acknowledged.
    pub is_aof: bool,
    /// True if this server is outside a cluster, and has loaded an append-only file that a cluster node may have written.
    pub must_end_position: bool,
    /// True if a member of a cluster has written the data, and no server outside a cluster has changed it since.
    pub is_from_cluster: bool,
    /// The replication ID and offset of the data, if the files record them.
    pub position: Option<(ReplId, u64)>,
    /// The ID of the shard whose primary has saved the loaded snapshot, in hexadecimal digits.
    pub shard: Option<[u8; 40]>,
}

impl LoadedFiles {
    /// Returns `true` if the loaded snapshot is known to hold the data of the shard with this ID.
    pub fn is_of_shard(&self, id: &str) -> bool {
        self.shard.is_some_and(|shard| shard == id.as_bytes())
    }
}

/// The progress of the running load operation, and statistics from the previous one.
#[derive(Debug, Default)]
pub struct Loading {
    current: Mutex<Option<Arc<LoadProgress>>>,
    /// Number of keys inserted by the last load.
    pub keys: AtomicU64,
    /// Number of expired keys skipped by the last load.
    pub expired: AtomicU64,
    /// The files from which the server started.
    pub at_start: Mutex<LoadedFiles>,
    key_delay: Arc<AtomicI64>,
    is_discarded: AtomicBool,
}

impl Loading {
    /// Returns `true` if the data was dropped to make room for other data, which has not been loaded. The files may
    /// hold the last copy, so no save or rewrite may replace them.
    pub fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::Acquire)
    }

    /// Sets the result of [`Self::is_discarded`].
    pub fn set_discarded(&self, on: bool) {
        self.is_discarded.store(on, Ordering::Release);
    }

    /// Returns the progress of the current load, if any.
    pub fn current(&self) -> Option<Arc<LoadProgress>> {
        self.current.lock().clone()
    }

    /// Makes INFO show `progress` while data is being loaded. Dropping the returned guard removes it from INFO.
    pub fn show(&self, mut progress: LoadProgress) -> VisibleLoad<'_> {
        progress.key_delay = Arc::clone(&self.key_delay);
        let progress = Arc::new(progress);
        *self.current.lock() = Some(Arc::clone(&progress));
        VisibleLoad {
            loading: self,
            progress,
        }
    }

    /// Sets `key-load-delay`, which also affects a load that is already running. A positive value is the delay per key
    /// in microseconds. A negative value `-n` means one microsecond per `n` keys.
    pub fn set_key_delay(&self, delay: i64) {
        self.key_delay.store(delay, Ordering::Relaxed);
    }

    /// Cancels the current load.
    pub fn cancel(&self) {
        if let Some(progress) = self.current() {
            progress.cancel();
        }
    }

    /// Records the statistics of a finished load.
    pub fn note(&self, loaded: &Loaded) {
        self.keys.store(loaded.keys, Ordering::Relaxed);
        self.expired.store(loaded.expired, Ordering::Relaxed);
    }
}

/// A guard that makes INFO show loading progress until it is dropped.
#[derive(Debug)]
pub struct VisibleLoad<'l> {
    loading: &'l Loading,
    /// The load's progress.
    pub progress: Arc<LoadProgress>,
}

impl Drop for VisibleLoad<'_> {
    fn drop(&mut self) {
        let mut current = self.loading.current.lock();
        if current
            .as_ref()
            .is_some_and(|own| Arc::ptr_eq(own, &self.progress))
        {
            *current = None;
        }
    }
}

/// Loads the server's RDB file. Returns `None` if the file does not exist.
///
/// A caller that has already locked all stripes must pass its lock guard and its `Worker` in `locked`. If `locked` is
/// `None`, several threads load the file in parallel.
///
/// # Errors
/// Returns an error if the file is not a complete RDB or contains unsupported data.
pub fn load(
    persistence: &Persistence,
    locked: Option<(&mut Locked<'_>, &mut Worker)>,
    existing: Existing,
) -> Result<Option<Loaded>, LoadError> {
    let path = saving::path(persistence);
    let fs = &*persistence.saving.fs;
    let mut file = match fs.open_whole(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let shown = persistence
        .loading
        .show(LoadProgress::new(persistence.engine.now_ms(), fs.len(&path)?));
    let progress = &*shown.progress;
    tracing::info!(file = %path.display(), "Loading DB in memory");
    // A replica keeps expired keys when it loads a file. A cluster node must do so at startup too, because it does not
    // know yet whether it is a primary or a replica.
    let may_follow = persistence.engine.role.is_replica()
        || (locked.is_none() && persistence.engine.routing.get().is_some());
    let options = LoadOptions {
        existing,
        keep_expired: may_follow,
        log: (locked.is_none() && !may_follow).then(|| Arc::clone(&persistence.engine.log)),
        ..LoadOptions::new(&persistence.engine)
    };
    let mut loaded = match locked {
        None => load_stream(&mut file, &persistence.engine.keyspace, &options, progress)?,
        Some((locked, w)) => load_locked(&mut file, locked, &mut w.command.effects, &options, progress)?,
    };
    // Trailing bytes are ignored, but they must be read so that an encrypted file is authenticated to its last byte.
    std::io::copy(&mut file, &mut std::io::sink())?;
    install_definitions(persistence, &mut loaded, existing)?;
    persistence.loading.note(&loaded);
    tracing::info!(
        "Done loading RDB, keys loaded: {}, keys expired: {}, empty keys skipped: {}.",
        loaded.keys,
        loaded.expired,
        loaded.empty
    );
    tracing::info!("DB loaded from disk: {:.3} seconds", progress.seconds());
    Ok(Some(loaded))
}

/// Installs the search indexes, the function libraries and the records of transactions from an RDB.
///
/// # Errors
/// Returns an error if a definition is invalid or a library already exists. Earlier definitions stay installed.
pub fn install_definitions(
    persistence: &Persistence,
    loaded: &mut Loaded,
    existing: Existing,
) -> Result<(), LoadError> {
    let transactions = &persistence.engine.transactions;
    transactions
        .load(&loaded.transactions)
        .map_err(LoadError::Transactions)?;
    let indexes = &persistence.engine.definitions;
    indexes
        .load(
            &loaded.definitions,
            std::mem::take(&mut loaded.graphs),
            DefinitionLoad::Merge,
        )
        .map_err(LoadError::Definitions)?;
    for code in &loaded.functions {
        let library = read_library(&persistence.engine, code).map_err(|e| LoadError::Library(e.0))?;
        let mut change = persistence.engine.scripts.libraries.change();
        change
            .set
            .add(library, existing == Existing::Replace)
            .map_err(|e| LoadError::Library(e.to_string()))?;
        change.commit(&persistence.engine, || {});
    }
    Ok(())
}

#[cfg(test)]
mod tests;
