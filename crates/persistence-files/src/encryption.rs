//! Encryption at rest: a file is stored as a stream of authenticated blocks.
//!
//! ```text
//!  0      8        9          10         11      11+n    43+n
//!  +------+--------+----------+----------+-------+-------+---------+---------+-...-+---------+
//!  | magic| version| algorithm| length n | key id| salt  | block 0 | block 1 |     | block k |
//!  | 8    | 1      | 1        | 1        | n     | 32    |         |         |     | (last)  |
//!  +------+--------+----------+----------+-------+-------+---------+---------+-...-+---------+
//!
//!  block:  u32, little endian: bytes that follow, the top bit says "last" | ciphertext | tag, 16 bytes
//! ```
//!
//! Blocks are grouped into segments of 2^24. Each segment has its own key, derived with HKDF-SHA256 from the master
//! key, the file's salt and the segment number. Blocks use AES-256-GCM in the STREAM construction (Hoang, Reyhanitabar,
//! Rogaway, Vizár, 2015). The nonce consists of the block number and a last-block flag, so modified, missing, repeated
//! or reordered blocks are detected, as is truncation. The header is authenticated with every block.
//!
//! [`EncryptedFs`] applies this transparently to all file reads and writes.
//!
//! Must not know: what is in the file.

mod files;
mod keys;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use files::EncryptedFs;
pub use keys::{KeyFileError, KeyRing};
pub use read::{AllowedEnd, DecryptReader};
pub use write::EncryptWriter;

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::KeyInit;
use hkdf::Hkdf;
use sha2::Sha256;

const MAGIC: &[u8; 8] = b"HOLDFENC";
const VERSION: u8 = 1;
const AES_256_GCM_STREAM: u8 = 1;
const SALT_BYTES: usize = 32;
const TAG: usize = 16;
/// Plaintext size of a full block, in bytes.
const BLOCK: usize = 64 << 10;
/// The last-block flag: the top bit of a block's length field.
const LAST_BLOCK_FLAG: u32 = 1 << 31;
/// Number of blocks after which the encryption key changes. The number is small enough that nonces never repeat, and
/// that each key stays far below the AES-GCM data limit.
const BLOCKS_PER_SEGMENT: u32 = 1 << 24;
/// The constant first 7 bytes of the 12-byte nonce. The STREAM construction supplies the other 5 bytes. A constant
/// prefix is safe because no two files share a key.
const NONCE_PREFIX: [u8; 7] = [0; 7];

/// An error from reading an encrypted file. The file is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DecryptError {
    /// The file does not start with the encryption header.
    #[error("the file is not encrypted by this server")]
    NotEncrypted,
    /// The file was encrypted by a newer server version.
    #[error("the file's encryption has format version {0}, this server knows version {VERSION}")]
    Version(u8),
    /// The key named in the header is not in the key file.
    #[error("the file is encrypted with key \"{0}\", which is not in the encryption-key-file")]
    UnknownKey(String),
    /// No keys are configured.
    #[error("the file is encrypted with key \"{0}\", and there is no encryption-key-file")]
    NoKeys(String),
    /// A block failed authentication. Either the block was modified, or the key file has the wrong key for this key ID.
    #[error(
        "block {block} at byte {at} of the encrypted file is damaged, or the key named \"{key}\" is not the one that it was written with"
    )]
    Damaged {
        /// Number of the block.
        block: u32,
        /// File offset of the block.
        at: u64,
        /// Id of the key.
        key: String,
    },
    /// The file is truncated.
    #[error("the encrypted file is cut off at byte {at}")]
    Truncated {
        /// End offset of the last complete block.
        at: u64,
    },
    /// The file has data after its final block.
    #[error("the encrypted file has trailing data at byte {at}")]
    Trailing {
        /// End offset of the final block.
        at: u64,
    },
    /// The file could not be read.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl From<DecryptError> for std::io::Error {
    fn from(error: DecryptError) -> Self {
        match error {
            DecryptError::Io(error) => error,
            DecryptError::Truncated { .. } => Self::new(std::io::ErrorKind::UnexpectedEof, error),
            other => Self::new(std::io::ErrorKind::InvalidData, other),
        }
    }
}

/// Returns `true` if a file that starts with these bytes is encrypted. Eight bytes are enough.
pub fn is_encrypted(beginning: &[u8]) -> bool {
    beginning.starts_with(MAGIC)
}

/// Derives a new encryption key for each segment (a fixed number of blocks) of a file.
struct Segments {
    master: zeroize::Zeroizing<[u8; 32]>,
    salt: [u8; SALT_BYTES],
    /// Number of the next segment.
    next: u32,
}

impl Segments {
    fn new(master: &[u8; 32], salt: [u8; SALT_BYTES]) -> Self {
        Self {
            master: zeroize::Zeroizing::new(*master),
            salt,
            next: 0,
        }
    }

    fn next(&mut self) -> Aes256Gcm {
        self.next = self.next.wrapping_add(1);
        self.key_of(self.next.wrapping_sub(1))
    }

    fn key_of(&self, number: u32) -> Aes256Gcm {
        let mut key = zeroize::Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(Some(&self.salt), &*self.master)
            .expand_multi_info(&[b"holdfast file", &number.to_be_bytes()], &mut *key)
            .expect("HKDF can produce 32 bytes");
        Aes256Gcm::new((&*key).into())
    }
}
