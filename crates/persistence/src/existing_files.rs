//! Makes the files durable that the server starts from. An operator may just have copied or edited them, and a power
//! loss would then leave them empty. The AOF and the tier sync their own files.
//!
//! Must not know: what the files contain.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use holdfast_persistence_files::fs::directory_of;

use crate::{Persistence, saving};

/// Syncs the snapshot, the configuration file, the ACL file and the cluster's log, if they exist. Failures are logged.
pub fn sync_at_startup(persistence: &Persistence) {
    let config = &persistence.engine.config;
    let paths = [
        Some(saving::path(persistence)),
        config.file().map(Path::to_path_buf),
        config.aclfile(),
        config
            .cluster_enabled()
            .then(|| PathBuf::from(config.cluster_config_file())),
    ];
    for path in paths.iter().flatten() {
        sync(path);
    }
}

/// Syncs a regular file and its name. A failure is logged, unless the place cannot be synced at all, as is common for
/// mounted secrets.
pub(crate) fn sync(path: &Path) {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    if path.is_file()
        && let Err(error) = try_sync(path)
        && !matches!(
            error.kind(),
            InvalidInput | PermissionDenied | ReadOnlyFilesystem | Unsupported
        )
    {
        tracing::warn!(
            "Cannot sync {}: {error}. It may not survive a power loss. Check the disk",
            path.display()
        );
    }
}

fn try_sync(path: &Path) -> io::Result<()> {
    let path = path.canonicalize()?;
    File::open(&path)?.sync_all()?;
    File::open(directory_of(&path))?.sync_all()
}
