//! Converts between text and the doubles that Redis stores in arrays.
//!
//! Redis stores a decimal such as `1.5` as a double if it can reproduce the text from that double. Holdfast always
//! stores text, but such doubles appear in RDB files and affect the rounding of AROP.

mod grisu;

use holdfast_storage::numeric::parse_f64;

/// The mantissa bits that Redis does not store.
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
    let text = if !value.is_finite() {
        value.to_string().to_lowercase()
    } else if value.fract() == 0.0 && value.abs() <= MAX_EXACT_WHOLE {
        format!("{value:.1}")
    } else if value < 0.0 {
        format!("-{}", format_positive(-value))
    } else {
        format_positive(value)
    };
    text.into_bytes()
}

fn format_positive(value: f64) -> String {
    let (digits, exponent) = grisu::decimal(value);
    let mut text = digits.to_string();
    let scientific_exponent = exponent + text.len() as i32 - 1;
    let places = exponent.unsigned_abs() as usize;
    if (0..8).contains(&exponent) {
        return text + &"0".repeat(places) + ".0";
    }
    if exponent < 0 && (places < 7 || scientific_exponent.abs() < 4) {
        text = format!("{digits:0width$}", width = places + 1);
        text.insert(text.len() - places, '.');
        return text;
    }
    if text.len() > 1 {
        text.insert(1, '.');
    }
    format!("{text}e{scientific_exponent:+}")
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
