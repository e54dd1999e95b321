//! The file system interface for persistence. The trait has real, in-memory and fault-injecting implementations, so a
//! test can interrupt a save at any operation and check the state after a restart.
//!
//! Must not know: formats, the data.

mod failing;
mod memory;
mod real;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub use failing::{FailingFs, InjectedFault};
pub use memory::{MemoryFs, Survives};
pub use real::RealFs;

/// A write that is lost in a crash can leave zeros at the end of a file. At most this many zero bytes are accepted as
/// such a lost write.
pub(crate) const MAX_ZERO_BYTES: u64 = 256 << 20;

/// A file open for writing. `flush` passes the data to the OS. The data is then visible to other processes and survives
/// a crash of this process.
pub trait WriteFile: Write + Send + Debug {
    /// Makes the written data and the file's length durable against power loss.
    fn sync(&mut self) -> io::Result<()>;
    /// Returns a second handle to the file, so that one thread can sync it while another keeps writing.
    fn handle(&self) -> io::Result<Box<dyn SyncFile>>;
    /// Syncs the data flushed so far, to shorten the final [`Self::sync`]. An implementation may do nothing.
    fn write_behind(&mut self) -> io::Result<()> {
        Ok(())
    }
    /// Writes at an offset, overwriting or extending the file. Does not move the [`Write`] position.
    ///
    /// # Errors
    /// Returns `Unsupported` if the file can only be written sequentially.
    fn write_at(&mut self, _at: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Truncates the file to the given length and moves the [`Write`] position there. Intended for files written with
    /// [`Self::write_at`].
    fn cut(&mut self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Finishes the file. Call this before the final sync. If the file is encrypted, appends an end marker, so that
    /// readers can detect truncation. After a crash, an AOF that was still being written lacks this marker.
    fn finish(&mut self) -> io::Result<()> {
        self.flush()
    }
}

/// A file handle that can only sync.
pub trait SyncFile: Send + Debug {
    /// Makes the file durable, like [`WriteFile::sync`].
    fn sync(&mut self) -> io::Result<()>;
}

/// Operations on files and directories. Paths are used as they are given.
pub trait Fs: Send + Sync + Debug {
    /// Creates an empty file, replacing any existing one.
    fn create(&self, path: &Path) -> io::Result<Box<dyn WriteFile>>;
    /// Creates an unencrypted file. Use this only for files that contain no user data, such as a manifest.
    fn create_plain(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        self.create(path)
    }
    /// Opens a file for appending, creating it if it does not exist.
    fn append(&self, path: &Path) -> io::Result<Box<dyn WriteFile>>;
    /// Opens a file to be read from its beginning.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>>;
    /// Opens a file that should be complete. If the reader detects that the file is truncated, it returns
    /// `UnexpectedEof`.
    fn open_whole(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.open(path)
    }
    /// Reads `len` raw bytes at offset `from` without decrypting them. Returns fewer bytes if the end of the file is
    /// reached.
    fn read_at(&self, path: &Path, from: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Returns a file's on-disk length in bytes, or a `NotFound` error if it does not exist.
    fn len(&self, path: &Path) -> io::Result<u64>;
    /// Returns `true` if reading the file would yield no bytes.
    fn is_blank(&self, path: &Path) -> io::Result<bool> {
        Ok(self.len(path)? == 0)
    }
    /// Truncates a file and makes the change durable. `len` is the length of the content as read through [`Fs::open`].
    /// The file must have no active writer.
    fn truncate(&self, path: &Path, len: u64) -> io::Result<()>;
    /// Makes a file's contents durable against power loss, regardless of which process wrote them.
    fn sync(&self, path: &Path) -> io::Result<()>;
    /// Atomically renames a file, replacing any existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives the raw contents of `from` a second name, which must not exist. It is a hard link where that is possible,
    /// and a synced copy elsewhere. The caller must sync the directory.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        copy_raw(self, from, to)
    }
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory unless it already exists. Its parent must exist.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of the files in a directory.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>>;
    /// Syncs a directory, so that changes to its entries (created, renamed or removed files) survive a power loss.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the current working directory. Callers should use it to make long-lived paths absolute, because the
    /// working directory can change.
    fn working_dir(&self) -> io::Result<PathBuf>;

    /// Returns `true` if the file exists.
    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.len(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn copy_raw(fs: &(impl Fs + ?Sized), from: &Path, to: &Path) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    let mut file = fs.create_plain(to)?;
    for offset in (0..fs.len(from)?).step_by(CHUNK_BYTES) {
        file.write_all(&fs.read_at(from, offset, CHUNK_BYTES)?)?;
    }
    file.sync()
}

/// Returns a file's parent directory, which must be synced after a rename.
pub fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    }
}

/// Atomically replaces a file, so that a crash leaves either the old version or the complete new version.
///
/// Calls `write` to fill a temporary file. Then syncs that file, renames it, and syncs the directory. On error, the
/// temporary file is removed.
pub fn replace(
    fs: &dyn Fs,
    path: &Path,
    temporary: &Path,
    write: impl FnOnce(&mut dyn WriteFile) -> io::Result<()>,
) -> io::Result<()> {
    replace_by(fs, path, temporary, fs.create(temporary), write)
}

/// Atomically replaces a file and leaves it unencrypted. Use this only for files that contain no user data.
pub fn replace_plain(
    fs: &dyn Fs,
    path: &Path,
    temporary: &Path,
    write: impl FnOnce(&mut dyn WriteFile) -> io::Result<()>,
) -> io::Result<()> {
    replace_by(fs, path, temporary, fs.create_plain(temporary), write)
}

fn replace_by(
    fs: &dyn Fs,
    path: &Path,
    temporary: &Path,
    created: io::Result<Box<dyn WriteFile>>,
    write: impl FnOnce(&mut dyn WriteFile) -> io::Result<()>,
) -> io::Result<()> {
    let written = (|| {
        let mut file = created?;
        write(&mut *file)?;
        file.finish()?;
        file.sync()?;
        drop(file);
        fs.rename(temporary, path)
    })();
    if let Err(error) = written {
        // Report the original error. The next attempt removes any leftover temporary file.
        let _ = fs.remove(temporary);
        return Err(error);
    }
    fs.sync_dir(directory_of(path))
}
