//! JSON numbers. As in Redis, integers and floats are different types, so `1` and `1.0` are each returned as written.

use std::cmp::Ordering;

/// A JSON number. `==` compares the type too, so `1` differs from `1.0`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum JsonNumber {
    /// An integer.
    Integer(i64),
    /// An integer above `i64::MAX`.
    Unsigned(u64),
    /// A finite float.
    Float(f64),
}

impl JsonNumber {
    /// Returns the nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(value) => value as f64,
            Self::Unsigned(value) => value as f64,
            Self::Float(value) => value,
        }
    }

    /// Returns `None` for a float.
    pub fn to_i128(self) -> Option<i128> {
        match self {
            Self::Integer(value) => Some(value.into()),
            Self::Unsigned(value) => Some(value.into()),
            Self::Float(_) => None,
        }
    }

    /// Returns `None` if `value` needs more than 64 bits.
    pub(crate) fn from_i128(value: i128) -> Option<Self> {
        let signed = i64::try_from(value).map(Self::Integer);
        signed.or_else(|_| u64::try_from(value).map(Self::Unsigned)).ok()
    }

    /// Returns `None` if `value` is infinite or NaN.
    pub(crate) fn from_f64(value: f64) -> Option<Self> {
        value.is_finite().then_some(Self::Float(value))
    }

    /// Compares the numeric values, regardless of the types.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self.to_i128(), other.to_i128()) {
            (Some(left), Some(right)) => Some(left.cmp(&right)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }
}
