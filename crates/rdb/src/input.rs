//! Input sources for the decoder: a byte slice or a stream. Length prefixes in the input are not trusted.

use std::io::{self, Read};

use crate::crc64::Crc64;
use crate::error::RdbError;

/// Number of bytes requested from a stream per read. Reading in chunks prevents a corrupt length prefix from causing a
/// huge allocation.
const READ_CHUNK_BYTES: usize = 64 << 10;

/// A source of bytes.
pub trait RdbInput {
    /// Fills `buf`.
    ///
    /// # Errors
    /// Returns an error if the input ends early or the read fails.
    fn fill(&mut self, buf: &mut [u8]) -> Result<(), RdbError>;

    /// Appends `len` bytes to `out`, which grows only as bytes arrive.
    ///
    /// # Errors
    /// Returns an error if the input ends early or the read fails.
    fn append(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), RdbError>;
}

impl RdbInput for &mut dyn RdbInput {
    fn fill(&mut self, buf: &mut [u8]) -> Result<(), RdbError> {
        (**self).fill(buf)
    }

    fn append(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), RdbError> {
        (**self).append(len, out)
    }
}

impl RdbInput for &[u8] {
    fn fill(&mut self, buf: &mut [u8]) -> Result<(), RdbError> {
        let (taken, rest) = self.split_at_checked(buf.len()).ok_or(RdbError::Truncated)?;
        buf.copy_from_slice(taken);
        *self = rest;
        Ok(())
    }

    fn append(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), RdbError> {
        let len = usize::try_from(len).map_err(|_| RdbError::Truncated)?;
        let (taken, rest) = self.split_at_checked(len).ok_or(RdbError::Truncated)?;
        out.extend_from_slice(taken);
        *self = rest;
        Ok(())
    }
}

/// A buffered stream that counts and checksums the bytes consumed.
pub struct StreamInput<R> {
    stream: R,
    buffer: Box<[u8]>,
    /// The unconsumed part of the buffer is `from..to`.
    from: usize,
    to: usize,
    /// Number of bytes at the start of the buffer that are already included in the checksum.
    summed: usize,
    /// Number of bytes in the stream that precede the buffer's first byte.
    before: u64,
    crc: Option<Crc64>,
}

impl<R: Read> StreamInput<R> {
    /// Wraps `stream`. Computes a checksum if `checked` is set.
    pub fn new(stream: R, checked: bool) -> Self {
        Self {
            stream,
            buffer: vec![0; READ_CHUNK_BYTES].into(),
            from: 0,
            to: 0,
            summed: 0,
            before: 0,
            crc: checked.then(Crc64::new),
        }
    }

    /// Returns the number of bytes consumed so far.
    pub fn offset(&self) -> u64 {
        self.before + self.from as u64
    }

    /// Returns the checksum of the bytes consumed so far, or `None` if checksumming is off.
    pub fn checksum(&mut self) -> Option<u64> {
        self.update_checksum();
        self.crc.as_ref().map(Crc64::get)
    }

    fn update_checksum(&mut self) {
        if let Some(crc) = &mut self.crc {
            crc.update(&self.buffer[self.summed..self.from]);
        }
        self.summed = self.from;
    }

    /// Consumes and returns up to `most` bytes. Returns an empty slice at the end of the stream.
    fn next_chunk(&mut self, most: usize) -> Result<&[u8], RdbError> {
        if self.from == self.to {
            self.update_checksum();
            self.before += self.to as u64;
            (self.from, self.to, self.summed) = (0, 0, 0);
            self.to = loop {
                match self.stream.read(&mut self.buffer) {
                    Ok(n) => break n,
                    Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                    Err(e) => return Err(RdbError::Io(e)),
                }
            };
        }
        let taken = self.from..self.to.min(self.from + most);
        self.from = taken.end;
        Ok(&self.buffer[taken])
    }

    /// Returns the underlying stream.
    pub(crate) fn stream(&self) -> &R {
        &self.stream
    }

    /// Returns the underlying stream.
    pub(crate) fn stream_mut(&mut self) -> &mut R {
        &mut self.stream
    }

    /// Returns the unconsumed buffered bytes and the underlying stream.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        (self.buffer[self.from..self.to].to_vec(), self.stream)
    }

    /// Returns `true` if no bytes remain.
    ///
    /// # Errors
    /// Returns an error if the read fails.
    pub fn is_at_end(&mut self) -> Result<bool, RdbError> {
        let empty = self.next_chunk(1)?.is_empty();
        if !empty {
            self.from -= 1;
        }
        Ok(empty)
    }
}

impl<R> std::fmt::Debug for StreamInput<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamInput")
            .field("offset", &(self.before + self.from as u64))
            .finish_non_exhaustive()
    }
}

impl<R: Read> RdbInput for StreamInput<R> {
    fn fill(&mut self, buf: &mut [u8]) -> Result<(), RdbError> {
        let mut rest = buf;
        while !rest.is_empty() {
            let chunk = self.next_chunk(rest.len())?;
            if chunk.is_empty() {
                return Err(RdbError::Truncated);
            }
            let (head, tail) = rest.split_at_mut(chunk.len());
            head.copy_from_slice(chunk);
            rest = tail;
        }
        Ok(())
    }

    fn append(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), RdbError> {
        let mut left = len;
        out.reserve(left.min(READ_CHUNK_BYTES as u64) as usize);
        while left > 0 {
            let chunk = self.next_chunk(usize::try_from(left).unwrap_or(usize::MAX))?;
            if chunk.is_empty() {
                return Err(RdbError::Truncated);
            }
            left -= chunk.len() as u64;
            out.extend_from_slice(chunk);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crc64::checksum;

    /// A reader that returns one byte at a time.
    struct OneByteReader<'a>(&'a [u8]);

    impl Read for OneByteReader<'_> {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            let (Some((first, rest)), false) = (self.0.split_first(), buf.is_empty()) else {
                return Ok(0);
            };
            buf[0] = *first;
            self.0 = rest;
            Ok(1)
        }
    }

    #[test]
    fn stream_counts_and_checksums_consumed_bytes() {
        let bytes: Vec<u8> = (0..200_000u32).map(|i| (i * 7) as u8).collect();
        let mut whole = StreamInput::new(&bytes[..], true);
        let mut drops = StreamInput::new(OneByteReader(&bytes[..1000]), true);
        let mut three = [0; 3];
        whole.fill(&mut three).unwrap();
        drops.fill(&mut three).unwrap();
        assert_eq!(three, [0, 7, 14]);
        assert_eq!(drops.checksum(), Some(checksum(&bytes[..3])));
        let mut out = Vec::new();
        drops.append(997, &mut out).unwrap();
        assert!(drops.is_at_end().unwrap());
        assert_eq!(
            (drops.offset(), drops.checksum()),
            (1000, Some(checksum(&bytes[..1000])))
        );
        out.clear();
        whole.append(150_000, &mut out).unwrap();
        assert_eq!(out, bytes[3..150_003]);
        assert!(!whole.is_at_end().unwrap());
        assert_eq!(
            (whole.offset(), whole.checksum()),
            (150_003, Some(checksum(&bytes[..150_003])))
        );
    }

    #[test]
    fn bogus_length_allocates_little() {
        let mut stream = StreamInput::new(&b"abc"[..], false);
        let mut out = Vec::new();
        assert!(matches!(
            stream.append(u64::MAX, &mut out),
            Err(RdbError::Truncated)
        ));
        assert!(out.capacity() <= READ_CHUNK_BYTES);
        let mut slice = &b"abc"[..];
        assert!(matches!(slice.append(4, &mut out), Err(RdbError::Truncated)));
        assert!(matches!(slice.fill(&mut [0; 4]), Err(RdbError::Truncated)));
        assert_eq!(stream.checksum(), None);
    }
}
