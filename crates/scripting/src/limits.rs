//! Limits that the libraries share.

/// Maximum output of an encoder in bytes, equal to the protocol's string limit. A limit is needed because small tables
/// that reference each other can produce unbounded output. It is lower in unit tests to keep them fast.
pub(crate) const MAX_OUTPUT: usize = if cfg!(test) { 4 << 20 } else { 512 << 20 };
