//! `cjson`: JSON support, compatible with lua-cjson 2.1.0. The `cjson` settings must apply to the scripts on all
//! threads, so they are stored outside the per-thread Lua states.

mod decode;
mod encode;
mod number;
mod settings;
mod token;

use std::sync::Arc;

use mlua::{Function, Lua, Result, Table, Value};

use crate::args::add;
pub use settings::CjsonSettings;

/// A table whose metatable has this field is encoded as an array.
const ARRAY_MARK: &str = "__is_cjson_array";

/// Builds the `cjson` table. If the app data of `lua` contains shared settings, the table uses them. Otherwise the
/// table gets its own default settings.
pub(crate) fn table(lua: &Lua) -> Result<Table> {
    let settings = lua
        .app_data_ref::<Arc<CjsonSettings>>()
        .map(|shared| Arc::clone(&shared));
    // Save Lua's `next` function now, because the global may be hidden or replaced later.
    let next = lua.globals().raw_get("next")?;
    table_with(lua, &next, settings.unwrap_or_default())
}

fn table_with(lua: &Lua, next: &Function, settings: Arc<CjsonSettings>) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    library.raw_set("null", Value::NULL)?;
    // `cjson.new` creates an instance with its own default settings.
    let next_of_new = next.clone();
    add(lua, &library, "new", move |args| {
        table_with(args.lua(), &next_of_new, Arc::default())
    })?;
    settings::add_functions(lua, &library, &settings)?;
    let encoder = encode::Encoder::new(next.clone(), Arc::clone(&settings));
    add(lua, &library, "encode", move |args| encoder.encode(args))?;
    add(lua, &library, "decode", move |args| {
        decode::decode(args, &settings)
    })?;
    Ok(library)
}

#[cfg(test)]
mod tests;
