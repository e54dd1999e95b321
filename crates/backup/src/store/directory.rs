//! A store in a local or mounted directory. Only the server's user can read the backups.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::BackupStore;
use crate::error::{BackupError, Result, failed};

const WRITE_BUFFER_BYTES: usize = 256 << 10;
/// A backup file is synced each time this many bytes have been written. Syncing the whole file at the end could keep
/// the disk busy and delay the AOF.
const SYNC_INTERVAL_BYTES: u64 = 32 << 20;
const MAX_CREATE_ATTEMPTS: usize = 100;

pub struct DirectoryStore {
    root: PathBuf,
}

impl DirectoryStore {
    /// Opens the directory `root`, which must exist. This function does not create it, because a missing directory
    /// often means that a volume is not mounted.
    pub fn new(root: PathBuf) -> Result<Self> {
        fs::read_dir(&root).map_err(at(&root))?;
        Ok(Self { root })
    }

    /// Returns the store in the subdirectory `name`, which is created if necessary.
    pub fn inner(self, name: &str) -> Result<Self> {
        let root = self.root.join(name);
        let created = DirBuilder::new().mode(0o700).create(&root);
        let synced = created.and_then(|()| File::open(&self.root)?.sync_all());
        ignore(ErrorKind::AlreadyExists, synced).map_err(at(&root))?;
        Ok(Self { root })
    }

    fn write_and_rename(
        &self,
        folder: &Path,
        temporary: &str,
        file: &str,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        let temporary = folder.join(temporary);
        let out = create_in(folder, &temporary)?;
        let mut out = BufWriter::with_capacity(WRITE_BUFFER_BYTES, out);
        while io::copy(&mut (&mut *content).take(SYNC_INTERVAL_BYTES), &mut out)? == SYNC_INTERVAL_BYTES {
            out.get_ref().sync_data()?;
        }
        out.into_inner()?.sync_all()?;
        fs::rename(temporary, folder.join(file))?;
        File::open(folder)?.sync_all()?;
        File::open(&self.root)?.sync_all()
    }
}

impl BackupStore for DirectoryStore {
    fn folders(&self) -> Result<Vec<String>> {
        let found = entries(&self.root, fs::Metadata::is_dir).map_err(at(&self.root))?;
        Ok(found.into_iter().map(|(name, _)| name).collect())
    }

    fn files(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        let path = self.root.join(folder);
        ignore(ErrorKind::NotFound, entries(&path, fs::Metadata::is_file)).map_err(at(&path))
    }

    fn write(&self, folder: &str, file: &str, content: &mut dyn Read) -> Result<()> {
        let (path, temporary) = (self.root.join(folder), format!("{file}.partial"));
        let written = self.write_and_rename(&path, &temporary, file, content);
        if written.is_err() {
            let _best_effort = self.delete(folder, &temporary);
        }
        written.map_err(at(&path))
    }

    fn read(&self, folder: &str, file: &str, bytes: u64) -> Result<Box<dyn Read + '_>> {
        let path = self.root.join(folder).join(file);
        Ok(Box::new(File::open(&path).map_err(at(&path))?.take(bytes)))
    }

    fn delete(&self, folder: &str, file: &str) -> Result<()> {
        let folder = self.root.join(folder);
        ignore(ErrorKind::NotFound, fs::remove_file(folder.join(file))).map_err(at(&folder))?;
        let _fails_unless_empty = fs::remove_dir(folder);
        Ok(())
    }
}

/// Creates `folder` if it is missing, and then the new file `path` in it. Another node removes the folder when it deletes
/// the last file there, which can happen between these two steps.
fn create_in(folder: &Path, path: &Path) -> io::Result<File> {
    let mut attempts = 1;
    loop {
        ignore(
            ErrorKind::AlreadyExists,
            DirBuilder::new().mode(0o700).create(folder),
        )?;
        match File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)
        {
            Err(error) if error.kind() == ErrorKind::NotFound && attempts < MAX_CREATE_ATTEMPTS => {
                attempts += 1
            }
            created => return created,
        }
    }
}

/// Returns the names and sizes of the wanted entries. Skips entries that are deleted during the listing.
fn entries(path: &Path, is_wanted: fn(&fs::Metadata) -> bool) -> io::Result<Vec<(String, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if let Some(metadata) = ignore(ErrorKind::NotFound, entry.metadata().map(Some))?.filter(is_wanted) {
            found.push((entry.file_name().to_string_lossy().into_owned(), metadata.len()));
        }
    }
    Ok(found)
}

fn ignore<T: Default>(kind: ErrorKind, result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == kind => Ok(T::default()),
        result => result,
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> BackupError + '_ {
    move |error| failed(error).about(path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_created_while_another_node_empties_the_folder() {
        let root = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(root.path().to_owned()).unwrap();
        let folder = root.path().join("backup");
        std::thread::scope(|scope| {
            for file in ["first", "second"] {
                let (store, folder) = (&store, &folder);
                scope.spawn(move || {
                    for _ in 0..3000 {
                        create_in(folder, &folder.join(file)).unwrap();
                        store.delete("backup", file).unwrap();
                    }
                });
            }
        });
    }
}
