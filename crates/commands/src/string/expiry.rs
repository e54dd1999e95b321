//! Parses the EX, PX, EXAT and PXAT options of SET and GETEX.

use holdfast_storage::data::OnExpired;

use crate::args::{self, ArgCursor};
use crate::ctx::Ctx;
use crate::error::CmdError;

/// The unit of an expiry argument, and whether the time is relative or absolute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryUnit {
    /// EX: seconds from now.
    Seconds,
    /// PX: milliseconds from now.
    Milliseconds,
    /// EXAT: Unix time in seconds.
    UnixSeconds,
    /// PXAT: Unix time in milliseconds.
    UnixMilliseconds,
}

impl ExpiryUnit {
    const WORDS: [(&'static str, Self); 4] = [
        ("EX", Self::Seconds),
        ("PX", Self::Milliseconds),
        ("EXAT", Self::UnixSeconds),
        ("PXAT", Self::UnixMilliseconds),
    ];

    /// Converts `value` to a Unix time in ms. Returns an error if `value` is not positive or the conversion overflows.
    pub(crate) fn resolve(self, value: i64, now_ms: i64, command: &'static str) -> Result<i64, CmdError> {
        let (scale, base_ms) = match self {
            Self::Seconds => (1000, now_ms),
            Self::Milliseconds => (1, now_ms),
            Self::UnixSeconds => (1000, 0),
            Self::UnixMilliseconds => (1, 0),
        };
        Some(value)
            .filter(|value| *value > 0)
            .and_then(|value| value.checked_mul(scale))
            .and_then(|ms| ms.checked_add(base_ms))
            .ok_or(CmdError::InvalidExpire(command))
    }
}

/// An expiry option whose time argument has not been parsed yet. The time is validated last, so that errors in other
/// arguments are reported first.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpiryArg<'a>(Option<(ExpiryUnit, &'a [u8])>);

impl<'a> ExpiryArg<'a> {
    /// Returns `true` if no expiry was given.
    pub(crate) fn is_none(self) -> bool {
        self.0.is_none()
    }

    /// Consumes the next two arguments if they are an expiry option and its time, such as `EX 10`. Returns `true` if
    /// they were consumed. An option may be repeated, but different options such as EX and PX cannot be combined.
    pub(crate) fn take(&mut self, rest: &mut ArgCursor<'a>) -> bool {
        let mut probe = rest.clone();
        let Some((_, unit)) = ExpiryUnit::WORDS.into_iter().find(|(word, _)| probe.accept(word)) else {
            return false;
        };
        let Some(number) = probe.next() else {
            return false;
        };
        if self.0.is_some_and(|(before, _)| before != unit) {
            return false;
        }
        self.0 = Some((unit, number));
        *rest = probe;
        true
    }

    /// Returns the expiry as a Unix time in ms.
    pub(crate) fn resolve(self, now_ms: i64, command: &'static str) -> Result<Option<i64>, CmdError> {
        match self.0 {
            None => Ok(None),
            Some((unit, number)) => unit.resolve(args::int(number)?, now_ms, command).map(Some),
        }
    }
}

/// If the new expiry time `at_ms` has already passed, deletes the key and returns `true`. Always returns `false` while
/// loading or replicating, because only the primary decides when keys expire.
pub(crate) fn delete_if_past(ctx: &mut Ctx<'_, '_>, key: &[u8], at_ms: i64) -> bool {
    let is_past = at_ms <= ctx.data.now_ms && ctx.data.on_expired == OnExpired::Remove;
    if is_past && ctx.data.delete(key) {
        ctx.log.rewrite(&[b"DEL", key]);
    }
    is_past
}
