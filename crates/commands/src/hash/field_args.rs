//! Helpers for the field expiry commands. They parse `FIELDS numfields field ...`, compute expiry times, and log the
//! changes.

use holdfast_storage::types::hash::FIELD_EXPIRY_MAX_MS;
use holdfast_storage::value::Kind;

use crate::args::{self, ArgCursor, Args};
use crate::ctx::Ctx;
use crate::error::CmdError;

/// Parses the `FIELDS numfields` clause at argument `at` and returns the fields. No other arguments may follow the
/// fields.
pub(super) fn fields<'a>(
    args: Args<'a>,
    at: usize,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a>, CmdError> {
    if !args.is(at, "FIELDS") {
        return Err(CmdError::msg(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = args.opt(at + 1).and_then(|count| args::int(count).ok());
    let count = count
        .filter(|count| *count > 0)
        .ok_or(CmdError::msg("ERR Number of fields must be a positive integer"))?;
    let fields = args.from(at + 2);
    if usize::try_from(count) != Ok(fields.len()) {
        return Err(CmdError::msg(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(fields)
}

/// Consumes a field count. Returns `None` unless it is a positive 32-bit integer.
pub(super) fn field_count(rest: &mut ArgCursor<'_>) -> Option<usize> {
    let count = i32::try_from(rest.int().ok()?).ok()?;
    usize::try_from(count).ok().filter(|count| *count > 0)
}

/// Returns an error if the key holds a type other than a hash. This is a lookup for a write, so it does not count as a
/// keyspace hit or miss.
pub(super) fn check_type(ctx: &mut Ctx<'_, '_>, key: &[u8]) -> Result<(), CmdError> {
    match ctx.data.get_for_write(key) {
        Some(value) if value.kind() != Kind::Hash => Err(CmdError::WrongType),
        Some(_) | None => Ok(()),
    }
}

/// Returns `base_ms + value * unit_ms` as a Unix time in ms. A time above `FIELD_EXPIRY_MAX_MS` is normally an error.
///
/// If the command is replayed from a log (`is_replaying`), such a time is reduced to the maximum instead. This is
/// needed for logs from Valkey, which allows later times.
pub(super) fn expiry_ms(
    value: i64,
    (unit_ms, base_ms): (i64, i64),
    command: &'static str,
    is_replaying: bool,
) -> Result<i64, CmdError> {
    if value < 0 {
        return Err(CmdError::msg("ERR invalid expire time, must be >= 0"));
    }
    value
        .checked_mul(unit_ms)
        .and_then(|ms| ms.checked_add(base_ms))
        .filter(|at_ms| *at_ms <= FIELD_EXPIRY_MAX_MS)
        .or(is_replaying.then_some(FIELD_EXPIRY_MAX_MS))
        .ok_or(CmdError::InvalidExpire(command))
}

/// Writes an HDEL of `fields` to the replication log, in place of the current command.
pub(super) fn log_removed(ctx: &mut Ctx<'_, '_>, key: &[u8], fields: &[&[u8]]) {
    let mut argv: Vec<&[u8]> = vec![b"HDEL", key];
    argv.extend(fields);
    ctx.log.rewrite(&argv);
}

/// Writes an HPEXPIREAT of `fields` to the replication log, in place of the current command.
pub(super) fn log_expiry(ctx: &mut Ctx<'_, '_>, key: &[u8], at_ms: i64, fields: &[&[u8]]) {
    let (mut at, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (at, count) = (at.format(at_ms).as_bytes(), count.format(fields.len()).as_bytes());
    let mut argv: Vec<&[u8]> = vec![b"HPEXPIREAT", key, at, b"FIELDS", count];
    argv.extend(fields);
    ctx.log.rewrite(&argv);
}

/// Writes an HPERSIST of `fields` to the replication log, in place of the current command.
pub(super) fn log_persisted(ctx: &mut Ctx<'_, '_>, key: &[u8], fields: &[&[u8]]) {
    let mut count = itoa::Buffer::new();
    let mut argv: Vec<&[u8]> = vec![b"HPERSIST", key, b"FIELDS", count.format(fields.len()).as_bytes()];
    argv.extend(fields);
    ctx.log.rewrite(&argv);
}
