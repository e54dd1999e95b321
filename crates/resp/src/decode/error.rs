//! Fatal protocol errors, with the same messages as Redis.

use crate::encode::Reply;

/// A protocol violation. The messages match Redis 7.0, but omit the `ERR` prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number after `*` is not a canonical integer or does not fit in a C `int`.
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// The number after `$` is negative, above `proto-max-bulk-len`, or not a canonical integer.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An argument starts with this byte instead of `$`.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedDollar(u8),
    /// More than 10 arguments before AUTH.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedMultibulkLength,
    /// An unauthenticated client sent an argument larger than 16 KiB.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedBulkLength,
    /// An inline command without a line end in its first 64 KiB.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// A `*` line with no terminator in its first 64 KiB.
    #[error("Protocol error: too big mbulk count string")]
    TooBigMultibulkCount,
    /// A `$` line with no terminator in its first 64 KiB.
    #[error("Protocol error: too big bulk count string")]
    TooBigBulkCount,
    /// An inline command with an unclosed quote, or with text directly after a closing quote.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// The command exceeds `client-query-buffer-limit`. Redis closes the connection without a reply.
    #[error("Protocol error: query buffer limit exceeded")]
    QueryBufferLimit,
}

impl ProtocolError {
    /// Appends the `-ERR Protocol error: ...` reply, which should be sent before closing the connection. If Redis sends
    /// no reply for this error, appends nothing and returns `false`.
    pub fn write_reply(&self, reply: &mut Reply) -> bool {
        match self {
            Self::QueryBufferLimit => return false,
            Self::ExpectedDollar(byte) => {
                // Bypass Display, because the byte is echoed verbatim and may not be valid UTF-8.
                reply.error_bytes(&[b"ERR Protocol error: expected '$', got '", &[*byte][..], b"'"].concat());
            }
            Self::InvalidMultibulkLength
            | Self::InvalidBulkLength
            | Self::UnauthenticatedMultibulkLength
            | Self::UnauthenticatedBulkLength
            | Self::TooBigInline
            | Self::TooBigMultibulkCount
            | Self::TooBigBulkCount
            | Self::UnbalancedQuotes => reply.error(&format!("ERR {self}")),
        }
        true
    }
}
