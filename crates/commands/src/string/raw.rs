//! Helpers for commands that modify the bytes of a string in place.
//!
//! Must not know: individual commands.

use std::ops::Range;

use holdfast_base_memory::request::checkpoint_before;
use holdfast_storage::data::{Data, Expiry, WrongType, raw_string};
use holdfast_storage::effects::Event;

use crate::error::CmdError;
use crate::limits::Limits;

/// Returns the sum of two lengths in bytes, or an error if it exceeds `proto-max-bulk-len`.
pub(crate) fn check_len(limits: &Limits, a: usize, b: usize) -> Result<usize, CmdError> {
    a.checked_add(b)
        .filter(|sum| *sum <= limits.max_string)
        .ok_or(CmdError::StringTooLong)
}

/// Modifies the string at `key`, creating it if needed, and records the change. The callback may overwrite existing
/// bytes only within the range `touches`.
pub(crate) fn change<R>(
    data: &mut Data<'_, '_>,
    key: &[u8],
    event: Event,
    touches: Range<usize>,
    change: impl FnOnce(&mut Vec<u8>) -> R,
) -> Result<R, WrongType> {
    change_if(data, key, event, touches, |text| (true, change(text)))
}

/// A byte range that covers any string. Pass it as the `touches` argument if a change may modify any byte.
pub(crate) const ANYWHERE: Range<usize> = 0..usize::MAX;

/// Passes the string at `key` to a callback, which returns `(modified, result)`. If `modified` is true, this function
/// records the modification, and creates the key if it did not exist.
pub(crate) fn change_if<R>(
    data: &mut Data<'_, '_>,
    key: &[u8],
    event: Event,
    touches: Range<usize>,
    change: impl FnOnce(&mut Vec<u8>) -> (bool, R),
) -> Result<R, WrongType> {
    let old = data.edit_string(key)?;
    if touches != ANYWHERE {
        checkpoint_before(
            touches
                .end
                .saturating_sub(old.as_ref().map_or(0, |old| old.get().len())),
        );
    }
    if let Some(old) = old {
        return Ok(old.within(touches).finish_if(Some(event), change));
    }
    let mut text = Vec::new();
    let (changed, result) = change(&mut text);
    if changed {
        data.set(key, raw_string(text), Expiry::Clear, event);
    }
    Ok(result)
}

/// Calls `change` on the string at `key`, if the key exists. The modification is recorded only if the callback returns
/// `true`. No keyspace event is emitted.
pub(crate) fn change_quietly<R>(
    data: &mut Data<'_, '_>,
    key: &[u8],
    change: impl FnOnce(&mut Vec<u8>) -> (bool, R),
) -> Result<Option<R>, WrongType> {
    let old = data.edit_string(key)?;
    Ok(old.map(|old| old.finish_if(None, change)))
}

/// Pads `text` with zeros to at least `len` bytes. Returns `true` if it grew.
pub(crate) fn grow(text: &mut Vec<u8>, len: usize) -> bool {
    let shorter = text.len() < len;
    if shorter && len / 2 > text.len() {
        // Most of the new string is padding, so allocate zeroed memory instead of writing zeros. Zeroed pages cost
        // nothing until they are first written. This shortens the time that the stripe stays locked.
        let mut longer = vec![0; len];
        longer[..text.len()].copy_from_slice(text);
        *text = longer;
    } else if shorter {
        text.resize(len, 0);
    }
    shorter
}
