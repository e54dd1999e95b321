//! A segment: an append-only file of records.
//!
//! ```text
//!  | size u32 | size check u32 | key length u32 | key | body | checksum or AES-GCM tag | zeros up to 16 bytes |
//!                               `---------------- size bytes; encrypted, if the segment is ----------------'
//! ```
//!
//! Both checks depend on the record's offset and on a random seed or key of the segment. The bytes of any other record
//! therefore fail them. With the size check, a scan finds the next record after damage. The nonce is the offset. It
//! is never used for other bytes, because a failed write is repeated unchanged, and a later process only reads.
//! The key exists only in memory and in the base file of the AOF.
//!
//! Must not know: the keyspace, the other segments.

use std::io;
use std::sync::{Arc, OnceLock};

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{AeadInOut, KeyInit};
use holdfast_storage::cold::ColdError;
use parking_lot::RwLock;
use twox_hash::XxHash3_64;

use crate::compress::Dictionary;
use crate::files::{BLOCK_BYTES, SegmentFile};

/// Records start at multiples of this many bytes.
pub(crate) const RECORD_UNIT_BYTES: usize = 16;
pub(crate) const HEADER_BYTES: usize = 8;
/// The most bytes that a record adds to its key and its body.
pub(crate) const MAX_OVERHEAD_BYTES: usize = HEADER_BYTES + 4 + 16 + RECORD_UNIT_BYTES;

/// The position and the padded length of a record, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) offset: u64,
    pub(crate) len: usize,
}

/// The position of the logarithm in [`Place::encode`]'s word.
const LOG_SHIFT: u32 = 58;

impl Place {
    /// Returns the bytes that a keyspace entry keeps: five for a small value, and at most eight. They are the offset, the
    /// length and, if compression hides a large size, the logarithm of `plain_len`.
    pub(crate) fn encode(self, plain_len: usize) -> Vec<u8> {
        let unit = RECORD_UNIT_BYTES as u64;
        let is_hidden = plain_len > (2 * self.len).max(BLOCK_BYTES);
        let log = if is_hidden {
            u64::from(plain_len.ilog2())
        } else {
            0
        };
        let word = (log << LOG_SHIFT) | ((self.len as u64 / unit) << 32) | (self.offset / unit);
        word.to_le_bytes()[..8 - word.leading_zeros() as usize / 8].to_vec()
    }

    pub(crate) fn decode(data: &[u8]) -> Self {
        let word = word_of(data) & ((1 << LOG_SHIFT) - 1);
        Self {
            offset: u64::from(word as u32) * RECORD_UNIT_BYTES as u64,
            len: (word >> 32) as usize * RECORD_UNIT_BYTES,
        }
    }

    /// Estimates the `plain_len` that was given to [`Self::encode`].
    pub(crate) fn plain_len(data: &[u8]) -> usize {
        ((3 << (word_of(data) >> LOG_SHIFT)) / 2).max(Self::decode(data).len)
    }
}

fn word_of(data: &[u8]) -> u64 {
    data.iter()
        .rev()
        .fold(0, |word, byte| word << 8 | u64::from(*byte))
}

/// A record that has passed its checks.
#[derive(Debug)]
pub(crate) struct Record(Vec<u8>);

impl Record {
    /// Returns the key and the body.
    pub(crate) fn parts(&self) -> (&[u8], &[u8]) {
        let (key_len, rest) = self
            .0
            .split_first_chunk()
            .expect("`Segment::append` has written it");
        rest.split_at(u32::from_le_bytes(*key_len) as usize)
    }
}

/// The random values on which the checks and the encryption of a segment depend.
pub(crate) struct Secrets {
    pub(crate) seed: u64,
    /// The AES key, if the segment is encrypted.
    pub(crate) key: Option<[u8; 32]>,
}

impl Secrets {
    pub(crate) fn random(encrypts: bool) -> Self {
        Self {
            seed: rand::random(),
            key: encrypts.then(rand::random),
        }
    }
}

/// One file, and the records that are not written yet.
pub(crate) struct Segment {
    pub(crate) id: u64,
    pub(crate) dictionary: Arc<Dictionary>,
    file: Box<dyn SegmentFile>,
    pub(crate) secrets: Secrets,
    cipher: Option<Box<Aes256Gcm>>,
    tail: RwLock<Tail>,
    /// The result of [`Self::sync`].
    is_synced: OnceLock<bool>,
}

/// The last records. They are read from here until a write has succeeded.
#[derive(Default)]
struct Tail {
    offset: u64,
    bytes: Vec<u8>,
}

impl std::fmt::Debug for Segment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Segment").field(&self.id).finish()
    }
}

impl Segment {
    pub(crate) fn new(
        id: u64,
        file: Box<dyn SegmentFile>,
        dictionary: Arc<Dictionary>,
        secrets: Secrets,
    ) -> Self {
        Self {
            id,
            dictionary,
            file,
            cipher: (secrets.key.as_ref()).map(|key| Box::new(Aes256Gcm::new(key.into()))),
            secrets,
            tail: RwLock::default(),
            is_synced: OnceLock::new(),
        }
    }

    /// Declares that an earlier process has written and synced the first `bytes` of the file.
    pub(crate) fn with_synced(mut self, bytes: u64) -> Self {
        self.tail.get_mut().offset = bytes;
        self.is_synced = true.into();
        self
    }

    /// Returns `true` if the file is durable. Nothing may be appended afterwards. A failure is final, because the
    /// kernel reports it only once.
    pub(crate) fn sync(&self) -> bool {
        *self.is_synced.get_or_init(|| {
            let warn = |error: &io::Error| {
                tracing::warn!(
                    segment = self.id,
                    "Cannot sync a segment in tier-dir, so the append only file gets its values: {error}"
                );
            };
            self.file.sync().inspect_err(warn).is_ok()
        })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.cipher.is_some()
    }

    /// Returns the size of the segment in bytes, including the part that is not written yet.
    pub(crate) fn len(&self) -> u64 {
        let tail = self.tail.read();
        tail.offset + tail.bytes.len() as u64
    }

    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.tail.read().bytes.len()
    }

    /// Adds a record in memory. Only one thread at a time may call this method or [`Self::flush`].
    pub(crate) fn append(&self, key: &[u8], body: &[u8]) -> Place {
        let offset = self.len();
        let mut sealed = Vec::with_capacity(key.len() + body.len() + MAX_OVERHEAD_BYTES);
        for part in [&(key.len() as u32).to_le_bytes(), key, body] {
            sealed.extend_from_slice(part);
        }
        match &self.cipher {
            Some(cipher) => (cipher.encrypt_in_place(&nonce(offset).into(), &[], &mut sealed))
                .expect("a record is far below the limit of AES-GCM"),
            None => sealed.extend(self.checksum(offset, &sealed)),
        }
        let size = (sealed.len() as u32).to_le_bytes();
        let len = (HEADER_BYTES + sealed.len()).next_multiple_of(RECORD_UNIT_BYTES);
        let bytes = &mut self.tail.write().bytes;
        let end = bytes.len() + len;
        for part in [&size, &self.checksum(offset, &size)[..4], &sealed] {
            bytes.extend_from_slice(part);
        }
        bytes.resize(end, 0);
        Place { offset, len }
    }

    /// Writes the appended records to the file, and returns the number of bytes. After an error, they stay in memory.
    pub(crate) fn flush(&self) -> io::Result<usize> {
        let tail = self.tail.read();
        self.file.write(tail.offset, &tail.bytes)?;
        let written = tail.bytes.len().next_multiple_of(BLOCK_BYTES);
        let offset = tail.offset + written as u64;
        drop(tail);
        let bytes = Vec::new();
        *self.tail.write() = Tail { offset, bytes };
        Ok(written)
    }

    /// Returns up to `len` bytes. A whole record is never cut short, unless the file is.
    pub(crate) fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, ColdError> {
        let tail = self.tail.read();
        if let Some(start) = offset.checked_sub(tail.offset) {
            let bytes = tail.bytes.get(start as usize..).unwrap_or_default();
            return Ok(bytes[..len.min(bytes.len())].to_vec());
        }
        let len = (tail.offset - offset).min(len as u64) as usize;
        drop(tail);
        let failed = |error: io::Error| ColdError::Io(error.raw_os_error().unwrap_or(nix::libc::EIO));
        self.file.read(offset, len).map_err(failed)
    }

    /// Returns the place of the record whose header is at the start of `bytes`, or `None` if there is no header.
    pub(crate) fn place_at(&self, offset: u64, bytes: &[u8]) -> Option<Place> {
        let len = (HEADER_BYTES + self.size_at(offset, bytes)?).next_multiple_of(RECORD_UNIT_BYTES);
        Some(Place { offset, len })
    }

    /// Checks and decrypts the record at the start of `bytes`.
    pub(crate) fn open(&self, offset: u64, bytes: &[u8]) -> Option<Record> {
        let sealed = bytes.get(HEADER_BYTES..HEADER_BYTES + self.size_at(offset, bytes)?)?;
        let Some(cipher) = &self.cipher else {
            let (content, checksum) = sealed.split_last_chunk()?;
            return (*checksum == self.checksum(offset, content)).then(|| Record(content.to_vec()));
        };
        let mut content = sealed.to_vec();
        cipher
            .decrypt_in_place(&nonce(offset).into(), &[], &mut content)
            .ok()?;
        Some(Record(content))
    }

    fn size_at(&self, offset: u64, bytes: &[u8]) -> Option<usize> {
        let (size, rest) = bytes.split_first_chunk::<4>()?;
        let is_valid = *size != [0; 4] && rest.starts_with(&self.checksum(offset, size)[..4]);
        is_valid.then_some(u32::from_le_bytes(*size) as usize)
    }

    fn checksum(&self, offset: u64, bytes: &[u8]) -> [u8; 8] {
        XxHash3_64::oneshot_with_seed(self.secrets.seed ^ offset, bytes).to_le_bytes()
    }
}

fn nonce(offset: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&offset.to_le_bytes());
    nonce
}
