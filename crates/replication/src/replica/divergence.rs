//! Remembers that this replica's data may differ from its primary's, because it failed to apply the stream. Such a
//! replica acknowledges nothing, is not promoted automatically, and asks for a full sync.
//!
//! The replica takes a new replication id, so no file that it saves afterwards allows a partial resync. A cluster node
//! also creates a marker file, which keeps it from being promoted after a restart.
//!
//! Must not know: why the stream could not be applied.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_persistence::Persistence;
use holdfast_persistence_files::fs::{Fs, directory_of};

/// Whether the data may differ from the primary's.
#[derive(Debug)]
pub(crate) struct Divergence {
    is_set: AtomicBool,
    fs: Arc<dyn Fs>,
    /// The path of the marker file, in cluster mode only.
    marker: Option<PathBuf>,
}

impl Divergence {
    /// Reads the state that an earlier process has left.
    pub(crate) fn load(persistence: &Persistence) -> Self {
        let (config, fs) = (&persistence.engine.config, Arc::clone(&persistence.disk.fs));
        let marker = config.cluster_enabled().then(|| {
            let name = config.cluster_config_file();
            config.dir().join(format!("{name}.diverged"))
        });
        // If the marker cannot be checked, a needless full sync is the smaller harm.
        let is_set = marker
            .as_ref()
            .is_some_and(|path| fs.exists(path).unwrap_or(true));
        if is_set {
            tracing::warn!("This node failed to apply a write before it restarted: it needs a full resync");
        }
        Self {
            is_set: AtomicBool::new(is_set),
            fs,
            marker,
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Sets the state in memory. [`Self::save`] makes it durable.
    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
    }

    /// Creates the marker file.
    pub(crate) fn save(&self) {
        let Some(path) = &self.marker else { return };
        let create = || -> io::Result<()> {
            self.fs.create_plain(path)?.sync()?;
            self.fs.sync_dir(directory_of(path))
        };
        if let Err(error) = create() {
            tracing::warn!("Failed to create {}: {error}", path.display());
        }
    }

    /// Clears the state, because a full sync has replaced the data or this server has become a primary.
    pub(crate) fn clear(&self) {
        if self.is_set.swap(false, Ordering::AcqRel)
            && let Some(path) = &self.marker
            && let Err(error) = self.fs.remove(path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!("Failed to remove {}: {error}", path.display());
        }
    }
}
