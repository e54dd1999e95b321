//! The directory of the append-only file: which parts there are, and the steps in which that changes. Each step leaves
//! something that can be loaded, wherever it is cut off, and what it acknowledged is in it.

use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::increment::ending;
use super::manifest::{Manifest, ManifestError, Part, PartKind};
use super::read::{AofError, AofReader, Item};
use crate::fs::{Fs, WriteFile, replace_plain};

/// Number of increments from which on a start joins them.
const JOINED_COUNT: usize = 8;
/// Increments that have more bytes than this together are not joined.
const JOINED_BYTES: u64 = 1 << 20;
/// With this the names of files begin that a restart does not load.
const TEMPORARY: &str = "temp-";

/// See the module's documentation.
#[derive(Debug)]
pub struct AofDir {
    fs: Arc<dyn Fs>,
    /// `dir`: where the old single file would be.
    parent: PathBuf,
    /// `appenddirname` in it.
    dir: PathBuf,
    /// `appendfilename`.
    filename: String,
    manifest: Manifest,
    /// [`AofDir::start_over`] has been called, and no base has been finished since.
    unsaved: bool,
    /// The last increment was begun here. Another one is what was found: it is loaded, and never cut off.
    begun: bool,
    /// Files that nothing needs stay (`aof-disable-auto-gc`).
    keep_history: bool,
    /// See [`AofDir::unnamed`].
    unnamed: Vec<Unnamed>,
    /// Increments that were replaced after an error, and whose files may still be there.
    abandoned: Vec<Part>,
}

/// A part that the manifest does not name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unnamed {
    /// Where it is.
    pub path: PathBuf,
    /// The line with which the manifest would name it, if it is an increment that follows the last one.
    pub line: Option<String>,
}

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AofDirError {
    /// The manifest is wrong.
    #[error("{path}: {error}")]
    Manifest {
        /// Its path.
        path: PathBuf,
        /// What is wrong.
        error: ManifestError,
    },
    /// The manifest names a file that is not there.
    #[error(
        "the append only file's manifest names {0}, which does not exist; restore it, or remove its line if what it held may be lost"
    )]
    Missing(PathBuf),
    /// An operation on a file failed.
    #[error("{path}: {error}")]
    Io {
        /// Which file.
        path: PathBuf,
        /// What happened.
        error: io::Error,
    },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> AofDirError + '_ {
    |error| AofDirError::Io {
        path: path.to_owned(),
        error,
    }
}

impl AofDir {
    /// Looks at what is there; changes nothing but that an old single file `dir/appendfilename` becomes the base, as in
    /// Redis 7. All parts of the manifest exist afterwards.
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
        this.find_unnamed()?;
        for part in this.manifest.parts() {
            let path = this.dir.join(&part.name);
            if !this.fs.exists(&path).map_err(at(&path))? {
                return Err(AofDirError::Missing(path));
            }
        }
        Ok(this)
    }

    /// Parts that the manifest does not name may hold data: the manifest may be missing, cut short, or older than the parts. They
    /// stay as they are, and their numbers are not used again.
    fn find_unnamed(&mut self) -> Result<(), AofDirError> {
        let files = match self.fs.list(&self.dir) {
            Ok(files) => files,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(at(&self.dir)(error)),
        };
        let last = self.last_increment();
        for name in files {
            let text = name.file_name().unwrap_or_default().to_string_lossy();
            let Some(part) = Part::of_name(&self.filename, &text) else {
                continue;
            };
            let path = self.dir.join(&part.name);
            // A crash leaves an increment without content if it comes before the manifest names it.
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

    /// Parts that the manifest does not name: they are neither loaded nor overwritten.
    pub fn unnamed(&self) -> &[Unnamed] {
        &self.unnamed
    }

    /// Removes what a server has left that was killed while it wrote a temporary file. No other server may use the directory.
    ///
    /// # Errors
    /// The directory cannot be read, or a file cannot be removed.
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

    /// Before version 7 there was one file, in the parent. It is moved here under its name, after the manifest has named
    /// it, so that the move can be made up for if it is cut off.
    fn adopt_single_file(&mut self, has_manifest: bool) -> Result<(), AofDirError> {
        let (old, new) = (self.parent.join(&self.filename), self.dir.join(&self.filename));
        let cut_off = |base: &Part| base.name == self.filename && self.manifest.increments.is_empty();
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
            self.manifest = Manifest::of_single_file(&self.filename);
            self.save(&self.manifest)?;
        }
        self.fs.rename(&old, &new).map_err(at(&old))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.fs.sync_dir(&self.parent).map_err(at(&self.parent))
    }

    /// Makes the directory if it is not there.
    pub fn make_dir(&self) -> Result<(), AofDirError> {
        self.fs.create_dir(&self.dir).map_err(at(&self.dir))?;
        self.fs.sync_dir(&self.parent).map_err(at(&self.parent))
    }

    fn manifest_path(&self) -> PathBuf {
        self.dir.join(format!("{}.manifest", self.filename))
    }

    fn save(&self, manifest: &Manifest) -> Result<(), AofDirError> {
        let path = self.manifest_path();
        let temporary = self.dir.join(format!("temp_{}.manifest", self.filename));
        let text = manifest.to_string();
        // It says no more than the names of files do, and `redis-check-aof` and people read it.
        replace_plain(&*self.fs, &path, &temporary, |file| {
            file.write_all(text.as_bytes())
        })
        .map_err(at(&path))
    }

    /// The files to load, in order.
    pub fn parts(&self) -> impl Iterator<Item = (PathBuf, PartKind)> {
        self.manifest
            .parts()
            .map(|part| (self.dir.join(&part.name), part.kind))
    }

    /// Whether there is anything to load.
    pub fn is_empty(&self) -> bool {
        self.manifest.parts().next().is_none()
    }

    /// Number of the last increment; 0 if there is none.
    pub fn last_increment(&self) -> u64 {
        self.manifest.increments.last().map_or(0, |part| part.seq)
    }

    /// The last increment's file.
    pub fn last_path(&self) -> Option<PathBuf> {
        let part = self.manifest.increments.last()?;
        Some(self.dir.join(&part.name))
    }

    /// The same, unless it was begun here: another server has written it.
    pub fn found_path(&self) -> Option<PathBuf> {
        self.last_path().filter(|_| !self.begun)
    }

    /// Bytes of all parts, on the disk. The last increment is left out: it is being written.
    pub fn finished_len(&self) -> Result<u64, AofDirError> {
        let last = self.last_path();
        let mut sum = 0;
        for (path, _) in self.parts().filter(|(path, _)| Some(path) != last.as_ref()) {
            sum += self.fs.len(&path).map_err(at(&path))?;
        }
        Ok(sum)
    }

    /// Bytes of the base, on the disk; 0 without one.
    pub fn base_len(&self) -> Result<u64, AofDirError> {
        let base = self.parts().find(|(_, kind)| *kind == PartKind::Base);
        base.map_or(Ok(0), |(path, _)| self.fs.len(&path).map_err(at(&path)))
    }

    /// The file system and a path of it, for who reads the parts.
    pub fn fs(&self) -> &Arc<dyn Fs> {
        &self.fs
    }

    /// What the parts say is not of use any more: until [`AofDir::finish_rewrite`] the files on the disk stay as they
    /// are, and increments that are begun belong to a base that is still to come.
    pub fn start_over(&mut self) {
        self.unsaved = true;
    }

    /// Whether the files on the disk are those of before [`AofDir::start_over`].
    pub fn is_unsaved(&self) -> bool {
        self.unsaved
    }

    /// Keeps the files that nothing needs, or removes them from now on.
    pub fn set_keep_history(&mut self, keep: bool) {
        self.keep_history = keep;
    }

    /// Begins a new increment; what is written to it is loaded from now on. On an error the manifest is as it was. An
    /// increment without content is taken again: a server that starts often would leave many.
    pub fn begin_increment(&mut self) -> Result<Box<dyn WriteFile>, AofDirError> {
        if !self.begun
            && !self.unsaved
            && let Some((path, _)) = self.parts().last()
        {
            // Who wrote it may have been killed before he synced it, and only the last part may have a torn end.
            self.fs.sync(&path).map_err(at(&path))?;
        }
        if let Some(path) = self.last_path()
            && !self.unsaved
            // One that is gone, or cannot be read, is no reason not to go on: the next rewrite replaces it.
            && (self.fs.is_blank(&path).unwrap_or(false) || self.has_only_notes(&path).unwrap_or(false))
        {
            return self.write_anew(&path);
        }
        self.next_increment()
    }

    /// Joins the last increments if they are many and small: a server that is started often would leave a file for each start.
    /// All parts must have been loaded, as that cuts off torn ends.
    pub fn join_increments(&mut self) -> Result<(), AofDirError> {
        if self.begun || self.unsaved {
            return Ok(());
        }
        let (mut first, mut bytes) = (self.manifest.increments.len(), 0);
        for part in self.manifest.increments.iter().rev() {
            let path = self.dir.join(&part.name);
            bytes += self.fs.len(&path).map_err(at(&path))?;
            // Room in the middle of a file would be taken for a hole.
            if bytes > JOINED_BYTES || ending(&*self.fs, &path).map_err(at(&path))?.is_some() {
                break;
            }
            first -= 1;
        }
        if self.manifest.increments.len() - first < JOINED_COUNT {
            return Ok(());
        }
        let mut text = Vec::new();
        for part in &self.manifest.increments[first..] {
            if !text.is_empty() {
                // Each part begins in database 0.
                text.extend_from_slice(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n");
            }
            let path = self.dir.join(&part.name);
            let read = self
                .fs
                .open(&path)
                .and_then(|mut file| file.read_to_end(&mut text));
            read.map_err(at(&path))?;
        }
        let part = self.free_increment()?;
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
            self.remove_unnamed(&[part]);
            return Err(error);
        }
        self.manifest = manifest;
        self.remove_unnamed(&joined);
        Ok(())
    }

    /// Whether there is no command: a server that has ended in order leaves a line for its replicas.
    fn has_only_notes(&self, path: &Path) -> Result<bool, AofError> {
        const MOST: u64 = 4096;
        if self.fs.len(path)? > MOST {
            return Ok(false);
        }
        let mut reader = AofReader::new(BufReader::new(self.fs.open(path)?), 0);
        loop {
            match reader.next_item()? {
                None => return Ok(true),
                Some(Item::Time(_)) => {}
                Some(Item::Command(_)) => return Ok(false),
            }
        }
    }

    fn write_anew(&mut self, path: &Path) -> Result<Box<dyn WriteFile>, AofDirError> {
        let file = self.fs.create(path).map_err(at(path))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.begun = true;
        Ok(file)
    }

    /// The next increment. Its file is not there yet, or holds nothing.
    fn free_increment(&mut self) -> Result<Part, AofDirError> {
        loop {
            let mut part = self.manifest.next_increment(&self.filename);
            let path = self.dir.join(&part.name);
            if !self.fs.exists(&path).map_err(at(&path))? || self.fs.is_blank(&path).map_err(at(&path))? {
                if self.unsaved {
                    // Without a base it is of no use after a crash.
                    part.name = format!("{TEMPORARY}{}", part.name);
                }
                return Ok(part);
            }
            self.manifest.skip(&part);
        }
    }

    fn next_increment(&mut self) -> Result<Box<dyn WriteFile>, AofDirError> {
        self.make_dir()?;
        let part = self.free_increment()?;
        let path = self.dir.join(&part.name);
        let mut manifest = self.manifest.clone();
        manifest.push_increment(part);
        let file = self.fs.create(&path).map_err(at(&path))?;
        // The name is durable before the manifest names it; `save` syncs the directory once more.
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        if !self.unsaved {
            // If this fails, the manifest on the disk may name the increment all the same: its file stays, it is empty.
            self.save(&manifest)?;
        }
        self.manifest = manifest;
        self.begun = true;
        Ok(file)
    }

    /// Returns `true` if the last increment is one that [`AofDir::begin_increment`] has returned.
    pub fn has_begun(&self) -> bool {
        self.begun
    }

    /// Creates the file that is to take the place of the last increment's end after an error of the disk. A restart does not
    /// look at it before [`AofDir::finish_successor`]. May be called again after an error.
    pub fn begin_successor(&mut self) -> Result<Box<dyn WriteFile>, AofDirError> {
        let path = self.temporary_increment();
        self.fs.create(&path).map_err(at(&path))
    }

    /// The last increment ends behind its first `good` bytes, and what was written to the successor, which must be synced,
    /// follows as an increment of its own. An increment of which nothing is good is removed.
    pub fn finish_successor(&mut self, good: u64) -> Result<(), AofDirError> {
        let part = self.free_increment()?;
        let (temporary, path) = (self.temporary_increment(), self.dir.join(&part.name));
        self.fs.rename(&temporary, &path).map_err(at(&path))?;
        // The manifest on the disk may name it after an error, so its number is not used again.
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
        self.remove_unnamed(&abandoned);
        Ok(())
    }

    fn temporary_increment(&self) -> PathBuf {
        self.dir.join(format!("{TEMPORARY}{}.incr", self.filename))
    }

    /// Leaves only the first `good` bytes of the last increment, which was begun here.
    pub fn cut_off(&self, good: u64) -> Result<(), AofDirError> {
        match self.last_path() {
            Some(path) => self.fs.truncate(&path, good).map_err(at(&path)),
            None => Ok(()),
        }
    }

    /// Removes what was begun since [`AofDir::start_over`]: the base did not come.
    pub fn give_up(self) {
        if !self.unsaved {
            return;
        }
        self.remove_unnamed(&self.manifest.increments);
    }

    /// Removes parts that a restart would not look for. Those that stay are written anew when their numbers come again.
    fn remove_unnamed(&self, parts: &[Part]) {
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

    /// Where a rewrite writes its base before it is whole.
    pub fn temporary_base(&self) -> PathBuf {
        self.dir.join(format!("temp-rewriteaof-{}.base", self.filename))
    }

    /// Makes a new base of the file at [`AofDir::temporary_base`], which must be synced: it holds everything before
    /// increment number `first`. What it replaces is removed; after an error, the new base is. `suffix`: `rdb` or `aof`.
    pub fn finish_rewrite(&mut self, first: u64, suffix: &str) -> Result<(), AofDirError> {
        let named = self.name_increments().and_then(|()| self.free_base(suffix));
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
            // It is as large as the data, and nobody needs it.
            let _best_effort = self.fs.remove(&self.temporary_base());
            self.remove_unnamed(&[base]);
            return Err(error);
        }
        self.manifest = manifest;
        self.unsaved = false;
        // What it replaces is of no use, but does no harm either: it is tried again after the next rewrite.
        let _later = self.remove_history();
        Ok(())
    }

    /// The next base. Its file is not there yet. A number is never used twice: after a failure the manifest on the disk may name
    /// this base.
    fn free_base(&mut self, suffix: &str) -> Result<Part, AofDirError> {
        loop {
            let base = self.manifest.next_base(&self.filename, suffix);
            let path = self.dir.join(&base.name);
            if !self.fs.exists(&path).map_err(at(&path))? {
                return Ok(base);
            }
        }
    }

    /// Increments that were begun before their base was there get their names.
    fn name_increments(&mut self) -> Result<(), AofDirError> {
        for part in &mut self.manifest.increments {
            if let Some(name) = part.name.strip_prefix(TEMPORARY) {
                let (from, to) = (self.dir.join(&part.name), self.dir.join(name));
                self.fs.rename(&from, &to).map_err(at(&to))?;
                part.name = name.to_owned();
            }
        }
        Ok(())
    }

    fn put_base(&self, base: &Part, manifest: &Manifest) -> Result<(), AofDirError> {
        let path = self.dir.join(&base.name);
        self.fs.rename(&self.temporary_base(), &path).map_err(at(&path))?;
        self.fs.sync_dir(&self.dir).map_err(at(&self.dir))?;
        self.save(manifest)
    }

    /// Removes files that nothing needs. What cannot be removed is tried again after the next rewrite.
    pub fn remove_history(&mut self) -> Result<(), AofDirError> {
        if self.manifest.history.is_empty() || self.keep_history || self.unsaved {
            return Ok(());
        }
        let mut manifest = self.manifest.clone();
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
