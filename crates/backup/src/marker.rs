//! Marks a server's data as only partly restored. The marker is stored as a function library (see FUNCTION LOAD) for
//! three reasons. A library is saved and replicated with the data. Every node of a cluster has it. It is never evicted.

pub const LIBRARY: &str = holdfast_engine::RESTORE_MARKER;

/// Returns the Lua source of the library that marks the restore of `backup` as incomplete.
pub fn code(backup: &str) -> String {
    format!("#!lua name={LIBRARY}\nredis.register_function('{LIBRARY}', function() return '{backup}' end)")
}

/// Returns `true` if `code` is the source of the library that marks an incomplete restore, regardless of which backup
/// it names.
pub fn matches(code: &[u8]) -> bool {
    code.strip_prefix(b"#!lua name=")
        .and_then(|rest| rest.strip_prefix(LIBRARY.as_bytes()))
        .is_some_and(|rest| rest.starts_with(b"\n"))
}
