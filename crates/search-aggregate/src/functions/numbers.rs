//! The mathematical and geographic functions. An invalid argument gives NaN, not an error.

use std::borrow::Cow;

use holdfast_base_algorithms::geo::Point;
use holdfast_base_algorithms::numeric::parse_f64;

use super::call::{CallResult, FunctionCall};
use crate::value::RowValue;

/// Applies `operation` to the only argument.
pub(super) fn map(call: &FunctionCall<'_>, operation: fn(f64) -> f64) -> CallResult {
    Ok(RowValue::Number(
        call.arguments[0].number().map_or(f64::NAN, operation),
    ))
}

/// Returns the distance between two points in metres, rounded to centimetres.
pub(super) fn geodistance(call: &mut FunctionCall<'_>) -> CallResult {
    let mut rest = call.arguments;
    let metres = match (take_point(&mut rest), take_point(&mut rest)) {
        (Some(from), Some(to)) if rest.is_empty() => from.distance_m(to),
        _ => f64::NAN,
    };
    Ok(RowValue::Number((metres * 100.0).round() / 100.0))
}

/// Reads either one string with a longitude and a latitude, or two numbers.
fn take_point(arguments: &mut &[Cow<'_, RowValue>]) -> Option<Point> {
    let first = arguments.split_off_first()?;
    if let Some(longitude) = first.number() {
        return Point::new(longitude, arguments.split_off_first()?.number()?);
    }
    let text = first.bytes()?.trim_ascii();
    let separator = memchr::memchr(b',', text).or_else(|| memchr::memchr(b' ', text))?;
    let coordinate = |text: &[u8]| parse_f64(text.trim_ascii());
    Point::new(
        coordinate(&text[..separator])?,
        coordinate(&text[separator + 1..])?,
    )
}
