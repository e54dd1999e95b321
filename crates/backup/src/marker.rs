//! The marker of an incomplete restore. It is a function library, because a library is saved and replicated with the
//! data, is known to every node of a cluster, and cannot be evicted.

use holdfast_engine::Engine;

pub const LIBRARY: &str = "holdfast_restore_incomplete";

/// Returns the marker's code for a restore of `backup`.
pub fn code(backup: &str) -> String {
    format!("#!lua name={LIBRARY}\nredis.register_function('{LIBRARY}', function() return '{backup}' end)")
}

/// Returns `true` if `code` is the marker of any restore.
pub fn matches(code: &[u8]) -> bool {
    code.strip_prefix(b"#!lua name=")
        .and_then(|rest| rest.strip_prefix(LIBRARY.as_bytes()))
        .is_some_and(|rest| rest.starts_with(b"\n"))
}

/// Returns `true` if a restore into this server is running or was interrupted.
pub fn is_restore_incomplete(engine: &Engine) -> bool {
    engine
        .scripts
        .libraries
        .get()
        .iter()
        .any(|library| matches(&library.code))
}
