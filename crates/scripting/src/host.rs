//! The interface that a running script uses to call the server.
//!
//! Lua callbacks live longer than a single script run, so they cannot hold a reference to the server. Instead, they get
//! the [`Host`] from a scoped thread-local, which is set while a script runs. `mlua`'s scopes would be an alternative,
//! but they create and drop objects on every call.

use holdfast_resp::{Frame, Proto};
use scoped_tls_hkt::scoped_thread_local;

/// The outcome of a command called by a script.
#[derive(Debug)]
pub enum Called<'h> {
    /// The RESP reply, which may be an error.
    Reply(&'h [u8]),
    /// The script must be aborted. It cannot catch or prevent this.
    Stop,
}

/// Level of a line that a script writes to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// `redis.LOG_DEBUG`
    Debug,
    /// `redis.LOG_VERBOSE`
    Verbose,
    /// `redis.LOG_NOTICE`
    Notice,
    /// `redis.LOG_WARNING`
    Warning,
}

/// The server's decision on whether a running script may continue. The script asks periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tick {
    /// The script may continue.
    Continue,
    /// The script must be aborted, as after [`Called::Stop`].
    Stop,
}

/// The server as seen by a running script.
pub trait Host {
    /// Runs a command and returns its reply, encoded in protocol `proto`. The reply is valid until the next call.
    fn call(&mut self, argv: Frame<'_>, proto: Proto) -> Called<'_>;
    /// Called periodically with the memory use of the Lua state. Returns the new limit in bytes, or `None` to keep the
    /// current one.
    fn memory_limit(&mut self, _used_bytes: usize) -> Option<usize> {
        None
    }
    /// Called when the script gets a memory error as a value, for example from `pcall`.
    fn note_caught_memory_error(&mut self) {}
    /// Returns whether the user may run this command with these keys, or `None` if the command is unknown.
    fn may_call(&mut self, argv: Frame<'_>) -> Option<bool>;
    /// Writes a line to the server's log.
    fn log(&mut self, level: LogLevel, text: &[u8]);
    /// Sets where the effects of subsequent commands are propagated (`redis.set_repl`). Bit values: 1 for the AOF, 2
    /// for replicas.
    fn set_repl(&mut self, bits: u8);
    /// Decides whether the script may continue. Called periodically while Lua code runs.
    fn tick(&mut self) -> Tick;
}

scoped_thread_local!(static mut HOST: for<'h> &'h mut (dyn Host + 'h));

/// Makes `host` available to the Lua callbacks while `f` runs.
pub(crate) fn lend<R>(host: &mut dyn Host, f: impl FnOnce() -> R) -> R {
    HOST.set(host, f)
}

/// Calls `f` with the host. Returns `None` if no script is running.
pub(crate) fn with<R>(f: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
    HOST.is_set().then(|| HOST.with(|host| f(host)))
}
