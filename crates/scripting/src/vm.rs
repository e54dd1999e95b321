//! A Lua state for compiling and running scripts. It also holds the loaded library functions. Each worker thread has
//! its own Lua state.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_resp::{Proto, Reply};
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, VmState};

use crate::api::{ApiState, RaisedError, SANDBOX_NAME, natives, text_of};
use crate::cjson::CjsonSettings;
use crate::host::{self, Host};
use crate::library::{LibraryLoadError, Registered};
use crate::{result, values};

/// The Lua hook reads the clock each time a script has run this many instructions. That is normally every few
/// microseconds. The interval is this short because some instructions take milliseconds, such as concatenating long
/// strings.
const HOOK_INTERVAL_INSTRUCTIONS: u32 = 1000;
/// Garbage is collected after a script if the Lua state has grown by this many bytes since the last time, and has doubled.
const GC_THRESHOLD_BYTES: usize = 512 << 10;
/// Length threshold for long scripts, in bytes. Scripts up to this length are compiled in one step. Longer scripts are
/// compiled piece by piece, under a time limit.
const LONG_SOURCE_BYTES: usize = 64 << 10;

/// Server information and settings exposed to scripts.
#[derive(Clone, Debug)]
pub struct VmOptions {
    /// The `cjson` settings, shared by scripts on all threads.
    pub cjson: Arc<CjsonSettings>,
    /// `redis.REDIS_VERSION`
    pub version: &'static str,
    /// The value of `redis.REDIS_VERSION_NUM`, with one byte each for the major, minor and patch version.
    pub version_num: u32,
}

/// A sandboxed Lua state with its loaded library functions.
pub struct Vm {
    lua: Lua,
    state: Rc<ApiState>,
    env: Table,
    function_env: Table,
    run: Function,
    call: Function,
    load: Function,
    set_loading: Function,
    forget_arguments: Function,
    compile: Function,
    /// The size of the state after the last call of [`Self::collect_large_garbage`] that has collected.
    live_bytes: Cell<usize>,
    /// The functions are in the registry, because a state has room for only 8,000 handles.
    functions: HashMap<Vec<u8>, RegistryKey>,
    /// Version of the server's function libraries that this Lua state has loaded.
    pub functions_version: u64,
}

impl fmt::Debug for Vm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vm")
            .field("used_memory", &self.lua.used_memory())
            .field("functions", &self.functions.len())
            .finish_non_exhaustive()
    }
}

/// A compiled script.
#[derive(Clone, Debug)]
pub struct Compiled {
    function: Function,
    bytes: usize,
}

impl Compiled {
    /// Returns by how many bytes the compilation has enlarged the Lua state.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The keys and other arguments for one run, from [`Vm::arguments`].
#[derive(Debug)]
pub struct Arguments {
    keys: Table,
    argv: Table,
}

/// A script's return value. [`Vm::write`] converts it to a reply.
#[derive(Debug)]
pub struct ScriptReturn {
    value: Value,
    resp: Proto,
}

/// Why a run failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptError {
    /// The error message, including the error code.
    pub text: Vec<u8>,
    /// The Lua chunk name and line number where the error was raised.
    pub place: Option<(String, i64)>,
    /// True if the error came from a command and is already included in the error statistics.
    pub counted: bool,
    /// True if the host aborted the script.
    pub stopped: bool,
}

impl ScriptError {
    /// Creates an error from a message that includes the error code.
    pub fn new(text: &str) -> Self {
        Self {
            text: text.into(),
            place: None,
            counted: false,
            stopped: false,
        }
    }
}

impl Vm {
    /// Creates a Lua state.
    ///
    /// # Errors
    /// Returns an error if memory runs out or the sandbox cannot be built.
    pub fn new(options: VmOptions) -> mlua::Result<Self> {
        let libs = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libs, LuaOptions::default())?;
        lua.set_app_data(options.cjson);
        let state = Rc::new(ApiState::new(&lua)?);
        lua.set_app_data(Rc::clone(&state));
        let native = natives(&lua, &state)?;
        let made: Table = lua
            .load(include_str!("sandbox.lua"))
            .set_name(SANDBOX_NAME)
            .call((native, libraries(&lua)?, options.version, options.version_num))?;
        let env: Table = made.get("env")?;
        lua.set_globals(env.clone())?;
        let s = Rc::clone(&state);
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(HOOK_INTERVAL_INSTRUCTIONS),
            move |lua, _| s.tick(lua).map(|()| VmState::Continue),
        )?;
        Ok(Self {
            live_bytes: Cell::new(0),
            function_env: made.get("function_env")?,
            run: made.get("run")?,
            call: made.get("call")?,
            load: made.get("load")?,
            set_loading: made.get("set_loading")?,
            forget_arguments: made.get("forget_arguments")?,
            compile: made.get("compile")?,
            lua,
            state,
            env,
            functions: HashMap::new(),
            functions_version: 0,
        })
    }

    /// Returns the memory used by the Lua state, in bytes.
    pub fn used_memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// Compiles a script whose header line has been stripped.
    ///
    /// # Errors
    /// Returns Lua's error message if compilation fails.
    pub fn compile(&self, body: &[u8]) -> Result<Compiled, String> {
        let before = self.used_memory();
        let function = self.compile_in(&self.env, "@user_script", body)?;
        let bytes = self.used_memory().saturating_sub(before);
        Ok(Compiled { function, bytes })
    }

    fn compile_in(&self, env: &Table, name: &str, body: &[u8]) -> Result<Function, String> {
        if body.len() > LONG_SOURCE_BYTES {
            return self.compile_long(env, name, body).map_err(|e| text_of(&e));
        }
        self.lua
            .load(body)
            .set_name(name)
            .set_mode(ChunkMode::Text)
            .set_environment(env.clone())
            .into_function()
            .map_err(|e| text_of(&e))
    }

    fn compile_long(&self, env: &Table, name: &str, body: &[u8]) -> mlua::Result<Function> {
        self.state.dying.set(false);
        let source = self.lua.create_string(body)?;
        let (function, error): (Option<Function>, Value) = self.compile.call((env, source, name))?;
        function.ok_or_else(|| match error {
            Value::Error(error) => *error,
            error => mlua::Error::runtime(error.to_string().unwrap_or_default()),
        })
    }

    /// Copies the arguments of a run into Lua. This is a separate step, so that the caller can do it without locks.
    ///
    /// # Errors
    /// Returns a [`ScriptError`] if Lua cannot hold the arguments.
    pub fn arguments<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        argv: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Arguments, ScriptError> {
        let lists = values::string_array(&self.lua, keys)
            .and_then(|keys| Ok((keys, values::string_array(&self.lua, argv)?)));
        let (keys, argv) = lists.map_err(|e| self.failed(&e))?;
        Ok(Arguments { keys, argv })
    }

    /// Runs a script. `memory_limit` is in bytes and applies to the whole Lua state during the run.
    ///
    /// # Errors
    /// Returns a [`ScriptError`] if the script fails or is aborted.
    pub fn run(
        &self,
        script: &Compiled,
        arguments: Arguments,
        memory_limit: usize,
        host: &mut dyn Host,
    ) -> Result<ScriptReturn, ScriptError> {
        self.enter(&self.run, &script.function, arguments, memory_limit, host)
    }

    /// Runs a library function by its case-insensitive name. Returns `None` if there is no such function.
    ///
    /// # Errors
    /// Returns a [`ScriptError`] if the function fails or is aborted.
    pub fn call(
        &self,
        name: &[u8],
        arguments: Arguments,
        memory_limit: usize,
        host: &mut dyn Host,
    ) -> Option<Result<ScriptReturn, ScriptError>> {
        let key = self.functions.get(&name.to_ascii_lowercase())?;
        let function = self.lua.registry_value(key).map_err(|error| self.failed(&error));
        Some(function.and_then(|function| self.enter(&self.call, &function, arguments, memory_limit, host)))
    }

    fn enter(
        &self,
        way: &Function,
        function: &Function,
        arguments: Arguments,
        memory_limit: usize,
        host: &mut dyn Host,
    ) -> Result<ScriptReturn, ScriptError> {
        self.state.resp.set(Proto::Resp2);
        self.state.dying.set(false);
        self.state.asked.set(None);
        self.state.reported_bytes.set(self.lua.used_memory());
        let Arguments { keys, argv } = arguments;
        self.limit(memory_limit);
        let result = host::lend(host, || way.call::<(bool, Value)>((function, &keys, &argv)));
        self.limit(0);
        match result {
            Ok((true, value)) => Ok(ScriptReturn {
                value,
                resp: self.state.resp.get(),
            }),
            Ok((false, error)) => Err(self.raised(error)),
            Err(e) => Err(self.failed(&e)),
        }
    }

    /// Frees the garbage if the state is large, including the last script's arguments. They would otherwise count toward
    /// the memory limit of the next script.
    pub fn collect_large_garbage(&self) {
        let (used, live) = (self.lua.used_memory(), self.live_bytes.get());
        if used > live + live.max(GC_THRESHOLD_BYTES) {
            let _cannot_fail = self.forget_arguments.call::<()>(());
            // A collection only halves Lua's buffer for concatenations, and its table of strings.
            self.live_bytes.set(usize::MAX);
            while self.live_bytes.replace(self.lua.used_memory())
                > self.lua.used_memory() + GC_THRESHOLD_BYTES
            {
                let _pending_error = self.lua.gc_collect();
            }
        }
    }

    /// Writes a script's result as a reply. Writes an error instead if the reply would exceed `most` bytes.
    ///
    /// Calls `on_error` for each error in the reply. Its second argument is `true` if the statistics already include
    /// the error, as in `return redis.pcall(...)`.
    pub fn write(
        &self,
        answer: ScriptReturn,
        reply: &mut Reply,
        most: usize,
        on_error: &mut dyn FnMut(&[u8], bool),
    ) {
        let mark = reply.mark();
        if let Err(error) = result::write(
            (&self.lua, &self.state.names),
            answer.value,
            answer.resp,
            reply,
            most,
            on_error,
        ) {
            reply.truncate_to(mark);
            let text = format!("ERR {}", text_of(&error));
            reply.error(&text);
            on_error(text.as_bytes(), false);
        }
    }

    /// Runs a library's code and returns the functions that the code registered. `body` must not include the header
    /// line. This method does not make the functions available to [`Vm::call`].
    ///
    /// # Errors
    /// See [`LibraryLoadError`].
    pub fn load_library(
        &self,
        body: &[u8],
        memory_limit: usize,
        time_limit: Duration,
        host: &mut dyn Host,
    ) -> Result<Vec<Registered>, LibraryLoadError> {
        let code = self
            .compile_in(&self.function_env, "@user_function", body)
            .map_err(LibraryLoadError::Compile)?;
        self.set_loading(true)?;
        self.state.timed_out.set(false);
        *self.state.loading.borrow_mut() = Some((Instant::now() + time_limit, Vec::new()));
        self.limit(memory_limit);
        let result = host::lend(host, || self.load.call::<(bool, Value)>(code));
        self.limit(0);
        let functions = self.state.loading.borrow_mut().take();
        self.set_loading(false)?;
        if self.state.timed_out.get() {
            return Err(LibraryLoadError::Run("ERR FUNCTION LOAD timeout".into()));
        }
        match result {
            Ok((true, _)) => match functions {
                Some((_, functions)) if !functions.is_empty() => Ok(functions),
                Some(_) | None => Err(LibraryLoadError::Empty),
            },
            Ok((false, error)) => Err(self.load_failed(&self.raised(error))),
            Err(e) => Err(self.load_failed(&self.failed(&e))),
        }
    }

    /// Selects the globals that a library sees while it loads, or those that its functions see.
    fn set_loading(&self, is_loading: bool) -> Result<(), LibraryLoadError> {
        self.state.dying.set(false);
        self.set_loading
            .call(is_loading)
            .map_err(|e| self.load_failed(&self.failed(&e)))
    }

    fn load_failed(&self, error: &ScriptError) -> LibraryLoadError {
        LibraryLoadError::Run(String::from_utf8_lossy(&error.text).into_owned())
    }

    /// Removes the functions of all libraries.
    pub fn clear_functions(&mut self) {
        self.functions.clear();
        self.lua.expire_registry_values();
    }

    /// Makes a library's functions available to [`Vm::call`].
    ///
    /// # Errors
    /// Fails if Lua has no memory for them.
    pub fn add_functions(&mut self, functions: Vec<Registered>) -> Result<(), LibraryLoadError> {
        for function in functions {
            let key = self.lua.create_registry_value(function.callback);
            let key = key.map_err(|error| self.load_failed(&self.failed(&error)))?;
            self.functions.insert(function.name.to_ascii_lowercase(), key);
        }
        Ok(())
    }

    fn limit(&self, bytes: usize) {
        self.state.memory_limit.set(bytes);
        self.lua
            .set_memory_limit(bytes)
            .expect("the state has mlua's own allocator");
    }

    /// Converts the Lua error value of a failed script to a `ScriptError`. The Lua value comes from the `handler`
    /// function in `sandbox.lua`.
    fn raised(&self, error: Value) -> ScriptError {
        let text = |v: &Value| match v {
            Value::String(s) => s.as_bytes().to_vec(),
            Value::Error(e) => RaisedError::text_of(e),
            other => format!("ERR {}", other.to_string().unwrap_or_default()).into_bytes(),
        };
        let mut made = ScriptError {
            text: Vec::new(),
            place: None,
            counted: false,
            stopped: self.state.dying.get(),
        };
        match &error {
            Value::Table(t) => {
                made.text = text(&t.raw_get(1).unwrap_or(Value::Nil));
                let (source, line) = (t.raw_get::<Value>(2), t.raw_get::<Option<i64>>(3));
                if let (Ok(Value::String(source)), Ok(Some(line))) = (source, line) {
                    made.place = Some((source.to_string_lossy(), line));
                }
                made.counted = matches!(t.raw_get(4), Ok(Value::Boolean(true)));
            }
            // The sandbox's error handler never returns a plain string, so either memory ran out or the handler itself
            // failed.
            Value::String(s) => made.text = [b"ERR ", &*s.as_bytes()].concat(),
            other => made.text = text(other),
        }
        made
    }

    fn failed(&self, error: &mlua::Error) -> ScriptError {
        ScriptError {
            text: RaisedError::text_of(error),
            place: None,
            counted: false,
            stopped: self.state.dying.get(),
        }
    }
}

/// Builds the table of libraries available to scripts, keyed by name.
fn libraries(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    crate::libraries::install(lua, &table)?;
    Ok(table)
}
