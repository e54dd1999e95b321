//! An encrypting file system layer. New files are encrypted whenever a key is configured. On open, encrypted files are
//! decrypted and plaintext files are read as they are. A plaintext file therefore still loads, and the next save
//! encrypts it.
//!
//! The layer is transparent to users of [`Fs`], with three exceptions:
//!
//! - Existing files cannot be appended to, so a log must start a new file.
//! - Files that hold no user data are created with [`Fs::create_plain`], so they stay readable without a key.
//! - Bytes reach the OS only on `flush`. Unflushed bytes are lost if the process dies.
//!
//! `EncryptedFs` remembers the key of each file that it has written. It can therefore still read and truncate the file
//! after the key is removed from the configuration. The server needs this to close the active AOF when encryption is
//! turned off.
//!
//! Must not know: what is in the files.

use std::collections::HashMap;
use std::io::{self, Cursor, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use super::read::read_up_to;
use super::{
    AllowedEnd, BLOCKS_PER_SEGMENT, DecryptError, DecryptReader, EncryptWriter, KeyRing, MAGIC, is_encrypted,
};
use crate::fs::{Fs, SyncFile, WriteFile, replace};

/// A file system wrapper that encrypts and decrypts files transparently.
#[derive(Debug)]
pub struct EncryptedFs {
    inner: Arc<dyn Fs>,
    keys: RwLock<Option<Arc<KeyRing>>>,
    /// All keys that were ever set. Files may still need a key that is no longer configured.
    known: RwLock<Option<KeyRing>>,
    /// The encryption key of each file that was written through this `EncryptedFs`, by path. An entry is kept as long
    /// as its file exists.
    written: Mutex<HashMap<PathBuf, KeyRing>>,
}

impl EncryptedFs {
    /// Wraps `inner`, encrypting new files with the first of `keys`. If `keys` is `None`, new files are plaintext, and
    /// opening an encrypted file returns an error.
    pub fn new(inner: Arc<dyn Fs>, keys: Option<KeyRing>) -> Self {
        Self {
            inner,
            known: RwLock::new(keys.clone()),
            keys: RwLock::new(keys.map(Arc::new)),
            written: Mutex::default(),
        }
    }

    /// Replaces the keys. Files already written by this instance keep their own keys.
    pub fn set_keys(&self, keys: Option<KeyRing>) {
        if let Some(keys) = &keys {
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            *known = Some(keys.with(known.as_ref()));
        }
        *self.keys.write().unwrap_or_else(PoisonError::into_inner) = keys.map(Arc::new);
    }

    /// Returns all keys that were ever set, or `None` if encryption was never on.
    pub fn known_keys(&self) -> Option<KeyRing> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the keys, or `None` if encryption is off.
    pub fn keys(&self) -> Option<Arc<KeyRing>> {
        self.keys.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Encrypts a record of another file like a small file of its own. Returns it unchanged if encryption is off.
    ///
    /// # Errors
    /// Returns an error if the OS random number generator fails.
    pub fn encrypt_record(&self, record: Vec<u8>) -> io::Result<Vec<u8>> {
        let Some(keys) = self.keys() else {
            return Ok(record);
        };
        let mut writer = EncryptWriter::begin(Vec::new(), &keys)?;
        writer.write_all(&record)?;
        writer.finish()
    }

    /// Reverses [`Self::encrypt_record`]. Also returns the ID of the key, if the record was encrypted.
    ///
    /// # Errors
    /// Returns an error if the record is damaged, or its key was never set.
    pub fn decrypt_record(&self, stored: &[u8]) -> io::Result<(Vec<u8>, Option<String>)> {
        if !is_encrypted(stored) {
            return Ok((stored.to_vec(), None));
        }
        let keys = self.known_keys();
        let mut reader =
            DecryptReader::with_segment(stored, keys.as_ref(), AllowedEnd::Marked, BLOCKS_PER_SEGMENT)?;
        let mut record = Vec::new();
        reader.read_to_end(&mut record)?;
        Ok((record, Some(reader.key_id().to_owned())))
    }

    fn written(&self) -> MutexGuard<'_, HashMap<PathBuf, KeyRing>> {
        // Ignore lock poisoning. Every update is a single operation, so a panic cannot leave the map inconsistent.
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the keys to try when decrypting a file: all configured keys, plus the file's original key if this
    /// `EncryptedFs` wrote the file.
    fn keys_for(&self, path: &Path) -> Option<Arc<KeyRing>> {
        let keys = self.keys();
        match self.written().get(path) {
            Some(own) => Some(Arc::new(own.with(keys.as_deref()))),
            None => keys,
        }
    }

    /// Returns the ID of the key that a file is encrypted with, or `None` if it is not encrypted.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read, or cannot be decrypted with the available keys.
    pub fn key_of(&self, path: &Path) -> io::Result<Option<String>> {
        Ok(match self.open_and_detect(path, AllowedEnd::AnyBlock)? {
            Opened::Encrypted(reader) => Some(reader.key_id().to_owned()),
            Opened::Plain(_) | Opened::CutOff => None,
        })
    }

    fn open_and_detect(&self, path: &Path, end: AllowedEnd) -> io::Result<Opened> {
        let mut file = self.inner.open(path)?;
        let mut beginning = [0; MAGIC.len()];
        let got = read_up_to(&mut file, &mut beginning)?;
        let beginning = &beginning[..got];
        if got > 0 && got < MAGIC.len() && MAGIC.starts_with(beginning) {
            return Ok(Opened::CutOff);
        }
        let whole = Cursor::new(beginning.to_vec()).chain(file);
        if !is_encrypted(beginning) {
            return Ok(Opened::Plain(whole));
        }
        match DecryptReader::with_segment(whole, self.keys_for(path).as_deref(), end, BLOCKS_PER_SEGMENT) {
            Ok(reader) => Ok(Opened::Encrypted(Box::new(reader))),
            Err(DecryptError::Truncated { .. }) => Ok(Opened::CutOff),
            Err(error) => Err(error.into()),
        }
    }

    fn open_until(&self, path: &Path, end: AllowedEnd) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self.open_and_detect(path, end)? {
            Opened::Plain(file) => Box::new(file),
            Opened::Encrypted(file) => file,
            Opened::CutOff => Box::new(CutOff),
        })
    }

    fn encrypt(&self, path: &Path, keys: &KeyRing) -> io::Result<Box<dyn WriteFile>> {
        let file = self.inner.create(path)?;
        self.written().insert(path.to_owned(), keys.only_first());
        let writer = EncryptWriter::begin(file, keys)?;
        Ok(Box::new(EncryptedFile(Arc::new(Mutex::new(writer)))))
    }
}

type Whole = io::Chain<Cursor<Vec<u8>>, Box<dyn Read + Send>>;

enum Opened {
    Plain(Whole),
    Encrypted(Box<DecryptReader<Whole>>),
    /// The file ends inside its header, because the machine crashed just after creating it.
    CutOff,
}

/// A reader for a file with a truncated header. Every read fails.
struct CutOff;

impl Read for CutOff {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(DecryptError::Truncated { at: 0 }.into())
    }
}

type Shared = Arc<Mutex<EncryptWriter<Box<dyn WriteFile>>>>;

/// An encrypted file that is open for writing. Its sync handles share the `EncryptWriter`, because they must flush the
/// writer's buffer before they sync.
struct EncryptedFile(Shared);

fn lock(file: &Shared) -> MutexGuard<'_, EncryptWriter<Box<dyn WriteFile>>> {
    // Poisoning is harmless, because the writer never panics in the middle of an update.
    file.lock().unwrap_or_else(PoisonError::into_inner)
}

impl std::fmt::Debug for EncryptedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EncryptedFile")
            .field(lock(&self.0).get_ref())
            .finish()
    }
}

impl Write for EncryptedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        lock(&self.0).flush()
    }
}

impl WriteFile for EncryptedFile {
    fn sync(&mut self) -> io::Result<()> {
        let mut file = lock(&self.0);
        file.flush()?;
        file.get_mut().sync()
    }

    fn handle(&self) -> io::Result<Box<dyn SyncFile>> {
        let handle = lock(&self.0).get_ref().handle()?;
        Ok(Box::new(EncryptedSync {
            file: Arc::clone(&self.0),
            handle,
        }))
    }

    fn write_behind(&mut self) -> io::Result<()> {
        lock(&self.0).get_mut().write_behind()
    }

    fn finish(&mut self) -> io::Result<()> {
        let mut file = lock(&self.0);
        file.end()?;
        file.get_mut().finish()
    }
}

struct EncryptedSync {
    file: Shared,
    handle: Box<dyn SyncFile>,
}

impl std::fmt::Debug for EncryptedSync {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EncryptedSync").field(&self.handle).finish()
    }
}

impl SyncFile for EncryptedSync {
    fn sync(&mut self) -> io::Result<()> {
        lock(&self.file).flush()?;
        // Other threads can keep writing during the sync.
        self.handle.sync()
    }
}

impl Fs for EncryptedFs {
    fn create(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        match self.keys() {
            Some(keys) => self.encrypt(path, &keys),
            None => {
                let file = self.inner.create(path)?;
                self.written().remove(path);
                Ok(file)
            }
        }
    }

    fn create_plain(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        let file = self.inner.create_plain(path)?;
        self.written().remove(path);
        Ok(file)
    }

    /// Opens a file for appending. A non-empty file is accepted only if it is plaintext and encryption is off.
    ///
    /// Appending to an encrypted file is not supported because the file may end in a partial block. Finding the end of
    /// the valid data would require reading the whole file.
    fn append(&self, path: &Path) -> io::Result<Box<dyn WriteFile>> {
        let keys = self.keys();
        let encrypted = match self.inner.len(path) {
            Ok(0) => return self.create(path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.create(path),
            Err(error) => return Err(error),
            Ok(_) => !matches!(
                self.open_and_detect(path, AllowedEnd::AnyBlock)?,
                Opened::Plain(_)
            ),
        };
        if encrypted || keys.is_some() {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "a file cannot be appended to when it is encrypted or encryption is on: begin a new one",
            ));
        }
        self.inner.append(path)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.open_until(path, AllowedEnd::AnyBlock)
    }

    fn open_whole(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.open_until(path, AllowedEnd::Marked)
    }

    fn read_at(&self, path: &Path, from: u64, len: usize) -> io::Result<Vec<u8>> {
        self.inner.read_at(path, from, len)
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        self.inner.len(path)
    }

    fn is_blank(&self, path: &Path) -> io::Result<bool> {
        match self.open_and_detect(path, AllowedEnd::AnyBlock)? {
            Opened::Plain(_) => self.inner.is_blank(path),
            Opened::CutOff => Ok(true),
            Opened::Encrypted(mut reader) => match reader.read(&mut [0]) {
                Ok(read) => Ok(read == 0),
                // The file ends inside its first encrypted block, so it has no readable content.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(true),
                Err(error) => Err(error),
            },
        }
    }

    /// Truncates a file. An encrypted file is truncated in place only if `len` falls on a block boundary. Otherwise the
    /// data is copied to a new file. Shortening a block in place would mean encrypting it again with the same key and
    /// nonce, which must never happen.
    fn truncate(&self, path: &Path, len: u64) -> io::Result<()> {
        let mut reader = match self.open_and_detect(path, AllowedEnd::AnyBlock)? {
            Opened::Plain(_) => return self.inner.truncate(path, len),
            Opened::CutOff if len == 0 => return self.inner.truncate(path, 0),
            Opened::CutOff => return Err(too_long()),
            Opened::Encrypted(reader) => reader,
        };
        if io::copy(&mut reader.by_ref().take(len), &mut io::sink())? < len {
            return Err(too_long());
        }
        if reader.remaining_in_block() == 0 {
            return self.inner.truncate(path, reader.valid_up_to());
        }
        let temporary = with_suffix(path, ".cut");
        replace(self, path, &temporary, |out| {
            let kept = io::copy(&mut self.open(path)?.take(len), out)?;
            if kept < len { Err(too_long()) } else { Ok(()) }
        })
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        self.inner.sync(path)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)?;
        let mut written = self.written();
        match written.remove(from) {
            Some(key) => written.insert(to.to_owned(), key),
            None => written.remove(to),
        };
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)?;
        self.written().remove(path);
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.list(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn working_dir(&self) -> io::Result<PathBuf> {
        self.inner.working_dir()
    }
}

fn too_long() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        "the file is shorter than the truncation length",
    )
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests;
