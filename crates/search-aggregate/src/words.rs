//! Reads the arguments of a step or a reducer.

use holdfast_base_algorithms::numeric::parse_i64;

use crate::error::{PipelineError, quote};

/// The arguments that have not been read yet.
pub(crate) struct StepWords<'a, W> {
    /// The name of the step or reducer, for error messages.
    keyword: &'static str,
    rest: &'a [W],
}

impl<'a, W: AsRef<[u8]>> StepWords<'a, W> {
    pub fn new(keyword: &'static str, words: &'a [W]) -> Self {
        Self { keyword, rest: words }
    }

    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub fn word(&mut self) -> Result<&'a [u8], PipelineError> {
        let word = self
            .rest
            .split_off_first()
            .ok_or_else(|| self.missing_argument())?;
        Ok(word.as_ref())
    }

    /// Skips the next word if it is `expected`, ignoring case.
    pub fn accept(&mut self, expected: &str) -> bool {
        let found = self
            .rest
            .first()
            .is_some_and(|word| word.as_ref().eq_ignore_ascii_case(expected.as_bytes()));
        if found {
            self.rest = &self.rest[1..];
        }
        found
    }

    /// Reads an integer that is not negative.
    pub fn count(&mut self) -> Result<usize, PipelineError> {
        parse_i64(self.word()?)
            .and_then(|count| usize::try_from(count).ok())
            .ok_or_else(|| self.error("Could not convert argument to expected type"))
    }

    /// Reads a count, and then that many words.
    pub fn list(&mut self) -> Result<Self, PipelineError> {
        let count = self.count()?;
        let words = self
            .rest
            .split_off(..count)
            .ok_or_else(|| self.missing_argument())?;
        Ok(Self::new(self.keyword, words))
    }

    /// Reads the name of a property. The `@` before it is optional.
    pub fn property(&mut self) -> Result<&'a [u8], PipelineError> {
        self.word().map(without_at)
    }

    /// Reads the name of a property that must start with `@`.
    pub fn marked_property(&mut self) -> Result<&'a [u8], PipelineError> {
        let word = self.word()?;
        word.strip_prefix(b"@").ok_or_else(|| {
            self.error(&format!(
                "Unknown property `{0}`. Did you mean `@{0}`?",
                quote(word)
            ))
        })
    }

    /// Reads `AS name` if it comes next.
    pub fn alias(&mut self) -> Result<Option<&'a [u8]>, PipelineError> {
        self.accept("AS").then(|| self.word()).transpose()
    }

    /// Reads `ASC` or `DESC` if one comes next. Returns `true` for `DESC`.
    pub fn descending(&mut self) -> bool {
        !self.accept("ASC") && self.accept("DESC")
    }

    /// Returns copies of the remaining words.
    pub fn to_vec(&self) -> Vec<Vec<u8>> {
        self.rest.iter().map(|word| word.as_ref().to_vec()).collect()
    }

    /// Fails if a word remains.
    pub fn finish(&self) -> Result<(), PipelineError> {
        match self.rest.first() {
            Some(word) => Err(self.error(&format!("Unknown argument `{}`", quote(word.as_ref())))),
            None => Ok(()),
        }
    }

    pub fn error(&self, reason: &str) -> PipelineError {
        PipelineError::BadArguments {
            keyword: self.keyword,
            reason: reason.to_owned(),
        }
    }

    fn missing_argument(&self) -> PipelineError {
        self.error("Expected an argument, but none provided")
    }
}

pub(crate) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}
