//! Configures encryption at rest: selects the keys used to write and read files.
//! [`holdfast_persistence_files::encryption`] does the encryption.
//!
//! Must not know: how files are encrypted, which files exist.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use holdfast_config::Config;
use holdfast_persistence_files::encryption::{KeyFileError, KeyRing};

use crate::{Persistence, existing_files};

/// Reads `encryption-key-file`, at startup and whenever the directive is set. Returns `None` if no key file is
/// configured.
///
/// # Errors
/// Returns an error if the key file is invalid or assigns a different key to an id that this process has used.
pub fn read_keys(persistence: &Persistence, config: &Config) -> Result<Option<KeyRing>, KeyFileError> {
    let Some(path) = config.encryption_key_file() else {
        return Ok(None);
    };
    let keys = match persistence.saving.encryption.known_keys() {
        Some(known) => known.reload(&path)?,
        None => KeyRing::load(&path)?,
    };
    warn_of_permissions(&path);
    // A new key must reach the disk before the data that it encrypts.
    existing_files::sync(&path);
    Ok(Some(keys))
}

/// Encrypts new files with the first of `keys`. Without keys, new files are not encrypted.
pub fn use_keys(persistence: &Persistence, keys: Option<KeyRing>) {
    let encryption = &persistence.saving.encryption;
    let old = encryption.keys();
    let Some(new) = keys else {
        if old.is_some() {
            tracing::warn!(
                "Encryption at rest is now off. Existing files stay encrypted until they are rewritten, \
                 and need their key to be loaded."
            );
            encryption.set_keys(None);
        }
        return;
    };
    let known = encryption.known_keys();

    let gone: Vec<&str> = old
        .as_deref()
        .or(known.as_ref())
        .into_iter()
        .flat_map(|old| old.ids())
        .filter(|id| !new.ids().any(|known| known == *id))
        .collect();
    if !gone.is_empty() {
        tracing::warn!(
            "The encryption-key-file has lost keys: files that were encrypted with {} cannot be loaded at \
             the next start; BGSAVE and BGREWRITEAOF rewrite the files in use.",
            gone.join(", ")
        );
    }
    tracing::info!(
        key = new.first_id(),
        keys = new.ids().count(),
        "Files are encrypted at rest"
    );
    encryption.set_keys(Some(new));
}

fn warn_of_permissions(path: &Path) {
    // The file was just read. If it has since disappeared, there is nothing to warn about.
    if let Ok(meta) = std::fs::metadata(path)
        && meta.permissions().mode() & 0o077 != 0
    {
        tracing::warn!(
            "The encryption-key-file {} is accessible to other users of this machine: chmod 600 it",
            path.display()
        );
    }
}
