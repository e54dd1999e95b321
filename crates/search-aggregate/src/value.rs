//! The values in rows: their order, their size, and their conversions.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;

use holdfast_base_algorithms::numeric::parse_score_bound;
use serde::{Deserialize, Deserializer, Serialize};

/// The number of significant digits in the text of a number that is not an integer.
const SIGNIFICANT_DIGITS: i32 = 12;

/// Maximum nesting depth of arrays and maps during deserialization. It exceeds the depth of any stored JSON document.
const MAX_DESERIALIZED_DEPTH: usize = 160;

/// The magnitude from which an `f64` cannot hold every integer.
pub const MIN_LARGE_INTEGER: u64 = 1 << f64::MANTISSA_DIGITS;

/// The value of a property in a row.
///
/// A NUMERIC field or a JSON number is a `Number`, and a JSON boolean is the number 1 or 0. Other hash fields, JSON
/// strings, and the JSON text of objects and arrays are `Bytes`.
///
/// Values have a total order: first by variant, and then by content. NaN equals itself and follows all other numbers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub enum RowValue {
    /// The row lacks the property. Replies omit it.
    #[default]
    Missing,
    /// A null reply.
    Null,
    /// A number. Replies contain it as a string: see [`RowValue::text`].
    Number(f64),
    /// A string, which need not be UTF-8.
    Bytes(Vec<u8>),
    /// An array reply.
    Array(#[serde(deserialize_with = "deserialize_nested")] Vec<RowValue>),
    /// A map reply. In RESP2, it is sent as an array of names and values.
    Map(#[serde(deserialize_with = "deserialize_nested")] Vec<(Vec<u8>, RowValue)>),
    /// A 64-bit integer, signed or not, that a `Number` might round. It is ordered among the numbers.
    Integer(i128),
}

impl RowValue {
    /// Converts an integer. The result is exact from -2^63 to 2^64 - 1.
    pub fn from_integer(integer: i128) -> Self {
        let has_64_bits = (i64::MIN.into()..=u64::MAX.into()).contains(&integer);
        match has_64_bits && integer.unsigned_abs() >= MIN_LARGE_INTEGER.into() {
            true => Self::Integer(integer),
            false => Self::Number(integer as f64),
        }
    }

    /// Converts a number that was parsed from `text`. If it is a large integer, takes its digits from `text`.
    pub fn from_parsed(number: f64, text: &[u8]) -> Self {
        let text = (number.abs() >= MIN_LARGE_INTEGER as f64).then(|| str::from_utf8(text).ok());
        let integer = text.flatten().and_then(|text| text.parse().ok());
        integer.map_or(Self::Number(number), Self::from_integer)
    }

    /// Works like [`Self::number`], but keeps a large integer exact.
    pub(crate) fn numeric(&self) -> Option<Self> {
        match self {
            Self::Number(_) | Self::Integer(_) => Some(self.clone()),
            Self::Bytes(bytes) => Some(Self::from_parsed(parse_score_bound(bytes)?, bytes)),
            Self::Missing | Self::Null | Self::Array(_) | Self::Map(_) => None,
        }
    }

    /// Returns the amount by which the value exceeds [`Self::number`]. It is 0 except for a large integer.
    pub(crate) fn rounding_error(&self) -> f64 {
        if let Self::Integer(integer) = *self {
            integer.wrapping_sub(integer as f64 as i128) as f64
        } else {
            0.0
        }
    }

    /// Returns a number as an integer, if it is one and cannot have been rounded.
    pub(crate) fn integer(&self) -> Option<i128> {
        if let Self::Integer(integer) = *self {
            return Some(integer);
        }
        let is_exact = |number: &f64| number.fract() == 0.0 && number.abs() < MIN_LARGE_INTEGER as f64;
        self.number().filter(is_exact).map(|number| number as i128)
    }

    /// Returns a string as it is, and a number as Redis formats it: a 64-bit integer in full, and any other number like
    /// C's `%.12g`. Returns `None` for other values.
    pub fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(Cow::Owned(format_number(*number).into_bytes())),
            Self::Integer(integer) => Some(Cow::Owned(integer.to_string().into_bytes())),
            Self::Bytes(bytes) => Some(Cow::Borrowed(bytes)),
            Self::Missing | Self::Null | Self::Array(_) | Self::Map(_) => None,
        }
    }

    /// Returns a number as it is, and parses a string. The empty string is 0.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Integer(integer) => Some(*integer as f64),
            Self::Bytes(bytes) => parse_score_bound(bytes),
            Self::Missing | Self::Null | Self::Array(_) | Self::Map(_) => None,
        }
    }

    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        if let Self::Bytes(bytes) = self {
            Some(bytes)
        } else {
            None
        }
    }

    pub(crate) fn from_bool(truth: bool) -> Self {
        Self::Number(f64::from(truth))
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Missing | Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Integer(integer) => *integer != 0,
            Self::Bytes(bytes) => !bytes.is_empty(),
            Self::Array(elements) => !elements.is_empty(),
            Self::Map(entries) => !entries.is_empty(),
        }
    }

    /// Returns `false` for a missing value and for null.
    pub(crate) fn exists(&self) -> bool {
        !matches!(self, Self::Missing | Self::Null)
    }

    /// Returns a copy of the value, or null if the value is missing.
    pub(crate) fn or_null(&self) -> Self {
        if self.exists() { self.clone() } else { Self::Null }
    }

    /// Returns the elements of an array. Any other value is returned as a one-element slice.
    pub(crate) fn elements(&self) -> &[Self] {
        if let Self::Array(elements) = self {
            elements
        } else {
            std::slice::from_ref(self)
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Missing | Self::Null | Self::Number(_) | Self::Integer(_) => 0,
                Self::Bytes(bytes) => bytes.len(),
                Self::Array(elements) => values_bytes(elements),
                Self::Map(entries) => entries_bytes(entries),
            }
    }

    fn variant_order(&self) -> u8 {
        match self {
            Self::Missing => 0,
            Self::Null => 1,
            Self::Number(_) | Self::Integer(_) => 2,
            Self::Bytes(_) => 3,
            Self::Array(_) => 4,
            Self::Map(_) => 5,
        }
    }
}

impl Ord for RowValue {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(a), Self::Number(b)) => compare_numbers(*a, *b),
            (Self::Integer(a), Self::Integer(b)) => a.cmp(b),
            (Self::Integer(a), Self::Number(b)) => {
                compare_numbers(*a as f64, *b).then(self.rounding_error().total_cmp(&0.0))
            }
            (Self::Number(_), Self::Integer(_)) => other.cmp(self).reverse(),
            (Self::Bytes(a), Self::Bytes(b)) => a.cmp(b),
            (Self::Array(a), Self::Array(b)) => a.cmp(b),
            (Self::Map(a), Self::Map(b)) => a.cmp(b),
            (a, b) => a.variant_order().cmp(&b.variant_order()),
        }
    }
}

impl PartialOrd for RowValue {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RowValue {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RowValue {}

/// Returns the approximate memory of `values`.
pub(crate) fn values_bytes(values: &[RowValue]) -> usize {
    values.iter().map(RowValue::memory_bytes).sum()
}

/// Returns the approximate memory of names and their values.
pub(crate) fn entries_bytes(entries: &[(Vec<u8>, RowValue)]) -> usize {
    entries
        .iter()
        .map(|(name, value)| size_of::<Vec<u8>>() + name.len() + value.memory_bytes())
        .sum()
}

/// Compares two numbers in a total order, with NaN last. Unlike `f64::total_cmp`, it ignores the sign of zero and of
/// NaN, because replies do not show it.
fn compare_numbers(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) {
        return (number as i64).to_string();
    }
    if !number.is_finite() {
        return number.to_string().to_ascii_lowercase();
    }
    let scientific = format!("{number:.*e}", SIGNIFICANT_DIGITS as usize - 1);
    let (mantissa, exponent) = scientific
        .split_once('e')
        .expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a small integer");
    if (-4..SIGNIFICANT_DIGITS).contains(&exponent) {
        let decimals = (SIGNIFICANT_DIGITS - 1 - exponent) as usize;
        trim_fraction(&format!("{number:.decimals$}")).to_owned()
    } else {
        format!("{}e{exponent:+03}", trim_fraction(mantissa))
    }
}

fn trim_fraction(text: &str) -> &str {
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        text
    }
}

/// Deserializes the content of an array or a map. Limits the recursion, because the input comes from another node.
fn deserialize_nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<T, D::Error> {
    // The depth is thread-local, because derived `Deserialize` implementations cannot pass a counter down.
    thread_local!(static DEPTH: Cell<usize> = const { Cell::new(0) });
    let depth = DEPTH.get();
    if depth == MAX_DESERIALIZED_DEPTH {
        return Err(serde::de::Error::custom("a value is nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let content = T::deserialize(input);
    DEPTH.set(depth);
    content
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_like_redis() {
        for (number, text) in [
            (-0.0, "0"),
            (6_373_878_785_249_699_840.0, "6373878785249699840"),
            (1e20, "1e+20"),
            (2.0 / 3.0, "0.666666666667"),
            (0.1 + 0.2, "0.3"),
            (0.0001, "0.0001"),
            (0.000_012_34, "1.234e-05"),
            (100_000_000_000.25, "100000000000"),
            (999_999_999_999.75, "1e+12"),
            (f64::NEG_INFINITY, "-inf"),
            (-f64::NAN, "nan"),
        ] {
            assert_eq!(format_number(number), text);
        }
    }

    #[test]
    fn nan_and_zero_have_one_place_in_the_order() {
        assert_eq!(RowValue::Number(-f64::NAN), RowValue::Number(f64::NAN));
        assert_eq!(RowValue::Number(-0.0), RowValue::Number(0.0));
        assert!(RowValue::Number(-f64::NAN) > RowValue::Number(f64::INFINITY));
    }

    #[test]
    fn deep_nesting_is_refused_without_a_stack_overflow() {
        // Variant 4 is an array, here with one element. Variant 1 is null.
        let nested = |depth| [[4, 1].repeat(depth), vec![1]].concat();
        assert!(postcard::from_bytes::<RowValue>(&nested(1_000_000)).is_err());
        assert!(postcard::from_bytes::<RowValue>(&nested(MAX_DESERIALIZED_DEPTH)).is_ok());
    }
}
