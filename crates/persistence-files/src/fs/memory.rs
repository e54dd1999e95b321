//! An in-memory file system that models power loss. A power loss resets every file and directory to its state at its
//! last sync. Most real file systems lose less data, but POSIX allows this worst case.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Fs, SyncFile, WriteFile, directory_of};

/// An in-memory file system. Clones share the files.
#[derive(Clone, Debug, Default)]
pub struct MemoryFs(Arc<Mutex<Disk>>);

#[derive(Clone, Debug, Default)]
struct Disk {
    /// The contents of each file, indexed by a number that acts like an inode number.
    files: BTreeMap<u64, FileContent>,
    next: u64,
    names: BTreeMap<PathBuf, u64>,
    /// The directory entries that would survive a power loss.
    synced_names: BTreeMap<PathBuf, u64>,
    directories: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, Default)]
struct FileContent {
    bytes: Vec<u8>,
    /// The contents that would survive a power loss.
    synced: Vec<u8>,
}

impl FileContent {
    fn crash(&mut self, survives: Survives) {
        let Self { bytes, synced } = self;
        let same = bytes.iter().zip(&*synced).take_while(|(a, b)| a == b).count();
        let half = same + (bytes.len().max(synced.len()) - same) / 2;
        match survives {
            Survives::Everything => synced.clone_from(bytes),
            Survives::Synced => {}
            Survives::HalfOfTheRest => {
                bytes.truncate(half);
                // Fill the rest of the file with its last synced contents. This also undoes a truncation that was not
                // synced.
                bytes.extend_from_slice(synced.get(bytes.len()..).unwrap_or_default());
                std::mem::swap(bytes, synced);
            }
            Survives::OtherHalf => {
                let end = bytes.len().min(synced.len());
                if half < end {
                    synced[half..end].copy_from_slice(&bytes[half..end]);
                }
            }
        }
        bytes.clone_from(synced);
    }
}

/// The data that survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survives {
    /// All written data survives, because only the process died. A later power loss can still drop unsynced data.
    Everything,
    /// Only synced data survives.
    Synced,
    /// All synced data survives, plus the first half of the unsynced changes. Creating, renaming and removing files
    /// always takes effect.
    HalfOfTheRest,
    /// Simulates a disk that reorders writes: an unsynced overwrite keeps its second half and loses its first half.
    /// Synced data survives. Creating, renaming and removing files always takes effect.
    OtherHalf,
}

impl MemoryFs {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a copy of the disk as it would be after a crash.
    pub fn after_crash(&self, survives: Survives) -> Self {
        let mut disk = self.disk().clone();
        match survives {
            // Only the process crashed, so the disk is unchanged. Its unsynced data is still at risk from a later power
            // loss.
            Survives::Everything => return Self(Arc::new(Mutex::new(disk))),
            Survives::Synced => disk.names.clone_from(&disk.synced_names),
            Survives::HalfOfTheRest | Survives::OtherHalf => disk.synced_names.clone_from(&disk.names),
        }
        for file in disk.files.values_mut() {
            file.crash(survives);
        }
        Self(Arc::new(Mutex::new(disk)))
    }

    /// Returns the contents of a file.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk();
        let number = disk.names.get(path)?;
        Some(disk.files.get(number)?.bytes.clone())
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        // Ignore poisoning, because the disk is still valid after a test panics.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn file(&self, number: u64, at: Option<usize>) -> Box<MemoryFile> {
        Box::new(MemoryFile {
            fs: self.clone(),
            number,
            at,
        })
    }
}

impl Disk {
    fn add(&mut self, path: &Path) -> io::Result<u64> {
        let directory = directory_of(path);
        if directory != Path::new(".") && directory != Path::new("/") && !self.directories.contains(directory)
        {
            return Err(not_found(directory));
        }
        self.next += 1;
        self.files.insert(self.next, FileContent::default());
        self.names.insert(path.to_owned(), self.next);
        Ok(self.next)
    }

    fn find(&mut self, path: &Path) -> io::Result<&mut FileContent> {
        let number = *self.names.get(path).ok_or_else(|| not_found(path))?;
        self.files.get_mut(&number).ok_or_else(|| not_found(path))
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{} does not exist", path.display()),
    )
}

#[derive(Debug)]
struct MemoryFile {
    fs: MemoryFs,
    number: u64,
    /// The write position, or `None` to append.
    at: Option<usize>,
}

impl FileContent {
    fn write(&mut self, at: usize, bytes: &[u8]) {
        let end = at + bytes.len();
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes[at..end].copy_from_slice(bytes);
    }
}

impl Write for MemoryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(file) = self.fs.disk().files.get_mut(&self.number) {
            let at = self.at.unwrap_or(file.bytes.len());
            file.write(at, bytes);
            self.at = self.at.map(|at| at + bytes.len());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl WriteFile for MemoryFile {
    fn sync(&mut self) -> io::Result<()> {
        SyncFile::sync(self)
    }

    fn write_at(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = self.fs.disk().files.get_mut(&self.number) {
            file.write(at as usize, bytes);
        }
        Ok(())
    }

    fn cut(&mut self, len: u64) -> io::Result<()> {
        if let Some(file) = self.fs.disk().files.get_mut(&self.number) {
            file.bytes.truncate(len as usize);
        }
        self.at = Some(len as usize);
        Ok(())
    }

    fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        Ok(self.fs.file(self.number, self.at))
    }
}

impl SyncFile for MemoryFile {
    fn sync(&mut self) -> io::Result<()> {
        if let Some(file) = self.fs.disk().files.get_mut(&self.number) {
            file.synced.clone_from(&file.bytes);
        }
        Ok(())
    }
}

impl Fs for MemoryFs {
    fn create(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        let number = self.disk().add(path)?;
        Ok(self.file(number, Some(0)))
    }

    fn append(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        let mut disk = self.disk();
        let number = match disk.names.get(path) {
            Some(number) => *number,
            None => disk.add(path)?,
        };
        Ok(self.file(number, None))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        let bytes = self.disk().find(path)?.bytes.clone();
        Ok(Box::new(io::Cursor::new(bytes)))
    }

    fn read_at(&self, path: &Path, from: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut disk = self.disk();
        let bytes = &disk.find(path)?.bytes;
        let bytes = bytes.get(from as usize..).unwrap_or_default();
        Ok(bytes[..bytes.len().min(len)].to_vec())
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        Ok(self.disk().find(path)?.bytes.len() as u64)
    }

    fn truncate(&self, path: &Path, len: u64) -> io::Result<()> {
        let mut disk = self.disk();
        let file = disk.find(path)?;
        file.bytes.truncate(len as usize);
        file.synced.clone_from(&file.bytes);
        Ok(())
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let file = disk.find(path)?;
        file.synced.clone_from(&file.bytes);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let number = disk.names.remove(from).ok_or_else(|| not_found(from))?;
        disk.names.insert(to.to_owned(), number);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk().names.remove(path).ok_or_else(|| not_found(path))?;
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk().directories.insert(path.to_owned());
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let disk = self.disk();
        let inside = disk.names.keys().filter(|name| directory_of(name) == path);
        Ok(inside
            .filter_map(|name| name.file_name().map(PathBuf::from))
            .collect())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let Disk {
            names, synced_names, ..
        } = &mut *disk;
        synced_names.retain(|name, _| directory_of(name) != path);
        let inside = names.iter().filter(|(name, _)| directory_of(name) == path);
        synced_names.extend(inside.map(|(name, number)| (name.clone(), *number)));
        Ok(())
    }

    /// Returns an empty path. The working directory never changes, so paths are used as given.
    fn working_dir(&self) -> io::Result<PathBuf> {
        Ok(PathBuf::new())
    }
}
