//! The string functions. As in Redis, they work on bytes, not on characters.

use std::borrow::Cow;

use super::call::{CallResult, FunctionCall};
use crate::error::AggregateError;
use crate::value::{RowValue, values_bytes};

/// Maximum number of terms that `matched_terms` returns.
const MAX_MATCHED_TERMS: usize = 100;

/// Applies `operation` to the call's only argument, or returns null if that is not a string. `operation`
/// must preserve the length.
pub(super) fn map(call: &mut FunctionCall<'_>, operation: fn(&[u8]) -> Vec<u8>) -> CallResult {
    let Some(text) = call.arguments[0].bytes() else {
        return Ok(RowValue::Null);
    };
    call.strings.take(text.len())?;
    Ok(RowValue::Bytes(operation(text)))
}

pub(super) fn to_str(call: &mut FunctionCall<'_>) -> CallResult {
    call.copy(&call.arguments[0].text().unwrap_or_default())
}

pub(super) fn strlen(call: &mut FunctionCall<'_>) -> CallResult {
    Ok(RowValue::Number(call.string(0)?.len() as f64))
}

pub(super) fn startswith(call: &mut FunctionCall<'_>) -> CallResult {
    Ok(RowValue::from_bool(call.string(0)?.starts_with(call.string(1)?)))
}

/// `contains(text, substring)`. Counts non-overlapping occurrences. An empty substring occurs before
/// each byte and at the end.
pub(super) fn contains(call: &mut FunctionCall<'_>) -> CallResult {
    let count = memchr::memmem::find_iter(call.string(0)?, call.string(1)?).count();
    Ok(RowValue::Number(count as f64))
}

/// `substr(text, offset, count)`. A negative offset counts from the end. A negative count omits that many bytes at the
/// end. An offset outside the text gives the empty string.
pub(super) fn substr(call: &mut FunctionCall<'_>) -> CallResult {
    let text = call.string(0)?;
    let (offset, count) = (call.number(1)? as isize, call.number(2)? as isize);
    let start = usize::try_from(offset)
        .ok()
        .or_else(|| text.len().checked_add_signed(offset));
    let rest = start.and_then(|start| text.get(start..)).unwrap_or_default();
    let length = usize::try_from(count).unwrap_or_else(|_| rest.len().saturating_add_signed(count));
    call.copy(&rest[..length.min(rest.len())])
}

/// `format(template, values...)`. The template may contain `%s` and `%%`.
pub(super) fn format(call: &mut FunctionCall<'_>) -> CallResult {
    let mut template = call.string(0)?;
    let mut values = call.arguments[1..].iter();
    let mut result = Vec::new();
    while !template.is_empty() {
        let (piece, length) = match template {
            [b'%', b'%', ..] => (Cow::Borrowed(&b"%"[..]), 2),
            [b'%', b's', ..] => {
                let value = values
                    .next()
                    .ok_or(AggregateError::BadFormat("not enough arguments"))?;
                (value.text().unwrap_or(Cow::Borrowed(b"(null)")), 2)
            }
            [b'%', ..] => return Err(AggregateError::BadFormat("only %s and %% are supported")),
            _ => {
                let length = memchr::memchr(b'%', template).unwrap_or(template.len());
                (Cow::Borrowed(&template[..length]), length)
            }
        };
        call.strings.take(piece.len())?;
        result.extend_from_slice(&piece);
        template = &template[length..];
    }
    Ok(RowValue::Bytes(result))
}

/// `split(text, separators, strip)`. Removes the bytes in `strip` from both ends of each piece, and drops empty pieces.
pub(super) fn split(call: &mut FunctionCall<'_>) -> CallResult {
    let is_separator = byte_set(call.string_or(1, b",")?);
    let is_stripped = byte_set(call.string_or(2, b" ")?);
    call.string(0)?
        .split(is_separator)
        .filter_map(|piece| {
            let first = piece.iter().position(|byte| !is_stripped(byte))?;
            let last = piece.iter().rposition(|byte| !is_stripped(byte))?;
            Some(call.copy(&piece[first..=last]))
        })
        .collect::<Result<_, _>>()
        .map(RowValue::Array)
}

/// `matched_terms(terms, limit)`. Returns the first `limit` elements of the `terms` array, or null if it is empty.
/// `limit` is optional, and is capped at `MAX_MATCHED_TERMS`.
pub(super) fn matched_terms(call: &mut FunctionCall<'_>) -> CallResult {
    let limit = if call.arguments.len() > 1 {
        call.number(1)? as usize
    } else {
        MAX_MATCHED_TERMS
    };
    if !call.arguments[0].is_true() {
        return Ok(RowValue::Null);
    }
    let terms = call.arguments[0].elements();
    let terms = &terms[..terms.len().min(limit).min(MAX_MATCHED_TERMS)];
    call.strings.take(values_bytes(terms))?;
    Ok(RowValue::Array(terms.to_vec()))
}

/// Returns a constant-time predicate that tests whether a byte is in `bytes`.
fn byte_set(bytes: &[u8]) -> impl Fn(&u8) -> bool + use<> {
    let mut members = [false; 256];
    for &byte in bytes {
        members[usize::from(byte)] = true;
    }
    move |&byte| members[usize::from(byte)]
}
