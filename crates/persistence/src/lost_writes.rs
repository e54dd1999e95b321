//! Sets data files aside that may hold writes which the server lacks, so that no save or rewrite replaces them.
//!
//! A server loads either the snapshot or the append-only file, as `appendonly` says. If that setting differs from the
//! previous run, the other file may be the newer one, or each may have writes of its own. A server also lacks the data of
//! its files if it was promoted after it had dropped that data for a full sync.
//!
//! Must not know: what the files contain.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_persistence_files::aof::AofDir;
use holdfast_persistence_files::fs::{Fs, directory_of};

use crate::aof::AofState;
use crate::{Persistence, saving};

/// The number of earlier files that are kept, with the suffixes `.1`, `.2` and so on.
pub const EARLIER_FILES: usize = 3;

/// The files that hold data which a promoted replica has dropped, and that are not set aside yet.
#[derive(Debug, Default)]
pub struct DroppedFiles {
    snapshot: AtomicBool,
    aof: AtomicBool,
}

impl DroppedFiles {
    /// Sets whether the snapshot and the append-only file must be set aside before they are next replaced.
    pub fn set_kept(&self, on: bool) {
        self.snapshot.store(on, Ordering::Release);
        self.aof.store(on, Ordering::Release);
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Removes the files in `path`, if that is a folder.
fn empty_folder(fs: &dyn Fs, path: &Path) -> io::Result<()> {
    let names = fs.list(path).unwrap_or_default();
    names.iter().try_for_each(|name| fs.remove(&path.join(name)))
}

/// Frees the name `PATH.lost-writes` and returns it. Earlier files or folders of that name move back by one place, and
/// the oldest one is dropped if all places are taken.
///
/// # Errors
/// Returns the error of the file system.
pub fn free_name(fs: &dyn Fs, path: &Path) -> io::Result<PathBuf> {
    let newest = with_suffix(path, ".lost-writes");
    let earlier = (1..=EARLIER_FILES).map(|age| with_suffix(&newest, &format!(".{age}")));
    let paths: Vec<PathBuf> = std::iter::once(newest.clone()).chain(earlier).collect();
    // Files move only up to the first free name, so that attempts that fail do not push one out each.
    let mut taken = 0;
    while taken < paths.len() && fs.exists(&paths[taken])? {
        taken += 1;
    }
    if taken == paths.len() {
        let oldest = &paths[EARLIER_FILES];
        tracing::warn!("Deleting {}, to make room for a newer one", oldest.display());
        // A rename replaces a file, but a folder only if that is empty.
        empty_folder(fs, oldest)?;
    }
    for age in (0..taken.min(EARLIER_FILES)).rev() {
        fs.rename(&paths[age], &paths[age + 1])?;
    }
    Ok(newest)
}

fn has_aof(persistence: &Persistence, dir: &Path) -> io::Result<bool> {
    let config = &persistence.engine.config;
    let fs = &*persistence.saving.fs;
    AofDir::exists(fs, dir, &config.appenddirname(), &config.appendfilename())
}

/// Warns if there is an append-only file. Call this at a start with `appendonly no`.
pub(crate) fn warn_of_unloaded_aof(persistence: &Persistence) {
    let config = &persistence.engine.config;
    if has_aof(persistence, &config.dir()).unwrap_or(false) {
        tracing::warn!(
            "The append only file in {} is not loaded, because appendonly is off. If keys are missing, restart with \
             appendonly yes. If you no longer need that file, delete it",
            config.dir().join(config.appenddirname()).display()
        );
    }
}

/// Lets `link` fill a temporary name, and then makes that `PATH.lost-writes`, which it returns. So an attempt that fails
/// pushes out no earlier one. The original stays in place, and a restart loads what it would have loaded anyway.
fn keep(fs: &dyn Fs, path: &Path, link: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<PathBuf> {
    let temporary = with_suffix(path, ".lost-writes.temp");
    empty_folder(fs, &temporary)?;
    let _mostly_absent = fs.remove(&temporary);
    link(&temporary)?;
    let kept = free_name(fs, path)?;
    fs.rename(&temporary, &kept)?;
    fs.sync_dir(directory_of(path))?;
    Ok(kept)
}

/// Sets the files of `dir` aside, unless this process has their data, and the snapshot if it holds dropped data. Call this
/// before the files of `dir` are replaced.
///
/// # Errors
/// Returns a message for the log. The caller must not replace the files then.
pub(crate) fn keep_aof(persistence: &Persistence, dir: &AofDir) -> Result<(), String> {
    let (fs, path) = (&**dir.fs(), dir.path_prefix());
    // A start that loads the new base cannot know that the snapshot holds dropped data.
    keep_dropped_snapshot(persistence, &saving::path(persistence))
        .map_err(|error| format!("cannot set aside the snapshot from before the full sync: {error}"))?;
    let is_dropped = persistence.dropped_files.aof.load(Ordering::Acquire);
    let is_replaceable = !is_dropped && persistence.aof.replaceable.lock().as_ref() == Some(&path);
    if !is_replaceable && !dir.is_empty() {
        let link = |folder: &Path| {
            persistence.engine.cold.tier.keep_base_segments()?;
            fs.create_dir(folder)?;
            dir.link_files(folder).map_err(io::Error::other)
        };
        let folder = keep(fs, &path, link)
            .map_err(|error| format!("cannot set aside the append only file that was not loaded: {error}"))?;
        let (cause, advice) = match is_dropped {
            true => ("is from before a full sync that did not finish", ""),
            false => (
                "was not loaded at startup",
                ". To load the append only file at each start, put appendonly yes in the configuration",
            ),
        };
        tracing::warn!(
            "The append only file {cause}, so it may have writes that this server lacks. It is kept \
             in {}. To get keys back, start another server with a copy of that folder as its appenddirname, and MIGRATE \
             them. Up to {EARLIER_FILES} earlier folders are kept beside it. Delete those that you do not need{advice}",
            folder.display()
        );
    }
    *persistence.aof.replaceable.lock() = Some(path);
    persistence.dropped_files.aof.store(false, Ordering::Release);
    Ok(())
}

/// Returns the path of the empty file which says that `snapshot` was saved while the append-only file was not written.
fn marker(snapshot: &Path) -> PathBuf {
    with_suffix(snapshot, ".newer-than-aof")
}

/// Sets the old snapshot aside if it holds dropped data. Marks the new one if an append-only file exists that is not being
/// written, or that a forced shutdown leaves incomplete. Call this after the snapshot's point in time is chosen, and before its file is written.
pub(crate) fn prepare_save(persistence: &Persistence, snapshot: &Path) -> io::Result<()> {
    let (fs, dir) = (&*persistence.saving.fs, directory_of(snapshot));
    keep_dropped_snapshot(persistence, snapshot)?;
    let engine = &persistence.engine;
    let stays_incomplete = engine.shutdown_elapsed().is_some() && engine.aof_error().is_some();
    let is_written = persistence.aof.state() == AofState::On && !stays_incomplete;
    if is_written || !has_aof(persistence, dir).unwrap_or(true) {
        return Ok(());
    }
    if !fs.exists(&marker(snapshot))? {
        fs.create_plain(&marker(snapshot))?;
    }
    fs.sync_dir(dir)
}

/// Removes the snapshot's mark. Call this when the append-only file has a new base.
pub(crate) fn unmark_snapshot(persistence: &Persistence) {
    // A mark that stays only makes the next start keep a file needlessly.
    let _best_effort = persistence.saving.fs.remove(&marker(&saving::path(persistence)));
}

/// Sets the snapshot aside if it is marked. Call this at a start that has loaded the append-only file.
pub(crate) fn keep_snapshot(persistence: &Persistence) -> io::Result<()> {
    let (fs, snapshot) = (&*persistence.saving.fs, saving::path(persistence));
    if !fs.exists(&marker(&snapshot))? {
        return Ok(());
    }
    set_snapshot_aside(
        fs,
        &snapshot,
        "was saved while the append only file was off or failing",
    )?;
    unmark_snapshot(persistence);
    Ok(())
}

/// Sets the snapshot aside if it holds data that a promoted replica has dropped.
fn keep_dropped_snapshot(persistence: &Persistence, snapshot: &Path) -> io::Result<()> {
    let (fs, is_dropped) = (&*persistence.saving.fs, &persistence.dropped_files.snapshot);
    if is_dropped.load(Ordering::Acquire) {
        set_snapshot_aside(fs, snapshot, "is from before a full sync that did not finish")?;
        is_dropped.store(false, Ordering::Release);
    }
    Ok(())
}

/// Sets the snapshot aside if it exists. `cause` completes a sentence about it in the log.
fn set_snapshot_aside(fs: &dyn Fs, snapshot: &Path, cause: &str) -> io::Result<()> {
    if fs.exists(snapshot)? {
        let kept = keep(fs, snapshot, |name| fs.link(snapshot, name))?;
        tracing::warn!(
            "The snapshot {cause}, so it may have writes that this server has not \
             loaded. It is kept as {}. To get keys back, start another server with a copy of that file as its \
             dbfilename, and MIGRATE them. Up to {EARLIER_FILES} earlier files are kept beside it. Delete those that you \
             do not need",
            kept.display()
        );
    }
    Ok(())
}
