//! Limits shared by the Lua libraries.

use std::rc::Rc;

use mlua::{Error, Lua, Result};

use crate::api::ApiState;

/// The end of each error message that reports the memory limit. Lua's allocator uses the same text.
pub const OUT_OF_MEMORY: &str = "not enough memory";

/// Maximum output size of an encoder, in bytes. It equals the maximum RESP string length, except that unit tests use a
/// lower value for speed.
///
/// Without a limit, a few small tables that reference each other could produce unbounded output.
pub(crate) const MAX_OUTPUT_BYTES: usize = if cfg!(test) { 4 << 20 } else { 512 << 20 };

/// The size limit of a buffer that a Rust function fills for a script. Lua's allocator does not see such a buffer, and a
/// script can copy one string into it many times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BufferLimit(usize);

impl BufferLimit {
    /// Returns the memory limit of the running script.
    pub(crate) fn of(lua: &Lua) -> Self {
        let state = lua.app_data_ref::<Rc<ApiState>>();
        Self::new(state.map_or(0, |state| state.memory_limit.get()))
    }

    /// Creates a limit of `bytes`. 0 means no limit.
    pub(crate) fn new(bytes: usize) -> Self {
        Self(if bytes == 0 { isize::MAX as usize } else { bytes })
    }

    /// Lowers the limit to [`MAX_OUTPUT_BYTES`].
    pub(crate) fn for_output(self) -> Self {
        Self(self.0.min(MAX_OUTPUT_BYTES))
    }

    /// Fails if a buffer of `bytes` exceeds the limit.
    pub(crate) fn check(self, bytes: usize) -> Result<()> {
        if bytes > self.0 {
            Err(out_of_memory())
        } else {
            Ok(())
        }
    }
}

pub(crate) fn out_of_memory() -> Error {
    Error::MemoryError(OUT_OF_MEMORY.to_owned())
}
