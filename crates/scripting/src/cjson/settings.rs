//! The `cjson` settings, and the functions that scripts call to change them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::Relaxed};

use mlua::{Lua, Result, Table, Value};

use crate::args::{LuaArgs, add};

/// The settings of one `cjson` instance. Several Lua states can share the settings. This matches Redis, where all
/// scripts run in one Lua state and see the same settings.
#[derive(Debug)]
pub struct CjsonSettings {
    /// Whether an excessively sparse array is written as an object instead of raising an error.
    pub(super) sparse_convert: AtomicBool,
    /// An array is too sparse if its highest index is greater than `sparse_ratio * number_of_elements`. A ratio of 0
    /// disables the check.
    pub(super) sparse_ratio: AtomicI32,
    /// Length threshold for the sparseness check. Arrays up to this length are never considered too sparse.
    pub(super) sparse_safe: AtomicI32,
    pub(super) encode_max_depth: AtomicI32,
    pub(super) decode_max_depth: AtomicI32,
    /// How infinities and NaN are encoded: 0 = raise an error, 1 = write the value's name, 2 = write `null`.
    pub(super) encode_invalid: AtomicI32,
    /// Whether the decoder accepts infinities, NaN and hexadecimal numbers.
    pub(super) decode_invalid: AtomicBool,
    /// Whether decoded arrays get a metatable that makes the encoder write them as arrays, even if they are empty.
    pub(super) marks_arrays: AtomicBool,
    pub(super) keep_buffer: AtomicBool,
    /// Number of significant digits in encoded numbers.
    pub(super) precision: AtomicI32,
}

impl Default for CjsonSettings {
    fn default() -> Self {
        Self {
            sparse_convert: AtomicBool::new(false),
            sparse_ratio: AtomicI32::new(2),
            sparse_safe: AtomicI32::new(10),
            encode_max_depth: AtomicI32::new(1000),
            decode_max_depth: AtomicI32::new(1000),
            encode_invalid: AtomicI32::new(0),
            decode_invalid: AtomicBool::new(true),
            marks_arrays: AtomicBool::new(false),
            keep_buffer: AtomicBool::new(true),
            precision: AtomicI32::new(14),
        }
    }
}

/// Adds the Lua functions for reading and changing the settings to `library`.
pub(super) fn add_functions(lua: &Lua, library: &Table, settings: &Arc<CjsonSettings>) -> Result<()> {
    let add = |name, function: fn(&LuaArgs<'_>, &CjsonSettings) -> Result<Vec<Value>>| {
        let settings = Arc::clone(settings);
        add(lua, library, name, move |args| {
            Ok(mlua::Variadic::from_iter(function(args, &settings)?))
        })
    };
    add("encode_sparse_array", |args, settings| {
        at_most(args, 3)?;
        let convert = switch(args, &settings.sparse_convert)?;
        let ratio = integer(args, 2, &settings.sparse_ratio, 0, i32::MAX)?;
        let safe = integer(args, 3, &settings.sparse_safe, 0, i32::MAX)?;
        Ok(vec![convert, ratio, safe])
    })?;
    add("encode_max_depth", |args, settings| {
        at_most(args, 1)?;
        Ok(vec![integer(args, 1, &settings.encode_max_depth, 1, i32::MAX)?])
    })?;
    add("decode_max_depth", |args, settings| {
        at_most(args, 1)?;
        Ok(vec![integer(args, 1, &settings.decode_max_depth, 1, i32::MAX)?])
    })?;
    add("encode_number_precision", |args, settings| {
        at_most(args, 1)?;
        Ok(vec![integer(args, 1, &settings.precision, 1, 14)?])
    })?;
    add("encode_keep_buffer", |args, settings| {
        at_most(args, 1)?;
        Ok(vec![switch(args, &settings.keep_buffer)?])
    })?;
    add("decode_array_with_array_mt", |args, settings| {
        at_most(args, 1)?;
        Ok(vec![switch(args, &settings.marks_arrays)?])
    })?;
    add("decode_invalid_numbers", |args, settings| {
        at_most(args, 1)?;
        Ok(vec![switch(args, &settings.decode_invalid)?])
    })?;
    add("encode_invalid_numbers", |args, settings| {
        at_most(args, 1)?;
        let setting = &settings.encode_invalid;
        match args.value(1) {
            Value::Nil => {}
            Value::Boolean(on) => setting.store(i32::from(*on), Relaxed),
            _ => setting.store(option(args, &["off", "on", "null"])? as i32, Relaxed),
        }
        Ok(vec![match setting.load(Relaxed) {
            0 => Value::Boolean(false),
            1 => Value::Boolean(true),
            _ => Value::String(args.lua().create_string("null")?),
        }])
    })
}

fn at_most(args: &LuaArgs<'_>, most: usize) -> Result<()> {
    if args.len() > most {
        return Err(args.error(most + 1, "found too many arguments"));
    }
    Ok(())
}

/// Updates an integer setting if the argument is given, and returns the current value.
fn integer(args: &LuaArgs<'_>, number: usize, setting: &AtomicI32, min: i32, max: i32) -> Result<Value> {
    if !args.is_missing_or_nil(number) {
        // Keep the low 32 bits, like a cast to a C `int`.
        let value = args.integer(number)? as i32;
        if !(min..=max).contains(&value) {
            // As in lua-cjson, the message always says argument 1, even if a different argument is out of range.
            return Err(args.error(1, &format!("expected integer between {min} and {max}")));
        }
        setting.store(value, Relaxed);
    }
    Ok(Value::Number(f64::from(setting.load(Relaxed))))
}

/// Updates a boolean setting if an argument is given, and returns the current value. The argument may be a boolean or
/// one of the strings `on` and `off`.
fn switch(args: &LuaArgs<'_>, setting: &AtomicBool) -> Result<Value> {
    match args.value(1) {
        Value::Nil => {}
        Value::Boolean(on) => setting.store(*on, Relaxed),
        _ => setting.store(option(args, &["off", "on"])? == 1, Relaxed),
    }
    Ok(Value::Boolean(setting.load(Relaxed)))
}

/// Looks up argument 1 in the list `words` and returns its index.
fn option(args: &LuaArgs<'_>, words: &[&str]) -> Result<usize> {
    let given = args.string(1)?;
    let given = given.as_bytes();
    let place = words.iter().position(|word| word.as_bytes() == &*given);
    place.ok_or_else(|| {
        let given = String::from_utf8_lossy(&given);
        args.error(1, &format!("invalid option '{given}'"))
    })
}
