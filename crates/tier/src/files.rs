//! The directory of the segments. Files are read and written with `O_DIRECT` where the file system allows it, because
//! the page cache would count toward a container's memory limit, and would cache values that are hot anyway.
//!
//! The name of a segment says whether the newest base of the AOF needs it, so that no lost file makes it look unused:
//!
//! ```text
//! ID.segment             AofNeed::Yes
//! ID.pending.segment     AofNeed::Maybe: the base is being replaced, and only one of the two needs it
//! ID.temporary.segment   AofNeed::No
//! set-aside/ID.segment   another base needs it. Only the operator deletes it
//! ```
//!
//! Must not know: what the files contain.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::statvfs::statvfs;

/// Offsets and lengths of writes are multiples of this many bytes.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The smallest unit in which a disk may allow reads, in bytes.
const SECTOR_BYTES: usize = 512;
/// The most bytes in one write call.
const MAX_WRITE_BYTES: usize = 2 << 20;
const EXTENSION: &str = "segment";
const SET_ASIDE_FOLDER: &str = "set-aside";
/// Stores [`AofNeed`]: the file is missing, empty, or has this text. After a clean shutdown, a line with the size of the AOF
/// in bytes follows the text.
const MARKER_FILE: &str = "needed-by-aof";
const MARKER_TEXT: &str = "The append only file refers to the segments in this directory.\n";
/// Stores the result of [`SegmentFiles::default_max_bytes`] as a decimal number.
const DEFAULT_LIMIT_FILE: &str = "default-max-size";

/// Whether the base of the AOF refers to a segment or, for the directory, to any segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AofNeed {
    /// It does not.
    No,
    /// A rewrite is replacing the base, and only one of the two bases refers to it.
    Maybe,
    /// It does, so a base that does not is the wrong file.
    Yes,
}

/// Describes the file of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredSegment {
    /// The id of the segment.
    pub id: u64,
    /// The size of the file.
    pub bytes: u64,
    /// What [`SegmentFiles::mark`] has recorded.
    pub need: AofNeed,
}

/// A place for segments. Tests implement this trait to inject faults.
pub trait SegmentFiles: Debug + Send + Sync {
    /// Creates an empty file that no base needs.
    ///
    /// # Errors
    /// Returns the error of the file system, as do the other methods.
    fn create(&self, id: u64) -> io::Result<Box<dyn SegmentFile>>;
    /// Opens an existing file for reading, even if it was set aside, and makes it durable, because it may be a fresh
    /// copy. Fails if it has fewer than `min_bytes`.
    fn open(&self, id: u64, min_bytes: u64) -> io::Result<Box<dyn SegmentFile>>;
    /// Returns the size of the file that the next start would open, in bytes.
    fn stored_bytes(&self, id: u64) -> io::Result<u64>;
    /// Returns all files, except those that were set aside.
    fn list(&self) -> io::Result<Vec<StoredSegment>>;
    /// Records durably whether the base of the AOF needs these files.
    fn mark(&self, ids: &[u64], need: AofNeed) -> io::Result<()>;
    /// Keeps the files of another base where only [`Self::open`] finds them, and returns that place. The files `unused`
    /// move there. The files `shared` also stay in use.
    fn set_aside(&self, unused: &[u64], shared: &[u64]) -> io::Result<PathBuf>;
    /// Returns what [`Self::set_need`] has recorded.
    fn need(&self) -> io::Result<AofNeed>;
    /// Records `need` for the next start. Unless it is `No`, the names of all files are durable when this returns.
    fn set_need(&self, need: AofNeed) -> io::Result<()>;
    /// Returns what [`Self::set_closed_aof_bytes`] has recorded, unless [`Self::set_need`] was called since.
    fn closed_aof_bytes(&self) -> Option<u64>;
    /// Records [`AofNeed::Yes`], and the size of the AOF that a shutdown has closed.
    fn set_closed_aof_bytes(&self, bytes: u64) -> io::Result<()>;
    /// Removes a file. A handle to it can still read.
    fn remove(&self, id: u64) -> io::Result<()>;
    /// Returns the bytes that the file system has left.
    fn free_bytes(&self) -> io::Result<u64>;
    /// Returns the limit of all segments if none is configured: half of the most space that was free for them at any
    /// start. Values that fitted before a restart therefore fit after it, although other files have grown.
    fn default_max_bytes(&self) -> io::Result<u64>;
}

/// An open segment.
pub trait SegmentFile: Debug + Send + Sync {
    /// Returns `len` bytes, or fewer at the end of the file.
    ///
    /// # Errors
    /// Returns the error of the file system, as do the other methods.
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Writes `bytes`, and zeros up to the next multiple of 4,096. `offset` must be such a multiple.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes the written bytes durable.
    fn sync(&self) -> io::Result<()>;
}

/// A directory that this process has locked.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates the directory if needed, locks it, and removes the segments of an earlier run if no AOF can need any.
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
        let directory = Self { path, _lock: lock };
        let segments = directory.list()?;
        if segments.is_empty() {
            directory.set_need(AofNeed::No)?;
        } else if directory.need()? == AofNeed::No && segments.iter().all(|file| file.need == AofNeed::No) {
            segments.iter().try_for_each(|file| directory.remove(file.id))?;
        }
        directory.sync_names()?; // the directory may be a fresh copy
        let set_aside = directory.path.join(SET_ASIDE_FOLDER);
        if set_aside.exists() {
            tracing::warn!(
                "{} keeps the values of another append only file. Delete it after a successful start if you no \
                 longer need that file",
                set_aside.display()
            );
        }
        Ok(directory)
    }

    /// Makes the names of the directory and of its files durable.
    fn sync_names(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()?;
        // This process may have created the directory. Otherwise the parent may be closed to it, or read-only.
        let _best_effort = self.path.parent().map(|parent| File::open(parent)?.sync_all());
        Ok(())
    }

    /// Replaces the contents of a small file in the directory. A crash may leave it empty.
    fn write_durably(&self, path: &Path, text: &str) -> io::Result<()> {
        let file = File::create(path)?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_all()?;
        self.sync_names()
    }

    /// Returns the current path of a segment.
    fn find(&self, id: u64) -> io::Result<PathBuf> {
        for path in AofNeed::ALL.map(|need| self.path.join(file_name(id, need))) {
            if path.try_exists()? {
                return Ok(path);
            }
        }
        Err(Errno::ENOENT.into())
    }

    /// Returns the path of a segment that was set aside.
    fn aside(&self, id: u64) -> PathBuf {
        self.path.join(SET_ASIDE_FOLDER).join(file_name(id, AofNeed::Yes))
    }

    /// Brings back a segment that was set aside, and returns its path. It also stays there, because another base may need it.
    fn bring_back(&self, id: u64) -> io::Result<PathBuf> {
        let path = self.path.join(file_name(id, AofNeed::Yes));
        fs::hard_link(self.aside(id), &path)?;
        File::open(&self.path)?.sync_all()?;
        Ok(path)
    }
}

impl AofNeed {
    const ALL: [Self; 3] = [Self::No, Self::Maybe, Self::Yes];
}

/// Returns the name of a segment's file.
pub(crate) fn file_name(id: u64, need: AofNeed) -> String {
    match need {
        AofNeed::No => format!("{id:020}.temporary.{EXTENSION}"),
        AofNeed::Maybe => format!("{id:020}.pending.{EXTENSION}"),
        AofNeed::Yes => format!("{id:020}.{EXTENSION}"),
    }
}

/// Reverses [`file_name`].
fn parse_name(name: &str) -> Option<(u64, AofNeed)> {
    let id = name.split_once('.')?.0.parse().ok()?;
    let need = AofNeed::ALL
        .into_iter()
        .find(|need| name == file_name(id, *need))?;
    Some((id, need))
}

impl SegmentFiles for Directory {
    fn create(&self, id: u64) -> io::Result<Box<dyn SegmentFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let path = self.path.join(file_name(id, AofNeed::No));
        Ok(DirectFile::boxed(options.open(path)?))
    }

    fn open(&self, id: u64, min_bytes: u64) -> io::Result<Box<dyn SegmentFile>> {
        let path = match self.find(id) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.bring_back(id),
            found => found,
        };
        let file = File::open(path?)?;
        let bytes = file.metadata()?.len();
        if bytes < min_bytes {
            return Err(io::Error::other(format!("it has {bytes} of {min_bytes} bytes")));
        }
        file.sync_data()?;
        Ok(DirectFile::boxed(file))
    }

    fn stored_bytes(&self, id: u64) -> io::Result<u64> {
        Ok(fs::metadata(self.find(id)?)?.len())
    }

    fn list(&self) -> io::Result<Vec<StoredSegment>> {
        let mut segments = Vec::new();
        for file in fs::read_dir(&self.path)? {
            let file = file?;
            if let Some((id, need)) = file.file_name().to_str().and_then(parse_name) {
                let bytes = file.metadata()?.len();
                segments.push(StoredSegment { id, bytes, need });
            }
        }
        Ok(segments)
    }

    fn mark(&self, ids: &[u64], need: AofNeed) -> io::Result<()> {
        let rename = |id: &u64| {
            let (old, new) = (self.find(*id)?, self.path.join(file_name(*id, need)));
            if old == new { Ok(()) } else { fs::rename(old, new) }
        };
        // One failure must not leave the other segments unmarked.
        let renamed: Vec<_> = ids.iter().map(rename).collect();
        if !ids.is_empty() {
            File::open(&self.path)?.sync_all()?;
        }
        renamed.into_iter().collect()
    }

    fn set_aside(&self, unused: &[u64], shared: &[u64]) -> io::Result<PathBuf> {
        let folder = self.path.join(SET_ASIDE_FOLDER);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&folder)?;
        // A segment of a base never changes, so a file that is already there has the same content.
        for id in shared
            .iter()
            .chain(unused)
            .filter(|id| !self.aside(**id).exists())
        {
            fs::hard_link(self.find(*id)?, self.aside(*id))?;
        }
        File::open(&folder)?.sync_all()?;
        File::open(&self.path)?.sync_all()?;
        unused.iter().try_for_each(|id| self.remove(*id))?;
        Ok(folder)
    }

    fn need(&self) -> io::Result<AofNeed> {
        match fs::metadata(self.path.join(MARKER_FILE)) {
            Ok(marker) if marker.len() > 0 => Ok(AofNeed::Yes),
            Ok(_) => Ok(AofNeed::Maybe),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(AofNeed::No),
            Err(error) => Err(error),
        }
    }

    fn set_need(&self, need: AofNeed) -> io::Result<()> {
        let marker = self.path.join(MARKER_FILE);
        if need == AofNeed::No {
            return match fs::remove_file(marker) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                result => result,
            };
        }
        self.write_durably(&marker, if need == AofNeed::Yes { MARKER_TEXT } else { "" })
    }

    fn closed_aof_bytes(&self) -> Option<u64> {
        let text = fs::read_to_string(self.path.join(MARKER_FILE)).ok()?;
        text.strip_prefix(MARKER_TEXT)?.strip_suffix('\n')?.parse().ok()
    }

    fn set_closed_aof_bytes(&self, bytes: u64) -> io::Result<()> {
        self.write_durably(&self.path.join(MARKER_FILE), &format!("{MARKER_TEXT}{bytes}\n"))
    }

    fn remove(&self, id: u64) -> io::Result<()> {
        fs::remove_file(self.find(id)?)
    }

    #[allow(clippy::useless_conversion)] // the types have 32 bits on some systems
    fn free_bytes(&self) -> io::Result<u64> {
        let figures = statvfs(&self.path)?;
        Ok(u64::from(figures.blocks_available()) * u64::from(figures.fragment_size()))
    }

    #[allow(clippy::useless_conversion)] // as above
    fn default_max_bytes(&self) -> io::Result<u64> {
        let segment_bytes: u64 = self.list()?.iter().map(|file| file.bytes).sum();
        let current = (self.free_bytes()? + segment_bytes) / 2;
        let path = self.path.join(DEFAULT_LIMIT_FILE);
        let stored = fs::read_to_string(&path).ok();
        if let Some(stored) = stored.and_then(|text| text.trim().parse::<u64>().ok())
            && stored >= current
        {
            // The directory may have been copied from a larger file system.
            let figures = statvfs(&self.path)?;
            let total_bytes = u64::from(figures.blocks()) * u64::from(figures.fragment_size());
            return Ok(stored.min(total_bytes / 2).max(current));
        }
        if let Err(error) = self.write_durably(&path, &format!("{current}\n")) {
            tracing::warn!(
                "Cannot write {}: {error}. Set tier-max-size, or its default may be lower after a restart",
                path.display()
            );
        }
        Ok(current)
    }
}

#[derive(Debug)]
struct DirectFile {
    file: File,
    /// The alignment of reads in bytes. It grows if the disk refuses a read.
    read_unit: AtomicUsize,
}

impl DirectFile {
    fn boxed(file: File) -> Box<dyn SegmentFile> {
        let _else_uses_page_cache = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
        let read_unit = AtomicUsize::new(SECTOR_BYTES);
        Box::new(Self { file, read_unit })
    }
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

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// Returns zeros, and the index at which `len` of them start at an address that is a multiple of `unit`.
fn aligned_buffer(len: usize, unit: usize) -> (Vec<u8>, usize) {
    let buffer = vec![0; len + unit];
    let address = buffer.as_ptr().addr();
    (buffer, address.next_multiple_of(unit) - address)
}
