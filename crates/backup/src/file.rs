//! Reads a file of a backup and checks it against the manifest.

use std::io::{self, BufReader, Read};

use holdfast_persistence_files::encryption::{AllowedEnd, DecryptReader, KeyRing};
use sha2::{Digest, Sha256};

use crate::catalog::BackupFile;
use crate::error::{Result, failed};
use crate::progress::JobControl;
use crate::store::BackupStore;

const READ_BUFFER_BYTES: usize = 256 << 10;

/// Access to the files of one backup.
pub struct BackupFolder<'a> {
    pub store: &'a dyn BackupStore,
    pub name: &'a str,
    pub keys: Option<&'a KeyRing>,
    pub control: &'a JobControl,
}

impl BackupFolder<'_> {
    /// Verifies that a file can be decrypted and matches its digest. To save memory in the running server, the values
    /// in the file are not decoded.
    pub fn verify(&self, file: &BackupFile) -> Result<()> {
        self.read(file, |_| Ok(()))
            .map_err(|error| error.about(format!("{}/{}", self.name, file.name)))
    }

    /// Passes the decrypted content to `consume`. Then reads the rest and checks the digest.
    pub fn read(&self, file: &BackupFile, consume: impl FnOnce(&mut dyn Read) -> Result<()>) -> Result<()> {
        let mut stored = DigestReader::new(self.store.read(self.name, &file.name, file.bytes)?, |bytes| {
            self.control.counts.lock().bytes_verified += bytes;
            self.control.check()
        });
        let buffered = BufReader::with_capacity(READ_BUFFER_BYTES, &mut stored);
        let mut plain: Box<dyn Read + '_> = match (&file.encryption_key_id, self.keys) {
            (None, _) => Box::new(buffered),
            (Some(_), Some(keys)) => {
                Box::new(DecryptReader::new(buffered, keys, AllowedEnd::Marked).map_err(failed)?)
            }
            (Some(id), None) => {
                return Err(failed(format!(
                    "the file is encrypted; provide a key file with the key {id:?}"
                )));
            }
        };
        consume(&mut plain)?;
        io::copy(&mut plain, &mut io::sink())?;
        drop(plain);
        if stored.finish() != file.sha256 {
            return Err(failed(
                "the file is damaged: its SHA-256 differs from the manifest",
            ));
        }
        Ok(())
    }
}

/// Computes the SHA-256 of the bytes that are read through it.
pub struct DigestReader<R, F> {
    inner: R,
    digest: Sha256,
    /// A callback that receives the number of bytes after each read. Returning an error stops the transfer.
    on_read: F,
}

impl<R: Read, F: Fn(u64) -> Result<()>> DigestReader<R, F> {
    pub fn new(inner: R, on_read: F) -> Self {
        Self {
            inner,
            digest: Sha256::new(),
            on_read,
        }
    }

    pub fn finish(self) -> String {
        hex::encode(self.digest.finalize())
    }
}

impl<R: Read, F: Fn(u64) -> Result<()>> Read for DigestReader<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.inner.read(buffer)?;
        self.digest.update(&buffer[..bytes]);
        (self.on_read)(bytes as u64).map_err(io::Error::other)?;
        Ok(bytes)
    }
}
