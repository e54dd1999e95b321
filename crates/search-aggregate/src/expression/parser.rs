//! Parses the text of an expression by precedence climbing.
//!
//! ```text
//! expression = operand { operator operand }
//! operand    = "!" comparison | ("-" | "+") operand | "(" expression ")"
//!            | number | string | "@" name | "$" name | "inf" | "null" | name "(" [ expression { "," expression } ] ")"
//! ```

use super::tree::{ExpressionTree, InfixOperator};
use crate::error::{PipelineError, check_count, quote};
use crate::functions::{self, MATCHED_TERMS};
use crate::value::RowValue;

/// Maximum recursion depth of the parser, which also bounds the tree's depth. Each pair of parentheses uses two levels.
const MAX_DEPTH: usize = 128;
/// Maximum number of operands in one expression.
const MAX_OPERANDS: usize = 4096;
/// Maximum total length of the parameter values in one expression, in bytes. Every use of a parameter counts, because
/// every use copies its value.
const MAX_PARAMETER_BYTES: usize = 1024 * 1024;

/// Resolves the names in an expression.
pub(crate) trait ExpressionNames {
    /// Returns the slot of `@name`.
    fn property(&mut self, name: &[u8]) -> Result<usize, PipelineError>;
    /// Returns the slot of the matched terms, or `None` if the rows are not documents.
    fn matched_terms(&mut self) -> Result<Option<usize>, PipelineError>;
    /// Returns the value of `$name`.
    fn parameter(&self, name: &[u8]) -> Result<&[u8], PipelineError>;
}

type ParsedTree = Result<ExpressionTree, PipelineError>;

/// Parses all of `text`.
pub(crate) fn parse(text: &[u8], names: &mut dyn ExpressionNames) -> ParsedTree {
    let mut parser = ApplyParser {
        text,
        position: 0,
        names,
        depth: 0,
        operands: 0,
        parameter_bytes: 0,
    };
    let tree = parser.expression(0)?;
    match parser.peek() {
        Some(_) => Err(parser.syntax_error()),
        None => Ok(tree),
    }
}

struct ApplyParser<'a> {
    text: &'a [u8],
    position: usize,
    names: &'a mut dyn ExpressionNames,
    depth: usize,
    operands: usize,
    parameter_bytes: usize,
}

impl<'a> ApplyParser<'a> {
    /// Parses operands, and the operators between them that have at least the given precedence.
    fn expression(&mut self, min_precedence: u8) -> ParsedTree {
        self.nested(|parser| {
            let first = parser.operand()?;
            let mut rest = Vec::new();
            while let Some(operator) = parser.operator(min_precedence) {
                rest.push((operator, parser.expression(operator.precedence() + 1)?));
            }
            Ok(if rest.is_empty() {
                first
            } else {
                ExpressionTree::Chain(Box::new(first), rest)
            })
        })
    }

    fn operator(&mut self, min_precedence: u8) -> Option<InfixOperator> {
        self.peek()?;
        let (symbol, operator) = InfixOperator::SYMBOLS
            .into_iter()
            .find(|(symbol, _)| self.rest().starts_with(symbol.as_bytes()))
            .filter(|(_, operator)| operator.precedence() >= min_precedence)?;
        self.position += symbol.len();
        Some(operator)
    }

    fn operand(&mut self) -> ParsedTree {
        self.operands += 1;
        check_count("operands in an expression", self.operands, MAX_OPERANDS)?;
        self.nested(|parser| match parser.peek() {
            Some(b'0'..=b'9' | b'.') => parser.number(),
            Some(byte) if is_name_byte(byte) => parser.symbol(),
            Some(byte @ (b'"' | b'\'')) => parser.string(byte),
            _ if parser.accept(b'@') => parser.property(),
            _ if parser.accept(b'$') => parser.parameter(),
            _ if parser.accept(b'-') => parser.signed(-1.0),
            _ if parser.accept(b'+') => parser.signed(1.0),
            _ if parser.accept(b'!') => parser.negation(),
            _ if parser.accept(b'(') => parser.parenthesized(),
            _ => Err(parser.syntax_error()),
        })
    }

    fn nested(&mut self, parse: impl FnOnce(&mut Self) -> ParsedTree) -> ParsedTree {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(PipelineError::TooMany {
                what: "nesting levels in an expression",
                limit: MAX_DEPTH / 2,
            });
        }
        let tree = parse(self);
        self.depth -= 1;
        tree
    }

    fn parenthesized(&mut self) -> ParsedTree {
        let tree = self.expression(0)?;
        if self.accept(b')') {
            Ok(tree)
        } else {
            Err(self.syntax_error())
        }
    }

    /// As in Redis, `!` negates a whole comparison: `!@a == 2` means `!(@a == 2)`.
    fn negation(&mut self) -> ParsedTree {
        let comparison = self.expression(InfixOperator::Equal.precedence())?;
        Ok(ExpressionTree::Not(Box::new(comparison)))
    }

    /// As in Redis, a sign binds more tightly than any operator: `-2^2` is 4.
    fn signed(&mut self, sign: f64) -> ParsedTree {
        let factor = (
            InfixOperator::Multiply,
            ExpressionTree::Constant(RowValue::Number(sign)),
        );
        Ok(ExpressionTree::Chain(Box::new(self.operand()?), vec![factor]))
    }

    fn number(&mut self) -> ParsedTree {
        let rest = self.rest();
        let length = (0..rest.len())
            .take_while(|&at| match rest[at] {
                b'+' | b'-' => rest[..at]
                    .last()
                    .is_some_and(|byte| byte.eq_ignore_ascii_case(&b'e')),
                byte => byte == b'.' || byte.is_ascii_alphanumeric(),
            })
            .count();
        let number = str::from_utf8(&rest[..length])
            .ok()
            .and_then(|text| text.parse().ok());
        let number = number.ok_or_else(|| self.syntax_error())?;
        let value = RowValue::from_parsed(number, &rest[..length]);
        self.position += length;
        Ok(ExpressionTree::Constant(value))
    }

    fn string(&mut self, delimiter: u8) -> ParsedTree {
        let start = self.position;
        self.position += 1;
        let content = self.unescape_while(|byte| byte != delimiter);
        if self.accept(delimiter) {
            return Ok(ExpressionTree::Constant(RowValue::Bytes(content)));
        }
        self.position = start;
        Err(self.syntax_error())
    }

    fn property(&mut self) -> ParsedTree {
        let name = self.name()?;
        Ok(ExpressionTree::Property {
            slot: self.names.property(&name)?,
            quoted_name: quote(&name),
        })
    }

    fn parameter(&mut self) -> ParsedTree {
        let name = self.name()?;
        let value = self.names.parameter(&name)?;
        self.parameter_bytes += value.len();
        check_count(
            "bytes of parameters in an expression",
            self.parameter_bytes,
            MAX_PARAMETER_BYTES,
        )?;
        Ok(ExpressionTree::Constant(RowValue::Bytes(value.to_vec())))
    }

    /// Parses a named constant or a function call.
    fn symbol(&mut self) -> ParsedTree {
        let name = self.name()?;
        if self.accept(b'(') {
            let arguments = self.arguments()?;
            return self.call(&name, arguments);
        }
        match name.to_ascii_lowercase().as_slice() {
            b"inf" => Ok(ExpressionTree::Constant(RowValue::Number(f64::INFINITY))),
            b"null" => Ok(ExpressionTree::Constant(RowValue::Null)),
            _ => Err(PipelineError::UnknownSymbol(quote(&name))),
        }
    }

    /// Parses the arguments of a call, and the closing parenthesis.
    fn arguments(&mut self) -> Result<Vec<ExpressionTree>, PipelineError> {
        let mut arguments = Vec::new();
        while !self.accept(b')') {
            if !arguments.is_empty() && !self.accept(b',') {
                return Err(self.syntax_error());
            }
            arguments.push(self.expression(0)?);
        }
        Ok(arguments)
    }

    fn call(&mut self, name: &[u8], mut arguments: Vec<ExpressionTree>) -> ParsedTree {
        let function = match name.to_ascii_lowercase().as_slice() {
            b"exists" => {
                return exactly("exists", arguments).map(|[value]| ExpressionTree::Exists(Box::new(value)));
            }
            b"case" => return exactly("case", arguments).map(|parts| ExpressionTree::Case(Box::new(parts))),
            b"matched_terms" => {
                arguments.insert(0, self.matched_terms()?);
                &MATCHED_TERMS
            }
            lowercase => {
                functions::find(lowercase).ok_or_else(|| PipelineError::UnknownFunction(quote(name)))?
            }
        };
        if !function.arguments.contains(&arguments.len()) {
            return Err(PipelineError::ArgumentCount(function.name));
        }
        Ok(ExpressionTree::Call(function, arguments))
    }

    fn matched_terms(&mut self) -> ParsedTree {
        Ok(match self.names.matched_terms()? {
            Some(slot) => ExpressionTree::Property {
                slot,
                quoted_name: MATCHED_TERMS.name.to_owned(),
            },
            None => ExpressionTree::Constant(RowValue::Null),
        })
    }

    fn name(&mut self) -> Result<Vec<u8>, PipelineError> {
        let name = self.unescape_while(is_name_byte);
        if name.is_empty() {
            Err(self.syntax_error())
        } else {
            Ok(name)
        }
    }

    /// Reads bytes while they satisfy `allowed` or are escaped, and returns them unescaped. A backslash escapes only
    /// punctuation and whitespace.
    fn unescape_while(&mut self, allowed: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut content = Vec::new();
        loop {
            let (byte, length) = match *self.rest() {
                [b'\\', byte, ..] if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() => (byte, 2),
                [byte, ..] if allowed(byte) => (byte, 1),
                _ => return content,
            };
            content.push(byte);
            self.position += length;
        }
    }

    /// Skips whitespace, then consumes `expected` if it comes next. Returns `true` if it was consumed.
    fn accept(&mut self, expected: u8) -> bool {
        let found = self.peek() == Some(expected);
        self.position += usize::from(found);
        found
    }

    /// Skips whitespace, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.position = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest().first().copied()
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.position..]
    }

    fn syntax_error(&self) -> PipelineError {
        PipelineError::Syntax {
            offset: self.position,
            near: quote(self.rest()),
        }
    }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

fn exactly<const N: usize>(
    function: &'static str,
    arguments: Vec<ExpressionTree>,
) -> Result<[ExpressionTree; N], PipelineError> {
    arguments
        .try_into()
        .map_err(|_| PipelineError::ArgumentCount(function))
}
