//! Extracts one top-level field from a JSON object. Like Redis, it ignores any errors after that field.

use std::borrow::Cow;

use super::scanner::FilterScanner;
use super::value::FilterValue;

/// Maximum depth of nested arrays in a JSON field. Applies only to the fields that the filter reads.
const MAX_DEPTH: usize = 32;

/// Returns the value of the first JSON field called `name`. Returns `None` if there is no such field, or if its value
/// is malformed or contains an object.
pub(super) fn field<'a>(json: &'a [u8], name: &[u8]) -> Option<FilterValue<'a>> {
    let mut scanner = FilterScanner(json);
    let mut separator = "{";
    while scanner.accept(separator) && scanner.peek()? == b'"' {
        let key = scanner.quoted()?;
        scanner.accept(":").then_some(())?;
        if key == name {
            return value(&mut scanner, 0);
        }
        skip_value(&mut scanner)?;
        separator = ",";
    }
    None
}

fn value<'a>(scanner: &mut FilterScanner<'a>, depth: usize) -> Option<FilterValue<'a>> {
    match scanner.peek()? {
        b'"' => scanner.quoted().map(|text| FilterValue::Text(unescape(text))),
        b'[' if depth < MAX_DEPTH => array(scanner, depth + 1),
        b'+' | b'-' | b'0'..=b'9' => scanner.number().map(FilterValue::Number),
        _ => match scanner.take_while(|byte| byte.is_ascii_alphanumeric()) {
            b"true" => Some(FilterValue::Number(1.0)),
            b"false" => Some(FilterValue::Number(0.0)),
            b"null" => Some(FilterValue::Null),
            _ => None,
        },
    }
}

fn array<'a>(scanner: &mut FilterScanner<'a>, depth: usize) -> Option<FilterValue<'a>> {
    scanner.take(1);
    let mut items = Vec::new();
    while !scanner.accept("]") {
        if !items.is_empty() && !scanner.accept(",") {
            return None;
        }
        items.push(value(scanner, depth)?);
    }
    Some(FilterValue::List(items))
}

fn skip_value(scanner: &mut FilterScanner<'_>) -> Option<()> {
    let mut depth = 0usize;
    loop {
        match scanner.peek()? {
            b'"' => _ = scanner.quoted()?,
            b'[' | b'{' => {
                scanner.take(1);
                depth += 1;
            }
            b']' | b'}' => {
                scanner.take(1);
                depth = depth.checked_sub(1)?;
            }
            _ if depth == 0 => _ = value(scanner, 0)?,
            _ => _ = scanner.take(1),
        }
        if depth == 0 {
            return Some(());
        }
    }
}

/// Decodes `\n`, `\r` and `\t`. As in Redis, any other escape just loses its backslash, even `\u`.
fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut bytes = text.iter().copied();
    let next = || match bytes.next()? {
        b'\\' => bytes.next().map(|escaped| match escaped {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            other => other,
        }),
        plain => Some(plain),
    };
    std::iter::from_fn(next).collect()
}
