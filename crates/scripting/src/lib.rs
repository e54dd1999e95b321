//! Lua 5.1 for EVAL and functions: the sandbox, the built-in libraries, and reply conversion.
//!
//! | what | where |
//! |---|---|
//! | a Lua state and the methods that run code in it | [`Vm`] |
//! | the interface from a script to the server | [`Host`] |
//! | the first line of a script or library (`#!lua name=x flags=a,b`) | [`script_header`], [`library_header`] |
//! | whether a script uses only its declared keys | [`uses_only_declared_keys`] |
//! | flags of scripts and functions | [`ScriptFlags`] |
//! | the libraries `bit`, `struct`, `cjson`, `cmsgpack` | [`install_libraries`] |
//!
//! Must not know: sessions, sockets, the keyspace. Scripts reach the server only through [`Host`].

#![forbid(unsafe_code)]

mod api;
mod args;
mod bit;
mod cjson;
mod cmsgpack;
mod header;
mod host;
mod key_use;
mod libraries;
mod library;
mod limits;
#[cfg(test)]
mod lua_testing;
mod numbers;
#[cfg(test)]
mod oracle;
mod patterns;
mod reply;
mod result;
mod step_counter;
mod strings;
mod struct_lib;
#[cfg(test)]
mod tests;
mod values;
mod vm;

pub use cjson::CjsonSettings;
pub use header::{HeaderError, LibraryHeader, ScriptFlags, ScriptHeader, library_header, script_header};
pub use host::{Called, Host, LogLevel, Tick};
pub use key_use::{KeyArgs, KeysOf, uses_only_declared_keys};
pub use libraries::install as install_libraries;
pub use library::{LibraryLoadError, Registered};
pub use limits::OUT_OF_MEMORY;
pub use numbers::sha1_hex;
pub use vm::{Arguments, Compiled, ScriptError, ScriptReturn, Vm, VmOptions};
