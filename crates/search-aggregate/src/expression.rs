//! The expression language of APPLY and FILTER. It must not know the steps of a pipeline.

mod evaluate;
mod parser;
mod tree;

use indexmap::IndexSet;

pub(crate) use self::evaluate::evaluate;
pub(crate) use self::parser::{ExpressionNames, parse};
pub(crate) use self::tree::ExpressionTree;
use crate::budget::RunBudget;
use crate::error::{AggregateError, PipelineError, quote};
use crate::value::RowValue;

/// Maximum total size of the operands in one evaluation of a [`RowExpression`], in bytes. A value counts each time that it
/// is used.
const MAX_OPERAND_BYTES: usize = 128 << 20;

/// An expression outside a pipeline, such as the FILTER of FT.CREATE.
#[derive(Clone, Debug)]
pub struct RowExpression {
    tree: ExpressionTree,
    properties: Vec<Vec<u8>>,
}

impl RowExpression {
    /// Parses an expression without parameters.
    ///
    /// # Errors
    /// Fails if the syntax is invalid, a function is unknown, or the expression exceeds a limit.
    pub fn parse(text: &[u8]) -> Result<Self, PipelineError> {
        let mut names = PropertiesInUse::default();
        let tree = parse(text, &mut names)?;
        Ok(Self {
            tree,
            properties: names.0.into_iter().collect(),
        })
    }

    /// Returns the names of the properties that the expression reads, without `@`. Each name occurs once.
    pub fn properties(&self) -> &[Vec<u8>] {
        &self.properties
    }

    /// Evaluates the expression. `values` has one value for each of [`Self::properties`].
    ///
    /// # Errors
    /// Fails if a value is missing or has the wrong type, or if the expression reads or creates too much text.
    pub fn evaluate(&self, values: &[RowValue]) -> Result<RowValue, AggregateError> {
        let mut budget = RunBudget::of_work(MAX_OPERAND_BYTES);
        Ok(evaluate(&self.tree, values, &mut budget)?.into_owned())
    }

    /// Returns `true` if the expression can be evaluated and its value is true.
    ///
    /// # Errors
    /// Fails only if the expression reads too much data.
    pub fn matches(&self, values: &[RowValue]) -> Result<bool, AggregateError> {
        match self.evaluate(values) {
            Err(error @ AggregateError::WorkLimit(_)) => Err(error),
            result => Ok(result.is_ok_and(|value| value.is_true())),
        }
    }
}

/// Accepts every property, and assigns slots in the order of first use.
#[derive(Default)]
struct PropertiesInUse(IndexSet<Vec<u8>>);

impl ExpressionNames for PropertiesInUse {
    fn property(&mut self, name: &[u8]) -> Result<usize, PipelineError> {
        Ok(self.0.insert_full(name.to_vec()).0)
    }

    fn matched_terms(&mut self) -> Result<Option<usize>, PipelineError> {
        Err(PipelineError::NoMatchedTerms)
    }

    fn parameter(&self, name: &[u8]) -> Result<&[u8], PipelineError> {
        Err(PipelineError::UnknownParameter(quote(name)))
    }
}

#[cfg(test)]
mod tests;
