//! An empty file whose existence tells the next process of a fact.
//!
//! Must not know: what the fact is.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_persistence::Persistence;
use holdfast_persistence_files::fs::{Fs, directory_of};

/// A marker file, which may or may not exist. A failure to change it is only logged.
#[derive(Debug)]
pub(crate) struct MarkerFile {
    fs: Arc<dyn Fs>,
    path: PathBuf,
}

impl MarkerFile {
    /// Refers to the file `name` in the data directory.
    pub(crate) fn new(persistence: &Persistence, name: &str) -> Self {
        Self {
            fs: Arc::clone(&persistence.disk.fs),
            path: persistence.engine.config.dir().join(name),
        }
    }

    /// Returns `true` if the file exists, or if that cannot be checked. A needless precaution is the smaller harm.
    pub(crate) fn exists(&self) -> bool {
        self.fs.exists(&self.path).unwrap_or(true)
    }

    /// Creates the file durably.
    pub(crate) fn create(&self) {
        let create = || -> io::Result<()> {
            self.fs.create_plain(&self.path)?.sync()?;
            self.fs.sync_dir(directory_of(&self.path))
        };
        if let Err(error) = create() {
            tracing::warn!("Failed to create {}: {error}", self.path.display());
        }
    }

    pub(crate) fn remove(&self) {
        if let Err(error) = self.fs.remove(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!("Failed to remove {}: {error}", self.path.display());
        }
    }
}
