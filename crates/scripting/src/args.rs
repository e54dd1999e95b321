//! Validates the arguments of library functions and builds their error messages. The wording matches Lua's auxiliary
//! library, because scripts depend on the exact text.
//!
//! Must not know: what the individual functions do.

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use crate::values;

/// Maximum number of values that a function may return. It is slightly below Lua 5.1's limit of 8000 stack slots per C
/// function, to leave space for the arguments and for mlua.
pub(crate) const MAX_RESULTS: usize = 7900;

/// Chunk name of `sandbox.lua` as shown in messages.
pub(crate) const SANDBOX: &str = "sandbox";

/// The arguments that a Lua script passed to a Rust function. They are numbered from 1, as in error messages.
pub(crate) struct LuaArgs<'a> {
    lua: &'a Lua,
    values: MultiValue,
}

impl<'a> LuaArgs<'a> {
    pub(crate) fn new(lua: &'a Lua, values: MultiValue) -> Self {
        Self { lua, values }
    }

    /// Returns the number of arguments, including `nil` ones.
    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn lua(&self) -> &'a Lua {
        self.lua
    }

    /// Returns the argument, or `nil` if it is missing.
    pub(crate) fn value(&self, number: usize) -> &Value {
        self.values.get(number - 1).unwrap_or(&Value::Nil)
    }

    pub(crate) fn is_missing_or_nil(&self, number: usize) -> bool {
        self.value(number).is_nil()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Value> {
        self.values.iter()
    }

    /// Returns the argument as a number. Numeric strings are converted.
    pub(crate) fn number(&self, number: usize) -> Result<f64> {
        let value = self.value(number);
        if let Value::Integer(_) | Value::Number(_) | Value::String(_) = value
            && let Some(n) = self.lua.coerce_number(value.clone())?
        {
            return Ok(n);
        }
        Err(self.type_error(number, "number"))
    }

    /// Returns the argument truncated to an integer.
    pub(crate) fn integer(&self, number: usize) -> Result<i64> {
        self.number(number).map(truncate)
    }

    /// Returns the argument truncated to an integer, or `default` if it is missing or `nil`.
    pub(crate) fn integer_or(&self, number: usize, default: i64) -> Result<i64> {
        if self.is_missing_or_nil(number) {
            return Ok(default);
        }
        self.integer(number)
    }

    /// Returns the argument as a string. Numbers are converted.
    pub(crate) fn string(&self, number: usize) -> Result<LuaString> {
        match self.value(number) {
            Value::String(s) => Ok(s.clone()),
            value @ (Value::Integer(_) | Value::Number(_)) => {
                let text = self.lua.coerce_string(value.clone())?;
                text.ok_or_else(|| self.type_error(number, "string"))
            }
            _ => Err(self.type_error(number, "string")),
        }
    }

    /// Creates a Lua string that the function will return.
    pub(crate) fn new_string(&self, bytes: &[u8]) -> Result<LuaString> {
        values::allocating(self.lua, bytes.len(), || self.lua.create_string(bytes))
    }

    /// Builds the error for an argument of the wrong type.
    pub(crate) fn type_error(&self, number: usize, expected: &str) -> Error {
        let got = self.values.get(number - 1).map_or("no value", type_name);
        self.error(number, &format!("{expected} expected, got {got}"))
    }

    /// Builds the error for an invalid argument value. The message uses the name by which the script called the
    /// function.
    pub(crate) fn error(&self, number: usize, message: &str) -> Error {
        let (name, is_method) = self
            .lua
            .inspect_stack(0, |running| {
                let names = running.names();
                (
                    names.name.map(|name| name.into_owned()),
                    names.name_what == Some("method"),
                )
            })
            .unwrap_or_default();
        let name = name.as_deref().unwrap_or("?");
        // In a method call, `self` does not count as an argument.
        let number = if is_method {
            number.saturating_sub(1)
        } else {
            number
        };
        if is_method && number == 0 {
            return raise(self.lua, &format!("calling '{name}' on bad self ({message})"));
        }
        raise(
            self.lua,
            &format!("bad argument #{number} to '{name}' ({message})"),
        )
    }

    /// Prefixes `error` with the script's name and the line number of the current call. `error` must not already have
    /// such a prefix.
    pub(crate) fn with_location(&self, error: Error) -> Error {
        match error {
            Error::RuntimeError(message) => self.raise(&message),
            other => other,
        }
    }

    /// Builds an error that is not tied to a particular argument.
    pub(crate) fn raise(&self, message: &str) -> Error {
        raise(self.lua, message)
    }
}

/// Builds an error. If the failing function was called from the script's Lua code, the message starts with the location
/// of that call.
pub(crate) fn raise(lua: &Lua, message: &str) -> Error {
    // The script's stack frame is at level 1, or at level 2 if the call went through a sandbox wrapper.
    let place = (1..=2).find_map(|level| {
        lua.inspect_stack(level, |caller| {
            let source = caller.source().short_src.unwrap_or_default();
            if source == SANDBOX {
                return None;
            }
            let line = caller.current_line().filter(|line| *line > 0);
            Some(line.map(|line| format!("{source}:{line}: ")).unwrap_or_default())
        })
        .flatten()
    });
    Error::RuntimeError(format!("{}{message}", place.unwrap_or_default()))
}

/// Adds a function to a library's table.
pub(crate) fn add<F, R>(lua: &Lua, table: &Table, name: &str, function: F) -> Result<()>
where
    F: Fn(&LuaArgs<'_>) -> Result<R> + 'static,
    R: IntoLuaMulti,
{
    let function = lua.create_function(move |lua, values| function(&LuaArgs::new(lua, values)))?;
    table.raw_set(name, function)
}

/// Returns Lua's name for the type of a value.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Integer(_) | Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        _ => "userdata",
    }
}

/// Returns the value as a double, or `None` if it is not a number. Lua 5.1 has only doubles, but mlua presents whole
/// numbers as integers, so both variants are accepted.
pub(crate) fn as_double(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(n) => Some(*n as f64),
        Value::Number(n) => Some(*n),
        _ => None,
    }
}

/// Converts a double to a 64-bit integer as C does on x86-64: out-of-range values become `i64::MIN`.
pub(crate) fn truncate(n: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&n) {
        n as i64
    } else {
        i64::MIN
    }
}
