//! The directory of the segments. Files are read and written with `O_DIRECT` where the file system allows it, because
//! the page cache would count toward a container's memory limit, and would cache values that are hot anyway.
//!
//! Must not know: what the files contain.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::statvfs::statvfs;

/// Offsets and lengths of writes are multiples of this many bytes.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The smallest unit in which a disk may allow reads, in bytes.
const SECTOR_BYTES: usize = 512;
/// The most bytes in one write call.
const MAX_WRITE_BYTES: usize = 2 << 20;
const EXTENSION: &str = "segment";

/// A place for segments. Tests implement this trait to inject faults.
pub trait SegmentFiles: Debug + Send + Sync {
    /// Creates an empty file.
    ///
    /// # Errors
    /// Returns the error of the file system, as do the other methods.
    fn create(&self, id: u64) -> io::Result<Box<dyn SegmentFile>>;
    /// Removes a file. A handle to it can still read.
    fn remove(&self, id: u64) -> io::Result<()>;
    /// Returns the bytes that the file system has left.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// An open segment.
pub trait SegmentFile: Debug + Send + Sync {
    /// Returns `len` bytes, or fewer at the end of the file.
    ///
    /// # Errors
    /// Returns the error of the file system, as does [`Self::write`].
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Writes `bytes`, and zeros up to the next multiple of 4,096. `offset` must be such a multiple.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
}

/// A directory that this process has locked.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates the directory if needed, locks it, and removes the segments of an earlier run.
    ///
    /// # Errors
    /// Fails if another server uses the directory, or if it is not writable.
    pub fn open(path: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let path = path.canonicalize()?; // CONFIG SET dir changes the working directory
        let lock = File::create(path.join("tier.lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another server uses it. Give each server its own"),
            TryLockError::Error(error) => error,
        })?;
        for file in fs::read_dir(&path)? {
            let file = file?.path();
            let stem = file.file_stem().and_then(|stem| stem.to_str());
            if stem
                .and_then(|stem| stem.parse().ok())
                .is_some_and(|id| file == path_of(&path, id))
            {
                fs::remove_file(file)?;
            }
        }
        Ok(Self { path, _lock: lock })
    }
}

fn path_of(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("{id:08}.{EXTENSION}"))
}

impl SegmentFiles for Directory {
    fn create(&self, id: u64) -> io::Result<Box<dyn SegmentFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(path_of(&self.path, id))?;
        let _else_uses_page_cache = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
        let read_unit = AtomicUsize::new(SECTOR_BYTES);
        Ok(Box::new(DirectFile { file, read_unit }))
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        fs::remove_file(path_of(&self.path, id))
    }

    #[allow(clippy::useless_conversion)] // the types have 32 bits on some systems
    fn free_bytes(&self) -> io::Result<u64> {
        let figures = statvfs(&self.path)?;
        Ok(u64::from(figures.blocks_available()) * u64::from(figures.fragment_size()))
    }
}

#[derive(Debug)]
struct DirectFile {
    file: File,
    /// The alignment of reads in bytes. It grows if the disk refuses a read.
    read_unit: AtomicUsize,
}

impl SegmentFile for DirectFile {
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let unit = self.read_unit.load(Relaxed);
        let skipped = (offset % unit as u64) as usize;
        let wanted = (skipped + len).next_multiple_of(unit);
        let (mut buffer, start) = aligned_buffer(wanted, unit);
        let mut filled = 0;
        while filled < skipped + len && filled.is_multiple_of(unit) {
            let at = offset - skipped as u64 + filled as u64;
            match self.file.read_at(&mut buffer[start + filled..start + wanted], at) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::InvalidInput && unit < BLOCK_BYTES => {
                    self.read_unit.store(BLOCK_BYTES, Relaxed);
                    return self.read(offset, len);
                }
                Err(error) => return Err(error),
            }
        }
        buffer.truncate(start + filled.min(skipped + len));
        buffer.drain(..buffer.len().min(start + skipped));
        Ok(buffer)
    }

    fn write(&self, mut offset: u64, bytes: &[u8]) -> io::Result<()> {
        for piece in bytes.chunks(MAX_WRITE_BYTES) {
            let len = piece.len().next_multiple_of(BLOCK_BYTES);
            let (mut buffer, start) = aligned_buffer(len, BLOCK_BYTES);
            buffer[start..][..piece.len()].copy_from_slice(piece);
            self.file.write_all_at(&buffer[start..][..len], offset)?;
            offset += len as u64;
        }
        Ok(())
    }
}

/// Returns zeros, and the index at which `len` of them start at an address that is a multiple of `unit`.
fn aligned_buffer(len: usize, unit: usize) -> (Vec<u8>, usize) {
    let buffer = vec![0; len + unit];
    let address = buffer.as_ptr().addr();
    (buffer, address.next_multiple_of(unit) - address)
}
