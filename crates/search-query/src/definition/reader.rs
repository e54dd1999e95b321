//! Reads the arguments of a definition from left to right. Each error names the option whose value is wrong.
//!
//! Must not know: which options exist.

use std::ops::RangeInclusive;

use holdfast_base_algorithms::numeric::{parse_f64, parse_i64};

use super::DefinitionValueError::{Missing, NotUtf8, OutOfBounds, TooLong, Unknown, WrongType};
use super::{DefinitionError, MAX_DEFINITION_ARGUMENT_BYTES};

/// The arguments that have not been read yet.
pub(super) struct DefinitionReader<'a> {
    rest: &'a [&'a [u8]],
}

impl<'a> DefinitionReader<'a> {
    pub(super) fn new(arguments: &'a [&'a [u8]]) -> Self {
        Self { rest: arguments }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn next(&mut self) -> Option<&'a [u8]> {
        self.rest.split_off_first().copied()
    }

    /// Returns `true` if the argument `distance` positions ahead is `keyword`, ignoring case. Distance 0
    /// is the next argument.
    pub(super) fn is_at(&self, distance: usize, keyword: &str) -> bool {
        self.rest
            .get(distance)
            .is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    /// Consumes the next argument if it is `keyword`. Returns `true` if it was consumed.
    pub(super) fn eat(&mut self, keyword: &str) -> bool {
        self.is_at(0, keyword) && self.next().is_some()
    }

    pub(super) fn bytes(&mut self, option: &'static str) -> Result<&'a [u8], DefinitionError> {
        let value = self.next().ok_or(Missing.of(option))?;
        if value.len() > MAX_DEFINITION_ARGUMENT_BYTES {
            return Err(TooLong.of(option));
        }
        Ok(value)
    }

    pub(super) fn text(&mut self, option: &'static str) -> Result<String, DefinitionError> {
        String::from_utf8(self.bytes(option)?.to_vec()).map_err(|_| NotUtf8.of(option))
    }

    pub(super) fn integer(
        &mut self,
        option: &'static str,
        range: RangeInclusive<usize>,
    ) -> Result<usize, DefinitionError> {
        let value = parse_i64(self.bytes(option)?).ok_or(WrongType.of(option))?;
        usize::try_from(value)
            .ok()
            .filter(|value| range.contains(value))
            .ok_or(OutOfBounds.of(option))
    }

    pub(super) fn number(
        &mut self,
        option: &'static str,
        range: RangeInclusive<f64>,
    ) -> Result<f64, DefinitionError> {
        let value = parse_f64(self.bytes(option)?).ok_or(WrongType.of(option))?;
        range
            .contains(&value)
            .then_some(value)
            .ok_or(OutOfBounds.of(option))
    }

    /// Reads a count, followed by that many values.
    pub(super) fn list(
        &mut self,
        option: &'static str,
        max_count: usize,
    ) -> Result<Vec<&'a [u8]>, DefinitionError> {
        let count = self.integer(option, 0..=max_count)?;
        (0..count).map(|_| self.bytes(option)).collect()
    }

    /// Reads one argument, and returns the element of `choices` whose `name` matches it, ignoring case.
    pub(super) fn choice<T: Copy>(
        &mut self,
        option: &'static str,
        choices: &[T],
        name: impl Fn(T) -> &'static str,
    ) -> Result<T, DefinitionError> {
        let word = self.bytes(option)?;
        let mut choices = choices.iter().copied();
        choices
            .find(|&choice| word.eq_ignore_ascii_case(name(choice).as_bytes()))
            .ok_or(Unknown.of(option))
    }
}
