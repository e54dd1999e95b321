//! Compresses a snapshot or stream piece by piece, in memory.

use std::cell::RefCell;
use std::io::{self, Write};

use lz4::liblz4::BlockChecksum;
use lz4::{BlockMode, BlockSize, ContentChecksum};

use super::{Codec, Content, envelope};

/// The fastest regular level of Zstandard. It needs a window of 512 KiB.
const ZSTD_LEVEL: i32 = 1;
const IN_MEMORY: &str = "compressing into memory cannot fail";

/// A compressor whose output starts with the envelope.
pub struct Encoder(FrameEncoder);

enum FrameEncoder {
    Lz4(lz4::Encoder<Output>),
    Zstd(zstd::stream::write::Encoder<'static, Output>),
}

/// The bytes that have not been returned yet. This is a cell because the LZ4 encoder lends its writer only immutably.
struct Output(RefCell<Vec<u8>>);

impl Encoder {
    /// Starts a frame. If `checked` is set, the frame has the checksums that its codec offers.
    pub fn new(codec: Codec, content: Content, checked: bool) -> Self {
        let output = Output(RefCell::new(envelope(codec, content)));
        let has_final_checksum = checked && content == Content::Snapshot;
        Self(match codec {
            Codec::Lz4 => {
                let of_blocks = match checked {
                    true => BlockChecksum::BlockChecksumEnabled,
                    false => BlockChecksum::NoBlockChecksum,
                };
                let of_content = match has_final_checksum {
                    true => ContentChecksum::ChecksumEnabled,
                    false => ContentChecksum::NoChecksum,
                };
                let encoder = lz4::EncoderBuilder::new()
                    .block_size(BlockSize::Max64KB)
                    .block_mode(BlockMode::Linked)
                    .block_checksum(of_blocks)
                    .checksum(of_content)
                    .build(output);
                FrameEncoder::Lz4(encoder.expect(IN_MEMORY))
            }
            Codec::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(output, ZSTD_LEVEL).expect(IN_MEMORY);
                encoder.include_checksum(has_final_checksum).expect(IN_MEMORY);
                FrameEncoder::Zstd(encoder)
            }
        })
    }

    /// Compresses `pieces` and returns the new output. Nothing is kept back: the output so far decodes to all the input
    /// so far.
    pub fn encode(&mut self, pieces: &[impl AsRef<[u8]>]) -> Vec<u8> {
        let writer = self.writer();
        for piece in pieces {
            writer.write_all(piece.as_ref()).expect(IN_MEMORY);
        }
        writer.flush().expect(IN_MEMORY);
        match &self.0 {
            FrameEncoder::Lz4(encoder) => encoder.writer().0.take(),
            FrameEncoder::Zstd(encoder) => encoder.get_ref().0.take(),
        }
    }

    /// Compresses `last`, ends the frame, and returns the remaining output.
    pub fn finish(mut self, last: &[u8]) -> Vec<u8> {
        self.writer().write_all(last).expect(IN_MEMORY);
        let output = match self.0 {
            FrameEncoder::Lz4(encoder) => {
                let (output, result) = encoder.finish();
                result.map(|()| output)
            }
            FrameEncoder::Zstd(encoder) => encoder.finish(),
        };
        output.expect(IN_MEMORY).0.into_inner()
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.0 {
            FrameEncoder::Lz4(encoder) => encoder,
            FrameEncoder::Zstd(encoder) => encoder,
        }
    }
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
