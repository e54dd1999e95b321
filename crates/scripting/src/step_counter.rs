//! Allows a script to be aborted while it is inside a long-running Rust function. Lua's hook fires only in Lua code, so
//! Rust functions must periodically check for an abort request.

use std::rc::Rc;

use mlua::{Lua, Result};

use crate::api::ApiState;

/// Number of steps (units of work) between checks for an abort request. This is about 1 ms of pattern matching.
const STEPS_PER_CHECK: usize = 1 << 17;
/// Reading or writing one Lua value counts as this many steps toward `STEPS_PER_CHECK`.
pub(crate) const STEPS_PER_VALUE: usize = 16;

/// Counts the steps (units of work) that a Rust function performs during one call from Lua.
#[derive(Debug)]
pub(crate) struct StepCounter<'l> {
    lua: &'l Lua,
    left: usize,
}

impl<'l> StepCounter<'l> {
    pub(crate) fn new(lua: &'l Lua) -> Self {
        Self {
            lua,
            left: STEPS_PER_CHECK,
        }
    }

    /// Records `steps` of work. Returns an error if the script must be aborted.
    #[inline]
    pub(crate) fn spend(&mut self, steps: usize) -> Result<()> {
        match self.left.checked_sub(steps) {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => self.ask(),
        }
    }

    #[cold]
    fn ask(&mut self) -> Result<()> {
        self.left = STEPS_PER_CHECK;
        let state = self
            .lua
            .app_data_ref::<Rc<ApiState>>()
            .map(|state| Rc::clone(&state));
        state.map_or(Ok(()), |state| state.tick(self.lua))
    }
}
