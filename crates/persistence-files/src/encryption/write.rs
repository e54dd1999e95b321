//! Writes encrypted files.

use std::io::{self, Write};

use aead_stream::EncryptorBE32;
use aes_gcm::Aes256Gcm;
use rand::TryRng;
use rand::rngs::SysRng;

use super::{
    AES_256_GCM_STREAM, BLOCK, BLOCKS_PER_SEGMENT, KeyRing, LAST_BLOCK_FLAG, MAGIC, NONCE_PREFIX, SALT_BYTES,
    Segments, TAG, VERSION,
};

/// An encrypting writer. `flush` writes the buffered data as a block and flushes the file, so that all data written so
/// far is readable. [`EncryptWriter::end`] writes the end marker. Readers treat a file without this marker as
/// truncated.
///
/// The writer remains usable after an I/O error. If a block was only partly written, the writer continues with the rest
/// of that block.
pub struct EncryptWriter<W> {
    file: W,
    header: Vec<u8>,
    segments: Segments,
    /// The cipher, or `None` once the end marker has been written.
    cipher: Option<EncryptorBE32<Aes256Gcm>>,
    /// Number of blocks encrypted with the current key. The key changes every `segment` blocks.
    blocks: u32,
    segment: u32,
    /// Plaintext waiting to be encrypted.
    block: Vec<u8>,
    /// Ciphertext queued for the file. Its first `written` bytes are already written.
    sealed: Vec<u8>,
    written: usize,
}

impl<W: Write> EncryptWriter<W> {
    /// Starts a file encrypted with the ring's first key. Writes the header with a random salt from the OS.
    pub fn begin(file: W, keys: &KeyRing) -> io::Result<Self> {
        let mut salt = [0; SALT_BYTES];
        SysRng.try_fill_bytes(&mut salt).map_err(io::Error::other)?;
        Self::new(file, keys, salt)
    }

    /// Starts a file with a caller-supplied `salt`, which must be 32 random bytes that have never been used before.
    pub fn new(file: W, keys: &KeyRing, salt: [u8; SALT_BYTES]) -> io::Result<Self> {
        Self::with_segment(file, keys, salt, BLOCKS_PER_SEGMENT)
    }

    /// Starts an encrypted file. A new encryption key is derived after every `segment` blocks.
    pub(super) fn with_segment(
        mut file: W,
        keys: &KeyRing,
        salt: [u8; SALT_BYTES],
        segment: u32,
    ) -> io::Result<Self> {
        let (id, master) = keys.first();
        let mut header = MAGIC.to_vec();
        header.extend_from_slice(&[VERSION, AES_256_GCM_STREAM, id.len() as u8]);
        header.extend_from_slice(id.as_bytes());
        header.extend_from_slice(&salt);
        file.write_all(&header)?;
        let mut segments = Segments::new(master, salt);
        Ok(Self {
            file,
            header,
            cipher: Some(EncryptorBE32::from_aead(segments.next(), (&NONCE_PREFIX).into())),
            segments,
            blocks: 0,
            segment,
            block: Vec::with_capacity(BLOCK + TAG),
            sealed: Vec::with_capacity(size_of::<u32>() + BLOCK + TAG),
            written: 0,
        })
    }

    /// Writes the end marker and flushes the file. No writes are allowed afterwards. Calling this again has no effect.
    pub fn end(&mut self) -> io::Result<()> {
        self.drain()?;
        if let Some(cipher) = self.cipher.take() {
            cipher
                .encrypt_last_in_place(&self.header, &mut self.block)
                .map_err(|_| encryption_error())?;
            self.seal(LAST_BLOCK_FLAG);
            self.drain()?;
        }
        self.file.flush()
    }

    /// Writes the end marker and returns the flushed file.
    pub fn finish(mut self) -> io::Result<W> {
        self.end()?;
        Ok(self.file)
    }

    /// Returns the underlying file.
    pub fn get_ref(&self) -> &W {
        &self.file
    }

    /// Returns the underlying file, mutably.
    pub(super) fn get_mut(&mut self) -> &mut W {
        &mut self.file
    }

    /// Encrypts the buffered plaintext, if any.
    fn encrypt(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        if self.blocks == self.segment {
            self.cipher = Some(EncryptorBE32::from_aead(
                self.segments.next(),
                (&NONCE_PREFIX).into(),
            ));
            self.blocks = 0;
        }
        let cipher = self.cipher.as_mut().ok_or_else(ended)?;
        cipher
            .encrypt_next_in_place(&self.header, &mut self.block)
            .map_err(|_| encryption_error())?;
        self.blocks += 1;
        self.seal(0);
        Ok(())
    }

    /// Queues the encrypted block for writing.
    fn seal(&mut self, last: u32) {
        self.sealed
            .extend_from_slice(&(self.block.len() as u32 | last).to_le_bytes());
        self.sealed.extend_from_slice(&self.block);
        self.block.clear();
    }

    /// Writes the queued ciphertext to the file.
    fn drain(&mut self) -> io::Result<()> {
        while self.written < self.sealed.len() {
            match self.file.write(&self.sealed[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.sealed.clear();
        self.written = 0;
        Ok(())
    }
}

fn ended() -> io::Error {
    io::Error::other("the end of the encrypted file has been written")
}

/// Returns the error for a failed encryption. It should never occur, because blocks are small and the key changes
/// before the nonces run out.
fn encryption_error() -> io::Error {
    io::Error::other("a block could not be encrypted")
}

impl<W: Write> Write for EncryptWriter<W> {
    /// Buffers bytes for encryption. On error, no bytes are consumed.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.drain()?;
        if self.cipher.is_none() {
            return Err(ended());
        }
        if self.block.len() == BLOCK {
            self.encrypt()?;
            self.drain()?;
        }
        let taken = bytes.len().min(BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.drain()?;
        self.encrypt()?;
        self.drain()?;
        self.file.flush()
    }
}
