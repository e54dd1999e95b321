//! Manages the files in the AOF directory, which are called parts. Every operation is crash-safe: if it is interrupted,
//! the AOF can still be loaded and contains every acknowledged write.

use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::increment::ending;
use super::manifest::{AofPart, Manifest, ManifestError, PartKind};
use super::read::{AofError, AofItem, AofReader};
use crate::fs::{Fs, WriteFile, replace_plain};

/// Minimum number of incremental files needed to trigger a merge at startup.
const MIN_MERGE_FILES: usize = 8;
/// Maximum combined size of the incremental files to merge, in bytes.
const MAX_MERGE_BYTES: u64 = 1 << 20;
/// Name prefix of temporary files, which are not loaded on restart.
const TEMP_PREFIX: &str = "temp-";

/// The AOF directory and its manifest.
#[derive(Debug)]
pub struct AofDir {
    fs: Arc<dyn Fs>,
    /// The directory from the `dir` directive. A legacy single-file AOF is stored there.
    parent: PathBuf,
    /// The `appenddirname` directory inside `parent`.
    dir: PathBuf,
    /// `appendfilename`.
    filename: String,
    manifest: Manifest,
    /// True if [`AofDir::mark_obsolete`] has been called and the new base file is not complete yet.
    unsaved: bool,
    /// True if this process created the last incremental file. Only then may [`AofDir::cut_off`] truncate that file.
    begun: bool,
    /// True to keep obsolete files (`aof-disable-auto-gc`).
    keep_history: bool,
    /// AOF files that the manifest does not list. See [`AofDir::unnamed`].
    unnamed: Vec<Unnamed>,
    /// Incremental files that were replaced after an error and may still exist on disk.
    abandoned: Vec<AofPart>,
}

/// An AOF file that is not listed in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unnamed {
    /// The file's path.
    pub path: PathBuf,
    /// A manifest line for this file. An operator can add the line to make the server load the file. `None` unless this
    /// is an incremental file that is newer than every file in the manifest.
    pub line: Option<String>,
}

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AofDirError {
    /// The manifest is invalid.
    #[error("{path}: {error}")]
    Manifest {
        /// The manifest's path.
        path: PathBuf,
        /// The parse error.
        error: ManifestError,
    },
    /// The manifest lists a file that does not exist.
    #[error(
        "the append only file's manifest names {0}, which does not exist; restore it, or remove its line if losing its data is acceptable"
    )]
    Missing(PathBuf),
    /// A base file that should be a snapshot has no bytes.
    #[error(
        "the append only file's base {0} is empty, so it has lost its data; restore it, or remove its line from the manifest if losing its data is acceptable"
    )]
    EmptyBase(PathBuf),
    /// An operation on a file failed.
    #[error("{path}: {error}")]
    Io {
        /// The file's path.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> AofDirError + '_ {
    |error| AofDirError::Io {
        path: path.to_owned(),
        error,
    }
}

fn manifest_name(filename: &str) -> String {
    format!("{filename}.manifest")
}

/// Checks that a file of the AOF has not been emptied, as an incomplete copy may be. Only a snapshot shows that, because
/// it has a header even without keys.
///
/// # Errors
/// Returns [`AofDirError::EmptyBase`], or the error of the file system.
pub fn check_not_emptied(fs: &dyn Fs, path: &Path) -> Result<(), AofDirError> {
    if path.to_string_lossy().ends_with(".base.rdb") && fs.len(path).map_err(at(path))? == 0 {
        return Err(AofDirError::EmptyBase(path.to_owned()));
    }
    Ok(())
}

impl AofDir {
    /// Opens the directory and checks that all files in the manifest exist. If `dir` has a single-file AOF from before
    /// Redis 7, that file is moved into the directory as the base file. This is the only change that `open` makes on
    /// disk.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        appenddirname: &str,
        filename: &str,
    ) -> Result<Self, AofDirError> {
        let mut this = Self {
            fs,
            parent: dir.to_owned(),
            dir: dir.join(appenddirname),
            filename: filename.to_owned(),
            manifest: Manifest::default(),
            unsaved: false,
            begun: false,
            keep_history: false,
            unnamed: Vec::new(),
            abandoned: Vec::new(),
        };
        let path = this.manifest_path();
        let has_manifest = this.fs.exists(&path).map_err(at(&path))?;
        if has_manifest {
            let mut text = Vec::new();
            let read = this
                .fs
                .open(&path)
                .and_then(|mut file| file.read_to_end(&mut text));
            read.map_err(at(&path))?;
            this.manifest = Manifest::parse(&text).map_err(|error| AofDirError::Manifest {
                path: path.clone(),
                error,
            })?;
        }
        this.adopt_single_file(has_manifest)?;
        this.find_unlisted()?;
        for part in this.manifest.parts() {
            let path = this.dir.join(&part.name);
            if !this.fs.exists(&path).map_err(at(&path))? {
                return Err(AofDirError::Missing(path));
            }
        }
        Ok(this)
    }

    /// Returns `true` if [`AofDir::open`] would find a manifest or a single-file AOF. Changes nothing on disk.
    pub fn exists(fs: &dyn Fs, dir: &Path, appenddirname: &str, filename: &str) -> io::Result<bool> {
        let manifest = dir.join(appenddirname).join(manifest_name(filename));
        Ok(fs.exists(&manifest)? || fs.exists(&dir.join(filename))?)
    }

    /// Finds AOF files that the manifest does not list. Such files may hold valid data if the manifest is missing,
    /// truncated or outdated. The server therefore keeps the files and does not reuse their sequence numbers.
    fn find_unlisted(&mut self) -> Result<(), AofDirError> {
        let files = match self.fs.list(&self.dir) {
            Ok(files) => files,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(at(&self.dir)(error)),
        };
        let last = self.last_increment();
        for name in files {
            let text = name.file_name().unwrap_or_default().to_string_lossy();
            let Some(part) = AofPart::from_name(&self.filename, &text) else {
                continue;
            };
            let path = self.dir.join(&part.name);
            // Ignore empty files. An empty file is left over if the server crashes after creating an incremental file
            // but before updating the manifest.
            if self.manifest.names(&part.name) || self.fs.is_blank(&path).unwrap_or(false) {
                continue;
            }
            self.manifest.skip(&part);
            let follows = part.kind == PartKind::Increment && part.seq > last;
            self.unnamed.push(Unnamed {
                path,
                line: follows.then(|| part.to_string()),
            });
        }
        Ok(())
    }

    /// Returns the AOF files that the manifest does not list. They are neither loaded nor overwritten.
    pub fn unnamed(&self) -> &[Unnamed] {
        &self.unnamed
    }

    /// Removes temporary files left by a killed server. The caller must ensure that no other server is using the
    /// directory.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read or a file cannot be removed.
    pub fn remove_temporary(&self) -> Result<(), AofDirError> {
        let prefixes =
            ["temp-rewriteaof-", "temp-", "temp_"].map(|prefix| format!("{prefix}{}.", self.filename));
        for name in self.fs.list(&self.dir).map_err(at(&self.dir))? {
            let text = name.to_string_lossy();
            if prefixes.iter().any(|prefix| text.starts_with(prefix)) {
                let path = self.dir.join(&name);
                self.fs.remove(&path).map_err(at(&path))?;
            }
        }
        Ok(())
    }

    /// Moves a legacy single-file AOF (before Redis 7) from the parent directory into the AOF directory. The file keeps
    /// its name. The manifest is written first, so an interrupted move can be completed later.
    fn adopt_single_file(&mut self, has_manifest: bool) -> Result<(), AofDirError> {
        let (old, new) = (self.parent.join(&self.filename), self.dir.join(&self.filename));
        let cut_off = |base: &AofPart| base.name == self.filename && self.manifest.increments.is_empty();
        let wanted = if has_manifest {
            self.manifest.base.as_ref().is_some_and(cut_off) && !self.fs.exists(&new).map_err(at(&new))?
        } else {
            true
        };
        if !wanted || !self.fs.exists(&old).map_err(at(&old))? {
            return Ok(());
        }
        self.make_dir()?;
        if !has_manifest {
            self.manifest = Manifest::from_single_file(&self.filename);
            self.save(&self.manifest)?;
        }
        self.fs.rename(&old, &new).map_err(at(&old))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.fs.sync_dir(&self.parent).map_err(at(&self.parent))
    }

    /// Makes the manifest and all its files durable. They may come from a process that was killed, or from a copy that
    /// an operator has just made. The AOF must not be empty.
    pub fn sync(&self) -> Result<(), AofDirError> {
        for path in self.parts().map(|(path, _)| path).chain([self.manifest_path()]) {
            self.fs.sync(&path).map_err(at(&path))?;
        }
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.fs.sync_dir(&self.parent).map_err(at(&self.parent))
    }

    /// Creates the directory if it does not exist.
    pub fn make_dir(&self) -> Result<(), AofDirError> {
        self.fs.create_dir(&self.dir).map_err(at(&self.dir))?;
        self.fs.sync_dir(&self.parent).map_err(at(&self.parent))
    }

    fn manifest_path(&self) -> PathBuf {
        self.dir.join(manifest_name(&self.filename))
    }

    /// Returns the path with which those of the manifest and the parts begin.
    pub fn path_prefix(&self) -> PathBuf {
        self.dir.join(&self.filename)
    }

    /// [Links](Fs::link) the manifest and its parts into the empty directory `folder`, where no rewrite replaces them.
    pub fn link_files(&self, folder: &Path) -> Result<(), AofDirError> {
        let parts = self.manifest.parts().map(|part| part.name.clone());
        for name in parts.chain([manifest_name(&self.filename)]) {
            let path = folder.join(&name);
            self.fs.link(&self.dir.join(&name), &path).map_err(at(&path))?;
        }
        self.fs.sync_dir(folder).map_err(at(folder))
    }

    fn save(&self, manifest: &Manifest) -> Result<(), AofDirError> {
        let path = self.manifest_path();
        let temporary = self.dir.join(format!("temp_{}.manifest", self.filename));
        let text = manifest.to_string();
        // The manifest is not encrypted: it reveals no more than the file names do, and operators and `redis-check-aof`
        // need to read it.
        replace_plain(&*self.fs, &path, &temporary, |file| {
            file.write_all(text.as_bytes())
        })
        .map_err(at(&path))
    }

    /// Returns the files to load, in order.
    pub fn parts(&self) -> impl Iterator<Item = (PathBuf, PartKind)> {
        self.manifest
            .parts()
            .map(|part| (self.dir.join(&part.name), part.kind))
    }

    /// Returns `true` if there is nothing to load.
    pub fn is_empty(&self) -> bool {
        self.manifest.parts().next().is_none()
    }

    /// Returns the sequence number of the last incremental file, or 0 if there is none.
    pub fn last_increment(&self) -> u64 {
        self.manifest.increments.last().map_or(0, |part| part.seq)
    }

    /// Returns the path of the last incremental file.
    pub fn last_path(&self) -> Option<PathBuf> {
        let part = self.manifest.increments.last()?;
        Some(self.dir.join(&part.name))
    }

    /// Returns the path of the last incremental file. Returns `None` if there is no such file, or if this process
    /// created it.
    pub fn inherited_path(&self) -> Option<PathBuf> {
        self.last_path().filter(|_| !self.begun)
    }

    /// Returns the total on-disk size of the finished files, in bytes. The last incremental file is excluded because it
    /// is still being written.
    pub fn finished_len(&self) -> Result<u64, AofDirError> {
        let last = self.last_path();
        let mut sum = 0;
        for (path, _) in self.parts().filter(|(path, _)| Some(path) != last.as_ref()) {
            sum += self.fs.len(&path).map_err(at(&path))?;
        }
        Ok(sum)
    }

    /// Returns the on-disk size of the base file in bytes, or 0 if there is none.
    pub fn base_len(&self) -> Result<u64, AofDirError> {
        let base = self.parts().find(|(_, kind)| *kind == PartKind::Base);
        base.map_or(Ok(0), |(path, _)| self.fs.len(&path).map_err(at(&path)))
    }

    /// Returns the file system to read the AOF files from.
    pub fn fs(&self) -> &Arc<dyn Fs> {
        &self.fs
    }

    /// Marks the existing files as obsolete, because a new AOF will replace them. The old files stay on disk until
    /// [`AofDir::finish_rewrite`]. New incremental files cannot be loaded until the new base file exists.
    pub fn mark_obsolete(&mut self) {
        self.unsaved = true;
    }

    /// Returns `true` if [`AofDir::mark_obsolete`] has been called and the new base file is not installed yet.
    pub fn is_unsaved(&self) -> bool {
        self.unsaved
    }

    /// If `keep` is true, obsolete files are kept from now on. Otherwise they are removed.
    pub fn set_keep_history(&mut self, keep: bool) {
        self.keep_history = keep;
    }

    /// Starts a new incremental file, which will be loaded on restart. If the last file is empty, it is reused instead,
    /// so that frequent restarts do not pile up files. On error, the manifest is unchanged.
    pub fn begin_increment(&mut self) -> Result<Box<dyn WriteFile>, AofDirError> {
        if !self.begun && !self.unsaved && !self.is_empty() {
            // New writes are only as durable as the files that they build on.
            self.sync()?;
        }
        if let Some(path) = self.last_path()
            && !self.unsaved
            // If the file is missing or unreadable, start a new one instead of failing. The next rewrite replaces the
            // bad file.
            && (self.fs.is_blank(&path).unwrap_or(false) || self.has_only_annotations(&path).unwrap_or(false))
        {
            return self.recreate(&path);
        }
        self.next_increment()
    }

    /// Merges the newest incremental files if there are many small ones. They accumulate because each restart can add a
    /// file.
    ///
    /// Call this only after loading the AOF. Until then, the last file may end in a partial write, and merging would
    /// copy those bytes.
    pub fn merge_increments(&mut self) -> Result<(), AofDirError> {
        if self.begun || self.unsaved {
            return Ok(());
        }
        let (mut first, mut bytes) = (self.manifest.increments.len(), 0);
        for part in self.manifest.increments.iter().rev() {
            let path = self.dir.join(&part.name);
            bytes += self.fs.len(&path).map_err(at(&path))?;
            // Do not merge a file that ends in preallocated padding. The padding would end up in the middle of the
            // merged file, where the loader would take it for lost data.
            if bytes > MAX_MERGE_BYTES || ending(&*self.fs, &path).map_err(at(&path))?.is_some() {
                break;
            }
            first -= 1;
        }
        if self.manifest.increments.len() - first < MIN_MERGE_FILES {
            return Ok(());
        }
        let mut text = Vec::new();
        for part in &self.manifest.increments[first..] {
            if !text.is_empty() {
                // Insert `SELECT 0` between the merged files, because the commands in each file assume that database 0
                // is selected at first.
                text.extend_from_slice(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n");
            }
            let path = self.dir.join(&part.name);
            let read = self
                .fs
                .open(&path)
                .and_then(|mut file| file.read_to_end(&mut text));
            read.map_err(at(&path))?;
        }
        let part = self.unused_increment()?;
        let (temporary, path) = (self.temporary_increment(), self.dir.join(&part.name));
        let written = self.fs.create(&temporary).and_then(|mut file| {
            file.write_all(&text)?;
            file.sync()
        });
        written.map_err(at(&temporary))?;
        self.fs.rename(&temporary, &path).map_err(at(&path))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        let mut manifest = self.manifest.clone();
        let joined = manifest.increments.split_off(first);
        manifest.push_increment(part.clone());
        self.manifest.skip(&part);
        if let Err(error) = self.save(&manifest) {
            self.remove_unlisted(&[part]);
            return Err(error);
        }
        self.manifest = manifest;
        self.remove_unlisted(&joined);
        Ok(())
    }

    /// Returns `true` if the file contains no commands. It may still contain annotations, such as the replication
    /// annotation written during a clean shutdown.
    fn has_only_annotations(&self, path: &Path) -> Result<bool, AofError> {
        const MAX_ANNOTATION_BYTES: u64 = 4096;
        if self.fs.len(path)? > MAX_ANNOTATION_BYTES {
            return Ok(false);
        }
        let mut reader = AofReader::new(BufReader::new(self.fs.open(path)?), 0);
        loop {
            match reader.next_item()? {
                None => return Ok(true),
                Some(AofItem::Time(_)) => {}
                Some(AofItem::Command(_)) => return Ok(false),
            }
        }
    }

    fn recreate(&mut self, path: &Path) -> Result<Box<dyn WriteFile>, AofDirError> {
        let file = self.fs.create(path).map_err(at(path))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.begun = true;
        Ok(file)
    }

    /// Picks the name and sequence number of the next incremental file. Skips names that belong to non-empty files or that
    /// the manifest lists as obsolete.
    fn unused_increment(&mut self) -> Result<AofPart, AofDirError> {
        loop {
            let mut part = self.manifest.next_increment(&self.filename);
            let path = self.dir.join(&part.name);
            let is_empty =
                !self.fs.exists(&path).map_err(at(&path))? || self.fs.is_blank(&path).map_err(at(&path))?;
            if is_empty && !self.manifest.names(&part.name) {
                if self.unsaved {
                    // Use a temporary name until the new base file exists. After a crash, this file would be useless
                    // without that base.
                    part.name = format!("{TEMP_PREFIX}{}", part.name);
                }
                return Ok(part);
            }
            self.manifest.skip(&part);
        }
    }

    fn next_increment(&mut self) -> Result<Box<dyn WriteFile>, AofDirError> {
        self.make_dir()?;
        let part = self.unused_increment()?;
        let path = self.dir.join(&part.name);
        let mut manifest = self.manifest.clone();
        manifest.push_increment(part);
        let file = self.fs.create(&path).map_err(at(&path))?;
        // Make the directory entry durable before the manifest refers to it. `save` syncs the directory again.
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        if !self.unsaved {
            // If saving the manifest fails, keep the new file, because the manifest may have reached the disk anyway.
            self.save(&manifest)?;
        }
        self.manifest = manifest;
        self.begun = true;
        Ok(file)
    }

    /// Returns `true` if the last incremental file came from [`AofDir::begin_increment`].
    pub fn has_begun(&self) -> bool {
        self.begun
    }

    /// Starts the recovery from a disk error that damaged the end of the last incremental file. Returns a new file,
    /// which will replace the damaged part. [`AofDir::finish_successor`] later adds the new file to the AOF. It is safe
    /// to call `begin_successor` again.
    pub fn begin_successor(&mut self) -> Result<Box<dyn WriteFile>, AofDirError> {
        let path = self.temporary_increment();
        self.fs.create(&path).map_err(at(&path))
    }

    /// Completes the recovery from a disk error. Adds the file that `begin_successor` created to the manifest. The
    /// caller must sync that file first. `good` is the number of bytes to keep in the damaged file. If it is 0, the
    /// damaged file is removed.
    pub fn finish_successor(&mut self, good: u64) -> Result<(), AofDirError> {
        let part = self.unused_increment()?;
        let (temporary, path) = (self.temporary_increment(), self.dir.join(&part.name));
        self.fs.rename(&temporary, &path).map_err(at(&path))?;
        // Never reuse this sequence number, even if saving the manifest fails below. The manifest may reach the disk
        // despite the error.
        self.manifest.skip(&part);
        self.abandoned.push(part.clone());
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        let mut manifest = self.manifest.clone();
        if good == 0 {
            self.abandoned.extend(manifest.increments.pop());
        } else {
            self.cut_off(good)?;
        }
        manifest.increments.push(part);
        if !self.unsaved {
            self.save(&manifest)?;
        }
        self.manifest = manifest;
        let kept = &self.manifest.increments;
        self.abandoned.retain(|part| !kept.contains(part));
        let abandoned = std::mem::take(&mut self.abandoned);
        self.remove_unlisted(&abandoned);
        Ok(())
    }

    fn temporary_increment(&self) -> PathBuf {
        self.dir.join(format!("{TEMP_PREFIX}{}.incr", self.filename))
    }

    /// Truncates the last incremental file to `good` bytes. The file must have been created by this process.
    pub fn cut_off(&self, good: u64) -> Result<(), AofDirError> {
        match self.last_path() {
            Some(path) => self.fs.truncate(&path, good).map_err(at(&path)),
            None => Ok(()),
        }
    }

    /// Removes the files created since [`AofDir::mark_obsolete`]. They are useless because the new base file was never
    /// completed.
    pub fn give_up(self) {
        if !self.unsaved {
            return;
        }
        self.remove_unlisted(&self.manifest.increments);
    }

    /// Removes each file in `parts` unless the on-disk manifest lists it. Errors are ignored, because a leftover file
    /// is harmless: a new file with the same sequence number overwrites it.
    fn remove_unlisted(&self, parts: &[AofPart]) {
        let path = self.manifest_path();
        let mut text = Vec::new();
        let read = self
            .fs
            .open(&path)
            .and_then(|mut file| file.read_to_end(&mut text));
        let on_disk = match read.map(|_| Manifest::parse(&text)) {
            Ok(Ok(manifest)) => manifest,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Manifest::default(),
            Ok(Err(_)) | Err(_) => return,
        };
        let named = |name: &str| on_disk.parts().any(|part| part.name == name);
        for part in parts.iter().filter(|part| !named(&part.name)) {
            let _best_effort = self.fs.remove(&self.dir.join(&part.name));
        }
    }

    /// Returns the temporary path to which a rewrite writes its base.
    pub fn temporary_base(&self) -> PathBuf {
        self.dir.join(format!("temp-rewriteaof-{}.base", self.filename))
    }

    /// Installs the file at [`AofDir::temporary_base`] as the new base. That file must be synced and must contain all
    /// changes made before incremental file number `first`. `suffix` is `rdb` or `aof`.
    ///
    /// On success, removes the replaced files. On error, removes the new base.
    pub fn finish_rewrite(&mut self, first: u64, suffix: &str) -> Result<(), AofDirError> {
        let named = self.name_increments().and_then(|()| self.unused_base(suffix));
        let base = match named {
            Ok(base) => base,
            Err(error) => {
                let _best_effort = self.fs.remove(&self.temporary_base());
                return Err(error);
            }
        };
        let mut manifest = self.manifest.clone();
        manifest.rebase(base.clone(), first);
        if let Err(error) = self.put_base(&base, &manifest) {
            // Remove the unused base, which is as large as the data set.
            let _best_effort = self.fs.remove(&self.temporary_base());
            self.remove_unlisted(&[base]);
            return Err(error);
        }
        self.manifest = manifest;
        self.unsaved = false;
        // Leftover files are harmless, and removal is retried after the next rewrite.
        let _later = self.remove_history();
        Ok(())
    }

    /// Picks a name and sequence number for the next base file. A failed rewrite's number is not reused, because the
    /// manifest on disk may already list that file.
    fn unused_base(&mut self, suffix: &str) -> Result<AofPart, AofDirError> {
        loop {
            let base = self.manifest.next_base(&self.filename, suffix);
            let path = self.dir.join(&base.name);
            if !self.fs.exists(&path).map_err(at(&path))? && !self.manifest.names(&base.name) {
                return Ok(base);
            }
        }
    }

    /// Removes `TEMP_PREFIX` from the names of the incremental files. They get this prefix if they are created before
    /// the base file exists.
    fn name_increments(&mut self) -> Result<(), AofDirError> {
        for part in &mut self.manifest.increments {
            if let Some(name) = part.name.strip_prefix(TEMP_PREFIX) {
                let (from, to) = (self.dir.join(&part.name), self.dir.join(name));
                self.fs.rename(&from, &to).map_err(at(&to))?;
                part.name = name.to_owned();
            }
        }
        Ok(())
    }

    fn put_base(&self, base: &AofPart, manifest: &Manifest) -> Result<(), AofDirError> {
        let path = self.dir.join(&base.name);
        self.fs.rename(&self.temporary_base(), &path).map_err(at(&path))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.save(manifest)
    }

    /// Removes obsolete files. Failed removals are retried after the next rewrite.
    pub fn remove_history(&mut self) -> Result<(), AofDirError> {
        if self.manifest.history.is_empty() || self.keep_history || self.unsaved {
            return Ok(());
        }
        let mut manifest = self.manifest.clone();
        // A manifest from elsewhere may list a file twice.
        let is_live = |part: &AofPart| self.manifest.parts().any(|live| live.name == part.name);
        manifest.history.retain(|part| !is_live(part));
        manifest
            .history
            .retain(|part| match self.fs.remove(&self.dir.join(&part.name)) {
                Ok(()) => false,
                Err(error) => error.kind() != io::ErrorKind::NotFound,
            });
        self.save(&manifest)?;
        self.manifest = manifest;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
