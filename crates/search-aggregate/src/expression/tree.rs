//! A parsed expression, and the meaning of its binary operators.

use std::cmp::Ordering;

use crate::error::AggregateError;
use crate::functions::ApplyFunction;
use crate::value::RowValue;

/// An expression whose properties have been resolved to slots. The parser limits its depth.
#[derive(Clone, Debug)]
pub(crate) enum ExpressionTree {
    Constant(RowValue),
    Property {
        slot: usize,
        quoted_name: String,
    },
    Not(Box<Self>),
    /// A first operand, followed by operator-operand pairs that are applied from left to right. The flat list keeps the
    /// tree shallow for long chains such as `a || b || c ...`.
    Chain(Box<Self>, Vec<(InfixOperator, Self)>),
    Call(&'static ApplyFunction, Vec<Self>),
    /// `exists(x)`. It is not an ordinary call, because `x` may be missing.
    Exists(Box<Self>),
    /// `case(condition, a, b)`. It is not an ordinary call, because only one branch is evaluated.
    Case(Box<[Self; 3]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InfixOperator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

impl InfixOperator {
    /// The operators and their symbols. They are tried in order, so `<=` must precede `<`, and `>=` must precede `>`.
    pub const SYMBOLS: [(&str, Self); 14] = [
        ("||", Self::Or),
        ("&&", Self::And),
        ("==", Self::Equal),
        ("!=", Self::NotEqual),
        ("<=", Self::LessOrEqual),
        ("<", Self::Less),
        (">=", Self::GreaterOrEqual),
        (">", Self::Greater),
        ("+", Self::Add),
        ("-", Self::Subtract),
        ("*", Self::Multiply),
        ("/", Self::Divide),
        ("%", Self::Remainder),
        ("^", Self::Power),
    ];

    /// An operator with a higher precedence binds more tightly.
    pub fn precedence(self) -> u8 {
        match self {
            Self::Or => 0,
            Self::And => 1,
            Self::Equal | Self::NotEqual => 2,
            Self::Less | Self::LessOrEqual | Self::Greater | Self::GreaterOrEqual => 3,
            Self::Add | Self::Subtract => 4,
            Self::Multiply | Self::Divide | Self::Remainder => 5,
            Self::Power => 6,
        }
    }

    /// Returns the result if the left operand alone determines it.
    pub fn short_circuit(self, left: &RowValue) -> Option<RowValue> {
        let truth = left.is_true();
        (self == if truth { Self::Or } else { Self::And }).then(|| RowValue::from_bool(truth))
    }

    pub fn apply(self, left: &RowValue, right: &RowValue) -> Result<RowValue, AggregateError> {
        let is_equal = || compare(left, right) == Ok(Some(Ordering::Equal));
        let ordered =
            |test: fn(Ordering) -> bool| Ok(RowValue::from_bool(compare(left, right)?.is_some_and(test)));
        let arithmetic = |operation: fn(f64, f64) -> f64| match self.apply_exactly(left, right) {
            Some(integer) => Ok(RowValue::from_integer(integer)),
            None => Ok(RowValue::Number(operation(operand(left)?, operand(right)?))),
        };
        match self {
            Self::Or => Ok(RowValue::from_bool(left.is_true() || right.is_true())),
            Self::And => Ok(RowValue::from_bool(left.is_true() && right.is_true())),
            Self::Equal => Ok(RowValue::from_bool(is_equal())),
            Self::NotEqual => Ok(RowValue::from_bool(!is_equal())),
            Self::Less => ordered(Ordering::is_lt),
            Self::LessOrEqual => ordered(Ordering::is_le),
            Self::Greater => ordered(Ordering::is_gt),
            Self::GreaterOrEqual => ordered(Ordering::is_ge),
            Self::Add => arithmetic(|a, b| a + b),
            Self::Subtract => arithmetic(|a, b| a - b),
            Self::Multiply => arithmetic(|a, b| a * b),
            // Redis returns NaN for a division by zero, not infinity.
            Self::Divide => arithmetic(|a, b| if b == 0.0 { f64::NAN } else { a / b }),
            Self::Remainder => arithmetic(|a, b| a % b),
            Self::Power => arithmetic(f64::powf),
        }
    }

    /// Calculates with a large integer and another integer. Returns `None` if the result is to be a float.
    fn apply_exactly(self, left: &RowValue, right: &RowValue) -> Option<i128> {
        let is_large = |value: &RowValue| matches!(value, RowValue::Integer(_));
        if !is_large(left) && !is_large(right) {
            return None;
        }
        let (left, right) = (left.numeric()?.integer()?, right.numeric()?.integer()?);
        match self {
            Self::Add => left.checked_add(right),
            Self::Subtract => left.checked_sub(right),
            // A sign is a multiplication. Other products are rounded, as redis-py's tests expect.
            Self::Multiply if right.unsigned_abs() == 1 => left.checked_mul(right),
            Self::Remainder => left.checked_rem(right),
            Self::Multiply
            | Self::Divide
            | Self::Power
            | Self::Or
            | Self::And
            | Self::Equal
            | Self::NotEqual
            | Self::Less
            | Self::LessOrEqual
            | Self::Greater
            | Self::GreaterOrEqual => None,
        }
    }
}

/// Compares as numbers if one side is a number. Null is less than every other value. Returns `None` for NaN.
fn compare(left: &RowValue, right: &RowValue) -> Result<Option<Ordering>, AggregateError> {
    let is_number = |value: &RowValue| matches!(value, RowValue::Number(_) | RowValue::Integer(_));
    if (is_number(left) || is_number(right)) && left.exists() && right.exists() {
        let order = operand(left)?.partial_cmp(&operand(right)?);
        return Ok(order.map(|order| order.then_with(|| left.numeric().cmp(&right.numeric()))));
    }
    Ok(Some(left.cmp(right)))
}

fn operand(value: &RowValue) -> Result<f64, AggregateError> {
    value.number().ok_or(AggregateError::NotANumber)
}
