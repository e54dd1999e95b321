//! Helpers for SINTER, SUNION, SDIFF and their STORE variants. The helpers borrow several sets at the same time and
//! store the result.
//!
//! Must not know: how sets are combined.

use std::collections::HashSet;

use holdfast_resp::Reply;
use holdfast_storage::data::{Collection, Data, Expiry, WrongType};
use holdfast_storage::effects::{Class, Event};
use holdfast_storage::types::set::{Set, SetLimits};
use holdfast_storage::value::Kind;
use holdfast_storage::value::Value;

use crate::ctx::{CmdResult, Ctx};
use crate::items;

/// Borrows the sets at `keys` in order, with `None` for a missing key. Checks the type of every key.
pub(super) fn lend<'d, 'q>(
    data: &'d mut Data<'_, '_>,
    keys: impl Iterator<Item = &'q [u8]> + Clone,
) -> Result<Vec<Option<&'d Set>>, WrongType> {
    let of = |value| match value {
        None => Ok(None),
        Some(value) => Set::of(value).map(Some).ok_or(WrongType),
    };
    data.get_all(Kind::Set, keys).into_iter().map(of).collect()
}

/// Removes duplicates from `sets`, so that a set is scanned only once even if its key was given several times.
pub(super) fn distinct(sets: &mut Vec<&Set>) {
    if sets.len() > 2 {
        let mut seen = HashSet::with_capacity(sets.len());
        sets.retain(|set| seen.insert(std::ptr::from_ref(*set)));
    }
}

/// Drops the `None` items, which stand for missing keys. A set that is listed several times is returned only once.
pub(super) fn present(sets: Vec<Option<&Set>>) -> Vec<&Set> {
    let mut sets = sets.into_iter().flatten().collect();
    distinct(&mut sets);
    sets
}

/// Adds all members of a set to another.
pub(super) fn add_all(target: &mut Set, from: &Set, limits: &SetLimits) {
    for member in from.iter() {
        member.with_bytes(|member| target.insert(member, limits));
    }
}

/// Writes a set as a reply.
pub(super) fn write(reply: &mut Reply, set: &Set) {
    reply.set(set.len());
    set.iter().for_each(|member| items::bulk(reply, member));
}

/// Overwrites `key` with the result, or deletes the key if the result is empty. Replies with the number of members.
pub(super) fn store(ctx: &mut Ctx<'_, '_>, key: &[u8], result: Set, event: &'static str) -> CmdResult {
    let len = result.len();
    if len == 0 {
        ctx.data.delete(key);
    } else {
        let event = Event(Class::Set, event);
        ctx.data.set(key, Value::Set(result), Expiry::Clear, event);
    }
    ctx.done_int(len as i64)
}
