//! Evaluates Lua expressions for unit tests. Each expression is wrapped in a script that can also run in
//! `redis-server`, so the results can be compared with Redis.

use mlua::{Error, Function, Lua, Value};

/// A script that evaluates `EXPRESSION` and formats its values. An error is formatted as `!` followed by the message.
/// The script is joined into one line, so that line numbers in errors are predictable.
const SCRIPT: &str = r#"
local function show(v, depth)
  if type(v) == 'string' then
    return '"' .. (v:gsub('[^\32-\126]', function(c) return ('\\x%02x'):format(c:byte()) end)) .. '"'
  elseif type(v) == 'number' then
    return ('%.17g'):format(v)
  elseif type(v) == 'table' then
    if depth > 8 then return '{...}' end
    local parts = {}
    for k, x in pairs(v) do parts[#parts + 1] = show(k, depth + 1) .. '=' .. show(x, depth + 1) end
    return '{' .. table.concat(parts, ',') .. '}'
  elseif type(v) == 'function' then
    return 'function'
  end
  return tostring(v)
end
local function show_all(ok, ...)
  if not ok then return '! ' .. tostring((...)) end
  local parts = {}
  for i = 1, select('#', ...) do parts[i] = show((select(i, ...)), 0) end
  return table.concat(parts, ' ')
end
return show_all(pcall(function() return EXPRESSION end))"#;

/// Returns the script that evaluates and formats `expression`.
pub(crate) fn script(expression: &str) -> String {
    SCRIPT.trim().replace('\n', " ").replace("EXPRESSION", expression)
}

/// Creates a Lua state with the libraries installed. As in Redis, Lua code receives errors as strings.
pub(crate) fn lua() -> Lua {
    lua_with(Lua::new())
}

/// Installs the libraries in an existing Lua state and converts errors to strings, as in Redis.
pub(crate) fn lua_with(lua: Lua) -> Lua {
    let globals = lua.globals();
    crate::libraries::install(&lua, &globals).unwrap();
    // Remove the global `next`, to check that the libraries do not depend on globals that the sandbox may hide.
    globals.set("next", Value::Nil).unwrap();
    let as_text = lua
        .create_function(|lua, value: Value| match value {
            Value::Error(error) => lua.create_string(message(&error)).map(Value::String),
            value => Ok(value),
        })
        .unwrap();
    let wrap: Function = lua
        .load(
            "local native, as_text = pcall, ...
             local function fix(ok, ...) if ok then return ok, ... end return ok, as_text((...)) end
             pcall = function(...) return fix(native(...)) end",
        )
        .into_function()
        .unwrap();
    wrap.call::<()>(as_text).unwrap();
    lua
}

fn message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message(cause),
        Error::RuntimeError(text) => text.clone(),
        error => error.to_string(),
    }
}

/// Evaluates the expression locally and returns the formatted result.
pub(crate) fn eval(lua: &Lua, expression: &str) -> String {
    let chunk = lua.load(script(expression)).set_name("=user_script");
    match chunk.eval::<mlua::LuaString>() {
        Ok(text) => text.to_string_lossy(),
        Err(error) => format!("!! {error}"),
    }
}

/// Asserts that an expression evaluates to `expected`.
#[track_caller]
pub(crate) fn check(expression: &str, expected: &str) {
    assert_eq!(eval(&lua(), expression), expected, "{expression}");
}
