//! The arguments of one command and a cursor over them.
//!
//! Must not know: what the arguments mean.

use bytes::Bytes;
use holdfast_resp::Frame;
use holdfast_storage::numeric;

use crate::error::CmdError;

/// The arguments of one command. Argument 0 is the command name.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a>(&'a Frame<'a>);

impl<'a> Args<'a> {
    /// Wraps a decoded command.
    #[inline]
    pub fn new(frame: &'a Frame<'a>) -> Self {
        Self(frame)
    }

    /// Returns the decoded command.
    #[inline]
    pub fn frame(&self) -> Frame<'a> {
        *self.0
    }

    /// Returns the number of arguments, including the command name.
    #[expect(clippy::len_without_is_empty, reason = "the name is always there")]
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns argument `i`.
    ///
    /// # Panics
    /// Panics if the argument is missing. The declared arity must guarantee that it exists.
    #[inline]
    pub fn get(&self, i: usize) -> &'a [u8] {
        self.0.arg(i)
    }

    /// Returns argument `i`, if present.
    #[inline]
    pub fn opt(&self, i: usize) -> Option<&'a [u8]> {
        self.0.get(i)
    }

    /// Returns argument `i` as shared bytes. Large arguments are not copied.
    pub fn bytes(&self, i: usize) -> Bytes {
        self.0.to_bytes(i)
    }

    /// Returns `true` if argument `i` has its own allocation. Such an argument can be stored without copying.
    #[inline]
    pub fn is_shared(&self, i: usize) -> bool {
        self.0.shared(i).is_some()
    }

    /// Parses argument `i` as an integer, as strictly as Redis does.
    pub fn int(&self, i: usize) -> Result<i64, CmdError> {
        int(self.get(i))
    }

    /// Parses argument `i` as a float.
    pub fn float(&self, i: usize) -> Result<f64, CmdError> {
        float(self.get(i))
    }

    /// Returns `true` if argument `i` equals `word`, ignoring case. Pass `word` in upper case.
    pub fn is(&self, i: usize, word: &str) -> bool {
        self.opt(i)
            .is_some_and(|a| a.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Iterates over the arguments, starting at `i`.
    pub fn from(
        &self,
        i: usize,
    ) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + Clone + use<'a> {
        self.0.iter_from(i)
    }

    /// Iterates over pairs of arguments, starting at `i`. An unpaired last argument is skipped.
    pub fn pairs(&self, i: usize) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + Clone + use<'a> {
        let frame = self.0;
        (0..frame.len().saturating_sub(i) / 2).map(
            #[inline(always)]
            move |n| (frame.arg(i + 2 * n), frame.arg(i + 2 * n + 1)),
        )
    }

    /// Returns a cursor at argument `i`.
    pub fn cursor(&self, i: usize) -> ArgCursor<'a> {
        ArgCursor { frame: self.0, at: i }
    }
}

/// Reads arguments one by one.
#[derive(Clone, Debug)]
pub struct ArgCursor<'a> {
    frame: &'a Frame<'a>,
    at: usize,
}

impl<'a> ArgCursor<'a> {
    /// Returns the index of the next argument.
    pub fn at(&self) -> usize {
        self.at
    }

    /// Returns the number of remaining arguments.
    #[inline]
    pub fn left(&self) -> usize {
        self.frame.len().saturating_sub(self.at)
    }

    /// Returns the next argument without consuming it.
    #[inline]
    pub fn peek(&self) -> Option<&'a [u8]> {
        self.frame.get(self.at)
    }

    /// Consumes the next argument if it equals `word`, ignoring case. Pass `word` in upper case.
    #[inline]
    pub fn accept(&mut self, word: &str) -> bool {
        let hit = self
            .peek()
            .is_some_and(|a| a.eq_ignore_ascii_case(word.as_bytes()));
        self.at += usize::from(hit);
        hit
    }

    /// Consumes the next argument. Returns a syntax error if none is left.
    pub fn word(&mut self) -> Result<&'a [u8], CmdError> {
        self.next().ok_or(CmdError::Syntax)
    }

    /// Consumes an integer. Returns a syntax error if no argument is left.
    pub fn int(&mut self) -> Result<i64, CmdError> {
        int(self.word()?)
    }

    /// Consumes a float. Returns a syntax error if no argument is left.
    pub fn float(&mut self) -> Result<f64, CmdError> {
        float(self.word()?)
    }

    /// Returns a syntax error if any arguments remain.
    pub fn end(&self) -> Result<(), CmdError> {
        if self.left() == 0 {
            Ok(())
        } else {
            Err(CmdError::Syntax)
        }
    }
}

impl<'a> Iterator for ArgCursor<'a> {
    type Item = &'a [u8];
    fn next(&mut self) -> Option<&'a [u8]> {
        let a = self.frame.get(self.at)?;
        self.at += 1;
        Some(a)
    }
}

/// Parses an integer.
pub fn int(text: &[u8]) -> Result<i64, CmdError> {
    numeric::parse_i64(text).ok_or(CmdError::NotInteger)
}

/// Parses an integer, but rejects `i64::MIN` because that value cannot be negated.
///
/// Set `is_replaying` if the command is replayed from a log. `i64::MIN` is then allowed, because the original server has
/// already accepted the command.
pub fn negatable_int(text: &[u8], is_replaying: bool) -> Result<i64, CmdError> {
    match int(text)? {
        i64::MIN if !is_replaying => Err(CmdError::msg(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        number => Ok(number),
    }
}

/// Parses a float.
pub fn float(text: &[u8]) -> Result<f64, CmdError> {
    numeric::parse_f64(text).ok_or(CmdError::NotFloat)
}
