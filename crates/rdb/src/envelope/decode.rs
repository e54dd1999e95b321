//! Decompresses the frame that follows an envelope. The caller supplies input as it arrives, and takes the output in
//! pieces of its own choice, so memory is bounded whatever the input expands to.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

use zstd::stream::raw::{DParameter, Operation};

use super::{Codec, Content, EnvelopeError};

/// A Zstandard frame may ask for a window of up to 8 MiB, as RFC 8878 recommends. Levels up to 19 stay within that.
const ZSTD_MAX_WINDOW_LOG: u32 = 23;
/// Largest block that the LZ4 frame format allows, in bytes.
const LZ4_MAX_BLOCK_BYTES: usize = 4 << 20;

/// A decompressor that never waits for input.
pub struct Decoder {
    frame: FrameDecoder,
    codec: Codec,
    content: Content,
    has_ended: bool,
}

enum FrameDecoder {
    Lz4(Lz4Decoder),
    Zstd(ZstdDecoder),
}

struct Lz4Decoder {
    decoder: lz4::Decoder<Input>,
    /// Always has room to spare. If its output is full, the library reads beyond the end of the frame.
    block: Box<[u8]>,
    unread: Range<usize>,
}

struct ZstdDecoder {
    decoder: zstd::stream::raw::Decoder<'static>,
    input: Input,
    /// True if the last call filled its buffer. Other calls need input, because the library fails after several calls
    /// without progress.
    may_have_output: bool,
}

/// The bytes that have not been decoded yet. This is a cell because the LZ4 decoder lends its reader only immutably.
#[derive(Default)]
struct Input(RefCell<VecDeque<u8>>);

impl Decoder {
    /// Creates a decoder for the bytes that follow an envelope.
    pub fn new(codec: Codec, content: Content) -> Self {
        const CREATED: &str = "creating a decoder needs only a little memory";
        let frame = match codec {
            Codec::Lz4 => FrameDecoder::Lz4(Lz4Decoder {
                decoder: lz4::Decoder::new(Input::default()).expect(CREATED),
                block: vec![0; LZ4_MAX_BLOCK_BYTES + 1].into(),
                unread: 0..0,
            }),
            Codec::Zstd => {
                let mut decoder = zstd::stream::raw::Decoder::new().expect(CREATED);
                decoder
                    .set_parameter(DParameter::WindowLogMax(ZSTD_MAX_WINDOW_LOG))
                    .expect("the window size is valid");
                FrameDecoder::Zstd(ZstdDecoder {
                    decoder,
                    input: Input::default(),
                    may_have_output: false,
                })
            }
        };
        Self {
            frame,
            codec,
            content,
            has_ended: false,
        }
    }

    /// Adds input. To keep memory bounded, call this only after [`Self::read`] has returned 0.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input().borrow_mut().extend(bytes);
    }

    /// Decodes bytes into `buf`, and returns their number. Returns 0 if more input is needed or the snapshot has ended.
    ///
    /// # Errors
    /// Returns an error if the data is damaged or needs too large a window. The decoder must not be used afterwards.
    pub fn read(&mut self, buf: &mut [u8]) -> Result<usize, EnvelopeError> {
        let damaged = |what: String| EnvelopeError::Damaged(self.codec.name(), what);
        while !self.has_ended && !buf.is_empty() {
            let step = match &mut self.frame {
                FrameDecoder::Lz4(frame) => frame.step(buf),
                FrameDecoder::Zstd(frame) => frame.step(buf),
            };
            let (count, is_frame_end) = match step {
                Ok(step) => step,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(damaged(error.to_string())),
            };
            match (is_frame_end, self.content, self.codec) {
                // Valkey ends a Zstandard frame from time to time, because only the end has a checksum.
                (false, _, _) | (true, Content::Stream, Codec::Zstd) => {}
                (true, Content::Stream, Codec::Lz4) => return Err(damaged("the frame has ended".into())),
                (true, Content::Snapshot, _) => self.has_ended = true,
            }
            if count > 0 {
                return Ok(count);
            }
        }
        Ok(0)
    }

    /// Returns `true` if the frame of a snapshot is complete, and matches its checksums.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the input that has not been decoded. At the end of a snapshot, these are the bytes that follow its frame.
    pub(super) fn input(&self) -> &RefCell<VecDeque<u8>> {
        match &self.frame {
            FrameDecoder::Lz4(frame) => &frame.decoder.reader().0,
            FrameDecoder::Zstd(frame) => &frame.input.0,
        }
    }
}

impl std::fmt::Debug for Decoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Decoder")
            .field(&self.codec)
            .finish_non_exhaustive()
    }
}

impl Lz4Decoder {
    /// Returns the number of bytes decoded, and whether the frame has ended. Fails with `WouldBlock` if it needs input.
    fn step(&mut self, buf: &mut [u8]) -> io::Result<(usize, bool)> {
        if self.unread.is_empty() {
            self.unread = 0..self.decoder.read(&mut self.block)?;
        }
        let count = (&self.block[self.unread.clone()]).read(buf)?;
        self.unread.start += count;
        Ok((count, count == 0))
    }
}

impl ZstdDecoder {
    /// Returns the number of bytes decoded, and whether the frame has ended. Fails with `WouldBlock` if it needs input.
    fn step(&mut self, buf: &mut [u8]) -> io::Result<(usize, bool)> {
        let input = self.input.0.get_mut();
        if input.is_empty() && !self.may_have_output {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let status = self.decoder.run_on_buffers(input.as_slices().0, buf)?;
        input.drain(..status.bytes_read);
        self.may_have_output = status.bytes_written == buf.len();
        Ok((status.bytes_written, status.remaining == 0))
    }
}

impl Read for Input {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self.0.get_mut().read(buf)? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }
}
