//! Reads a snapshot that may be compressed.

use std::collections::VecDeque;
use std::io::{self, Read};

use super::{Codec, Content, Decoder, ENVELOPE_BYTES, EnvelopeError, Opening};

/// The source gets an empty read after this many bytes of output.
const CHECK_INTERVAL_BYTES: usize = 64 << 10;
/// Offset of the flags in a frame of either codec.
const FRAME_FLAGS_OFFSET: usize = 4;
/// The flag for a checksum of the whole content, in either codec.
const CONTENT_CHECKSUM_FLAG: u8 = 1 << 2;

/// A reader that decompresses its source if that starts with an envelope, and passes it through otherwise.
///
/// A few compressed bytes can expand to gigabytes. The source therefore gets reads with an empty buffer as the
/// output grows. A source that watches memory or keeps a connection alive does its checks then.
#[derive(Debug)]
pub(crate) struct Decompressor<R> {
    source: R,
    /// `Some` while the frame is being read.
    decoder: Option<Decoder>,
    /// Bytes that were read from the source, and are not part of the frame.
    ahead: VecDeque<u8>,
    codec: Option<Codec>,
    has_checksum: bool,
    /// Number of bytes of the envelope and the frame that were read from the source.
    received: u64,
    /// Number of bytes of output since the last empty read.
    unchecked_bytes: usize,
}

impl<R: Read> Decompressor<R> {
    /// Reads the envelope, if there is one.
    pub(crate) fn new(mut source: R) -> io::Result<Self> {
        let mut beginning = Vec::new();
        let mut read =
            |count: usize, into: &mut Vec<u8>| source.by_ref().take(count as u64).read_to_end(into);
        read(ENVELOPE_BYTES, &mut beginning)?;
        let codec = match Opening::parse(&beginning, Content::Snapshot)? {
            Opening::Plain | Opening::Incomplete => None,
            Opening::Compressed(codec) => Some(codec),
        };
        let (mut decoder, mut has_checksum, mut received) = (None, false, 0);
        if let Some(codec) = codec {
            read(FRAME_FLAGS_OFFSET + 1, &mut beginning)?;
            let frame = &beginning[ENVELOPE_BYTES..];
            has_checksum = frame
                .get(FRAME_FLAGS_OFFSET)
                .is_some_and(|flags| flags & CONTENT_CHECKSUM_FLAG != 0);
            decoder.insert(Decoder::new(codec, Content::Snapshot)).push(frame);
            received = std::mem::take(&mut beginning).len() as u64;
        }
        Ok(Self {
            source,
            decoder,
            ahead: beginning.into(),
            codec,
            has_checksum,
            received,
            unchecked_bytes: 0,
        })
    }

    /// Returns the codec, or `None` if the source is not compressed.
    pub(crate) fn codec(&self) -> Option<Codec> {
        self.codec
    }

    /// Returns `true` if the frame has a checksum of its content.
    pub(crate) fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// Returns the number of bytes of the envelope and the frame that have been decoded.
    pub(crate) fn decoded_bytes(&self) -> u64 {
        let waiting = self
            .decoder
            .as_ref()
            .map_or(0, |decoder| decoder.input().borrow().len());
        self.received - waiting as u64
    }

    /// Makes the following reads return the bytes after the frame. A read must have reported the frame's end.
    pub(crate) fn leave_frame(&mut self) {
        self.received = self.decoded_bytes();
        if let Some(decoder) = self.decoder.take() {
            self.ahead = decoder.input().take();
        }
    }

    /// Returns the bytes that were read ahead, and the source.
    pub(crate) fn into_rest(self) -> (VecDeque<u8>, R) {
        (self.ahead, self.source)
    }
}

impl<R: Read> Read for Decompressor<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let Some(decoder) = &mut self.decoder else {
            return match self.ahead.is_empty() {
                true => self.source.read(buf),
                false => self.ahead.read(buf),
            };
        };
        if self.unchecked_bytes >= CHECK_INTERVAL_BYTES {
            self.unchecked_bytes = 0;
            let _none = self.source.read(&mut [])?;
        }
        loop {
            let count = decoder.read(buf)?;
            if count > 0 || decoder.has_ended() || buf.is_empty() {
                self.unchecked_bytes += count;
                return Ok(count);
            }
            // `buf` serves as the input buffer meanwhile.
            match self.source.read(buf)? {
                0 => return Err(EnvelopeError::Truncated.into()),
                count => {
                    decoder.push(&buf[..count]);
                    self.received += count as u64;
                }
            }
        }
    }
}
