//! The date and time functions. Times are Unix seconds, and dates are in UTC. An invalid time gives null.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::{Offset, TimeZone};

use super::call::{CallResult, FunctionCall};
use crate::value::RowValue;

/// Maximum number of output bytes per byte of a `timefmt` format. For example, the five bytes of `%255Z` produce 255.
const MAX_FORMAT_GROWTH: usize = 64;

/// `timefmt(time, format)`, like C's `strftime`. An empty result gives null.
pub(super) fn timefmt(call: &mut FunctionCall<'_>) -> CallResult {
    let format = call.string_or(1, b"%FT%TZ")?;
    call.strings
        .take(format.len().saturating_mul(MAX_FORMAT_GROWTH))?;
    let config = Config::new().custom(PosixCustom::new()).lenient(true);
    let text = call.arguments[0]
        .number()
        .and_then(timestamp)
        .map(|time| BrokenDownTime::from(&time.to_zoned_datetime(TimeZone::UTC)))
        .and_then(|time| time.to_string_with_config(&config, format).ok())
        .filter(|text| !text.is_empty());
    Ok(text.map_or(RowValue::Null, |text| RowValue::Bytes(text.into_bytes())))
}

/// `parsetime(text, format)`, like C's `strptime`. Ignores any text that follows the match.
pub(super) fn parsetime(call: &mut FunctionCall<'_>) -> CallResult {
    let parsed = BrokenDownTime::parse_prefix(call.string(1)?, call.string(0)?).ok();
    Ok(number_or_null(parsed.and_then(|(parts, _)| seconds_of(&parts))))
}

/// Rounds the only argument down to a multiple of `unit_seconds`.
pub(super) fn round_down(call: &FunctionCall<'_>, unit_seconds: f64) -> CallResult {
    Ok(number_or_null(
        time_since_1970(call).map(|seconds| seconds - seconds % unit_seconds),
    ))
}

/// Converts the call's only argument, a Unix time, to a date, and applies `part` to that date.
pub(super) fn of_date(call: &FunctionCall<'_>, part: fn(Date) -> f64) -> CallResult {
    let time = time_since_1970(call).and_then(timestamp);
    Ok(number_or_null(
        time.map(|time| part(Offset::UTC.to_datetime(time).date())),
    ))
}

/// Returns the time at which `date` starts.
pub(super) fn midnight(date: Date) -> f64 {
    date.duration_since(Date::constant(1970, 1, 1)).as_secs_f64()
}

/// Converts parsed date and time fields to Unix seconds. As in C, the year defaults to 1900, the month to January, and
/// the day to 0, which is the last day of the previous month.
fn seconds_of(parts: &BrokenDownTime) -> Option<f64> {
    if let Some(time) = parts.timestamp() {
        return Some(time.as_second() as f64);
    }
    let (year, month) = (parts.year().unwrap_or(1900), parts.month().unwrap_or(1));
    let date = parts.to_date().or_else(|_| match parts.day() {
        Some(day) => Date::new(year, month, day),
        None => Date::new(year, month, 1)?.yesterday(),
    });
    let time = parts.to_time().or_else(|_| {
        Time::new(
            parts.hour().unwrap_or(0),
            parts.minute().unwrap_or(0),
            parts.second().unwrap_or(0),
            0,
        )
    });
    let offset = parts.offset().unwrap_or(Offset::UTC);
    let time = offset
        .to_timestamp(DateTime::from_parts(date.ok()?, time.ok()?))
        .ok()?;
    Some(time.as_second() as f64)
}

/// Returns the call's only argument as Unix seconds, or `None` if it is negative or not a number. Redis treats a time
/// before 1970 as invalid, except in `timefmt`.
fn time_since_1970(call: &FunctionCall<'_>) -> Option<f64> {
    call.arguments[0].number().filter(|seconds| *seconds >= 0.0)
}

fn timestamp(seconds: f64) -> Option<Timestamp> {
    if seconds.is_nan() {
        None
    } else {
        Timestamp::from_second(seconds as i64).ok()
    }
}

fn number_or_null(number: Option<f64>) -> RowValue {
    number.map_or(RowValue::Null, RowValue::Number)
}
