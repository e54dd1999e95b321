//! The real file system.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use super::{Fs, SyncFile, WriteFile};

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

#[derive(Debug)]
struct RealFile {
    file: File,
    /// True if the file is in append mode, where the OS directs all writes to the end.
    appends: bool,
    /// The thread for [`WriteFile::write_behind`], started by the first call.
    background: Option<BackgroundSync>,
}

/// Longest wait for a sync by [`WriteFile::write_behind`]. After that, writing continues into the page cache, so that a
/// stalled disk does not stop a snapshot's scan.
const WRITE_BEHIND_WAIT: Duration = Duration::from_millis(50);

/// A thread that syncs one file on request. It exits when this value is dropped.
#[derive(Debug)]
struct BackgroundSync {
    requests: Sender<()>,
    results: Receiver<io::Result<()>>,
    is_running: bool,
}

impl BackgroundSync {
    fn start(file: File) -> io::Result<Self> {
        let ((requests, todo), (done, results)) = (channel(), channel());
        holdfast_base_threads::jobs::spawn("write-behind", move || {
            while todo.recv().is_ok() && done.send(file.sync_data()).is_ok() {}
        })?;
        Ok(Self {
            requests,
            results,
            is_running: false,
        })
    }

    /// Starts a sync and waits briefly for it, unless the previous one is still running.
    fn sync(&mut self) -> io::Result<()> {
        self.wait(Duration::ZERO)?;
        if self.is_running {
            return Ok(());
        }
        self.is_running = self.requests.send(()).is_ok();
        self.wait(WRITE_BEHIND_WAIT)
    }

    /// Returns the result of the running sync if it ends within `timeout`, and otherwise `Ok`.
    fn wait(&mut self, timeout: Duration) -> io::Result<()> {
        if self.is_running
            && let Ok(result) = self.results.recv_timeout(timeout)
        {
            self.is_running = false;
            return result;
        }
        Ok(())
    }
}

impl RealFile {
    fn new(file: File, appends: bool) -> Self {
        Self {
            file,
            appends,
            background: None,
        }
    }
}

impl Write for RealFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl WriteFile for RealFile {
    fn sync(&mut self) -> io::Result<()> {
        // The kernel reports a failed write only once, so the error may go to the background sync.
        if let Some(background) = &mut self.background {
            background.wait(Duration::MAX)?;
        }
        self.file.sync_data()
    }

    fn write_behind(&mut self) -> io::Result<()> {
        let background = match &mut self.background {
            Some(background) => background,
            None => self
                .background
                .insert(BackgroundSync::start(self.file.try_clone()?)?),
        };
        background.sync()
    }

    fn write_at(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        if self.appends {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.file.write_all_at(bytes, at)
    }

    fn cut(&mut self, len: u64) -> io::Result<()> {
        self.file.set_len(len)?;
        self.file.seek(SeekFrom::Start(len)).map(drop)
    }

    fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        Ok(Box::new(Self::new(self.file.try_clone()?, self.appends)))
    }
}

impl SyncFile for RealFile {
    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl Fs for RealFs {
    fn create(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        Ok(Box::new(RealFile::new(File::create(path)?, false)))
    }

    fn append(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        let file = OpenOptions::new().append(true).create(true).open(path)?;
        Ok(Box::new(RealFile::new(file, true)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(path)?))
    }

    fn read_at(&self, path: &Path, from: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(len as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn truncate(&self, path: &Path, len: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(path)?;
        // Sync the data before changing the length. Otherwise, after a crash, the file could have its new length but
        // lack some of its data.
        file.sync_data()?;
        file.set_len(len)?;
        file.sync_all()
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_data()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        match fs::hard_link(from, to) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => super::copy_raw(self, from, to),
            linked => linked,
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        match fs::create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
            made => made,
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(PathBuf::from(entry.file_name()));
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn working_dir(&self) -> io::Result<PathBuf> {
        std::env::current_dir()
    }
}
