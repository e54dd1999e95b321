//! Compiles the FILTER expressions of VSIM to postfix form, and evaluates them on JSON attributes. Neither step is
//! recursive. docs/guide/vector-sets.md describes the language.

mod json;
mod lexer;
mod scanner;
#[cfg(test)]
mod tests;
mod value;

use std::borrow::Cow;
use std::cell::Cell;

use lexer::FilterToken;
use value::{FilterOperator, FilterValue};

/// Maximum length of an expression in bytes.
const MAX_SOURCE_BYTES: usize = 1 << 20;
/// Maximum number of tokens in an expression. A list counts as one token.
const MAX_TOKENS: usize = 4096;

/// Steps of work that one command may spend on its filter, in addition to the allowance for each element. A step is
/// roughly the cost of reading one byte of JSON.
const BASE_STEPS: usize = 1 << 26;
/// Steps allowed for each tested element.
const STEPS_PER_ELEMENT: usize = 16 << 10;
/// Steps allowed for each byte of the attributes of a tested element.
const STEPS_PER_ATTRIBUTE_BYTE: usize = 32;

/// The reason why an expression does not compile.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FilterError {
    /// A syntax error at this byte offset. The offset is 0 if the tokens are valid but do not form an expression.
    Syntax(usize),
    TooLong,
}

/// A compiled expression.
#[derive(Debug, Default)]
pub(crate) struct AttributeFilter<'a> {
    steps: Vec<FilterStep<'a>>,
    /// The distinct names of the fields that the expression reads.
    fields: Vec<&'a [u8]>,
    /// The steps of work that are left, or `None` if the limit has been exceeded.
    steps_left: Cell<Option<usize>>,
}

#[derive(Debug)]
enum FilterStep<'a> {
    Literal(FilterValue<'a>),
    /// An index into [`AttributeFilter::fields`].
    Field(usize),
    Apply(FilterOperator),
}

impl<'a> AttributeFilter<'a> {
    /// Compiles an expression with the shunting-yard algorithm.
    pub(crate) fn compile(source: &'a [u8]) -> Result<Self, FilterError> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(FilterError::TooLong);
        }
        let tokens = lexer::tokenize(source, MAX_TOKENS + 1).map_err(FilterError::Syntax)?;
        if tokens.len() > MAX_TOKENS {
            return Err(FilterError::TooLong);
        }
        let mut filter = Self {
            steps_left: Cell::new(Some(BASE_STEPS)),
            ..Self::default()
        };
        // The operators that wait for their right operand. `None` marks an open parenthesis.
        let mut pending = Vec::new();
        for token in tokens {
            match token {
                FilterToken::Literal(value) => filter.steps.push(FilterStep::Literal(value)),
                FilterToken::Field(name) => filter.push_field(name),
                FilterToken::Open => pending.push(None),
                FilterToken::Close => {
                    filter.flush(&mut pending, |_| true);
                    pending.pop().ok_or(FilterError::Syntax(0))?;
                }
                FilterToken::Operator(next) => {
                    filter.flush(&mut pending, |previous| previous.applies_before(next));
                    pending.push(Some(next));
                }
            }
        }
        filter.flush(&mut pending, |_| true);
        if pending.is_empty() && filter.result_count() == Some(1) {
            Ok(filter)
        } else {
            Err(FilterError::Syntax(0))
        }
    }

    /// Evaluates the expression on the JSON `attributes`. Returns `false` if the expression uses a missing or invalid
    /// field, or if the filter has exceeded its work limit.
    pub(crate) fn matches(&self, attributes: &[u8]) -> bool {
        let allowance = STEPS_PER_ELEMENT + STEPS_PER_ATTRIBUTE_BYTE * attributes.len();
        (self.steps_left).set(self.steps_left.get().map(|steps| steps + allowance));
        self.evaluate(attributes).unwrap_or(false)
    }

    /// Returns `true` if the work limit was exceeded. The results of [`Self::matches`] are then invalid.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps_left.get().is_none()
    }

    fn spend(&self, steps: usize) -> Option<()> {
        self.steps_left.set(self.steps_left.get()?.checked_sub(steps));
        self.steps_left.get().map(drop)
    }

    fn evaluate(&self, attributes: &[u8]) -> Option<bool> {
        let fields: Vec<_> = self
            .fields
            .iter()
            .map(|name| {
                self.spend(attributes.len())
                    .and_then(|()| json::field(attributes, name))
            })
            .collect::<Option<_>>()?;
        let mut stack: Vec<Cow<'_, FilterValue<'_>>> = Vec::new();
        for step in &self.steps {
            let value = match step {
                FilterStep::Literal(value) => Cow::Borrowed(value),
                FilterStep::Field(index) => Cow::Borrowed(&fields[*index]),
                FilterStep::Apply(operator) => {
                    let first = stack.len() - operator.arity();
                    self.spend(stack[first..].iter().map(|operand| operand.steps()).sum())?;
                    let result = operator.apply(&stack[first], stack.last()?);
                    stack.truncate(first);
                    Cow::Owned(FilterValue::Number(result))
                }
            };
            stack.push(value);
        }
        stack.pop().map(|result| result.is_true())
    }

    fn push_field(&mut self, name: &'a [u8]) {
        let index = self
            .fields
            .iter()
            .position(|&known| known == name)
            .unwrap_or_else(|| {
                self.fields.push(name);
                self.fields.len() - 1
            });
        self.steps.push(FilterStep::Field(index));
    }

    /// Moves operators from the `pending` stack to `steps`. Stops at an open parenthesis or when `is_due` is false.
    fn flush(&mut self, pending: &mut Vec<Option<FilterOperator>>, is_due: impl Fn(FilterOperator) -> bool) {
        while let Some(Some(operator)) = pending.pop_if(|top| top.is_some_and(&is_due)) {
            self.steps.push(FilterStep::Apply(operator));
        }
    }

    /// Returns the size that the stack would have after evaluating the expression. Returns `None` if an operator lacks
    /// an operand.
    fn result_count(&self) -> Option<usize> {
        self.steps.iter().try_fold(0usize, |depth, step| match step {
            FilterStep::Literal(_) | FilterStep::Field(_) => Some(depth + 1),
            FilterStep::Apply(operator) => Some(depth.checked_sub(operator.arity())? + 1),
        })
    }
}
