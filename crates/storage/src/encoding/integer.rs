//! Detects canonical 64-bit integers: strings that convert to an integer and back to the same bytes. Packed encodings
//! store these as numbers.

pub use crate::numeric::parse_i64 as parse_canonical;

/// Longest text of an `i64`: `-9223372036854775808`.
pub const MAX_INTEGER_TEXT_BYTES: usize = 20;
