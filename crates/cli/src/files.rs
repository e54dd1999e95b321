//! Helpers for opening encrypted and plaintext input files.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_persistence_files::encryption::{EncryptedFs, KeyRing};
use holdfast_persistence_files::fs::{RealFs, directory_of};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

/// Maximum manifest size, in bytes. This is ample for a million incremental files.
const MAX_MANIFEST_BYTES: u64 = 64 << 20;

/// Returns a function that formats an I/O error with the file's path.
pub fn at(path: &Path) -> impl FnOnce(io::Error) -> String + '_ {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => format!("Cannot open file {}: No such file or directory", path.display()),
        _ => format!("{}: {error}", path.display()),
    }
}

/// Loads a key file. Warns on standard error if other users can read it.
pub fn keys(path: &Path) -> Result<KeyRing, String> {
    let keys = KeyRing::load(path).map_err(|error| error.to_string())?;
    if std::fs::metadata(path).is_ok_and(|meta| meta.permissions().mode() & 0o077 != 0) {
        eprintln!(
            "warning: {} is accessible to other users of this machine: chmod 600 it",
            path.display()
        );
    }
    Ok(keys)
}

/// Returns the real file system, with decryption if a key file is given.
pub fn file_system(key_file: Option<&Path>) -> Result<EncryptedFs, String> {
    let keys = key_file.map(keys).transpose()?;
    Ok(EncryptedFs::new(Arc::new(RealFs), keys))
}

/// Reads the whole of a small file, such as a manifest.
pub fn read_small(path: &Path) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let file = File::open(path).map_err(at(path))?;
    file.take(MAX_MANIFEST_BYTES + 1)
        .read_to_end(&mut text)
        .map_err(at(path))?;
    if text.len() as u64 > MAX_MANIFEST_BYTES {
        return Err(format!("{} is too long for a manifest", path.display()));
    }
    Ok(text)
}

/// Lists the manifests in a directory.
pub fn manifests(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(at(dir))? {
        let path = entry.map_err(at(dir))?.path();
        let is_temporary = path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with("temp_"));
        if path.extension().is_some_and(|ext| ext == "manifest") && !is_temporary && path.is_file() {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Locks every `*.lock` file in the directory of `file`. A server cannot use the directory until the caller drops the
/// returned locks.
pub fn lock_directory(file: &Path) -> Result<Vec<Flock<File>>, String> {
    let dir = directory_of(file);
    let mut held = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(at(dir))? {
        let path = entry.map_err(at(dir))?.path();
        if path.extension().is_none_or(|extension| extension != "lock") || !path.is_file() {
            continue;
        }
        let lock = File::open(&path).map_err(at(&path))?;
        match Flock::lock(lock, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => held.push(lock),
            Err((_, Errno::EWOULDBLOCK)) => {
                return Err(format!(
                    "a server uses this directory: it holds {}; stop it first",
                    path.display()
                ));
            }
            // The file does not support locking, so no server can have locked it either.
            Err(_) => {}
        }
    }
    Ok(held)
}
