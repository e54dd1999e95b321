//! Creates Lua values at a low cost.
//!
//! `mlua` has two costs that exceed the work itself. While a memory limit is set, it wraps each allocation in a protected
//! call. It also takes a reference to each string that Rust holds as a `Value`.

use mlua::{Either, Lua, LuaString, Result, Table, Value};

/// The most memory that one byte of JSON, MessagePack or RESP can take as Lua values, in bytes. The worst case is a
/// MessagePack array in an array: one byte for a table and its slot.
const MAX_BYTES_PER_DECODED_BYTE: usize = 128;
/// A longer string is not worth the UTF-8 check that saves its reference.
const MAX_SHORT_STRING_BYTES: usize = 256;

/// A value that is about to be stored in a Lua table. `mlua` stores a `str` without a reference, but not other bytes.
pub(crate) type NewValue<'a> = Either<&'a str, Value>;

/// Returns `bytes` as a value for a Lua table.
#[inline]
pub(crate) fn new_string<'a>(lua: &Lua, bytes: &'a [u8]) -> Result<NewValue<'a>> {
    match short_text(bytes) {
        Some(text) => Ok(Either::Left(text)),
        None => Ok(Either::Right(Value::String(lua.create_string(bytes)?))),
    }
}

/// Creates an array of strings.
pub(crate) fn string_array<'a>(lua: &Lua, items: impl Iterator<Item = &'a [u8]>) -> Result<Table> {
    lua.create_sequence_from(items.map(|bytes| match short_text(bytes) {
        Some(text) => Either::Left(text),
        None => Either::Right(LuaString::wrap(bytes)),
    }))
}

#[inline]
fn short_text(bytes: &[u8]) -> Option<&str> {
    (bytes.len() <= MAX_SHORT_STRING_BYTES).then(|| std::str::from_utf8(bytes).ok())?
}

/// Runs `decode`, which makes Lua values from `input_bytes` bytes. Lifts the memory limit meanwhile if the values cannot
/// reach it.
pub(crate) fn decoding<R>(lua: &Lua, input_bytes: usize, decode: impl FnOnce() -> Result<R>) -> Result<R> {
    let most_bytes = input_bytes.saturating_mul(MAX_BYTES_PER_DECODED_BYTE);
    allocating(lua, most_bytes, decode)
}

/// Runs `create`, which allocates about `most_bytes` at most. Lifts the memory limit meanwhile if that much is free.
pub(crate) fn allocating<R>(lua: &Lua, most_bytes: usize, create: impl FnOnce() -> Result<R>) -> Result<R> {
    /// Covers the headers of a few values.
    const MARGIN_BYTES: usize = 4 << 10;
    let limit = lua.set_memory_limit(0)?;
    if most_bytes > limit.saturating_sub(lua.used_memory() + MARGIN_BYTES) {
        lua.set_memory_limit(limit)?;
        return create();
    }
    let result = create();
    // A long call may have received a new limit from `ApiState::tick`. That one stays.
    let newer = lua.set_memory_limit(limit)?;
    if newer != 0 {
        lua.set_memory_limit(newer)?;
    }
    result
}
