//! Declarations, argument parsers and reply formats that several array commands share.

use holdfast_commands::error::CmdError;
use holdfast_commands::spec::{Arg, CommandGroup, KeySpec, Spec};
use holdfast_commands::{args, flags};
use holdfast_resp::{Reply, parse_i64};

use crate::array::MAX_INDEX;

pub(super) const KEY: Arg = Arg::key("key", 0);

/// Defaults for a command that reads an array.
pub(super) const READ: Spec = Spec {
    acl: flags!(Acl: ARRAY),
    keys: &[KeySpec::one(1, flags!(KeyFlags: RO, ACCESS))],
    group: CommandGroup::Array,
    since: "8.8.0",
    ..Spec::DEFAULT
};

/// Defaults for a command that updates an array.
pub(super) const UPDATE: Spec = Spec {
    keys: &[KeySpec::one(1, flags!(KeyFlags: RW, UPDATE))],
    ..READ
};

/// Defaults for a command that deletes elements.
pub(super) const DELETE: Spec = Spec {
    keys: &[KeySpec::one(1, flags!(KeyFlags: RW, DELETE))],
    ..READ
};

/// Parses the index of an element.
pub(super) fn parse_index(text: &[u8]) -> Result<u64, CmdError> {
    parse_unsigned(text)
        .filter(|&index| index <= MAX_INDEX)
        .ok_or_else(invalid_index)
}

/// Parses a cursor, which may be one greater than the highest valid index.
pub(super) fn parse_cursor(text: &[u8]) -> Result<u64, CmdError> {
    parse_unsigned(text).ok_or_else(invalid_index)
}

/// Parses the value of a LIMIT option.
pub(super) fn parse_limit(text: &[u8]) -> Result<usize, CmdError> {
    match args::int(text)? {
        ..=0 => Err(CmdError::msg("ERR LIMIT must be positive")),
        limit => Ok(limit as usize),
    }
}

/// Writes an index or a length. A number that is too large for a RESP integer is written as a string.
pub(super) fn write_index(reply: &mut Reply, index: u64) {
    match i64::try_from(index) {
        Ok(index) => reply.int(index),
        Err(_) => reply.big_number(&index.to_string()),
    }
}

/// Writes a value, or null for an empty slot.
pub(super) fn write_slot(reply: &mut Reply, slot: Option<&[u8]>) {
    match slot {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
}

/// Writes a list of indexes, or of index-value pairs.
pub(super) fn write_elements<'a>(
    reply: &mut Reply,
    elements: impl Iterator<Item = (u64, &'a [u8])>,
    with_values: bool,
) {
    let list = reply.defer();
    let mut len = 0;
    for (index, value) in elements {
        if with_values {
            reply.array(2);
            write_index(reply, index);
            reply.bulk(value);
        } else {
            write_index(reply, index);
        }
        len += 1;
    }
    reply.finish_array(list, len);
}

/// Parses an unsigned number with Redis's quirks. A plain negative number such as `-2` is rejected. Unusual forms
/// follow C's `strtoull`: `+1` is 1, and `-02` wraps around to 2^64 - 2. A Redis primary replicates such arguments
/// verbatim, so they must have the same meaning here.
fn parse_unsigned(text: &[u8]) -> Option<u64> {
    if let Some(number) = parse_i64(text) {
        return number.try_into().ok();
    }
    let text = str::from_utf8(text.split(|&byte| byte == 0).next()?).ok()?;
    let text = text.trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    match text.strip_prefix('-') {
        Some(digits) if !digits.starts_with('+') => digits.parse().ok().map(u64::wrapping_neg),
        _ => text.parse().ok(),
    }
}

fn invalid_index() -> CmdError {
    CmdError::msg("ERR invalid array index")
}
