//! Derives the limits of everything that is not data from the reserve (ADR 0085). A directive that is set replaces its
//! share, and enlarges the reserve as far as the process's limit allows.
//!
//! Must not know: how a limit is enforced.

use holdfast_base_memory::budget::MIN_SHARE_BYTES;
use holdfast_base_memory::pages;
use holdfast_base_memory::reserve::{self, Reserve, Share};

use super::Engine;
use crate::memory;
use crate::throttle::Cause;

/// The highest automatic limit of all running commands together.
const MAX_COMMANDS_BYTES: u64 = 1 << 30;

impl Engine {
    /// Returns the reserve for the current configuration.
    pub fn reserve(&self) -> Reserve {
        Reserve {
            process_limit: memory::process_limit(),
            maxmemory: self.config.maxmemory(),
        }
    }

    /// Returns a share of the reserve, in bytes.
    pub fn share(&self, share: Share) -> u64 {
        self.share_up_to(share, u64::MAX).max(MIN_SHARE_BYTES)
    }

    /// Returns the size that `reserve-shares` sets, or else the automatic share up to `max_automatic_bytes`.
    pub fn share_up_to(&self, share: Share, max_automatic_bytes: u64) -> u64 {
        self.config.reserve_share(share).unwrap_or_else(|| {
            self.reserve()
                .share(share)
                .max(MIN_SHARE_BYTES)
                .min(max_automatic_bytes)
        })
    }

    /// Returns the most bytes of data that fit: the lowest of `maxmemory`, the cgroup's limit and the machine's memory.
    pub fn memory_limit(&self) -> u64 {
        match self.config.maxmemory() {
            0 => memory::process_limit(),
            bytes => bytes.min(memory::process_limit()),
        }
    }

    /// Returns the memory limit of one command, in bytes. All commands together may take twice as much.
    pub fn command_memory_limit(&self) -> usize {
        (self.share_up_to(Share::Commands, MAX_COMMANDS_BYTES) / 2) as usize
    }

    /// Returns the limit of the script cache, of the tracking table, and of the receipts, in bytes.
    pub fn cache_budget(&self) -> usize {
        (self.share(Share::Caches) / 3) as usize
    }

    /// Applies the limits that follow the configuration and the free memory.
    pub fn update_budgets(&self) {
        let config = &self.config;
        self.client_memory
            .set_limit(config.maxmemory_clients(), config.maxmemory());
        let granted = [
            self.client_memory.configured_limit() as u64,
            Share::ALL
                .into_iter()
                .filter_map(|share| config.reserve_share(share))
                .sum(),
            config.repl_backlog_size() as u64,
            self.configured_replica_limit().unwrap_or(0),
        ];
        self.reserve()
            .apply(granted.into_iter().fold(0, u64::saturating_add));
        self.client_memory
            .set_automatic_limit(self.share(Share::Clients), reserve::room());
        self.tracking.set_budget(self.cache_budget());
        self.log_growth.set_share(self.share(Share::Log));
    }

    /// Keeps the process within its size. Call this on every tick. Returns `true` if only defragmentation can help.
    pub fn defend_reserve(&self) -> bool {
        // Writes wait only for memory that is certain to be freed.
        let old_values = self.snapshot.lock().as_ref().map_or(0, |cut| cut.waiting_bytes());
        let is_freeing = self.reclaim.pending_bytes() + old_values as u64 > MIN_SHARE_BYTES;
        self.throttle
            .set(Cause::Memory, is_freeing && reserve::room() == 0);
        pages::check() > reserve::ceiling()
    }
}
