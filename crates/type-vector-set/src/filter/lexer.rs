//! Splits a FILTER expression into tokens.

use super::scanner::FilterScanner;
use super::value::{FilterOperator, FilterValue};

#[derive(Clone, Debug)]
pub(super) enum FilterToken<'a> {
    Literal(FilterValue<'a>),
    Field(&'a [u8]),
    Operator(FilterOperator),
    Open,
    Close,
}

/// Keywords and operators. The first match wins, so `<=` must come before `<`, for example.
const SYMBOLS: &[(&str, FilterToken<'static>)] = &[
    ("(", FilterToken::Open),
    (")", FilterToken::Close),
    ("null", FilterToken::Literal(FilterValue::Null)),
    ("true", FilterToken::Literal(FilterValue::Number(1.0))),
    ("false", FilterToken::Literal(FilterValue::Number(0.0))),
    ("or", FilterToken::Operator(FilterOperator::Or)),
    ("||", FilterToken::Operator(FilterOperator::Or)),
    ("and", FilterToken::Operator(FilterOperator::And)),
    ("&&", FilterToken::Operator(FilterOperator::And)),
    ("==", FilterToken::Operator(FilterOperator::Equal)),
    ("!=", FilterToken::Operator(FilterOperator::NotEqual)),
    ("<=", FilterToken::Operator(FilterOperator::LessOrEqual)),
    ("<", FilterToken::Operator(FilterOperator::Less)),
    (">=", FilterToken::Operator(FilterOperator::GreaterOrEqual)),
    (">", FilterToken::Operator(FilterOperator::Greater)),
    ("in", FilterToken::Operator(FilterOperator::In)),
    ("+", FilterToken::Operator(FilterOperator::Add)),
    ("-", FilterToken::Operator(FilterOperator::Subtract)),
    ("**", FilterToken::Operator(FilterOperator::Power)),
    ("*", FilterToken::Operator(FilterOperator::Multiply)),
    ("/", FilterToken::Operator(FilterOperator::Divide)),
    ("%", FilterToken::Operator(FilterOperator::Remainder)),
    ("not", FilterToken::Operator(FilterOperator::Not)),
    ("!", FilterToken::Operator(FilterOperator::Not)),
];

/// Returns the first `limit` tokens.
///
/// # Errors
/// Returns the offset that Redis reports: where scanning stopped, or 0 if it stopped at the end.
pub(super) fn tokenize(source: &[u8], limit: usize) -> Result<Vec<FilterToken<'_>>, usize> {
    let mut scanner = FilterScanner(source);
    let mut tokens = Vec::new();
    while tokens.len() < limit && scanner.peek().is_some() {
        let expects_operand = matches!(
            tokens.last(),
            None | Some(FilterToken::Open | FilterToken::Operator(_))
        );
        match token(&mut scanner, expects_operand) {
            Some(token) => tokens.push(token),
            None if scanner.0.is_empty() => return Err(0),
            None => return Err(source.len() - scanner.0.len()),
        }
    }
    Ok(tokens)
}

fn token<'a>(scanner: &mut FilterScanner<'a>, expects_operand: bool) -> Option<FilterToken<'a>> {
    match scanner.0 {
        [b'0'..=b'9' | b'"' | b'\'', ..] => scalar(scanner).map(FilterToken::Literal),
        [b'-', b'0'..=b'9', ..] if expects_operand => scalar(scanner).map(FilterToken::Literal),
        [b'[', ..] => list(scanner).map(FilterToken::Literal),
        [b'.', ..] => {
            scanner.take(1);
            Some(FilterToken::Field(scanner.take_while(|byte| {
                byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
            })))
        }
        _ => symbol(scanner),
    }
}

fn symbol(scanner: &mut FilterScanner<'_>) -> Option<FilterToken<'static>> {
    let known = SYMBOLS.iter().find(|(spelling, _)| scanner.accept(spelling));
    if known.is_none() {
        // Skip the unknown word, because the error message must quote the text after it.
        scanner.take_while(|byte| byte.is_ascii_alphabetic() || b"+-*/%!()<>=|&".contains(&byte));
    }
    known.map(|(_, token)| token.clone())
}

fn scalar<'a>(scanner: &mut FilterScanner<'a>) -> Option<FilterValue<'a>> {
    match scanner.peek()? {
        b'"' | b'\'' => scanner.quoted().map(|text| FilterValue::Text(text.into())),
        b'-' | b'0'..=b'9' => scanner.number().map(FilterValue::Number),
        _ => None,
    }
}

fn list<'a>(scanner: &mut FilterScanner<'a>) -> Option<FilterValue<'a>> {
    scanner.take(1);
    let mut items = Vec::new();
    while !scanner.accept("]") {
        items.push(scalar(scanner)?);
        if !scanner.accept(",") && scanner.peek()? != b']' {
            return None;
        }
    }
    Some(FilterValue::List(items))
}
