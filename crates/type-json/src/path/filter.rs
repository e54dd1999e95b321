//! Evaluates filter expressions (RFC 9535, sections 2.3.5 and 2.4).

use std::cmp::Ordering;
use std::ops::ControlFlow;

use super::budget::PathTooComplex;
use super::select::PathWalk;
use super::syntax::{NestedPath, PathComparison, PathOperand, PathTest};
use crate::value::{JsonNode, JsonNumber};

impl<'a> PathWalk<'a, '_> {
    /// Evaluates `test` with `current` as the value of `@`.
    pub(super) fn passes(&mut self, test: &PathTest, current: JsonNode<'a>) -> Result<bool, PathTooComplex> {
        self.budget.spend(1)?;
        match test {
            PathTest::Or(tests) => self.any_yields(true, tests, current),
            PathTest::And(tests) => Ok(!self.any_yields(false, tests, current)?),
            PathTest::Not(test) => Ok(!self.passes(test, current)?),
            PathTest::Exists(path) => Ok(self.count(path, current, 1)?.0 == 1),
            PathTest::Compare(left, comparison, right) => {
                let (left, right) = (self.operand(left, current)?, self.operand(right, current)?);
                self.compare(left, *comparison, right)
            }
            PathTest::Matches { text, pattern, mode } => {
                let text = self.operand(text, current)?.and_then(JsonNode::as_str);
                let pattern = self.operand(pattern, current)?.and_then(JsonNode::as_str);
                text.zip(pattern).map_or(Ok(false), |(text, pattern)| {
                    self.patterns.is_match(pattern, *mode, text, self.budget)
                })
            }
        }
    }

    fn any_yields(
        &mut self,
        outcome: bool,
        tests: &[PathTest],
        current: JsonNode<'a>,
    ) -> Result<bool, PathTooComplex> {
        for test in tests {
            if self.passes(test, current)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn operand<'o>(
        &mut self,
        operand: &'o PathOperand,
        current: JsonNode<'a>,
    ) -> Result<Option<JsonNode<'o>>, PathTooComplex>
    where
        'a: 'o,
    {
        let integer = |count: usize| JsonNode::Number(JsonNumber::Integer(count as i64));
        Ok(match operand {
            PathOperand::Literal(value) => Some(value.node()),
            PathOperand::Value(path) => {
                let (count, last) = self.count(path, current, 2)?;
                last.filter(|_| count == 1)
            }
            PathOperand::Count(path) => Some(integer(self.count(path, current, usize::MAX)?.0)),
            PathOperand::Length(argument) => match self.operand(argument, current)? {
                Some(JsonNode::String(text)) => {
                    self.budget.spend_on_bytes(text.len())?;
                    Some(integer(text.chars().count()))
                }
                Some(node @ (JsonNode::Array(_) | JsonNode::Object(_))) => Some(integer(node.child_count())),
                Some(JsonNode::Null | JsonNode::Bool(_) | JsonNode::Number(_)) | None => None,
            },
        })
    }

    /// Counts the nodes that `path` selects, stopping at `limit`. Returns the count and the last node counted.
    fn count(
        &mut self,
        path: &NestedPath,
        current: JsonNode<'a>,
        limit: usize,
    ) -> Result<(usize, Option<JsonNode<'a>>), PathTooComplex> {
        let (mut count, mut last) = (0, None);
        let start = if path.is_relative { current } else { self.root };
        self.run_from(start, &path.segments, &mut |_, node| {
            (count, last) = (count + 1, Some(node));
            if count < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        Ok((count, last))
    }

    fn compare(
        &mut self,
        left: Option<JsonNode<'_>>,
        comparison: PathComparison,
        right: Option<JsonNode<'_>>,
    ) -> Result<bool, PathTooComplex> {
        let order = match (left, right) {
            (Some(left), Some(right)) => self.order(left, right)?,
            (None, None) => Some(Ordering::Equal),
            (None, Some(_)) | (Some(_), None) => None,
        };
        Ok(match comparison {
            PathComparison::Equal => order.is_some_and(Ordering::is_eq),
            PathComparison::NotEqual => !order.is_some_and(Ordering::is_eq),
            PathComparison::Less => order.is_some_and(Ordering::is_lt),
            PathComparison::LessOrEqual => order.is_some_and(Ordering::is_le),
            PathComparison::Greater => order.is_some_and(Ordering::is_gt),
            PathComparison::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
        })
    }

    /// Compares two values. Only two numbers or two strings have an order. Any other pair yields `Equal` or `None`.
    fn order(&mut self, left: JsonNode<'_>, right: JsonNode<'_>) -> Result<Option<Ordering>, PathTooComplex> {
        if let (Some(left), Some(right)) = (left.as_number(), right.as_number()) {
            return Ok(left.compare(right));
        }
        if let (Some(left), Some(right)) = (left.as_str(), right.as_str()) {
            self.budget.spend_on_bytes(left.len().min(right.len()))?;
            return Ok(Some(left.cmp(right)));
        }
        if left.child_count() > 0 && left.child_count() == right.child_count() {
            self.budget.spend_on_bytes(left.weight())?;
        }
        Ok(left.has_same_value(right).then_some(Ordering::Equal))
    }
}
