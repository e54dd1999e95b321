//! Formats values as `redis-cli` prints them on a terminal, without the final newline.
//!
//! The elements of an aggregate are numbered, and all numbers are padded to the same width. Nested values are indented
//! by that width plus two columns. In a map, a value starts on a new line if it has more than one element.

use std::fmt::{self, Display, Formatter, Write};

use super::RespValue;
use crate::number::format_double;

impl Display for RespValue {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write_value(self, 0, f)
    }
}

fn write_value(value: &RespValue, indent: usize, f: &mut Formatter<'_>) -> fmt::Result {
    match value {
        RespValue::Simple(text) | RespValue::Verbatim(_, text) | RespValue::BigNumber(text) => {
            f.write_str(&String::from_utf8_lossy(text))
        }
        RespValue::Error(text) => write!(f, "(error) {}", String::from_utf8_lossy(text)),
        RespValue::Int(value) => write!(f, "(integer) {value}"),
        RespValue::Bulk(bytes) => write_quoted(bytes, f),
        RespValue::Null => f.write_str("(nil)"),
        RespValue::Array(elements) => write_elements(elements, ')', "array", indent, f),
        RespValue::Set(elements) => write_elements(elements, '~', "set", indent, f),
        RespValue::Push(elements) => write_elements(elements, '>', "push", indent, f),
        RespValue::Map(pairs) => write_pairs(pairs, '#', "hash", indent, f),
        RespValue::Double(value) => {
            let mut text = Vec::new();
            format_double(*value, &mut text);
            write!(f, "(double) {}", String::from_utf8_lossy(&text))
        }
        RespValue::Bool(value) => write!(f, "({value})"),
        RespValue::Attribute(pairs, value) => {
            write_pairs(pairs, '|', "attribute", indent, f)?;
            f.write_char('\n')?;
            write_value(value, indent, f)
        }
    }
}

fn write_elements(
    elements: &[RespValue],
    sign: char,
    kind: &str,
    indent: usize,
    f: &mut Formatter<'_>,
) -> fmt::Result {
    if elements.is_empty() {
        return write!(f, "(empty {kind})");
    }
    let width = digits(elements.len());
    for (index, element) in elements.iter().enumerate() {
        write_number(index, width, sign, indent, f)?;
        write_value(element, indent + width + 2, f)?;
    }
    Ok(())
}

fn write_pairs(
    pairs: &[(RespValue, RespValue)],
    sign: char,
    kind: &str,
    indent: usize,
    f: &mut Formatter<'_>,
) -> fmt::Result {
    if pairs.is_empty() {
        return write!(f, "(empty {kind})");
    }
    let width = digits(pairs.len());
    let inner = indent + width + 2;
    for (index, (key, value)) in pairs.iter().enumerate() {
        write_number(index, width, sign, indent, f)?;
        write_value(key, inner, f)?;
        f.write_str(" => ")?;
        if element_count(value) > 1 {
            write!(f, "\n{:inner$}", "")?;
        }
        write_value(value, inner, f)?;
    }
    Ok(())
}

/// Writes the number that precedes an element, such as `1)`. Starts a new line for every element except the first.
fn write_number(index: usize, width: usize, sign: char, indent: usize, f: &mut Formatter<'_>) -> fmt::Result {
    if index > 0 {
        write!(f, "\n{:indent$}", "")?;
    }
    write!(f, "{:width$}{sign} ", index + 1)
}

fn element_count(value: &RespValue) -> usize {
    match value {
        RespValue::Array(elements) | RespValue::Set(elements) | RespValue::Push(elements) => elements.len(),
        RespValue::Map(pairs) | RespValue::Attribute(pairs, _) => pairs.len(),
        RespValue::Simple(_)
        | RespValue::Error(_)
        | RespValue::Int(_)
        | RespValue::Bulk(_)
        | RespValue::Null
        | RespValue::Double(_)
        | RespValue::Bool(_)
        | RespValue::Verbatim(..)
        | RespValue::BigNumber(_) => 0,
    }
}

fn digits(count: usize) -> usize {
    count.ilog10() as usize + 1
}

fn write_quoted(bytes: &[u8], f: &mut Formatter<'_>) -> fmt::Result {
    let mut escaped = Vec::with_capacity(bytes.len());
    crate::escape(bytes, &mut escaped);
    write!(f, "\"{}\"", String::from_utf8_lossy(&escaped))
}
