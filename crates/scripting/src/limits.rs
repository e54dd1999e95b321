//! Limits shared by the Lua libraries.

/// Maximum output size of an encoder, in bytes. It equals the maximum RESP string length, except that unit tests use a
/// lower value for speed.
///
/// Without a limit, a few small tables that reference each other could produce unbounded output.
pub(crate) const MAX_OUTPUT_BYTES: usize = if cfg!(test) { 4 << 20 } else { 512 << 20 };
