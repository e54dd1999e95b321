//! Reads and decrypts encrypted files.

use std::io::{self, Read};

use aead_stream::{DecryptorBE32, NewStream, StreamBE32, StreamPrimitive};
use aes_gcm::Aes256Gcm;

use super::{
    AES_256_GCM_STREAM, BLOCK, BLOCKS_PER_SEGMENT, DecryptError, KeyRing, LAST_BLOCK_FLAG, MAGIC,
    NONCE_PREFIX, SALT_BYTES, Segments, TAG, VERSION, is_encrypted,
};
use crate::fs::MAX_ZERO_BYTES;

/// The accepted ways for a file to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedEnd {
    /// The file must end with a block that has the last-block flag. Otherwise the file counts as truncated.
    Marked,
    /// The file may end after any complete block. This is normal for a log that is still being written or was
    /// interrupted by a crash.
    AnyBlock,
}

/// A stored read error. Once a read has failed, every later read returns the same error.
#[derive(Clone, Copy)]
enum StickyError {
    Truncated,
    Damaged,
    Trailing,
}

/// A decrypting reader. It returns bytes only after their block has been authenticated.
pub struct DecryptReader<R> {
    file: R,
    header: Vec<u8>,
    key_id: String,
    segments: Segments,
    /// The cipher, or `None` once the last block has been read.
    cipher: Option<DecryptorBE32<Aes256Gcm>>,
    /// Number of blocks decrypted with the current key. The key changes every `segment` blocks.
    blocks: u32,
    segment: u32,
    end: AllowedEnd,
    /// The first error, after which nothing more is read.
    failed: Option<StickyError>,
    block: Vec<u8>,
    given: usize,
    /// Number of the next block.
    number: u32,
    /// File offset of the next block.
    at: u64,
}

impl<R: Read> DecryptReader<R> {
    /// Reads the header and finds the key.
    pub fn new(file: R, keys: &KeyRing, end: AllowedEnd) -> Result<Self, DecryptError> {
        Self::with_segment(file, Some(keys), end, BLOCKS_PER_SEGMENT)
    }

    /// Creates a reader that derives a new decryption key after every `segment` blocks. The key ring `keys` is
    /// optional.
    pub(super) fn with_segment(
        mut file: R,
        keys: Option<&KeyRing>,
        end: AllowedEnd,
        segment: u32,
    ) -> Result<Self, DecryptError> {
        let mut header = vec![0; MAGIC.len() + 3];
        let got = read_up_to(&mut file, &mut header)?;
        if !is_encrypted(&header[..got]) {
            return Err(DecryptError::NotEncrypted);
        }
        if got < header.len() {
            return Err(DecryptError::Truncated { at: 0 });
        }
        let (version, algorithm, id_len) = (header[8], header[9], header[10] as usize);
        if version != VERSION || algorithm != AES_256_GCM_STREAM {
            return Err(DecryptError::Version(version.max(algorithm)));
        }
        let mut rest = vec![0; id_len + SALT_BYTES];
        if read_up_to(&mut file, &mut rest)? < rest.len() {
            return Err(DecryptError::Truncated { at: 0 });
        }
        let (id, salt) = rest.split_at(id_len);
        let shown = || id.escape_ascii().to_string();
        let keys = keys.ok_or_else(|| DecryptError::NoKeys(shown()))?;
        let (key_id, master) = keys.find(id).ok_or_else(|| DecryptError::UnknownKey(shown()))?;
        let key_id = key_id.to_owned();
        let mut segments = Segments::new(master, salt.try_into().expect("split to be that long"));
        let cipher = DecryptorBE32::from_aead(segments.next(), (&NONCE_PREFIX).into());
        header.extend_from_slice(&rest);
        Ok(Self {
            file,
            at: header.len() as u64,
            header,
            key_id,
            segments,
            cipher: Some(cipher),
            blocks: 0,
            segment,
            end,
            failed: None,
            block: Vec::new(),
            given: 0,
            number: 0,
        })
    }

    /// Returns the end offset of the most recently read block. All data before this offset has been authenticated.
    pub fn valid_up_to(&self) -> u64 {
        self.at
    }

    /// Returns `true` if the block marked as last has been read.
    pub fn has_ended(&self) -> bool {
        self.cipher.is_none()
    }

    /// Returns the ID of the key that the file is encrypted with.
    pub fn key_id(&self) -> &str {
        &self.key_id
    }

    /// Returns the number of unread bytes in the current block.
    pub(super) fn remaining_in_block(&self) -> usize {
        self.block.len() - self.given
    }

    /// Reads the next block. Returns `false` at the end of the file.
    fn next_block(&mut self) -> Result<bool, DecryptError> {
        self.block.clear();
        self.given = 0;
        let read = match self.failed {
            Some(failed) => Err(failed),
            None => self.read_block()?,
        };
        read.map_err(|failed| {
            self.block.clear();
            self.failed = Some(failed);
            let at = self.at;
            match failed {
                StickyError::Truncated => DecryptError::Truncated { at },
                StickyError::Trailing => DecryptError::Trailing { at },
                StickyError::Damaged => DecryptError::Damaged {
                    block: self.number,
                    at,
                    key: self.key_id.clone(),
                },
            }
        })
    }

    fn read_block(&mut self) -> io::Result<Result<bool, StickyError>> {
        let mut word = [0; 4];
        let got = read_up_to(&mut self.file, &mut word)?;
        if self.cipher.is_none() {
            return Ok(if got == 0 {
                Ok(false)
            } else {
                Err(StickyError::Trailing)
            });
        }
        if got == 0 && self.end == AllowedEnd::AnyBlock {
            return Ok(Ok(false));
        }
        if got < word.len() {
            return Ok(Err(StickyError::Truncated));
        }
        let word = u32::from_le_bytes(word);
        let (last, len) = (word & LAST_BLOCK_FLAG != 0, (word & !LAST_BLOCK_FLAG) as usize);
        if !(TAG..=BLOCK + TAG).contains(&len) {
            // The zeros may have begun inside the length.
            return Ok(Err(self.classify(len < TAG && !last, 0)?));
        }
        self.block.resize(len, 0);
        let got = read_up_to(&mut self.file, &mut self.block)?;
        if got < len {
            return Ok(Err(if self.has_other_length(word, got) {
                StickyError::Damaged
            } else {
                StickyError::Truncated
            }));
        }
        let zeros = self
            .block
            .iter()
            .rev()
            .take(TAG)
            .take_while(|byte| **byte == 0)
            .count();
        if !self.decrypt(last) {
            return Ok(Err(self.classify(zeros > 0, zeros)?));
        }
        self.number = self.number.wrapping_add(1);
        self.at += (word_len() + len) as u64;
        Ok(Ok(true))
    }

    /// Returns the error for an invalid block. A log counts as truncated there if the block `is_zeroed` at its end, and
    /// only zeros follow. A power loss leaves them if the file's length was on disk before its bytes.
    ///
    /// `zeros` is the number of them in the block. Fewer than a tag has could be chance.
    fn classify(&mut self, is_zeroed: bool, zeros: usize) -> io::Result<StickyError> {
        if !is_zeroed || self.end == AllowedEnd::Marked {
            return Ok(StickyError::Damaged);
        }
        let mut zeros = zeros as u64;
        self.block.resize(BLOCK, 0);
        while zeros <= MAX_ZERO_BYTES {
            let got = read_up_to(&mut self.file, &mut self.block)?;
            if got == 0 && zeros >= TAG as u64 {
                return Ok(StickyError::Truncated);
            }
            if got == 0 || self.block[..got].iter().any(|byte| *byte != 0) {
                break;
            }
            zeros += got as u64;
        }
        Ok(StickyError::Damaged)
    }

    /// Distinguishes a truncated block from a complete block that has one corrupt byte in its length field. Returns
    /// `true` in the second case. `got` is the number of bytes that could be read.
    ///
    /// Without this check, recovery would treat the corrupt block as the end of the file and discard all later data.
    fn has_other_length(&self, word: u32, got: usize) -> bool {
        let own = word.to_le_bytes();
        let words = (0..own.len()).flat_map(|place| {
            (0..=u8::MAX).map(move |byte| {
                let mut other = own;
                other[place] = byte;
                u32::from_le_bytes(other)
            })
        });
        words.into_iter().any(|word| {
            let (last, len) = (word & LAST_BLOCK_FLAG != 0, (word & !LAST_BLOCK_FLAG) as usize);
            if len < TAG || len > got {
                return false;
            }
            let is_next = self.blocks == self.segment && !last;
            let (segment, place) = match is_next {
                true => (self.segments.next, 0),
                false => (self.segments.next.wrapping_sub(1), self.blocks),
            };
            let cipher = StreamBE32::from_aead(self.segments.key_of(segment), (&NONCE_PREFIX).into());
            let mut block = self.block[..len].to_vec();
            cipher
                .decrypt_in_place(place, last, &self.header, &mut block)
                .is_ok()
        })
    }

    /// Decrypts the current block. Returns `false` if authentication fails.
    fn decrypt(&mut self, last: bool) -> bool {
        // Switch to the next key after every `segment` blocks. The file's last block is an exception: the writer
        // encrypts it with the current key, so the reader must not switch either.
        if self.blocks == self.segment && !last {
            self.cipher = Some(DecryptorBE32::from_aead(
                self.segments.next(),
                (&NONCE_PREFIX).into(),
            ));
            self.blocks = 0;
        }
        self.blocks += 1;
        if last {
            let cipher = self.cipher.take().expect("checked by the caller");
            return cipher
                .decrypt_last_in_place(&self.header, &mut self.block)
                .is_ok();
        }
        let cipher = self.cipher.as_mut().expect("checked by the caller");
        cipher
            .decrypt_next_in_place(&self.header, &mut self.block)
            .is_ok()
    }
}

const fn word_len() -> usize {
    size_of::<u32>()
}

impl<R: Read> Read for DecryptReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.given == self.block.len() {
            if out.is_empty() || !self.next_block()? {
                return Ok(0);
            }
        }
        let bytes = &self.block[self.given..];
        let count = bytes.len().min(out.len());
        out[..count].copy_from_slice(&bytes[..count]);
        self.given += count;
        Ok(count)
    }
}

/// Reads until `out` is full or the file ends.
pub(super) fn read_up_to(file: &mut impl Read, out: &mut [u8]) -> io::Result<usize> {
    let mut got = 0;
    while got < out.len() {
        match file.read(&mut out[got..]) {
            Ok(0) => break,
            Ok(count) => got += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(got)
}
