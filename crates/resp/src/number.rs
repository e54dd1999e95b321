//! Parses and formats numbers exactly as Redis does. Independent of the protocol.

#[cfg(test)]
mod tests;

use holdfast_algorithms::grisu;

/// Parses a canonical decimal integer, accepting only the format that `i64::to_string` prints. Rejects plus signs,
/// leading zeros, spaces, `-0` and overflow. Redis applies these rules to every integer from a client.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [b'1'..=b'9', ..] if digits.len() <= 19 => {}
        _ => return None,
    }
    let mut magnitude = 0u64;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // Nineteen digits fit in a u64.
        magnitude = magnitude * 10 + u64::from(digit);
    }
    if negative {
        0i64.checked_sub_unsigned(magnitude)
    } else {
        i64::try_from(magnitude).ok()
    }
}

/// Appends `value` in the format that Redis 8 and Valkey use for scores. Whole numbers up to 2^62 are written as
/// integers. All other values are formatted by [`grisu::push`].
pub fn format_double(value: f64, out: &mut Vec<u8>) {
    const MAX_WHOLE_NUMBER: f64 = (1u64 << 62) as f64;
    // Do not format zero as an integer, because -0 would lose its sign.
    if value != 0.0 && value.abs() <= MAX_WHOLE_NUMBER && value.trunc() == value {
        out.extend_from_slice(itoa::Buffer::new().format(value as i64).as_bytes());
    } else {
        grisu::push(value, out);
    }
}
