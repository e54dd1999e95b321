//! Rust functions used by `sandbox.lua`. They either call the server or perform operations that cannot be written in
//! Lua.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::fmt::NumBuffer;
use std::rc::Rc;
use std::time::{Duration, Instant};

use holdfast_resp::{OwnedFrame, Proto, format_double};
use mlua::{Lua, MultiValue, Table, Value, Variadic};

use crate::args;
use crate::host::{self, Called, LogLevel, Tick};
use crate::library::{self, Registered};
use crate::limits::{BufferLimit, OUT_OF_MEMORY, out_of_memory};
use crate::numbers::{Random, c_int, sha1_hex};
use crate::reply::{self, ReplyFieldNames};
use crate::{strings, values};

/// How often a running script asks the server whether it must abort.
const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The argument buffer is reused up to this size, in bytes. A larger buffer is freed.
const MAX_KEPT_ARGV_BYTES: usize = 256 << 10;
/// A reply up to this size is converted without Lua's memory limit, in bytes. Its Lua value can be 30 times as large.
const MAX_UNCHECKED_REPLY_BYTES: usize = 16 << 10;
/// A script asks for its memory limit again when it has grown by this many bytes.
const MEMORY_REPORT_STEP_BYTES: usize = 256 << 10;

/// A double holds every whole number up to this one, and `format_double` prints all its digits.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

/// State shared between the `Vm` and the Rust callbacks that Lua calls.
#[derive(Debug)]
pub(crate) struct ApiState {
    pub(crate) names: ReplyFieldNames,
    pub(crate) random: Random,
    /// The protocol that the script has chosen for replies.
    pub(crate) resp: Cell<Proto>,
    /// True if the script must be aborted.
    pub(crate) dying: Cell<bool>,
    /// When the script last asked the server whether it must abort. `None` if the script has only just started.
    pub(crate) asked: Cell<Option<Instant>>,
    /// Memory limit of the Lua state while Lua code runs, in bytes.
    pub(crate) memory_limit: Cell<usize>,
    /// The size of the Lua state when it got that limit, in bytes.
    pub(crate) reported_bytes: Cell<usize>,
    /// State of the library that is being loaded, if any: its deadline and the functions registered so far.
    pub(crate) loading: RefCell<Option<(Instant, Vec<Registered>)>>,
    /// True if loading a function library took too long.
    pub(crate) timed_out: Cell<bool>,
    argv: RefCell<OwnedFrame>,
}

impl ApiState {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        Ok(Self {
            names: ReplyFieldNames::new(lua)?,
            random: Random::new(),
            resp: Cell::new(Proto::Resp2),
            dying: Cell::new(false),
            asked: Cell::new(None),
            memory_limit: Cell::new(0),
            reported_bytes: Cell::new(0),
            loading: RefCell::new(None),
            timed_out: Cell::new(false),
            argv: RefCell::default(),
        })
    }

    /// Returns an error if the running code must be aborted. Called by the Lua hook.
    pub(crate) fn tick(&self, lua: &Lua) -> mlua::Result<()> {
        if let Ok(loading) = self.loading.try_borrow()
            && let Some((deadline, _)) = &*loading
        {
            if self.timed_out.get() || Instant::now() > *deadline {
                self.timed_out.set(true);
                self.dying.set(true);
                return Err(stop());
            }
            return Ok(());
        }
        let now = Instant::now();
        let is_due = self.asked.get().map(|asked| now - asked >= ABORT_CHECK_INTERVAL);
        if is_due != Some(false) {
            self.asked.set(Some(now));
        }
        if !self.dying.get() && is_due != Some(true) && !self.has_grown(lua) {
            return Ok(());
        }
        if self.dying.get() || host::with(|h| h.tick()) == Some(Tick::Stop) {
            self.dying.set(true);
            return Err(stop());
        }
        self.report_memory(lua);
        lua.set_memory_limit(self.memory_limit.get()).map(drop)
    }

    fn has_grown(&self, lua: &Lua) -> bool {
        lua.used_memory() > self.reported_bytes.get() + MEMORY_REPORT_STEP_BYTES
    }

    /// Tells the host the size of the Lua state, and stores the limit that it returns.
    #[cold]
    fn report_memory(&self, lua: &Lua) {
        self.reported_bytes.set(lua.used_memory());
        if let Some(limit) = host::with(|host| host.memory_limit(lua.used_memory())).flatten() {
            self.memory_limit.set(limit);
        }
    }
}

/// An error raised by a `redis.*` function. Scripts receive the error as a Lua table (see `plain` in `sandbox.lua`).
#[derive(Clone, Debug)]
pub(crate) struct RaisedError {
    /// The error message, including the error code.
    pub(crate) text: Vec<u8>,
    /// True if the error came from a command and is already included in the error statistics.
    pub(crate) counted: bool,
    /// The Lua chunk name and line number of the call.
    pub(crate) place: Option<(String, usize)>,
}

impl fmt::Display for RaisedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.text))
    }
}

impl std::error::Error for RaisedError {}

impl RaisedError {
    fn at(lua: &Lua, text: impl AsRef<[u8]>, counted: bool) -> mlua::Error {
        mlua::Error::external(Self {
            text: text.as_ref().to_vec(),
            counted,
            place: place(lua),
        })
    }

    fn find(error: &mlua::Error) -> Option<&Self> {
        match error {
            mlua::Error::CallbackError { cause, .. } => Self::find(cause),
            mlua::Error::ExternalError(e) => e.downcast_ref(),
            _ => None,
        }
    }

    /// Converts any `mlua` error to the text of an error reply.
    pub(crate) fn text_of(error: &mlua::Error) -> Vec<u8> {
        match Self::find(error) {
            Some(raised) => raised.text.clone(),
            None => format!("ERR {}", text_of(error)).into_bytes(),
        }
    }
}

/// Returns Lua's own error message, without the text that `mlua` adds.
pub(crate) fn text_of(error: &mlua::Error) -> String {
    let text = match error {
        mlua::Error::SyntaxError { message, .. } => message.clone(),
        mlua::Error::RuntimeError(text) | mlua::Error::MemoryError(text) => text.clone(),
        mlua::Error::CallbackError { cause, .. } => return text_of(cause),
        other => other.to_string(),
    };
    let text = text.split("\nstack traceback:").next().unwrap_or_default();
    text.to_owned()
}

/// Tells the host if an error that the script has caught is a memory error. Lua's own has nothing but its text.
fn note_caught(error: &Value) {
    let is_memory_error = match error {
        Value::String(text) => *text == OUT_OF_MEMORY,
        Value::Error(error) => text_of(error) == OUT_OF_MEMORY,
        _ => false,
    };
    if is_memory_error {
        host::with(|host| host.note_caught_memory_error());
    }
}

fn stop() -> mlua::Error {
    mlua::Error::external(RaisedError {
        text: b"ERR Script killed by user with SCRIPT KILL...".to_vec(),
        counted: false,
        place: None,
    })
}

/// Copies the arguments of a command call from Lua into `argv`. Numbers are formatted by Redis's rules rather than
/// Lua's.
///
/// # Errors
/// Returns an error if there are no arguments, if any argument is not a string or a number, or if the arguments exceed
/// the memory limit.
fn read_args(state: &ApiState, argv: &mut OwnedFrame, args: &[Value]) -> Result<(), &'static str> {
    argv.clear();
    if args.is_empty() {
        return Err("ERR Please specify at least one argument for this redis lib call");
    }
    let (limit, mut bytes) = (BufferLimit::new(state.memory_limit.get()), 0);
    for arg in args {
        match arg {
            Value::String(text) => {
                let text = text.as_bytes();
                bytes += text.len();
                if limit.check(bytes).is_err() {
                    *argv = OwnedFrame::default();
                    host::with(|host| host.note_caught_memory_error());
                    return Err("ERR the arguments are too large: not enough memory");
                }
                argv.push(&text);
            }
            Value::Integer(i) if i.unsigned_abs() <= MAX_EXACT_INTEGER => {
                argv.push(i.format_into(&mut NumBuffer::new()).as_bytes());
            }
            Value::Integer(i) => argv.push(&number_text(*i as f64)),
            Value::Number(x) => argv.push(&number_text(*x)),
            _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
        }
    }
    Ok(())
}

fn number_text(number: f64) -> Vec<u8> {
    let mut text = Vec::new();
    // Adding zero turns -0 into 0. Commands that expect an integer would reject `-0`.
    format_double(number + 0.0, &mut text);
    text
}

/// Creates the table `{err = text}`.
fn error_table(lua: &Lua, names: &ReplyFieldNames, text: impl AsRef<[u8]>) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(&names.err, lua.create_string(text)?)?;
    Ok(Value::Table(table))
}

/// Runs `f` with Lua's memory limit disabled. While a limit is set, `mlua` needs a protected call to create each string
/// or table. Avoiding those calls makes `f` three times as fast.
///
/// Memory use stays bounded, because `f` converts only a small reply this way. The limit is
/// checked after `f` returns, so a script cannot bypass the limit by accumulating replies.
fn unlimited<R>(lua: &Lua, state: &ApiState, f: impl FnOnce() -> mlua::Result<R>) -> mlua::Result<R> {
    lua.set_memory_limit(0)?;
    let mut result = f();
    if state.has_grown(lua) {
        state.report_memory(lua);
    }
    let limit = state.memory_limit.get();
    let is_over = || limit != 0 && lua.used_memory() > limit;
    if is_over() {
        lua.gc_collect()?;
        if is_over() {
            result = Err(out_of_memory());
            lua.gc_collect()?; // freeing the reply makes space for the error
        }
    }
    lua.set_memory_limit(limit)?;
    result
}

/// Implements `redis.call` and `redis.pcall`. `raise` is set for `redis.call`, which raises errors instead of returning
/// them.
fn call(lua: &Lua, state: &ApiState, args: &[Value], raise: bool) -> mlua::Result<Value> {
    let mut argv = state.argv.borrow_mut();
    if let Err(text) = read_args(state, &mut argv, args) {
        return match raise {
            true => Err(RaisedError::at(lua, text, false)),
            false => error_table(lua, &state.names, text),
        };
    }
    let proto = state.resp.get();
    let done = host::with(|host| {
        let frame = argv.frame()?;
        let value = match host.call(frame, proto) {
            Called::Reply(bytes) => match reply::error_text(bytes) {
                Some(text) if raise => Err(RaisedError::at(lua, text, true)),
                Some(_) | None if bytes.len() > MAX_UNCHECKED_REPLY_BYTES => {
                    convert_large_reply(lua, state, bytes, proto)
                }
                Some(_) | None => reply::to_lua(lua, &state.names, bytes, proto),
            },
            Called::Stop => {
                state.dying.set(true);
                Err(stop())
            }
        };
        Some(value)
    });
    if argv.memory() > MAX_KEPT_ARGV_BYTES {
        *argv = OwnedFrame::default();
    }
    done.flatten().unwrap_or_else(|| {
        Err(RaisedError::at(
            lua,
            "ERR a command was called outside of a script",
            false,
        ))
    })
}

/// Converts a reply under the memory limit. Collects garbage if the reply does not fit, because Lua 5.1 does not.
#[cold]
fn convert_large_reply(lua: &Lua, state: &ApiState, bytes: &[u8], proto: Proto) -> mlua::Result<Value> {
    let convert = || {
        lua.set_memory_limit(state.memory_limit.get())?;
        let value = values::decoding(lua, bytes.len(), || {
            reply::to_lua(lua, &state.names, bytes, proto)
        });
        lua.set_memory_limit(0)?;
        if value.is_err() {
            lua.gc_collect()?;
        }
        value
    };
    convert().or_else(|_| convert())
}

fn may_call(lua: &Lua, state: &ApiState, args: &[Value]) -> mlua::Result<Value> {
    let mut argv = state.argv.borrow_mut();
    read_args(state, &mut argv, args).map_err(|text| RaisedError::at(lua, text, false))?;
    match host::with(|host| argv.frame().and_then(|frame| host.may_call(frame))).flatten() {
        Some(allowed) => Ok(Value::Boolean(allowed)),
        None => Err(RaisedError::at(
            lua,
            "ERR Invalid command passed to redis.acl_check_cmd()",
            false,
        )),
    }
}

fn log(lua: &Lua, args: &[Value]) -> mlua::Result<()> {
    let [level, rest @ ..] = args else {
        return Err(RaisedError::at(
            lua,
            "ERR redis.log() requires two arguments or more.",
            false,
        ));
    };
    if rest.is_empty() {
        return Err(RaisedError::at(
            lua,
            "ERR redis.log() requires two arguments or more.",
            false,
        ));
    }
    let level = lua
        .coerce_number(level.clone())?
        .ok_or_else(|| RaisedError::at(lua, "ERR First argument must be a number (log level).", false))?;
    let level = match c_int(level) {
        0 => LogLevel::Debug,
        1 => LogLevel::Verbose,
        2 => LogLevel::Notice,
        3 => LogLevel::Warning,
        _ => return Err(RaisedError::at(lua, "ERR Invalid log level.", false)),
    };
    let mut line: Vec<u8> = Vec::new();
    for part in rest {
        if let Some(text) = lua.coerce_string(part.clone())? {
            if !line.is_empty() {
                line.push(b' ');
            }
            line.extend_from_slice(&text.as_bytes());
            BufferLimit::of(lua).check(line.len())?;
        }
    }
    host::with(|host| host.log(level, &line));
    Ok(())
}

/// Implements `redis.error_reply` and `redis.status_reply`.
fn reply_table(lua: &Lua, names: &ReplyFieldNames, args: &[Value], error: bool) -> mlua::Result<Value> {
    let [Value::String(text)] = args else {
        return error_table(lua, names, "ERR wrong number or type of arguments");
    };
    let bytes = text.as_bytes();
    if !error {
        let table = lua.create_table_with_capacity(0, 1)?;
        table.raw_set(&names.ok, text)?;
        return Ok(Value::Table(table));
    }
    let text = bytes.trim_prefix(b"-");
    if text.contains(&b' ') {
        error_table(lua, names, text)
    } else {
        error_table(lua, names, [b"ERR ", text].concat())
    }
}

fn sha1(lua: &Lua, args: &[Value]) -> mlua::Result<String> {
    let [value] = args else {
        return Err(RaisedError::at(lua, "ERR wrong number of arguments", false));
    };
    let text = lua.coerce_string(value.clone())?;
    Ok(sha1_hex(
        text.map(|t| t.as_bytes().to_vec()).unwrap_or_default().as_slice(),
    ))
}

fn set_resp(lua: &Lua, state: &ApiState, args: &[Value]) -> mlua::Result<()> {
    let [version] = args else {
        return Err(RaisedError::at(
            lua,
            "ERR redis.setresp() requires one argument.",
            false,
        ));
    };
    state
        .resp
        .set(match lua.coerce_number(version.clone())?.map(c_int) {
            Some(2) => Proto::Resp2,
            Some(3) => Proto::Resp3,
            Some(_) | None => return Err(RaisedError::at(lua, "ERR RESP version must be 2 or 3.", false)),
        });
    Ok(())
}

fn set_repl(lua: &Lua, args: &[Value]) -> mlua::Result<()> {
    const BITS: i32 = 3;
    let [flags] = args else {
        return Err(RaisedError::at(
            lua,
            "ERR redis.set_repl() requires one argument.",
            false,
        ));
    };
    let flags = lua.coerce_number(flags.clone())?.map_or(0, c_int);
    if flags & !BITS != 0 {
        let text = "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        return Err(RaisedError::at(lua, text, false));
    }
    host::with(|host| host.set_repl(flags as u8));
    Ok(())
}

/// Returns the chunk name and line where the current error was raised. They are taken from the innermost stack frame
/// that belongs to the user's script.
fn place(lua: &Lua) -> Option<(String, usize)> {
    const FRAMES: usize = 64;
    for level in 0..FRAMES {
        let found = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let ours = source.what == "C" || source.what == "tail";
            let name = source.source.map(|s| s.into_owned()).unwrap_or_default();
            (!ours && name != SANDBOX_NAME).then(|| (name, debug.current_line()))
        })?;
        if let Some((name, line)) = found {
            return line.map(|line| (name, line));
        }
    }
    None
}

/// Lua chunk name of `sandbox.lua`. It appears in error messages as [`args::SANDBOX`].
pub(crate) const SANDBOX_NAME: &str = "=sandbox";

/// Builds the `native` table for `sandbox.lua`.
pub(crate) fn natives(lua: &Lua, state: &Rc<ApiState>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("redis", redis_table(lua, state)?)?;
    let s = Rc::clone(state);
    native.set("dying", lua.create_function(move |_, ()| Ok(s.dying.get()))?)?;
    native.set(
        "caught",
        lua.create_function(|_, error: Value| {
            note_caught(&error);
            Ok(())
        })?,
    )?;
    native.set("where", lua.create_function(|lua, ()| Ok(place(lua).unzip()))?)?;
    native.set(
        "raised",
        lua.create_function(|lua, error: Value| {
            let Value::Error(error) = error else {
                return Ok((false, lua.create_string(error.to_string()?)?, false, None, None));
            };
            match RaisedError::find(&error) {
                Some(RaisedError { text, counted, place }) => {
                    let (source, line) = place.clone().unzip();
                    Ok((true, lua.create_string(text)?, *counted, source, line))
                }
                None => Ok((false, lua.create_string(text_of(&error))?, false, None, None)),
            }
        })?,
    )?;
    native.set("math", math(lua, state)?)?;
    native.set("string", strings::table(lua)?)?;
    let s = Rc::clone(state);
    native.set("tick", lua.create_function(move |lua, ()| s.tick(lua))?)?;
    let began = Instant::now();
    native.set(
        "clock",
        lua.create_function(move |_, ()| Ok(began.elapsed().as_secs_f64()))?,
    )?;
    let s = Rc::clone(state);
    native.set(
        "register",
        lua.create_function(move |lua, args: MultiValue| {
            register(&s, args).map_err(|text| RaisedError::at(lua, format!("ERR {text}"), false))
        })?,
    )?;
    Ok(native)
}

/// Builds the random number functions of `math`. As in Redis, they use a dedicated generator.
fn math(lua: &Lua, state: &Rc<ApiState>) -> mlua::Result<Table> {
    const EMPTY: &str = "interval is empty";
    let math = lua.create_table()?;
    let s = Rc::clone(state);
    args::add(lua, &math, "random", move |args| {
        let drawn = s.random.next();
        match args.len() {
            0 => Ok(drawn),
            1 => {
                let high = f64::from(c_int(args.number(1)?));
                if high < 1.0 {
                    return Err(args.error(1, EMPTY));
                }
                Ok((drawn * high).floor() + 1.0)
            }
            2 => {
                let (low, high) = (args.number(1)?, args.number(2)?);
                let (low, high) = (f64::from(c_int(low)), f64::from(c_int(high)));
                if low > high {
                    return Err(args.error(2, EMPTY));
                }
                Ok((drawn * (high - low + 1.0)).floor() + low)
            }
            _ => Err(args.raise("wrong number of arguments")),
        }
    })?;
    let s = Rc::clone(state);
    args::add(lua, &math, "randomseed", move |args| {
        s.random.seed(c_int(args.number(1)?));
        Ok(())
    })?;
    Ok(math)
}

/// Builds the functions of the `redis` table.
fn redis_table(lua: &Lua, state: &Rc<ApiState>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    for (name, raise) in [("call", true), ("pcall", false)] {
        let s = Rc::clone(state);
        redis.set(
            name,
            lua.create_function(move |lua, mut args: MultiValue| {
                unlimited(lua, &s, || call(lua, &s, args.make_contiguous(), raise))
            })?,
        )?;
    }
    let s = Rc::clone(state);
    redis.set(
        "acl_check_cmd",
        lua.create_function(move |lua, args: Variadic<Value>| may_call(lua, &s, &args))?,
    )?;
    redis.set(
        "log",
        lua.create_function(|lua, args: Variadic<Value>| log(lua, &args))?,
    )?;
    for (name, error) in [("error_reply", true), ("status_reply", false)] {
        let s = Rc::clone(state);
        redis.set(
            name,
            lua.create_function(move |lua, args: Variadic<Value>| reply_table(lua, &s.names, &args, error))?,
        )?;
    }
    redis.set(
        "sha1hex",
        lua.create_function(|lua, args: Variadic<Value>| sha1(lua, &args))?,
    )?;
    let s = Rc::clone(state);
    redis.set(
        "setresp",
        lua.create_function(move |lua, args: Variadic<Value>| set_resp(lua, &s, &args))?,
    )?;
    redis.set(
        "set_repl",
        lua.create_function(|lua, args: Variadic<Value>| set_repl(lua, &args))?,
    )?;
    Ok(redis)
}

fn register(state: &ApiState, args: MultiValue) -> Result<(), &'static str> {
    let function = library::read(args)?;
    let mut loading = state.loading.borrow_mut();
    let Some((_, functions)) = &mut *loading else {
        return Err("redis.register_function can only be called on FUNCTION LOAD command");
    };
    if functions.iter().any(|f| f.name == function.name) {
        return Err("Function already exists in the library");
    }
    functions.push(function);
    let size = |f: &Registered| f.name.len() + f.description.as_ref().map_or(0, Vec::len);
    let limit = BufferLimit::new(state.memory_limit.get());
    if limit.check(functions.iter().map(size).sum()).is_err() {
        functions.pop();
        return Err(OUT_OF_MEMORY);
    }
    Ok(())
}
