//! A file system that injects a fault at the n-th operation.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{Fs, SyncFile, WriteFile};

/// The kind of fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The operation fails with this error and has no effect. Later operations succeed.
    Error(io::ErrorKind),
    /// The disk becomes full. From then on, every operation that needs space fails.
    Full,
    /// The machine crashes. If the operation is a write, only half of its bytes are stored. All later operations fail.
    Stop,
}

/// A fault-injecting file system. Clones share the operation counter.
#[derive(Clone, Debug)]
pub struct FailingFs<F> {
    inner: F,
    plan: Arc<FaultPlan>,
}

#[derive(Debug)]
struct FaultPlan {
    at: AtomicU64,
    fault: InjectedFault,
    count: AtomicU64,
    healed: AtomicBool,
}

/// Whether an operation needs disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    Room,
    NoRoom,
}

impl FaultPlan {
    /// Counts a file operation and decides whether to inject the fault. `Ok(false)` means that the operation runs
    /// normally. `Ok(true)` means that it stops halfway. An error means that it fails without changing anything.
    fn count(&self, takes: Takes) -> io::Result<bool> {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let at = self.at.load(Ordering::Relaxed);
        if number < at || self.healed.load(Ordering::Relaxed) {
            return Ok(false);
        }
        match self.fault {
            InjectedFault::Error(kind) if number == at => Err(io::Error::new(kind, "a planned error")),
            InjectedFault::Error(_) => Ok(false),
            InjectedFault::Full if takes == Takes::Room => Err(io::ErrorKind::StorageFull.into()),
            InjectedFault::Full => Ok(false),
            InjectedFault::Stop if number == at => Ok(true),
            InjectedFault::Stop => Err(stopped()),
        }
    }

    /// Counts one operation, and fails if a fault is due. Use this for operations that cannot be partly completed.
    fn whole(&self, takes: Takes) -> io::Result<()> {
        if self.count(takes)? {
            return Err(stopped());
        }
        Ok(())
    }
}

fn stopped() -> io::Error {
    io::Error::other("the machine has stopped, as planned")
}

impl<F> FailingFs<F> {
    /// Creates a file system that fails at operation `at`, counting from 0. Pass `u64::MAX` to count operations without
    /// failing.
    pub fn new(inner: F, at: u64, fault: InjectedFault) -> Self {
        Self {
            inner,
            plan: Arc::new(FaultPlan {
                at: AtomicU64::new(at),
                fault,
                count: AtomicU64::new(0),
                healed: AtomicBool::new(false),
            }),
        }
    }

    /// Returns the number of operations attempted.
    pub fn operations(&self) -> u64 {
        self.plan.count.load(Ordering::Relaxed)
    }

    /// Injects the fault at the next operation.
    pub fn fail_from_now_on(&self) {
        self.plan.at.store(self.operations(), Ordering::Relaxed);
    }

    /// Clears the fault, as if disk space had been freed.
    pub fn heal(&self) {
        self.plan.healed.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct FailingFile<T: ?Sized> {
    plan: Arc<FaultPlan>,
    inner: Box<T>,
}

impl Write for FailingFile<dyn WriteFile> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.plan.count(Takes::Room)? {
            self.inner.write_all(&bytes[..bytes.len() / 2])?;
            return Err(stopped());
        }
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl WriteFile for FailingFile<dyn WriteFile> {
    fn sync(&mut self) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.sync()
    }

    fn write_at(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        if self.plan.count(Takes::Room)? {
            self.inner.write_at(at, &bytes[..bytes.len() / 2])?;
            return Err(stopped());
        }
        self.inner.write_at(at, bytes)
    }

    fn cut(&mut self, len: u64) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.cut(len)
    }

    fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        Ok(Box::new(FailingFile {
            plan: Arc::clone(&self.plan),
            inner: self.inner.handle()?,
        }))
    }

    fn finish(&mut self) -> io::Result<()> {
        self.inner.finish()
    }
}

impl SyncFile for FailingFile<dyn SyncFile> {
    fn sync(&mut self) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.sync()
    }
}

impl<F: Fs> FailingFs<F> {
    fn wrap(&self, file: Box<dyn WriteFile>) -> Box<dyn WriteFile> {
        Box::new(FailingFile {
            plan: Arc::clone(&self.plan),
            inner: file,
        })
    }
}

impl<F: Fs> Fs for FailingFs<F> {
    fn create(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        self.plan.whole(Takes::Room)?;
        Ok(self.wrap(self.inner.create(path)?))
    }

    fn create_plain(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        self.plan.whole(Takes::Room)?;
        Ok(self.wrap(self.inner.create_plain(path)?))
    }

    fn append(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        self.plan.whole(Takes::Room)?;
        Ok(self.wrap(self.inner.append(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.open(path)
    }

    fn open_whole(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.open_whole(path)
    }

    fn read_at(&self, path: &Path, from: u64, len: usize) -> io::Result<Vec<u8>> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.read_at(path, from, len)
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        self.inner.len(path)
    }

    fn is_blank(&self, path: &Path) -> io::Result<bool> {
        self.inner.is_blank(path)
    }

    fn truncate(&self, path: &Path, len: u64) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.truncate(path, len)
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.sync(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.remove(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.plan.whole(Takes::Room)?;
        self.inner.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.plan.whole(Takes::NoRoom)?;
        self.inner.sync_dir(path)
    }

    fn working_dir(&self) -> io::Result<PathBuf> {
        self.inner.working_dir()
    }
}
