//! The values and operators of FILTER expressions.

use std::borrow::Cow;

use holdfast_storage::numeric;

/// An operand. Booleans are the numbers 1 and 0.
#[derive(Clone, Debug)]
pub(super) enum FilterValue<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<FilterValue<'a>>),
}

impl FilterValue<'_> {
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(_) => true,
        }
    }

    /// Returns the steps of work that an operator may spend on this operand.
    pub(super) fn steps(&self) -> usize {
        match self {
            Self::Null | Self::Number(_) => 1,
            Self::Text(text) => 1 + text.len(),
            Self::List(items) => 1 + items.iter().map(Self::steps).sum::<usize>(),
        }
    }

    /// Converts the value to a number. Anything that is not numeric becomes 0.
    fn number(&self) -> f64 {
        /// Maximum length of a string that is parsed as a number, in bytes. The limit keeps the `in` operator fast,
        /// because `in` parses the string again for each list item.
        const MAX_NUMBER_BYTES: usize = 255;
        match self {
            Self::Number(number) => *number,
            Self::Text(text) if text.len() <= MAX_NUMBER_BYTES => {
                numeric::parse_f64(text.trim_ascii_start()).unwrap_or(0.0)
            }
            Self::Null | Self::Text(_) | Self::List(_) => 0.0,
        }
    }

    fn equals(&self, other: &Self) -> bool {
        if let (Self::Text(a), Self::Text(b)) = (self, other) {
            return a == b;
        }
        matches!(self, Self::Null) == matches!(other, Self::Null) && self.number() == other.number()
    }

    fn contains(&self, needle: &Self) -> bool {
        match self {
            Self::List(items) => items.iter().any(|item| item.equals(needle)),
            Self::Text(text) => {
                matches!(needle, Self::Text(part) if memchr::memmem::find(text, part).is_some())
            }
            Self::Null | Self::Number(_) => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FilterOperator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
    Not,
}

impl FilterOperator {
    pub(super) fn arity(self) -> usize {
        if self == Self::Not { 1 } else { 2 }
    }

    /// Returns `true` if this operator is evaluated before the `next` one, as `*` is before `+` in `a * b + c`.
    pub(super) fn applies_before(self, next: Self) -> bool {
        let is_right_associative = matches!(next, Self::Power | Self::Not);
        self.precedence() >= next.precedence() + u8::from(is_right_associative)
    }

    /// Computes the result. `Not` uses only `right`.
    pub(super) fn apply(self, left: &FilterValue<'_>, right: &FilterValue<'_>) -> f64 {
        match self {
            Self::Or => (left.is_true() || right.is_true()).into(),
            Self::And => (left.is_true() && right.is_true()).into(),
            Self::Equal => left.equals(right).into(),
            Self::NotEqual => (!left.equals(right)).into(),
            Self::Less => (left.number() < right.number()).into(),
            Self::LessOrEqual => (left.number() <= right.number()).into(),
            Self::Greater => (left.number() > right.number()).into(),
            Self::GreaterOrEqual => (left.number() >= right.number()).into(),
            Self::In => right.contains(left).into(),
            Self::Add => left.number() + right.number(),
            Self::Subtract => left.number() - right.number(),
            Self::Multiply => left.number() * right.number(),
            Self::Divide => left.number() / right.number(),
            Self::Remainder => left.number() % right.number(),
            Self::Power => left.number().powf(right.number()),
            Self::Not => (!right.is_true()).into(),
        }
    }

    fn precedence(self) -> u8 {
        match self {
            Self::Or => 0,
            Self::And => 1,
            Self::Equal
            | Self::NotEqual
            | Self::Less
            | Self::LessOrEqual
            | Self::Greater
            | Self::GreaterOrEqual
            | Self::In => 2,
            Self::Add | Self::Subtract => 3,
            Self::Multiply | Self::Divide | Self::Remainder => 4,
            Self::Power => 5,
            Self::Not => 6,
        }
    }
}
