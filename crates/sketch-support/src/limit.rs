//! The maximum size of a filter or sketch. A short command can ask for a large one (ADR 0054).

use holdfast_commands::ctx::Ctx;
use holdfast_commands::error::CmdError;

const FIXED_LIMIT_BYTES: usize = 2 << 30;

/// The size limit of strings, capped at the memory limit of a command and at 2 GiB.
///
/// Only the 2 GiB cap applies to a command from the AOF or the primary, because that command has already succeeded,
/// possibly under a higher configured limit.
#[derive(Clone, Copy, Debug)]
pub struct SizeLimit {
    /// The limit in bytes.
    pub bytes: usize,
    /// True if the limit comes from the memory limit of a command.
    pub is_command_budget: bool,
}

impl SizeLimit {
    /// The limit of a replayed command.
    pub const FIXED: Self = Self {
        bytes: FIXED_LIMIT_BYTES,
        is_command_budget: false,
    };

    /// Returns the limit of the running command.
    pub fn of(ctx: &Ctx<'_, '_>) -> Self {
        if ctx.is_replaying() {
            return Self::FIXED;
        }
        let others = ctx.limits.max_string.min(FIXED_LIMIT_BYTES);
        Self {
            bytes: others.min(ctx.memory_limit()),
            is_command_budget: ctx.memory_limit() < others,
        }
    }

    /// Fails with an error that names the directive if `bytes` exceeds the limit.
    pub fn check(self, bytes: usize) -> Result<(), CmdError> {
        match (bytes <= self.bytes, self.is_command_budget) {
            (true, _) => Ok(()),
            (false, true) => Err(CmdError::MemoryLimit),
            (false, false) => Err(CmdError::WorkLimit(
                "ERR the value would be larger than proto-max-bulk-len or 2 GiB".into(),
            )),
        }
    }
}
