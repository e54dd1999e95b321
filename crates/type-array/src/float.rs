//! Converts between text and the doubles that Redis stores in arrays.
//!
//! Redis stores an array element such as `1.5` as a double if formatting that double gives the original text. Holdfast
//! always stores the text. It still needs the conversion, because RDB files contain these doubles, and because the
//! results of AROP depend on their rounding.

use holdfast_storage::grisu;
use holdfast_storage::numeric::parse_f64;

/// Mask for the two lowest bits of a double's mantissa. Redis drops these bits when it stores the double.
const DROPPED_BITS: u64 = 0b11;
/// An upper bound for the length of a formatted double.
const MAX_TEXT_BYTES: usize = 32;
/// Whole numbers up to this magnitude are printed with all their digits.
const MAX_EXACT_WHOLE: f64 = (1u64 << 62) as f64;

/// Returns the double that Redis stores for `text`, or `None` if Redis stores the text in another form.
pub(crate) fn from_text(text: &[u8]) -> Option<f64> {
    if text.len() > MAX_TEXT_BYTES || !text.contains(&b'.') || text.contains(&b'e') {
        return None;
    }
    let value = truncate(parse_f64(text)?);
    (to_text(value) == text).then_some(value)
}

/// Returns the text that a stored double represents. Whole numbers end in `.0`.
pub(crate) fn to_text(value: f64) -> Vec<u8> {
    let value = truncate(value);
    if value.fract() == 0.0 && value.abs() <= MAX_EXACT_WHOLE {
        return format!("{value:.1}").into_bytes();
    }
    let mut text = Vec::new();
    grisu::push(value, &mut text);
    if value.is_finite() && !text.contains(&b'.') && !text.contains(&b'e') {
        text.extend_from_slice(b".0");
    }
    text
}

fn truncate(value: f64) -> f64 {
    f64::from_bits(value.to_bits() & !DROPPED_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_formatted_as_in_redis() {
        for (value, text) in [
            (0.1, "0.09999999999999998"),
            (-0.0, "-0.0"),
            (1e20, "1e+20"),
            ((1u64 << 62) as f64, "4611686018427387904.0"),
            ((1u64 << 63) as f64, "9223372036854776000.0"),
            (1.0 / 1024.0, "9.765625e-4"),
        ] {
            assert_eq!(String::from_utf8_lossy(&to_text(value)), text);
        }
    }
}
