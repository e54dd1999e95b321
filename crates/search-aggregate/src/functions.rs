//! The table of the functions that expressions can call. They must not know rows or the syntax.
//!
//! Source: <https://redis.io/docs/latest/develop/ai/search-and-query/advanced-concepts/aggregations/>. Where the page
//! and the replies of Redis disagree, the functions follow the replies.

mod call;
mod numbers;
mod strings;
mod time;

use std::borrow::Cow;
use std::ops::RangeInclusive;

pub(crate) use self::call::StringAllowance;
use self::call::{CallResult, FunctionCall};
use crate::error::AggregateError;
use crate::value::RowValue;

/// A function of the expression language.
#[derive(Debug)]
pub(crate) struct ApplyFunction {
    pub name: &'static str,
    /// The allowed range of argument counts.
    pub arguments: RangeInclusive<usize>,
    body: fn(&mut FunctionCall<'_>) -> CallResult,
}

/// `matched_terms([limit])`. The parser inserts the row's terms as the first argument.
pub(crate) static MATCHED_TERMS: ApplyFunction = function("matched_terms", 1..=2, strings::matched_terms);

static FUNCTIONS: &[ApplyFunction] = &[
    function("abs", 1..=1, |call| numbers::map(call, f64::abs)),
    function("ceil", 1..=1, |call| numbers::map(call, f64::ceil)),
    function("exp", 1..=1, |call| numbers::map(call, f64::exp)),
    function("floor", 1..=1, |call| numbers::map(call, f64::floor)),
    function("log", 1..=1, |call| numbers::map(call, f64::ln)),
    function("log2", 1..=1, |call| numbers::map(call, f64::log2)),
    function("sqrt", 1..=1, |call| numbers::map(call, f64::sqrt)),
    function("geodistance", 2..=4, numbers::geodistance),
    function("to_number", 1..=1, |call| {
        call.arguments[0].numeric().ok_or(AggregateError::NotANumber)
    }),
    function("to_str", 1..=1, strings::to_str),
    function("lower", 1..=1, |call| {
        strings::map(call, <[u8]>::to_ascii_lowercase)
    }),
    function("upper", 1..=1, |call| {
        strings::map(call, <[u8]>::to_ascii_uppercase)
    }),
    function("contains", 2..=2, strings::contains),
    function("format", 1..=usize::MAX, strings::format),
    function("split", 1..=3, strings::split),
    function("startswith", 2..=2, strings::startswith),
    function("strlen", 1..=1, strings::strlen),
    function("substr", 3..=3, strings::substr),
    function("timefmt", 1..=2, time::timefmt),
    function("parsetime", 2..=2, time::parsetime),
    function("minute", 1..=1, |call| time::round_down(call, 60.0)),
    function("hour", 1..=1, |call| time::round_down(call, 3600.0)),
    function("day", 1..=1, |call| time::round_down(call, 86400.0)),
    function("month", 1..=1, |call| {
        time::of_date(call, |date| time::midnight(date.first_of_month()))
    }),
    function("dayofweek", 1..=1, |call| {
        time::of_date(call, |date| date.weekday().to_sunday_zero_offset().into())
    }),
    function("dayofmonth", 1..=1, |call| {
        time::of_date(call, |date| date.day().into())
    }),
    function("dayofyear", 1..=1, |call| {
        time::of_date(call, |date| (date.day_of_year() - 1).into())
    }),
    function("monthofyear", 1..=1, |call| {
        time::of_date(call, |date| (date.month() - 1).into())
    }),
    function("year", 1..=1, |call| {
        time::of_date(call, |date| date.year().into())
    }),
];

/// Returns the function that has this lowercase name.
pub(crate) fn find(name: &[u8]) -> Option<&'static ApplyFunction> {
    FUNCTIONS.iter().find(|function| function.name.as_bytes() == name)
}

impl ApplyFunction {
    /// Calls the function. The caller has checked the number of arguments.
    pub fn call(&self, arguments: &[Cow<'_, RowValue>], strings: &mut StringAllowance) -> CallResult {
        (self.body)(&mut FunctionCall {
            name: self.name,
            arguments,
            strings,
        })
    }
}

const fn function(
    name: &'static str,
    arguments: RangeInclusive<usize>,
    body: fn(&mut FunctionCall<'_>) -> CallResult,
) -> ApplyFunction {
    ApplyFunction {
        name,
        arguments,
        body,
    }
}
