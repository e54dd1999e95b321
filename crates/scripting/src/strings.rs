//! Replaces some of Lua's `string` functions. The built-in versions can overflow the native stack. They can also run
//! for minutes without calling Lua's debug hook, which the server needs in order to abort a script.

use mlua::{Lua, Result, Table};

use crate::args::{LuaArgs, add};
use crate::limits::BufferLimit;
use crate::numbers::c_int;
use crate::patterns;

/// Builds a table of the replacement functions, keyed by name.
pub(crate) fn table(lua: &Lua) -> Result<Table> {
    let strings = lua.create_table()?;
    patterns::install(lua, &strings)?;
    add(lua, &strings, "rep", repeat)?;
    Ok(strings)
}

/// Implements `string.rep`. Fails before allocating if the result would exceed the memory limit.
fn repeat(args: &LuaArgs<'_>) -> Result<mlua::LuaString> {
    let text = args.string(1)?;
    let times = usize::try_from(c_int(args.number(2)?)).unwrap_or(0);
    let text = text.as_bytes();
    BufferLimit::of(args.lua()).check(text.len().saturating_mul(times))?;
    args.new_string(&text.repeat(times))
}
