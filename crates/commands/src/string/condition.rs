//! The value conditions of SET and DELEX: IFEQ, IFNE, IFDEQ and IFDNE. IFDEQ and IFDNE compare the value's 64-bit XXH3
//! hash, as returned by the DIGEST command.

use holdfast_storage::data::StrRef;
use twox_hash::XxHash3_64;

use crate::args::ArgCursor;
use crate::error::CmdError;

/// A condition on the string stored at a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueCondition<'a> {
    /// IFEQ: the value equals this text.
    Equal(&'a [u8]),
    /// IFNE: the value differs, or the key is missing.
    NotEqual(&'a [u8]),
    /// IFDEQ: the value has this digest.
    DigestEqual(&'a [u8]),
    /// IFDNE: the digest differs, or the key is missing.
    DigestNotEqual(&'a [u8]),
}

impl<'a> ValueCondition<'a> {
    /// Consumes a condition keyword and its operand, if they come next.
    pub(crate) fn take(rest: &mut ArgCursor<'a>) -> Result<Option<Self>, CmdError> {
        if rest.left() < 2 {
            return Ok(None);
        }
        Ok(Some(if rest.accept("IFEQ") {
            Self::Equal(rest.word()?)
        } else if rest.accept("IFNE") {
            Self::NotEqual(rest.word()?)
        } else if rest.accept("IFDEQ") {
            Self::DigestEqual(rest.word()?)
        } else if rest.accept("IFDNE") {
            Self::DigestNotEqual(rest.word()?)
        } else {
            return Ok(None);
        }))
    }

    /// Returns `true` if the stored value meets the condition. A malformed digest argument is an error only if the key
    /// exists.
    pub(crate) fn holds(self, stored: Option<StrRef<'_>>) -> Result<bool, CmdError> {
        let equals = |text: &[u8]| stored.is_some_and(|stored| stored.with(|stored| stored == text));
        let has = |wanted| stored.map_or(Ok(false), |stored| has_digest(stored, wanted));
        Ok(match self {
            Self::Equal(text) => equals(text),
            Self::NotEqual(text) => !equals(text),
            Self::DigestEqual(wanted) => has(wanted)?,
            Self::DigestNotEqual(wanted) => !has(wanted)?,
        })
    }
}

/// Returns the digest of `text`.
pub(crate) fn digest(text: &[u8]) -> u64 {
    XxHash3_64::oneshot(text)
}

/// Compares a value with a digest in the format of DIGEST, ignoring case.
fn has_digest(stored: StrRef<'_>, wanted: &[u8]) -> Result<bool, CmdError> {
    if wanted.len() != 16 {
        return Err(CmdError::msg("ERR must be exactly 16 hexadecimal characters"));
    }
    Ok(wanted.eq_ignore_ascii_case(format!("{:016x}", stored.with(digest)).as_bytes()))
}
