//! Limits that the libraries share.

/// Maximum output of an encoder in bytes, equal to the protocol's string limit. Small tables that contain each other
/// can expand to unbounded output. The limit is lower in unit tests to keep them fast.
pub(crate) const MAX_OUTPUT: usize = if cfg!(test) { 4 << 20 } else { 512 << 20 };
