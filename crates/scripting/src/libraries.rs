//! The libraries that scripts can use in addition to Lua's standard libraries: `bit`, `struct`, `cjson` and `cmsgpack`.
//!
//! Their functions raise [`mlua::Error::RuntimeError`] with exactly the same message as Redis, including the call
//! location. Inside Lua, such an error starts as an object. It is converted to a string when `pcall` or a similar
//! function catches it.

use mlua::{Lua, Result, Table};

/// Adds the libraries to the table `globals`. Call this while Lua's standard `next` function is still defined as a
/// global.
///
/// `cjson` takes its settings from an `Arc<CjsonSettings>` in the app data of `lua`. This allows several Lua states to
/// share the settings.
///
/// # Errors
/// Returns an error if Lua runs out of memory.
pub fn install(lua: &Lua, globals: &Table) -> Result<()> {
    globals.raw_set("bit", crate::bit::table(lua)?)?;
    globals.raw_set("struct", crate::struct_lib::table(lua)?)?;
    globals.raw_set("cjson", crate::cjson::table(lua)?)?;
    globals.raw_set("cmsgpack", crate::cmsgpack::table(lua)?)
}
