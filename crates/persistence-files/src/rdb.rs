//! Saves snapshots as RDB files and opens RDB files for loading.
//!
//! Must not know: how loaded data is used, when saves happen.

use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use holdfast_rdb::EncodingLimits;
use holdfast_rdb::file::{FileError, FileReader, FileWriter};
use holdfast_storage::snapshot::{SnapshotError, WalkProgress, Walker};

use crate::fs::{Fs, replace};
use crate::writeback::Writeback;

/// Number of bytes buffered before each write.
const WRITE_BUFFER_BYTES: usize = 256 << 10;

/// Why a file could not be saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// A disk error. The old file is unchanged.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The snapshot failed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The save was cancelled.
    #[error("the save was cancelled")]
    Cancelled,
}

/// Why a file could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum RdbOpenError {
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is not an RDB file or has an unknown version.
    #[error(transparent)]
    File(#[from] FileError),
}

/// An open file.
pub type Reader = FileReader<Box<dyn Read + Send>>;

/// Callbacks that a running save invokes after each step. They receive its progress, and can slow or cancel the save.
pub trait Watcher {
    /// Reports that `done` keys have been saved. Returns `false` to cancel the save.
    fn keys(&self, done: u64) -> bool;
    /// Returns the delay after each key, for tests.
    fn delay(&self) -> Duration;
    /// Returns `true` to sync the file incrementally rather than only at the end.
    fn incremental_fsync(&self) -> bool {
        true
    }
}

/// Saves the remaining keys of a snapshot as an RDB file, and returns the number of bytes written. `file` must already
/// contain everything that precedes the keys. The data is written to `temporary`, which is then renamed, so `path`
/// always holds a complete file.
///
/// # Errors
/// See [`SaveError`]. If the final directory sync fails, the old file has already been replaced. After any other error,
/// the old file is unchanged.
pub fn save(
    fs: &dyn Fs,
    path: &Path,
    temporary: &Path,
    mut walker: Walker<'_>,
    mut file: FileWriter,
    watcher: &dyn Watcher,
) -> Result<u64, SaveError> {
    let mut failed = None;
    let mut bytes = 0;
    let written = replace(fs, path, temporary, |out| {
        let mut out = Writeback::new(out, watcher.incremental_fsync());
        let mut before = 0;
        loop {
            let progress = match walker.step(&mut file) {
                Ok(progress) => progress,
                Err(error) => return Err(fail(&mut failed, SaveError::Snapshot(error))),
            };
            let new = file.keys() - before;
            before = file.keys();
            // Check for cancellation on every step, because a large value takes many steps.
            if !watcher.keys(before) {
                return Err(fail(&mut failed, SaveError::Cancelled));
            }
            if new > 0 {
                let delay = watcher.delay();
                if !delay.is_zero() {
                    wait(
                        delay.saturating_mul(u32::try_from(new).unwrap_or(u32::MAX)),
                        || watcher.keys(before) && walker.error().is_none(),
                    );
                }
            }
            if progress == WalkProgress::Done {
                break;
            }
            if file.pending() >= WRITE_BUFFER_BYTES {
                file.drain(|bytes| out.write(bytes))?;
            }
        }
        file.finish_into(|bytes| match watcher.keys(before) {
            true => out.write(bytes),
            false => Err(fail(&mut failed, SaveError::Cancelled)),
        })?;
        bytes = out.written();
        Ok(())
    });
    match (written, failed) {
        (Ok(()), _) => Ok(bytes),
        (Err(_), Some(error)) => Err(error),
        (Err(error), None) => Err(SaveError::Io(error)),
    }
}

/// Saves a file like [`save`], but calls `fill` repeatedly to add the contents to `file`. `fill` returns `true` as long
/// as it has more data to add.
///
/// # Errors
/// Returns an error if the disk fails. The old file is unchanged.
pub fn save_all(
    fs: &dyn Fs,
    path: &Path,
    temporary: &Path,
    mut file: FileWriter,
    mut fill: impl FnMut(&mut FileWriter) -> io::Result<bool>,
) -> io::Result<()> {
    replace(fs, path, temporary, |out| {
        let mut out = Writeback::new(out, true);
        while fill(&mut file)? {
            if file.pending() >= WRITE_BUFFER_BYTES {
                file.drain(|bytes| out.write(bytes))?;
            }
        }
        file.finish_into(|bytes| out.write(bytes))
    })
}

/// Opens an RDB file. Returns `None` if it does not exist.
///
/// # Errors
/// Returns an error if the file is unreadable or is not an RDB file of a known version.
pub fn open(
    fs: &dyn Fs,
    path: &Path,
    limits: &EncodingLimits,
    check: bool,
) -> Result<Option<Reader>, RdbOpenError> {
    let file = match fs.open_whole(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    Ok(Some(FileReader::new(file, limits, check)?))
}

/// Sleeps for `time`, or until `wanted` returns `false`.
fn wait(time: Duration, wanted: impl Fn() -> bool) {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    let mut left = time;
    while !left.is_zero() && wanted() {
        let some = left.min(POLL_INTERVAL);
        std::thread::sleep(some);
        left -= some;
    }
}

fn fail(place: &mut Option<SaveError>, error: SaveError) -> io::Error {
    *place = Some(error);
    io::Error::other("the save ended early")
}

#[cfg(test)]
mod tests;
