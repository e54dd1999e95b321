//! Parses the number syntax of C's `strtod`, for both doubles and long doubles. This module splits the text into its
//! components and rounds binary mantissas. The caller passes in the limits of the target format.

/// The components of a parsed number. There is no variant for NaN, because every caller rejects NaN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scanned<'a> {
    /// `inf` or `infinity`.
    Infinity {
        /// True if preceded by a minus sign.
        negative: bool,
    },
    /// A decimal float.
    Decimal(Decimal<'a>),
    /// A hexadecimal float.
    Hex(Hex),
}

/// A decimal number in parts. For example, `12.5e3` has integer `12`, fraction `5` and exponent 3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Decimal<'a> {
    pub negative: bool,
    /// Digits before the decimal point. May be empty.
    pub integer: &'a [u8],
    /// Digits after the decimal point. May be empty.
    pub fraction: &'a [u8],
    /// Power of ten, clamped to [`EXPONENT_LIMIT`].
    pub exponent: i64,
}

/// The value `mantissa * 2^exponent`. If `sticky` is set, the exact value is slightly larger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hex {
    pub negative: bool,
    pub mantissa: u128,
    /// True if nonzero low-order digits were discarded because they did not fit in the mantissa.
    pub sticky: bool,
    /// The binary exponent: the number is `mantissa * 2^exponent`.
    pub exponent: i64,
}

/// Exponents are clamped to plus or minus this limit. This never changes the result, because any number with so large
/// an exponent overflows or underflows anyway.
const EXPONENT_LIMIT: i64 = 1 << 50;

impl Scanned<'_> {
    /// Returns `true` if all digits are zero.
    pub fn is_zero(&self) -> bool {
        match self {
            Scanned::Infinity { .. } => false,
            Scanned::Decimal(d) => d.integer.iter().chain(d.fraction).all(|&digit| digit == b'0'),
            Scanned::Hex(hex) => hex.mantissa == 0 && !hex.sticky,
        }
    }
}

/// Splits `text` into its components. Returns `None` unless the whole text is a number.
pub(crate) fn scan(text: &[u8]) -> Option<Scanned<'_>> {
    scan_prefix(text).and_then(|(scanned, rest)| rest.is_empty().then_some(scanned))
}

/// Splits the longest number at the start of `text` into its components. Also returns the remaining text.
pub(crate) fn scan_prefix(text: &[u8]) -> Option<(Scanned<'_>, &[u8])> {
    let (negative, body) = split_sign(text);
    if let Some(rest) = strip_word(body, b"inf") {
        let rest = strip_word(rest, b"inity").unwrap_or(rest);
        return Some((Scanned::Infinity { negative }, rest));
    }
    strip_word(body, b"0x")
        .and_then(|digits| scan_hex(negative, digits))
        .or_else(|| scan_decimal(negative, body))
}

/// Returns `true` if `text` starts with a minus sign. Also returns the text after any sign.
fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    }
}

/// Removes the prefix `word`, ignoring case.
fn strip_word<'a>(text: &'a [u8], word: &[u8]) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(word.len())?;
    start.eq_ignore_ascii_case(word).then_some(rest)
}

fn scan_decimal(negative: bool, text: &[u8]) -> Option<(Scanned<'_>, &[u8])> {
    let (integer, fraction, rest) = split_digits(text, u8::is_ascii_digit)?;
    let (exponent, rest) = scan_exponent(rest, b"e").unwrap_or((0, rest));
    let decimal = Decimal {
        negative,
        integer,
        fraction,
        exponent,
    };
    Some((Scanned::Decimal(decimal), rest))
}

fn scan_hex(negative: bool, text: &[u8]) -> Option<(Scanned<'_>, &[u8])> {
    let (integer, fraction, rest) = split_digits(text, u8::is_ascii_hexdigit)?;
    let (mut exponent, rest) = scan_exponent(rest, b"p").unwrap_or((0, rest));
    exponent -= 4 * fraction.len() as i64;
    let mut mantissa = 0u128;
    let mut sticky = false;
    for &byte in integer.iter().chain(fraction) {
        let digit = char::from(byte)
            .to_digit(16)
            .expect("only hexadecimal digits were split off");
        if mantissa >> 124 == 0 {
            mantissa = mantissa << 4 | u128::from(digit);
        } else {
            sticky |= digit != 0;
            exponent += 4;
        }
    }
    let hex = Hex {
        negative,
        mantissa,
        sticky,
        exponent,
    };
    Some((Scanned::Hex(hex), rest))
}

/// The integer digits, the fraction digits and the remaining text.
type Digits<'a> = (&'a [u8], &'a [u8], &'a [u8]);

/// Splits `digits [. digits] rest`. Requires at least one digit.
fn split_digits(text: &[u8], is_digit: impl Fn(&u8) -> bool) -> Option<Digits<'_>> {
    let count = |text: &[u8]| text.iter().take_while(|byte| is_digit(byte)).count();
    let (integer, rest) = text.split_at(count(text));
    let (fraction, rest) = match rest {
        [b'.', rest @ ..] => rest.split_at(count(rest)),
        rest => (&rest[..0], rest),
    };
    (!integer.is_empty() || !fraction.is_empty()).then_some((integer, fraction, rest))
}

/// Parses an exponent, which consists of the letter `mark`, an optional sign, and digits. Also returns the remaining text.
fn scan_exponent<'a>(text: &'a [u8], mark: &[u8]) -> Option<(i64, &'a [u8])> {
    let (negative, text) = split_sign(strip_word(text, mark)?);
    let (digits, rest) = text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count());
    if digits.is_empty() {
        return None;
    }
    let magnitude = digits.iter().fold(0i64, |sum, digit| {
        (sum * 10 + i64::from(digit - b'0')).min(EXPONENT_LIMIT)
    });
    Some((if negative { -magnitude } else { magnitude }, rest))
}

/// Rounds `mantissa * 2^exponent` to `bits` significant bits (at most 64), with ties to even. `sticky` means that the
/// exact input is slightly larger than that product.
///
/// The result is always a multiple of `2^min_exponent`. Its mantissa has the top bit set, except for subnormal results,
/// whose exponent is `min_exponent`. The caller must check the exponent for overflow.
pub(crate) fn round(mantissa: u128, sticky: bool, exponent: i64, bits: u32, min_exponent: i64) -> (u64, i64) {
    debug_assert!((1..=64).contains(&bits));
    if mantissa == 0 {
        return (0, min_exponent);
    }
    // Shift the mantissa left until its top bit is set. Rounding then only needs to discard low bits.
    let left = mantissa.leading_zeros();
    let mantissa = mantissa << left;
    let exponent = exponent - i64::from(left);
    let dropped_bits = i64::from(128 - bits).max(min_exponent - exponent);
    if dropped_bits > 128 {
        return (0, min_exponent);
    }
    let kept = if dropped_bits == 128 {
        0
    } else {
        (mantissa >> dropped_bits) as u64
    };
    let half = 1u128 << (dropped_bits - 1);
    let below = mantissa & (half - 1);
    let above_half = mantissa & half != 0 && (below != 0 || sticky || kept & 1 == 1);
    match kept.checked_add(u64::from(above_half)) {
        Some(rounded) if bits == 64 || rounded >> bits == 0 => (rounded, exponent + dropped_bits),
        // Rounding up overflowed the mantissa, as in 111 + 1 = 1000. Halve the mantissa and increment the exponent.
        Some(_) | None => (1 << (bits - 1), exponent + dropped_bits + 1),
    }
}
