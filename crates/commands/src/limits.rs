//! The configured limits that handlers need. Handlers receive a copy of the values, so that this crate does not depend
//! on the `config` crate.

use holdfast_rdb::Dialect;
use holdfast_resp::{ModuleStyle, Reply};
use holdfast_storage::types::hash::HashLimits;
use holdfast_storage::types::list::ListLimits;
use holdfast_storage::types::set::SetLimits;
use holdfast_storage::types::stream::{DedupLimits, StreamLimits};
use holdfast_storage::types::zset::ZsetLimits;

/// Settings copied from the configuration. The comment on each field shows the corresponding config directive.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `list-max-listpack-size`.
    pub list: ListLimits,
    /// `set-max-*`.
    pub set: SetLimits,
    /// `hash-max-listpack-*`.
    pub hash: HashLimits,
    /// `zset-max-listpack-*`.
    pub zset: ZsetLimits,
    /// `stream-node-max-*`.
    pub stream: StreamLimits,
    /// The default deduplication limits of a new stream (`stream-idmp-*`).
    pub stream_dedup: DedupLimits,
    /// `hll-sparse-max-bytes`.
    pub hll_sparse_max_bytes: usize,
    /// Maximum length of a string value, in bytes (`proto-max-bulk-len`).
    pub max_string: usize,
    /// The memory budget of one command, in bytes. Handlers use `Ctx::memory_limit`.
    pub command_memory_bytes: usize,
    /// True if `maxmemory-policy` is an LFU policy. Affects OBJECT FREQ and OBJECT IDLETIME.
    pub lfu: bool,
    /// `lfu-decay-time` in minutes.
    pub lfu_decay_minutes: u32,
    /// Whether DUMP compresses strings (`rdbcompression`).
    pub rdb_compression: bool,
    /// The RDB dialect that DUMP writes (`rdb-dialect`).
    pub rdb_dialect: Dialect,
    /// Whether RESTORE skips the checksum (DEBUG SET-SKIP-CHECKSUM-VALIDATION).
    pub skip_checksum: bool,
    /// `cluster-enabled`, unless the command is replayed. Handlers use `Ctx::has_cluster_rules`.
    pub cluster: bool,
    /// `cluster-enabled`. A value may then link only to keys in its slot, because others can move away.
    pub links_need_one_slot: bool,
    /// `module-compatibility`, or `None` for `auto`.
    pub forced_style: Option<ModuleStyle>,
}

impl Limits {
    /// Returns the style in which to answer the client that receives `reply`.
    pub fn module_style(&self, reply: &Reply) -> ModuleStyle {
        self.forced_style.unwrap_or(reply.library_style)
    }

    /// Returns the size limits that the RDB decoder uses to choose each value's in-memory encoding.
    pub fn rdb(&self) -> holdfast_rdb::EncodingLimits {
        holdfast_rdb::EncodingLimits {
            list: self.list,
            set: self.set,
            hash: self.hash,
            zset: self.zset,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            list: ListLimits::default(),
            set: SetLimits::default(),
            hash: HashLimits::default(),
            zset: ZsetLimits::default(),
            stream: StreamLimits::default(),
            hll_sparse_max_bytes: 3000,
            max_string: 512 * 1024 * 1024,
            command_memory_bytes: 512 * 1024 * 1024,
            lfu: false,
            lfu_decay_minutes: 1,
            rdb_compression: true,
            stream_dedup: DedupLimits::DEFAULT,
            rdb_dialect: Dialect::Redis,
            skip_checksum: false,
            cluster: false,
            links_need_one_slot: false,

            forced_style: None,
        }
    }
}
