//! The context of a function call: its arguments, and a size limit for the strings that it creates.

use std::borrow::Cow;

use crate::error::AggregateError;
use crate::value::RowValue;

/// Maximum total size of the strings and arrays that one expression's functions may create for one row, in bytes.
const MAX_CREATED_BYTES: usize = 32 * 1024 * 1024;

pub(crate) type CallResult = Result<RowValue, AggregateError>;

/// Limits the bytes that one evaluation allocates. Otherwise, nested `format` calls could grow a string exponentially.
#[derive(Default)]
pub(crate) struct StringAllowance {
    created_bytes: usize,
}

pub(super) struct FunctionCall<'a> {
    pub name: &'static str,
    pub arguments: &'a [Cow<'a, RowValue>],
    pub strings: &'a mut StringAllowance,
}

impl StringAllowance {
    /// Adds `bytes` to the total, and fails if the total exceeds the limit. Call this before allocating.
    pub fn take(&mut self, bytes: usize) -> Result<(), AggregateError> {
        self.created_bytes = self.created_bytes.saturating_add(bytes);
        if self.created_bytes > MAX_CREATED_BYTES {
            return Err(AggregateError::StringLimit(MAX_CREATED_BYTES));
        }
        Ok(())
    }
}

impl<'a> FunctionCall<'a> {
    /// Returns an argument that must be a number, or a string that contains one.
    pub fn number(&self, index: usize) -> Result<f64, AggregateError> {
        self.arguments[index].number().ok_or(AggregateError::NotANumber)
    }

    /// Returns an argument that must be a string.
    pub fn string(&self, index: usize) -> Result<&'a [u8], AggregateError> {
        self.arguments[index]
            .bytes()
            .ok_or(AggregateError::NotAString(self.name))
    }

    /// Returns an optional argument that must be a string.
    pub fn string_or(&self, index: usize, default: &'a [u8]) -> Result<&'a [u8], AggregateError> {
        if index < self.arguments.len() {
            self.string(index)
        } else {
            Ok(default)
        }
    }

    /// Copies `bytes` into a new string value, and counts its size against the limit.
    pub fn copy(&mut self, bytes: &[u8]) -> CallResult {
        self.strings.take(size_of::<RowValue>() + bytes.len())?;
        Ok(RowValue::Bytes(bytes.to_vec()))
    }
}
