//! The memory budget of scripts (`reserve-shares scripts`). Scripts that run at the same time share it.
//!
//! Must not know: how Lua enforces a limit.

use crate::Engine;
use crate::memory::{MemoryCharge, Share};

/// The lowest limit that a script gets, in bytes.
const MIN_BYTES: u64 = 1 << 20;
/// The highest automatic limit, in bytes.
const MAX_AUTOMATIC_BYTES: u64 = 1 << 30;

/// Returns the limit for all running scripts together, in bytes.
pub(super) fn limit(engine: &Engine) -> usize {
    let bytes = engine.share_up_to(Share::Scripts, MAX_AUTOMATIC_BYTES);
    bytes.max(MIN_BYTES) as usize
}

/// The memory of one running script.
#[derive(Debug, Default)]
pub(super) struct ScriptMemory {
    /// Created once the script is large, so that short scripts touch no shared counter.
    charge: Option<MemoryCharge>,
}

impl ScriptMemory {
    /// Records that the script uses `bytes`. Returns the part of `limit` that other scripts leave to it.
    pub(super) fn update(&mut self, engine: &Engine, bytes: usize, limit: usize) -> usize {
        if self.charge.is_none() && (bytes as u64) < MIN_BYTES {
            return limit;
        }
        let pool = &engine.scripts.memory;
        self.charge.get_or_insert_with(|| pool.charge()).set(bytes as u64);
        let others = (pool.bytes() as usize).saturating_sub(bytes);
        // Keep a little for each script, so that one large script does not make all small ones fail.
        limit
            .saturating_sub(others)
            .max(limit / 32)
            .max(MIN_BYTES as usize)
    }
}
