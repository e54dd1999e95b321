//! Derives the settings for commands and workers from the configuration.
//!
//! Must not know: how settings are read and written.

use std::sync::atomic::Ordering;

use holdfast_commands::limits::Limits;
use holdfast_config::{MaxmemoryPolicy, ModuleCompatibility};
use holdfast_resp::ModuleStyle;
use holdfast_storage::access::AccessPolicy;
use holdfast_storage::evict::EvictionPolicy;
use holdfast_storage::types::hash::HashLimits;
use holdfast_storage::types::list::ListLimits;
use holdfast_storage::types::set::SetLimits;
use holdfast_storage::types::stream::{DedupLimits, StreamLimits};
use holdfast_storage::types::zset::ZsetLimits;

use super::Engine;
use crate::memory::Share;
use crate::worker::{Source, Worker};

impl Engine {
    /// Returns a number that changes whenever the settings do.
    #[inline]
    pub fn settings_version(&self) -> u64 {
        self.config.version().wrapping_add(self.observe.version())
    }

    /// Returns the configured size limits for handlers.
    pub fn limits(&self) -> Limits {
        let config = &self.config;
        Limits {
            list: ListLimits {
                max_listpack_size: config.list_max_listpack_size(),
            },
            set: SetLimits {
                max_intset_entries: config.set_max_intset_entries(),
                max_listpack_entries: config.set_max_listpack_entries(),
                max_listpack_value: config.set_max_listpack_value(),
            },
            hash: HashLimits {
                max_listpack_entries: config.hash_max_listpack_entries(),
                max_listpack_value: config.hash_max_listpack_value(),
            },
            zset: ZsetLimits {
                max_listpack_entries: config.zset_max_listpack_entries(),
                max_listpack_value: config.zset_max_listpack_value(),
            },
            stream: StreamLimits {
                node_max_bytes: config.stream_node_max_bytes(),
                node_max_entries: config.stream_node_max_entries(),
            },
            stream_dedup: DedupLimits {
                duration_s: config.stream_idmp_duration_s(),
                max_size: config.stream_idmp_maxsize(),
            },
            hll_sparse_max_bytes: config.hll_sparse_max_bytes(),
            max_string: config.proto_max_bulk_len(),
            command_memory_bytes: self.command_memory_limit(),
            lfu: self.policy().is_lfu(),
            lfu_decay_minutes: config.lfu_decay_minutes(),
            rdb_compression: config.rdbcompression().compresses_strings(),
            rdb_dialect: config.rdb_dialect().into(),
            skip_checksum: self.debug.skip_checksum.load(Ordering::Relaxed),
            cluster: config.cluster_enabled(),
            links_need_one_slot: config.cluster_enabled(),

            forced_style: match config.module_compatibility() {
                ModuleCompatibility::Auto => None,
                ModuleCompatibility::Redis => Some(ModuleStyle::Redis),
                ModuleCompatibility::Valkey => Some(ModuleStyle::Valkey),
            },
        }
    }

    /// Returns the configured policy for recording key accesses.
    pub fn access_policy(&self) -> AccessPolicy {
        AccessPolicy {
            lfu: self.policy().is_lfu(),
            lfu_log_factor: self.config.lfu_log_factor(),
            lfu_decay_minutes: self.config.lfu_decay_minutes(),
            no_touch: false,
            writes_only: matches!(
                self.config.maxmemory_policy(),
                MaxmemoryPolicy::AllkeysLrm | MaxmemoryPolicy::VolatileLrm
            ),
            ahead_ms: self.steady_ms() - self.now_ms(),
        }
    }

    /// Returns `true` if file checksums are verified.
    pub fn verifies_checksums(&self) -> bool {
        self.config.rdbchecksum() && !self.debug.skip_checksum.load(Ordering::Relaxed)
    }

    /// Copies the settings that commands need into a worker.
    pub fn copy_settings(&self, w: &mut Worker) {
        let config = &self.config;
        w.settings.limits = self.limits();
        w.settings.decode_limits.max_bulk_len = config.proto_max_bulk_len();
        w.settings.decode_limits.max_query_buffer = config.client_query_buffer_limit();
        w.settings.access = AccessPolicy {
            ahead_ms: w.settings.access.ahead_ms,
            ..self.access_policy()
        };
        w.settings.cools_after_every_command = config.cool_after_every_command();
        w.settings.tracking_max_keys = config.tracking_table_max_keys();
        self.update_budgets();
        let clients = self.share(Share::Clients) as usize;
        w.reply
            .measure(clients.max(self.client_memory.configured_limit()));
        w.settings.import_mode = config.import_mode();
        w.settings.maxmemory = config.maxmemory();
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
        match self.config.maxmemory_policy() {
            MaxmemoryPolicy::Noeviction => EvictionPolicy::NoEviction,
            MaxmemoryPolicy::AllkeysLru | MaxmemoryPolicy::AllkeysLrm => EvictionPolicy::AllKeysLru,
            MaxmemoryPolicy::AllkeysLfu => EvictionPolicy::AllKeysLfu,
            MaxmemoryPolicy::AllkeysLrfu => EvictionPolicy::AllKeysLrfu,
            MaxmemoryPolicy::AllkeysRandom => EvictionPolicy::AllKeysRandom,
            MaxmemoryPolicy::VolatileLru | MaxmemoryPolicy::VolatileLrm => EvictionPolicy::VolatileLru,
            MaxmemoryPolicy::VolatileLfu => EvictionPolicy::VolatileLfu,
            MaxmemoryPolicy::VolatileLrfu => EvictionPolicy::VolatileLrfu,
            MaxmemoryPolicy::VolatileRandom => EvictionPolicy::VolatileRandom,
            MaxmemoryPolicy::VolatileTtl => EvictionPolicy::VolatileTtl,
        }
    }
}
