//! Long double operations for AROP, the command that aggregates array elements: addition (which may return infinity),
//! truncation to an integer, and `%.17Lg` formatting.

use super::{BigNatural, Finite, LongDouble, add};

const SIGNIFICANT_DIGITS: usize = 17;

impl LongDouble {
    /// Returns the sum, which may be infinite. Returns `None` if the sum is NaN.
    pub fn ieee_add(self, other: LongDouble) -> Option<LongDouble> {
        match (self, other) {
            (Self::Finite(a), Self::Finite(b)) => Some(add(a, b)),
            (Self::Finite(_), infinite) | (infinite, Self::Finite(_)) => Some(infinite),
            (Self::Infinite { .. }, Self::Infinite { .. }) => (self == other).then_some(self),
        }
    }

    /// Rounds toward zero. Returns `None` if the value is outside the range of `i64`.
    pub fn to_i64(self) -> Option<i64> {
        let Self::Finite(value) = self else {
            return None;
        };
        let shift = u32::try_from(-value.exponent).ok()?;
        let whole = value.mantissa.checked_shr(shift).unwrap_or(0);
        if value.negative {
            0i64.checked_sub_unsigned(whole)
        } else {
            let is_above_max = shift == 1 && value.mantissa == u64::MAX;
            i64::try_from(whole).ok().filter(|_| !is_above_max)
        }
    }

    /// Formats the value like C's `%.17Lg`.
    pub fn format_17g(self) -> String {
        let (negative, text) = match self {
            Self::Infinite { negative } => (negative, "inf".to_owned()),
            Self::Finite(value) if value.mantissa == 0 => (value.negative, "0".to_owned()),
            Self::Finite(value) => (value.negative, format_magnitude(value)),
        };
        if negative { format!("-{text}") } else { text }
    }
}

fn format_magnitude(value: Finite) -> String {
    let (digits, exponent) = rounded_digits(value);
    let with_point_after = |len: usize| {
        let text = format!("{}.{}", &digits[..len], &digits[len..]);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match exponent {
        -4..0 => format!(
            "0.{}{}",
            "0".repeat((-exponent - 1) as usize),
            digits.trim_end_matches('0')
        ),
        0..17 => with_point_after(exponent as usize + 1),
        _ => format!("{}e{exponent:+03}", with_point_after(1)),
    }
}

/// Rounds a nonzero value to 17 digits, with ties to even. Also returns the decimal exponent of the first digit.
fn rounded_digits(value: Finite) -> (String, i64) {
    let mut exact = BigNatural::from_u64(value.mantissa);
    if value.exponent >= 0 {
        exact.shift_left(value.exponent as u64);
    } else {
        exact.multiply_by_power_of_five(value.exponent.unsigned_abs());
    }
    // `split_at` cannot panic, because `exact` has at least 19 digits. The mantissa of a normal number is at least
    // 2^63, which has 19 digits. If the number is subnormal, the code above has multiplied it by a large power of five.
    let digits = exact.into_digits();
    let (kept, dropped) = digits.split_at(SIGNIFICANT_DIGITS);
    let kept = kept
        .iter()
        .fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    let is_tie = dropped[0] == b'5' && dropped[1..].iter().all(|&digit| digit == b'0');
    let round_up = if is_tie { kept % 2 == 1 } else { dropped[0] >= b'5' };
    let rounded = (kept + u64::from(round_up)).to_string();
    let exponent = (rounded.len() + dropped.len()) as i64 - 1 + value.exponent.min(0);
    (rounded, exponent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn conversions_agree_with_doubles(wide in any::<f64>(), narrow in -1e6f64..1e6) {
            for value in [wide, narrow, narrow / 1e9, narrow * 1e13, 0.0] {
                let long = LongDouble::from(value);
                prop_assert_eq!(long.format_17g().parse(), Ok(value));
                prop_assert_eq!(long.to_i64(), i64::try_from(value as i128).ok());
            }
        }
    }
}
