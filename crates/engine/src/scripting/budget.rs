//! The memory budget of scripts (`lua-memory-limit`). Scripts that run at the same time share it.
//!
//! Must not know: how Lua enforces a limit.

use crate::Engine;
use crate::memory::{self, MemoryCharge};

/// The lowest limit that a script gets, in bytes.
const MIN_BYTES: u64 = 1 << 20;
/// The range of the automatic limit, in bytes, if the machine has enough memory.
const AUTOMATIC_BYTES: (u64, u64) = (64 << 20, 1 << 30);

/// Returns the limit for all running scripts together, in bytes.
pub(super) fn limit(engine: &Engine) -> usize {
    let bytes = match engine.config.lua_memory_limit() {
        0 => automatic_limit(engine.memory_limit(), memory::process_limit()),
        bytes => bytes,
    };
    bytes.max(MIN_BYTES) as usize
}

/// Returns a quarter of the limit for data, but at most an eighth of the process's memory. The margin is needed because
/// a script can briefly hold a value several times: in Lua, as an argument, and as a reply.
fn automatic_limit(data_limit: u64, process_limit: u64) -> u64 {
    let (least, most) = AUTOMATIC_BYTES;
    (data_limit / 4).clamp(least, most).min(process_limit / 8)
}

/// The memory of one running script. It does not count toward `maxmemory`, so that a script evicts no keys.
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
        // Keep a reserve for each script, so that one large script does not make all small ones fail.
        limit.saturating_sub(others).max(limit / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::automatic_limit;

    #[test]
    fn automatic_limit_follows_maxmemory_and_the_container() {
        for (data_mb, process_mb, expected_mb) in [
            (1, 8192, 64),
            (1024, 8192, 256),
            (256, 256, 32),
            (65536, 65536, 1024),
        ] {
            assert_eq!(
                automatic_limit(data_mb << 20, process_mb << 20),
                expected_mb << 20
            );
        }
    }
}
