//! Derives the settings for commands and workers from the configuration.
//!
//! Must not know: how settings are read and written.

use std::sync::atomic::Ordering;

use holdfast_commands::limits::Limits;
use holdfast_config::{MaxmemoryPolicy, Param};
use holdfast_storage::access::AccessPolicy;
use holdfast_storage::evict::EvictionPolicy;
use holdfast_storage::types::hash::HashLimits;
use holdfast_storage::types::list::ListLimits;
use holdfast_storage::types::set::SetLimits;
use holdfast_storage::types::stream::{DedupLimits, StreamLimits};
use holdfast_storage::types::zset::ZsetLimits;

use super::Engine;
use crate::worker::{Source, Worker};

impl Engine {
    /// Returns a number that changes whenever the settings do.
    #[inline]
    pub fn settings_version(&self) -> u64 {
        self.config.version().wrapping_add(self.observe.version())
    }

    /// Returns the configured size limits for handlers.
    pub fn limits(&self) -> Limits {
        let c = &self.config;
        let size = |p| c.int(p).max(0) as usize;
        Limits {
            list: ListLimits {
                max_listpack_size: c.int(Param::ListMaxListpackSize) as i32,
            },
            set: SetLimits {
                max_intset_entries: size(Param::SetMaxIntsetEntries),
                max_listpack_entries: size(Param::SetMaxListpackEntries),
                max_listpack_value: size(Param::SetMaxListpackValue),
            },
            hash: HashLimits {
                max_listpack_entries: size(Param::HashMaxListpackEntries),
                max_listpack_value: size(Param::HashMaxListpackValue),
            },
            zset: ZsetLimits {
                max_listpack_entries: size(Param::ZsetMaxListpackEntries),
                max_listpack_value: size(Param::ZsetMaxListpackValue),
            },
            stream: StreamLimits {
                node_max_bytes: size(Param::StreamNodeMaxBytes),
                node_max_entries: c.int(Param::StreamNodeMaxEntries).max(0) as u64,
            },
            stream_dedup: DedupLimits {
                duration_s: c.int(Param::StreamIdmpDuration) as u32,
                max_size: c.int(Param::StreamIdmpMaxsize) as u32,
            },
            hll_sparse_max_bytes: size(Param::HllSparseMaxBytes),
            max_string: size(Param::ProtoMaxBulkLen),
            command_memory_bytes: self.command_memory_limit(),
            lfu: self.policy().is_lfu(),
            lfu_decay_minutes: c.int(Param::LfuDecayTime) as u32,
            rdb_compression: c.flag(Param::Rdbcompression),
            rdb_dialect: c.rdb_dialect().into(),
            skip_checksum: self.debug.skip_checksum.load(Ordering::Relaxed),
            cluster: c.flag(Param::ClusterEnabled),
        }
    }

    /// Returns the effective value of `command-memory-limit`, in bytes.
    pub fn command_memory_limit(&self) -> usize {
        match self.config.int(Param::CommandMemoryLimit) {
            // All commands together may take twice the limit, which is then a quarter of the process's memory.
            0 => (self.memory_limit() / 4)
                .min(crate::memory::process_limit() / 8)
                .clamp(16 << 20, 512 << 20) as usize,
            bytes => bytes as usize,
        }
    }

    /// Returns the configured policy for recording key accesses.
    pub fn access_policy(&self) -> AccessPolicy {
        AccessPolicy {
            lfu: self.policy().is_lfu(),
            lfu_log_factor: self.config.int(Param::LfuLogFactor) as u32,
            lfu_decay_minutes: self.config.int(Param::LfuDecayTime) as u32,
            no_touch: false,
            writes_only: matches!(
                MaxmemoryPolicy::from_code(self.config.int(Param::MaxmemoryPolicy)),
                MaxmemoryPolicy::AllkeysLrm | MaxmemoryPolicy::VolatileLrm
            ),
            ahead_ms: self.steady_ms() - self.now_ms(),
        }
    }

    /// Returns `true` if file checksums are verified.
    pub fn verifies_checksums(&self) -> bool {
        self.config.flag(Param::Rdbchecksum) && !self.debug.skip_checksum.load(Ordering::Relaxed)
    }

    /// Copies the settings that commands need into a worker.
    pub fn copy_settings(&self, w: &mut Worker) {
        let c = &self.config;
        let size = |p| c.int(p).max(0) as usize;
        w.settings.limits = self.limits();
        w.settings.decode_limits.max_bulk_len = size(Param::ProtoMaxBulkLen);
        w.settings.decode_limits.max_query_buffer = size(Param::ClientQueryBufferLimit);
        w.settings.access = AccessPolicy {
            ahead_ms: w.settings.access.ahead_ms,
            ..self.access_policy()
        };
        w.settings.tracking_max_keys = size(Param::TrackingTableMaxKeys);
        self.update_budgets();
        w.settings.import_mode = c.flag(Param::ImportMode);
        w.settings.maxmemory = c.int(Param::Maxmemory) as u64;
        w.settings.policy = self.policy();
        w.command.effects.event_mask = self.event_mask();
        if w.source != Source::Clients {
            // Disable the limits for commands from the AOF or the primary. These commands succeeded originally, so they
            // must not fail when replayed.
            w.settings.maxmemory = 0;
            w.settings.limits.cluster = false;
            w.settings.limits.max_string = usize::MAX >> 1;
        }
        if w.source == Source::Replay {
            w.command.effects.event_mask = 0;
        }
        w.command.effects.want_subkeys = w.command.effects.event_mask != 0 && self.wants_subkeys();
        w.meter.configure(&self.config, &self.observe);
    }

    /// Returns the configured `maxmemory-policy`.
    pub fn policy(&self) -> EvictionPolicy {
        match MaxmemoryPolicy::from_code(self.config.int(Param::MaxmemoryPolicy)) {
            MaxmemoryPolicy::Noeviction => EvictionPolicy::NoEviction,
            MaxmemoryPolicy::AllkeysLru | MaxmemoryPolicy::AllkeysLrm => EvictionPolicy::AllKeysLru,
            MaxmemoryPolicy::AllkeysLfu => EvictionPolicy::AllKeysLfu,
            MaxmemoryPolicy::AllkeysRandom => EvictionPolicy::AllKeysRandom,
            MaxmemoryPolicy::VolatileLru | MaxmemoryPolicy::VolatileLrm => EvictionPolicy::VolatileLru,
            MaxmemoryPolicy::VolatileLfu => EvictionPolicy::VolatileLfu,
            MaxmemoryPolicy::VolatileRandom => EvictionPolicy::VolatileRandom,
            MaxmemoryPolicy::VolatileTtl => EvictionPolicy::VolatileTtl,
        }
    }
}
