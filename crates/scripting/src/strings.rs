//! Replaces some of Lua's `string` functions. The built-in versions can overflow the native stack. They can also run
//! for minutes without calling Lua's debug hook, which the server needs in order to abort a script.

use std::rc::Rc;

use mlua::{Error, Lua, Result, Table};

use crate::api::ApiState;
use crate::args::{LuaArgs, add};
use crate::numbers::c_int;
use crate::patterns;

/// Builds a table of the replacement functions, keyed by name.
pub(crate) fn table(lua: &Lua, state: &Rc<ApiState>) -> Result<Table> {
    let strings = lua.create_table()?;
    patterns::install(lua, &strings)?;
    let state = Rc::clone(state);
    add(lua, &strings, "rep", move |args| {
        repeat(args, state.memory_limit.get())
    })?;
    Ok(strings)
}

/// Implements `string.rep`. Fails before allocating if the result would exceed `limit` bytes (0 means no limit).
fn repeat(args: &LuaArgs<'_>, limit: usize) -> Result<mlua::LuaString> {
    let text = args.string(1)?;
    let times = usize::try_from(c_int(args.number(2)?)).unwrap_or(0);
    let text = text.as_bytes();
    let most = if limit == 0 { isize::MAX as usize } else { limit };
    if text.len().checked_mul(times).is_none_or(|len| len > most) {
        return Err(Error::MemoryError("not enough memory".to_owned()));
    }
    args.lua().create_string(text.repeat(times))
}
