//! The libraries available to scripts in addition to Lua's own: `bit`, `struct`, `cjson`, `cmsgpack`.
//!
//! They raise [`mlua::Error::RuntimeError`] with exactly the message that Redis produces, including the call location.
//! Lua code sees these errors as objects until `pcall` or a similar function converts them to strings.

use mlua::{Lua, Result, Table};

/// Adds the libraries to a table of globals. Lua's own `next` must still be defined. `cjson` reads its settings from
/// the application data of `lua` (an `Arc<CjsonSettings>`), so several Lua states can share them.
///
/// # Errors
/// Returns an error if Lua runs out of memory.
pub fn install(lua: &Lua, globals: &Table) -> Result<()> {
    globals.raw_set("bit", crate::bit::table(lua)?)?;
    globals.raw_set("struct", crate::struct_lib::table(lua)?)?;
    globals.raw_set("cjson", crate::cjson::table(lua)?)?;
    globals.raw_set("cmsgpack", crate::cmsgpack::table(lua)?)
}
