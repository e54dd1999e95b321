//! Rust enums for directives whose value is one of a list of keywords.
//!
//! A value is stored as the index of its keyword in the list. This module does not know which directive uses which
//! list.

use holdfast_rdb::envelope::Codec;

use super::row::Choice;

/// An enum with one variant per keyword.
pub trait Keyword {
    /// The keywords and their codes, in the order used in error messages.
    const CHOICES: &'static [Choice];

    /// Returns the variant whose discriminant is `code`, or the first variant if there is none.
    fn from_code(code: i64) -> Self;
}

macro_rules! choices {
    ($($(#[$meta:meta])* $name:ident { $($variant:ident = $word:literal),+ $(,)? })+) => { $(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[allow(missing_docs)] // each variant is described by its keyword
        pub enum $name { $($variant),+ }

        impl Keyword for $name {
            const CHOICES: &'static [Choice] = &[$(Choice { name: $word, code: $name::$variant as i64 }),+];

            #[inline]
            fn from_code(code: i64) -> Self {
                const ALL: &[$name] = &[$($name::$variant),+];
                usize::try_from(code).ok().and_then(|i| ALL.get(i)).copied().unwrap_or(ALL[0])
            }
        }

        impl $name {
            /// Returns the keyword used in the configuration file.
            pub fn word(self) -> &'static str {
                match self { $($name::$variant => $word),+ }
            }
        }
    )+ };
}

choices! {
    /// Pub/Sub channels that a new ACL user may use.
    AclPubsubDefault { AllChannels = "allchannels", ResetChannels = "resetchannels" }
    /// When the append-only file is flushed to the disk.
    Appendfsync { EverySecond = "everysec", Always = "always", No = "no" }
    /// The kind of endpoint that CLUSTER SLOTS advertises.
    EndpointType { Ip = "ip", Hostname = "hostname", Unknown = "unknown-endpoint" }
    /// When a cluster node is a Raft voter.
    ClusterVoting { Auto = "auto", AsPrimary = "as-primary", Witness = "witness" }
    /// Which clients may use a protected command.
    Guard { No = "no", Yes = "yes", Local = "local" }
    /// The minimum severity that is logged.
    LogLevel { Debug = "debug", Verbose = "verbose", Notice = "notice", Warning = "warning", Nothing = "nothing" }
    /// The format of a log line.
    LogFormat { Legacy = "legacy", Logfmt = "logfmt", Json = "json" }
    /// The format of the time in a log line.
    LogTimestampFormat { Legacy = "legacy", Iso8601 = "iso8601", Milliseconds = "milliseconds", Auto = "auto" }
    /// The eviction policy used when `maxmemory` is reached.
    MaxmemoryPolicy {
        VolatileLru = "volatile-lru", VolatileLfu = "volatile-lfu", VolatileRandom = "volatile-random",
        VolatileTtl = "volatile-ttl", VolatileLrm = "volatile-lrm", AllkeysLru = "allkeys-lru",
        AllkeysLfu = "allkeys-lfu", AllkeysRandom = "allkeys-random", AllkeysLrm = "allkeys-lrm",
        VolatileLrfu = "volatile-lrfu", AllkeysLrfu = "allkeys-lrfu", Noeviction = "noeviction",
    }
    /// The modules whose replies the search, JSON and Bloom filter commands give.
    ModuleCompatibility { Auto = "auto", Redis = "redis", Valkey = "valkey" }
    /// How `oom-score-adj-values` changes the score for the kernel's OOM killer.
    OomScoreAdj { No = "no", Relative = "relative", Absolute = "absolute" }
    /// The action to take when a command from the primary or the AOF fails.
    PropagationErrors { Ignore = "ignore", Panic = "panic", PanicOnReplicas = "panic-on-replicas" }
    /// Which replicas must acknowledge a write before a cluster primary replies.
    ReplicationAcks { InSync = "in-sync", None = "none" }
    /// Whether to write Redis's or Valkey's RDB format. This matters only if the data needs features that older RDB
    /// versions lack.
    RdbDialect { Redis = "redis", Valkey = "valkey" }
    /// How snapshot files are compressed.
    RdbCompression { No = "no", Yes = "yes", Lzf = "lzf", Lz4 = "lz4", Zstd = "zstd" }
    /// The best codec that a replication link may use.
    ReplCompression { No = "no", Yes = "yes", Lz4 = "lz4", Zstd = "zstd" }
    /// How a replica loads a full synchronization.
    DisklessLoad {
        Disabled = "disabled", OnEmptyDb = "on-empty-db", Swapdb = "swapdb", Flushdb = "flushdb",
        FlushBeforeLoad = "flush-before-load", Auto = "auto",
    }
    /// Whether RESTORE payloads and RDB files get deep validation.
    Sanitize { No = "no", Yes = "yes", Clients = "clients" }
    /// What a search query does when it runs out of time.
    SearchOnTimeout { Fail = "fail", Return = "return" }
    /// Which service manager is told about the state of the process.
    Supervised { Upstart = "upstart", Systemd = "systemd", Auto = "auto", No = "no" }
    /// The syslog facility.
    SyslogFacility {
        User = "user", Local0 = "local0", Local1 = "local1", Local2 = "local2", Local3 = "local3",
        Local4 = "local4", Local5 = "local5", Local6 = "local6", Local7 = "local7",
    }
    /// Whether TLS clients must present a certificate.
    TlsAuthClients { No = "no", Yes = "yes", Optional = "optional" }
    /// Selects which field of a client certificate contains the ACL user name.
    TlsUserField { CommonName = "CN", Uri = "URI", Off = "off" }
}

impl From<RdbDialect> for holdfast_rdb::Dialect {
    fn from(dialect: RdbDialect) -> Self {
        match dialect {
            RdbDialect::Redis => Self::Redis,
            RdbDialect::Valkey => Self::Valkey,
        }
    }
}

impl RdbCompression {
    /// Returns the codec that compresses a file as a whole, if any.
    pub fn codec(self) -> Option<Codec> {
        match self {
            Self::No | Self::Yes | Self::Lzf => None,
            Self::Lz4 => Some(Codec::Lz4),
            Self::Zstd => Some(Codec::Zstd),
        }
    }

    /// Returns `true` if strings are compressed with LZF wherever no codec applies, such as in DUMP payloads.
    pub fn compresses_strings(self) -> bool {
        self != Self::No
    }
}

impl ReplCompression {
    /// Returns the codecs that the setting allows, best first.
    pub fn codecs(self) -> &'static [Codec] {
        match self {
            Self::No => &[],
            Self::Yes | Self::Lz4 => &[Codec::Lz4],
            Self::Zstd => &[Codec::Zstd, Codec::Lz4],
        }
    }
}

const fn choice(name: &'static str, code: i64) -> Choice {
    Choice { name, code }
}

/// Values of `oom-score-adj`. `yes` is an alias for `relative`.
pub const OOM_SCORE_ADJ: &[Choice] = &[
    choice("no", OomScoreAdj::No as i64),
    choice("yes", OomScoreAdj::Relative as i64),
    choice("relative", OomScoreAdj::Relative as i64),
    choice("absolute", OomScoreAdj::Absolute as i64),
];

/// Values of `cluster-config-save-behavior`.
pub const CLUSTER_SAVE_BEHAVIOR: &[Choice] = &[choice("sync", 0), choice("best-effort", 1)];

/// Values of `rdb-version-check`.
pub const RDB_VERSION_CHECK: &[Choice] = &[choice("strict", 0), choice("relaxed", 1)];

/// Flags of `cluster-slot-stats-enabled`. `yes` turns on all three kinds of statistics.
pub const SLOT_STATS: &[Choice] = &[
    choice("no", 0),
    choice("yes", 15),
    choice("cpu", 1),
    choice("net", 2),
    choice("mem", 4),
];

/// Flags of `shutdown-on-sigint` and `shutdown-on-sigterm`.
pub const SHUTDOWN_ON_SIGNAL: &[Choice] = &[
    choice("default", 0),
    choice("save", SHUTDOWN_SAVE),
    choice("nosave", SHUTDOWN_NOSAVE),
    choice("now", SHUTDOWN_NOW),
    choice("force", SHUTDOWN_FORCE),
    choice("safe", SHUTDOWN_SAFE),
    choice("failover", SHUTDOWN_FAILOVER),
];
/// Write an RDB file, even if no `save` points are configured.
pub const SHUTDOWN_SAVE: i64 = 1;
/// Do not write an RDB file, even if `save` points are configured.
pub const SHUTDOWN_NOSAVE: i64 = 2;
/// Do not wait for lagging replicas.
pub const SHUTDOWN_NOW: i64 = 4;
/// Shut down even if saving fails.
pub const SHUTDOWN_FORCE: i64 = 8;
/// Refuse to shut down while this node is the primary for any slot.
pub const SHUTDOWN_SAFE: i64 = 16;
/// Before shutting down, hand this node's slots over to a replica.
pub const SHUTDOWN_FAILOVER: i64 = 32;
