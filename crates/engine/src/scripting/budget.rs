//! The memory budget of scripts (`reserve-shares scripts`). Scripts that run at the same time share it.
//!
//! Must not know: how Lua enforces a limit.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use holdfast_base_memory::request;
use holdfast_base_memory::reserve;

use crate::Engine;
use crate::memory::{MemoryCharge, MemoryPool, Share};
use crate::worker::{Source, Worker};

/// The lowest limit that a script gets, in bytes.
const MIN_BYTES: u64 = 1 << 20;
/// The highest automatic limit, in bytes.
const MAX_AUTOMATIC_BYTES: u64 = 1 << 30;

/// Returns the limit for all running scripts together, in bytes.
pub(super) fn limit(engine: &Engine) -> usize {
    let bytes = engine.share_up_to(Share::Scripts, MAX_AUTOMATIC_BYTES);
    bytes.max(MIN_BYTES) as usize
}

/// Checks that the reserve has room to compile a client's `source`. A refusal undoes the running transaction.
pub(super) fn room_to_compile(w: &mut Worker, source: &[u8]) -> Result<(), String> {
    /// A source of empty functions takes 17 times its size, and Lua's arrays grow by doubling.
    const MAX_EXPANSION: usize = 32;
    if w.source != Source::Clients {
        return Ok(());
    }
    request::check(source.len() * MAX_EXPANSION)
        .map_err(|refused| refused.to_string())
        .inspect_err(|error| w.command.fail_transaction(error))
}

/// The memory of all running scripts.
#[derive(Debug, Default)]
pub(super) struct ScriptPool {
    /// What the large scripts have reported.
    charges: MemoryPool,
    running: AtomicU64,
}

/// The memory of one running script.
#[derive(Debug)]
pub(super) struct ScriptMemory<'a> {
    pool: &'a ScriptPool,
    /// The size of the Lua state before the script: its arguments, compiled scripts and garbage.
    initial_bytes: u64,
    /// Created once the script is large.
    charge: Option<MemoryCharge>,
}

impl ScriptPool {
    /// Counts a script as running until the result is dropped.
    pub(super) fn start(&self, initial_bytes: usize) -> ScriptMemory<'_> {
        self.running.fetch_add(1, Relaxed);
        ScriptMemory {
            pool: self,
            initial_bytes: initial_bytes as u64,
            charge: None,
        }
    }
}

impl ScriptMemory<'_> {
    /// Records that the script uses `bytes`. Returns how much of `limit` it may use until the next call.
    pub(super) fn update(&mut self, bytes: usize, limit: usize) -> usize {
        let (bytes, limit, charges) = (bytes as u64, limit as u64, &self.pool.charges);
        // A few instructions can allocate any amount, so the scripts must not all count on the same free memory.
        let mut growth = limit.saturating_mul(2) / self.pool.running.load(Relaxed);
        if self.charge.is_some() || bytes >= self.initial_bytes + MIN_BYTES {
            self.charge.get_or_insert_with(|| charges.charge()).set(bytes);
            growth = growth.min(reserve::room().saturating_sub(reserve::cushion()) / 2);
        }
        let others = charges
            .bytes()
            .saturating_sub(self.charge.as_ref().map_or(0, MemoryCharge::bytes));
        let allowed = limit.saturating_sub(others).min(bytes.saturating_add(growth));
        // Keep a little for each script, so that one large script does not make all small ones fail.
        let least = self.initial_bytes + (limit / 32).max(MIN_BYTES);
        allowed.max(least).min(limit) as usize
    }
}

impl Drop for ScriptMemory<'_> {
    fn drop(&mut self) {
        self.pool.running.fetch_sub(1, Relaxed);
    }
}
