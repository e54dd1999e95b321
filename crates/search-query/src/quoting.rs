//! Prepares a client's input for use in an error reply.
//!
//! Must not know: anything else in this crate.

const MAX_QUOTED_BYTES: usize = 128;

/// Truncates `input` and replaces its control characters with spaces, so that it fits in a one-line error reply.
pub(crate) fn printable(input: &[u8]) -> String {
    String::from_utf8_lossy(&input[..input.len().min(MAX_QUOTED_BYTES)]).replace(char::is_control, " ")
}
