//! The envelope of a compressed snapshot or replication stream
//! ([ADR 0071](../../../docs/internals/adr/0071-compressed-files-and-streams.md)).
//!
//! ```text
//!   "VCS"  version  codec     reserved  content      an LZ4 or Zstandard frame
//!          1        1 lz4     0         1 snapshot
//!                   2 zstd              2 stream
//! ```
//!
//! Source: `src/compression_stream.h` and `design-docs/replication.md` in Valkey's repository, as prepared for 9.2.
//!
//! Must not know: what the compressed bytes mean.

mod decode;
mod encode;
mod reader;
#[cfg(test)]
mod tests;

pub use decode::Decoder;
pub use encode::Encoder;
pub(crate) use reader::Decompressor;

/// The first bytes of an envelope. No RDB file and no replicated command starts with them.
pub(crate) const MAGIC: &[u8; 3] = b"VCS";
/// Length of an envelope, in bytes.
pub const ENVELOPE_BYTES: usize = 7;
const VERSION: u8 = 1;

/// A compression algorithm. The value is its ID in the envelope. A greater codec compresses better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Codec {
    /// The LZ4 frame format.
    Lz4 = 1,
    /// Zstandard (RFC 8878).
    Zstd = 2,
}

/// What an envelope holds. The value is its ID in the envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// An RDB, in one frame.
    Snapshot = 1,
    /// A replication stream. It has no end.
    Stream = 2,
}

/// What the first bytes of a snapshot or stream say about its compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// More bytes are needed to decide.
    Incomplete,
    /// There is no envelope.
    Plain,
    /// The first [`ENVELOPE_BYTES`] bytes are an envelope.
    Compressed(Codec),
}

/// Why compressed data cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum EnvelopeError {
    /// A field of the envelope has a value that this version does not know or expect.
    #[error("the compressed data has an unsupported {0} ({1}): it is damaged, or from a newer server")]
    Unsupported(&'static str, u8),
    /// The codec rejects the data.
    #[error("the {0} data cannot be decompressed: {1}")]
    Damaged(&'static str, String),
    /// The input ends inside the frame.
    #[error("unexpected end of the compressed data")]
    Truncated,
    /// The frame holds more than one RDB.
    #[error("the compressed data continues after the end of the RDB")]
    Surplus,
}

impl From<EnvelopeError> for std::io::Error {
    fn from(error: EnvelopeError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

impl Codec {
    /// All codecs, in ascending order.
    pub const ALL: [Self; 2] = [Self::Lz4, Self::Zstd];

    /// Returns the name used in directives, INFO and `REPLCONF capa`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

impl Opening {
    /// Examines the first bytes of the input.
    ///
    /// # Errors
    /// Returns an error if the input has an envelope that is unknown or does not hold `content`.
    pub fn parse(beginning: &[u8], content: Content) -> Result<Self, EnvelopeError> {
        if !MAGIC.starts_with(&beginning[..beginning.len().min(MAGIC.len())]) {
            return Ok(Self::Plain);
        }
        let Some(&[_, _, _, version, codec, reserved, held]) = beginning.first_chunk::<ENVELOPE_BYTES>()
        else {
            return Ok(Self::Incomplete);
        };
        let fields = [
            ("version", version, VERSION),
            ("extension", reserved, 0),
            ("content", held, content as u8),
        ];
        if let Some((name, found, _)) = fields.into_iter().find(|(_, found, wanted)| found != wanted) {
            return Err(EnvelopeError::Unsupported(name, found));
        }
        let known = Codec::ALL.into_iter().find(|known| *known as u8 == codec);
        known
            .map(Self::Compressed)
            .ok_or(EnvelopeError::Unsupported("codec", codec))
    }
}

fn envelope(codec: Codec, content: Content) -> Vec<u8> {
    [&MAGIC[..], &[VERSION, codec as u8, 0, content as u8]].concat()
}
