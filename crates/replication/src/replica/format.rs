//! Detects whether the primary compresses its stream, and decompresses it.
//!
//! Must not know: sockets, offsets, commands.

use holdfast_rdb::envelope::{Content, Decoder, ENVELOPE_BYTES, EnvelopeError, Opening};

/// How the bytes from the primary are encoded.
#[derive(Debug)]
pub enum StreamFormat {
    /// The bytes are not compressed.
    Plain,
    /// The stream has begun, but these bytes are too few to tell.
    Unknown(Vec<u8>),
    /// The stream is compressed.
    Compressed(Box<Decoder>),
}

impl StreamFormat {
    /// Takes bytes from the primary. Plain bytes go to `inbox`; compressed bytes wait for [`Self::decode`].
    pub fn push(&mut self, bytes: &[u8], inbox: &mut Vec<u8>) -> Result<(), EnvelopeError> {
        match self {
            Self::Plain => inbox.extend_from_slice(bytes),
            Self::Compressed(decoder) => decoder.push(bytes),
            Self::Unknown(beginning) => {
                beginning.extend_from_slice(bytes);
                match Opening::parse(beginning, Content::Stream)? {
                    Opening::Incomplete => {}
                    Opening::Plain => {
                        inbox.append(beginning);
                        *self = Self::Plain;
                    }
                    Opening::Compressed(codec) => {
                        tracing::info!("The master compresses its stream with {}", codec.name());
                        let mut decoder = Box::new(Decoder::new(codec, Content::Stream));
                        decoder.push(&beginning[ENVELOPE_BYTES..]);
                        *self = Self::Compressed(decoder);
                    }
                }
            }
        }
        Ok(())
    }

    /// Decompresses the waiting bytes into `buf`, and returns the length of the output. More may be waiting only if
    /// `buf` is full.
    pub fn decode(&mut self, buf: &mut [u8]) -> Result<usize, EnvelopeError> {
        let mut filled = 0;
        if let Self::Compressed(decoder) = self {
            while let count @ 1.. = decoder.read(&mut buf[filled..])? {
                filled += count;
            }
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use holdfast_rdb::envelope::{Codec, Encoder};

    use super::*;

    #[test]
    fn the_format_is_detected_however_the_stream_is_split() {
        let stream = b"*1\r\n$4\r\nPING\r\n".repeat(3);
        let compressed =
            Codec::ALL.map(|codec| Encoder::new(codec, Content::Stream, true).encode(&[&stream]));
        for sent in compressed.iter().chain([&stream]) {
            for piece_len in 1..=sent.len() {
                let (mut format, mut inbox, mut buf) =
                    (StreamFormat::Unknown(Vec::new()), Vec::new(), [0; 64]);
                for piece in sent.chunks(piece_len) {
                    format.push(piece, &mut inbox).unwrap();
                    let count = format.decode(&mut buf).unwrap();
                    inbox.extend(&buf[..count]);
                }
                assert_eq!(inbox, stream);
            }
        }
    }
}
