//! Parses the timeout of blocking commands, given in fractional seconds.
//!
//! Must not know: what the command waits for.

use holdfast_storage::longdouble::LongDouble;
use holdfast_storage::numeric;

use crate::error::CmdError;

/// Parses a timeout in seconds and returns it in ms, rounded up. A result of `None` means wait forever. Returns an
/// error if adding the timeout to `now_ms` would overflow.
pub(crate) fn parse(text: &[u8], now_ms: i64) -> Result<Option<u64>, CmdError> {
    let ms = (seconds(text).ok_or(CmdError::TimeoutNotFloat)? * 1000.0).ceil();
    if ms < 0.0 {
        return Err(CmdError::TimeoutNegative);
    }
    let ms = ms as i64;
    if ms == i64::MAX || now_ms.checked_add(ms).is_none() {
        return Err(CmdError::msg("ERR timeout is out of range"));
    }
    Ok((ms > 0).then_some(ms as u64))
}

/// Parses any number that C's `strtold` accepts. A value too large for a double becomes infinity. A value too close to
/// zero becomes the smallest normal double, with the same sign.
fn seconds(text: &[u8]) -> Option<f64> {
    if let Some(seconds) = numeric::parse_f64(text) {
        return Some(seconds);
    }
    LongDouble::parse(text)?;
    let rounded = numeric::parse_score_bound(text)?;
    Some(if rounded == 0.0 {
        f64::MIN_POSITIVE.copysign(rounded)
    } else {
        rounded
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds() {
        let too_large = || Err(CmdError::msg("ERR timeout is out of range"));
        for (text, want) in [
            ("0", Ok(None)),
            ("-0", Ok(None)),
            ("1", Ok(Some(1000))),
            ("0.0001", Ok(Some(1))),
            ("1.5", Ok(Some(1500))),
            ("-1", Err(CmdError::TimeoutNegative)),
            ("1e300", too_large()),
            ("1e400", too_large()),
            ("1e-400", Ok(Some(1))),
            ("-1e-400", Ok(None)),
            ("1e5000", Err(CmdError::TimeoutNotFloat)),
            ("", Err(CmdError::TimeoutNotFloat)),
            (" 1", Err(CmdError::TimeoutNotFloat)),
            ("inf", too_large()),
            ("nan", Err(CmdError::TimeoutNotFloat)),
            ("a", Err(CmdError::TimeoutNotFloat)),
            (
                "9223372036854774",
                Err(CmdError::msg("ERR timeout is out of range")),
            ),
        ] {
            assert_eq!(parse(text.as_bytes(), 1_000_000), want, "{text}");
        }
    }
}
