//! The framing of a guest's output. It lets the entry node tell replies from other messages without parsing RESP.
//!
//! ```text
//! [ kind: 1 byte | length: 8 bytes, little-endian | content ]
//! ```
//!
//! Must not know: the content.

/// The kind of a message in a guest's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// The reply to the oldest unanswered request.
    Reply = 1,
    /// Output that answers no request, such as a keyspace event.
    Push,
    /// The oldest unanswered request was not run here.
    Refusal,
    /// The oldest unanswered request is blocked.
    Blocked,
    /// Another client has redirected its invalidations to this one.
    Redirected,
}

impl Message {
    /// Size of a header, in bytes.
    pub const HEADER_BYTES: usize = 9;

    /// Returns the header for a content of `len` bytes.
    pub fn header(self, len: usize) -> [u8; Self::HEADER_BYTES] {
        let mut header = [self as u8; Self::HEADER_BYTES];
        header[1..].copy_from_slice(&(len as u64).to_le_bytes());
        header
    }

    /// Returns the kind and the length of the content, or `None` if the header is invalid.
    pub fn parse([kind, len @ ..]: [u8; Self::HEADER_BYTES]) -> Option<(Self, usize)> {
        let all = [
            Self::Reply,
            Self::Push,
            Self::Refusal,
            Self::Blocked,
            Self::Redirected,
        ];
        let kind = all.into_iter().find(|message| *message as u8 == kind)?;
        Some((kind, usize::try_from(u64::from_le_bytes(len)).ok()?))
    }
}
