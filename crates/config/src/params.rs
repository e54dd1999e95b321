//! The directive table, with one row per directive, sorted by name. Directives are declared only here.
//!
//! CONFIG GET, SET and REWRITE, the file parser and the sample file are derived from this table. Names, ranges and
//! defaults come from a running redis-server 7.0.15 (CONFIG GET * and its replies to invalid values). Newer directives
//! come from running Redis 8.8 and Valkey 9.1. To add a directive, add a row, run the tests, and regenerate
//! `holdfast.conf` as the failing test instructs.

use holdfast_storage::encoding::entry::KEY_MAX;

use super::choices::*;
use super::row::{Directive, DirectiveKind};
use super::rules::*;
use super::version::{REDIS_VERSION, version_number};
use DirectiveKind::{Bool, Choice, Directory, Flags, MemoryOrPercent, Secret, Text};

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;

const fn int(min: i64, max: i64) -> DirectiveKind {
    DirectiveKind::Int { min, max }
}

const fn memory(min: u64) -> DirectiveKind {
    DirectiveKind::Memory {
        min,
        max: i64::MAX as u64,
    }
}

const fn lines(min_words: usize, max_words: usize) -> DirectiveKind {
    DirectiveKind::Lines { min_words, max_words }
}

/// `0..=i32::MAX`, the commonest range.
const NON_NEGATIVE_INT: DirectiveKind = int(0, INT_MAX);
const PORT: DirectiveKind = int(0, 65535);
/// The valid range for directives that set a maximum string length. The upper end is `KEY_MAX`, because any string can
/// become a key name, and a snapshot with a longer key name could not be loaded.
const STRING_LEN: DirectiveKind = DirectiveKind::Memory {
    min: 1 << 20,
    max: KEY_MAX as u64,
};
/// A memory size of up to `u64::MAX` bytes.
const MEMORY_U64: DirectiveKind = DirectiveKind::Memory {
    min: 0,
    max: u64::MAX,
};

const NO_CHILD: &str = "there is no child process";
const NO_SLICES: &str = "arrays choose their memory layout automatically";
const NO_GOSSIP: &str = "the cluster has no gossip";
const NO_REHASH: &str = "tables grow in small steps and are never rehashed as a whole";
const ALWAYS_LAZY: &str = "large values are always freed in the background";
const BY_RUSTLS: &str = "the TLS library controls this";
const ACCEPT_THREAD: &str = "a separate thread accepts connections";
const FIXED_PREFETCH: &str = "prefetching is not configurable";
const FIXED_REPLY_COPY: &str = "the copying of replies is not configurable";
const FIXED_MIGRATION_HISTORY: &str = "the history of slot migrations is not configurable";
const NO_MPTCP: &str = "Multipath TCP is not supported";
const NO_RDMA: &str = "RDMA is not supported";
const ONE_CHANNEL: &str = "a full synchronization uses one connection";

macro_rules! table {
    ($($id:ident => $row:expr;)+) => {
        /// Identifies a directive. `as usize` gives its index in the table.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        #[allow(missing_docs)] // each variant is documented by its entry in `PARAMS`
        pub enum Param { $($id),+ }

        /// All directives, in `Param` order, which is alphabetical.
        pub static PARAMS: &[Directive] = &[$($row),+];

        impl Param {
            /// Every directive, in the order of the table.
            pub const ALL: &'static [Param] = &[$(Param::$id),+];
        }
    };
}

impl Param {
    /// Returns this directive's entry in the `PARAMS` table.
    pub fn row(self) -> &'static Directive {
        &PARAMS[self as usize]
    }

    /// Returns the directive's name.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// Finds a directive by its name or alias, without regard to case.
    pub fn find(name: &[u8]) -> Option<Param> {
        Self::ALL.iter().copied().find(|param| {
            let row = param.row();
            name.eq_ignore_ascii_case(row.name.as_bytes())
                || row
                    .alias
                    .is_some_and(|alias| name.eq_ignore_ascii_case(alias.as_bytes()))
        })
    }
}

table! {
    AclPubsubDefault => Directive::new("acl-pubsub-default", Choice(AclPubsubDefault::CHOICES), "resetchannels",
        "Default Pub/Sub permissions of a new ACL user: all channels or none.");
    Aclfile => Directive::new("aclfile", Text, "",
        "File that defines ACL users, one per line. If empty, users are defined in the configuration file.").fixed();
    AcllogMaxLen => Directive::new("acllog-max-len", int(0, LONG_MAX), "128", "Maximum entries in ACL LOG.");
    ActiveDefragCycleMax => Directive::new("active-defrag-cycle-max", int(1, 99), "25",
        "Maximum CPU percentage for defragmentation.");
    ActiveDefragCycleMin => Directive::new("active-defrag-cycle-min", int(1, 99), "1",
        "Minimum CPU percentage for defragmentation.");
    ActiveDefragCycleUs => Directive::new("active-defrag-cycle-us", int(0, 100_000), "500",
        "Microseconds after which defragmentation unlocks a shard.");
    ActiveDefragIgnoreBytes => Directive::new("active-defrag-ignore-bytes", memory(1), "104857600",
        "Minimum wasted bytes to start defragmentation.");
    ActiveDefragMaxScanFields => Directive::new("active-defrag-max-scan-fields", int(1, LONG_MAX), "1000",
        "Number of allocations in a value above which it is defragmented in steps.");
    ActiveDefragThresholdLower => Directive::new("active-defrag-threshold-lower", int(0, 1000), "10",
        "Fragmentation, in percent, at which defragmentation starts.");
    ActiveDefragThresholdUpper => Directive::new("active-defrag-threshold-upper", int(0, 1000), "100",
        "Fragmentation, in percent, at which defragmentation uses maximum effort.");
    ActiveExpireEffort => Directive::new("active-expire-effort", int(1, 10), "1",
        "Effort spent on background expiry. Higher values use more CPU and free expired keys sooner.");
    Activedefrag => Directive::new("activedefrag", Bool, "no",
        "Defragment memory while the server runs.");
    Activerehashing => Directive::new("activerehashing", Bool, "yes",
        "Rehash the main tables in the background.").ignored(NO_REHASH);
    AdminBind => Directive::new("admin-bind", DirectiveKind::Words { max: 16 }, "127.0.0.1",
        "Addresses of the admin port, in the format of `bind`.").fixed();
    AdminHosts => Directive::new("admin-hosts", DirectiveKind::Words { max: 64 }, "",
        "Host names that the admin port accepts besides localhost and IP addresses. `*.example.com` matches subdomains.");
    AdminPort => Directive::new("admin-port", PORT, "0",
        "HTTP port for metrics, health probes and the web console. 0 disables it.").fixed();
    AdminTls => Directive::new("admin-tls", Bool, "no",
        "Serve the admin port over HTTPS, with the certificate in `tls-cert-file`.").fixed();
    AlwaysShowLogo => Directive::new("always-show-logo", Bool, "no",
        "Print the logo when the log does not go to a terminal.").fixed().ignored("there is no logo");
    AofDisableAutoGc => Directive::new("aof-disable-auto-gc", Bool, "no",
        "Keep old files of the append-only directory after a rewrite.");
    AofLoadCorruptTailMaxSize => Directive::new("aof-load-corrupt-tail-max-size", int(0, LONG_MAX), "0",
        "Maximum corrupt bytes to discard at the end of the append-only file.")
        .ignored("a corrupt file must be repaired with check-aof");
    AofLoadTruncated => Directive::new("aof-load-truncated", Bool, "yes",
        "Load a truncated append-only file instead of refusing to start.");
    AofRewriteIncrementalFsync => Directive::new("aof-rewrite-incremental-fsync", Bool, "yes",
        "Fsync incrementally while rewriting the append-only file.");
    AofTimestampEnabled => Directive::new("aof-timestamp-enabled", Bool, "no",
        "Write timestamps to the append-only file, for point-in-time recovery.");
    AofUseRdbPreamble => Directive::new("aof-use-rdb-preamble", Bool, "yes",
        "Write the base of the append-only file in the RDB format.");
    AofRewriteCpulist => Directive::new("aof_rewrite_cpulist", Text, "",
        "CPUs for the process that rewrites the append-only file.").fixed().ignored(NO_CHILD)
        .alias("aof-rewrite-cpulist");
    Appenddirname => Directive::new("appenddirname", Text, "appendonlydir",
        "Directory of the append-only files, inside `dir`.").fixed().check(append_dir_name);
    Appendfilename => Directive::new("appendfilename", Text, "appendonly.aof",
        "Name prefix of the append-only files.").fixed().check(append_file_name);
    Appendfsync => Directive::new("appendfsync", Choice(Appendfsync::CHOICES), "everysec",
        "When to fsync the append-only file: `always` before acknowledging a write, `everysec` once per \
         second, `no` leaves it to the OS. With every policy, acknowledged writes survive a process crash.");
    Appendonly => Directive::new("appendonly", Bool, "no", "Log every write to the append-only file.");
    ArraySliceSize => Directive::new("array-slice-size", int(256, 65536), "4096",
        "Number of indexes per array slice.").ignored(NO_SLICES);
    ArraySparseKmax => Directive::new("array-sparse-kmax", int(0, 256), "10",
        "Number of elements above which an array slice becomes dense.").ignored(NO_SLICES);
    ArraySparseKmin => Directive::new("array-sparse-kmin", int(0, 256), "5",
        "Number of elements below which an array slice becomes sparse.").ignored(NO_SLICES);
    AutoAofRewriteMinSize => Directive::new("auto-aof-rewrite-min-size", memory(0), "67108864",
        "Minimum size of the append-only file for an automatic rewrite.");
    AutoAofRewritePercentage => Directive::new("auto-aof-rewrite-percentage", NON_NEGATIVE_INT, "100",
        "Rewrite the append-only file when it has grown by this percentage since the last rewrite; 0 disables \
         automatic rewrites.");
    AvailabilityZone => Directive::new("availability-zone", Text, "",
        "Availability zone of this server. A cluster spreads its voters and the copies of each shard across zones. \
         INFO and HELLO report it, for clients that prefer a nearby server.").check(single_line);
    BackupDestination => Directive::new("backup-destination", Text, "",
        "Where BACKUP writes: an absolute path of a directory, or s3://BUCKET/PREFIX.")
        .protected().check(backup_destination);
    BackupInterval => Directive::new("backup-interval", NON_NEGATIVE_INT, "0",
        "Seconds between automatic backups. 0 turns them off.");
    BackupKeep => Directive::new("backup-keep", NON_NEGATIVE_INT, "0",
        "Number of recent backups to keep, and of days whose first backup is kept. The others are deleted after each \
         successful backup. 0 keeps all.").protected();
    BackupS3AccessKey => Directive::new("backup-s3-access-key", Secret, "",
        "S3 access key ID. If empty, credentials come from the AWS_* environment variables.").write_only();
    BackupS3CaCertFile => Directive::new("backup-s3-ca-cert-file", Text, "",
        "CA certificates for the S3 endpoint. If empty, the system's certificates are used.").protected();
    BackupS3Endpoint => Directive::new("backup-s3-endpoint", Text, "",
        "URL of an S3-compatible store. If empty, Amazon S3 is used.").protected();
    BackupS3Region => Directive::new("backup-s3-region", Text, "us-east-1", "Region of the S3 bucket.").protected();
    BackupS3SecretKey => Directive::new("backup-s3-secret-key", Secret, "", "S3 secret access key.").write_only();
    BgsaveCpulist => Directive::new("bgsave_cpulist", Text, "",
        "CPUs for the process that writes a snapshot.").fixed().ignored(NO_CHILD)
        .alias("bgsave-cpulist");
    Bind => Directive::new("bind", DirectiveKind::Words { max: 16 }, "* -::*",
        "Addresses to listen on; `*` means all. An address prefixed with `-` is skipped if it is unavailable.");
    BindSourceAddr => Directive::new("bind-source-addr", Text, "", "Local address of outgoing connections.");
    BioCpulist => Directive::new("bio_cpulist", Text, "",
        "CPUs for background threads.").fixed().ignored("the OS schedules background threads")
        .alias("bio-cpulist");
    BusyReplyThreshold => Directive::new("busy-reply-threshold", int(0, LONG_MAX), "5000",
        "Milliseconds a script may run before other clients get BUSY.").alias("lua-time-limit");
    ClientOutputBufferLimit => Directive::new("client-output-buffer-limit", DirectiveKind::OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "Output buffer limits: client class, hard limit, soft limit, seconds. A client is disconnected at the \
         hard limit, or after exceeding the soft limit for that many seconds; 0 means no limit.");
    ClientQueryBufferLimit => Directive::new("client-query-buffer-limit", memory(1 << 20), "1073741824",
        "Maximum bytes of unparsed input per client.");
    ClusterAllowPubsubshardWhenDown => Directive::new("cluster-allow-pubsubshard-when-down", Bool, "yes",
        "Serve sharded Pub/Sub while the cluster is down.");
    ClusterAllowReadsWhenDown => Directive::new("cluster-allow-reads-when-down", Bool, "no",
        "Serve reads for this node's slots while the cluster is down.");
    ClusterAllowReplicaMigration => Directive::new("cluster-allow-replica-migration", Bool, "yes",
        "While this replica has no keys, let it move to another primary if that spreads the shards across more \
         zones or hosts.");
    ClusterAnnounceBusPort => Directive::new("cluster-announce-bus-port", PORT, "0",
        "Cluster bus port to advertise; 0 uses the actual port.");
    ClusterAnnounceClientExternalOnly => Directive::new("cluster-announce-client-external-only", Bool, "no",
        "Do not advertise the cluster-announce-client-* addresses to clients in this node's IPv4 subnets or on loopback. A change applies to new connections.");
    ClusterAnnounceClientIpv4 => Directive::new("cluster-announce-client-ipv4", Text, "",
        "Address to advertise to IPv4 clients; empty uses the address advertised to nodes.").check(ipv4_address);
    ClusterAnnounceClientIpv6 => Directive::new("cluster-announce-client-ipv6", Text, "",
        "Address to advertise to IPv6 clients; empty uses the address advertised to nodes.").check(ipv6_address);
    ClusterAnnounceClientPort => Directive::new("cluster-announce-client-port", PORT, "0",
        "Port to advertise to clients; 0 uses the port advertised to nodes.");
    ClusterAnnounceClientTlsPort => Directive::new("cluster-announce-client-tls-port", PORT, "0",
        "TLS port to advertise to clients; 0 uses the TLS port advertised to nodes.");
    ClusterAnnounceHostname => Directive::new("cluster-announce-hostname", Text, "",
        "Host name to advertise to clients.").check(hostname);
    ClusterAnnounceHumanNodename => Directive::new("cluster-announce-human-nodename", Text, "",
        "Name of this node in logs.").check(node_name)
        .ignored("logs identify nodes by ID or address");
    ClusterAnnounceIp => Directive::new("cluster-announce-ip", Text, "",
        "IP address to advertise; empty uses the actual address.");
    ClusterAnnouncePort => Directive::new("cluster-announce-port", PORT, "0",
        "Client port to advertise; 0 uses the actual port.");
    ClusterAnnounceTlsPort => Directive::new("cluster-announce-tls-port", PORT, "0",
        "TLS port to advertise; 0 uses the actual port.");
    ClusterBlacklistTtl => Directive::new("cluster-blacklist-ttl", int(0, LONG_MAX), "60",
        "Seconds for which gossip cannot add a forgotten node again.").ignored(NO_GOSSIP);
    ClusterBusSecret => Directive::new("cluster-bus-secret", Secret, "",
        "Shared secret that authenticates nodes on the cluster bus. If it is empty, the passwords do that.")
        .fixed().write_only();
    ClusterCompatibilitySampleRatio => Directive::new("cluster-compatibility-sample-ratio", int(0, 100), "0",
        "Percentage of commands to check for cross-slot access.").ignored("commands are not sampled");
    ClusterConfigFile => Directive::new("cluster-config-file", Text, "nodes.conf",
        "File that stores the node's cluster state. Do not edit it.").fixed();
    ClusterConfigSaveBehavior => Directive::new("cluster-config-save-behavior", Choice(CLUSTER_SAVE_BEHAVIOR), "sync",
        "Whether a node may continue when it cannot save the cluster state.").ignored("Raft requires durable state");
    ClusterDatabases => Directive::new("cluster-databases", int(1, INT_MAX), "1",
        "Number of databases in cluster mode.").fixed();
    ClusterEnabled => Directive::new("cluster-enabled", Bool, "no", "Run as a node of a cluster.").fixed();
    ClusterFailoverTime => Directive::new("cluster-failover-time", int(100, INT_MAX), "1000",
        "Maximum milliseconds from a primary's failure until its slots are writable again. Grows automatically on a \
         slow network. Capped at `cluster-node-timeout`.").fixed();
    ClusterFeatureLevel => Directive::new("cluster-feature-level", NON_NEGATIVE_INT, "0",
        "Highest feature level that this node lets its cluster use; 0 means the newest that this version supports.")
        .fixed();
    ClusterHostId => Directive::new("cluster-host-id", Text, "",
        "Name of the machine that runs this node; empty uses the node's IP address. Set it if nodes on one machine \
         have different addresses, as containers do.").check(single_line);
    ClusterInitialPrimaries => Directive::new("cluster-initial-primaries", int(0, 1000), "0",
        "Number of primaries for automatic cluster formation. Slots are divided among them once enough nodes \
         have joined through `cluster-seeds`; 0 leaves this to the operator.").fixed();
    ClusterLinkSendbufLimit => Directive::new("cluster-link-sendbuf-limit", MEMORY_U64, "0",
        "Maximum bytes queued on one cluster bus link.").ignored(NO_GOSSIP);
    ClusterManualFailoverTimeout => Directive::new("cluster-manual-failover-timeout", int(1, INT_MAX), "5000",
        "Milliseconds after which CLUSTER FAILOVER gives up.");
    ClusterMessageGossipPerc => Directive::new("cluster-message-gossip-perc", int(1, 100), "10",
        "Percentage of nodes per gossip message.").hidden().ignored(NO_GOSSIP);
    ClusterMigrationBarrier => Directive::new("cluster-migration-barrier", NON_NEGATIVE_INT, "1",
        "Replicas that a primary keeps when one moves to another primary.")
        .ignored("a replica that has keys never moves to another primary automatically");
    ClusterNodeTimeout => Directive::new("cluster-node-timeout", int(0, LONG_MAX), "15000",
        "Milliseconds of silence after which a node counts as failed. Also the longest time to which \
         `cluster-failover-time` may grow.");
    ClusterPingInterval => Directive::new("cluster-ping-interval", int(0, LONG_MAX), "0",
        "Milliseconds between pings of the bus.").hidden().ignored(NO_GOSSIP);
    ClusterPort => Directive::new("cluster-port", PORT, "0",
        "Cluster bus port; 0 means the client port plus 10000.").fixed();
    ClusterPreferredEndpointType => Directive::new("cluster-preferred-endpoint-type", Choice(EndpointType::CHOICES), "ip",
        "Type of node endpoint to advertise to clients.");
    ClusterPrimaryWaitTime => Directive::new("cluster-primary-wait-time", Text, "auto",
        "Milliseconds that a failover waits for a missing node that may have the only copy of acknowledged writes, \
         or `forever`; `auto` means `cluster-node-timeout`.").check(wait_time);
    ClusterReplicaNoFailover => Directive::new("cluster-replica-no-failover", Bool, "no",
        "Never promote this replica automatically. Writes do not wait for it.").alias("cluster-slave-no-failover");
    ClusterReplicaValidityFactor => Directive::new("cluster-replica-validity-factor", NON_NEGATIVE_INT, "10",
        "Number of node timeouts without contact after which a replica is too stale to promote; 0 disables \
         the check.").alias("cluster-slave-validity-factor")
        .ignored("a failover compares the histories of the replicas instead");
    ClusterReplicasPerPrimary => Directive::new("cluster-replicas-per-primary", int(0, 100), "0",
        "Replicas per primary for automatic cluster formation.").fixed();
    ClusterRequireFullCoverage => Directive::new("cluster-require-full-coverage", Bool, "yes",
        "Refuse queries while any slot has no owner.");
    ClusterSeeds => Directive::new("cluster-seeds", Text, "",
        "Comma-separated host:port list of nodes to contact until this node has joined a cluster.").fixed();
    ClusterSlotMigrationHandoffMaxLagBytes => Directive::new("cluster-slot-migration-handoff-max-lag-bytes", MEMORY_U64, "1048576",
        "A slot migration pauses writes for its final handoff when at most this many bytes are left to send. \
         A long-running migration may pause with more left.");
    ClusterSlotMigrationLogMaxLen => Directive::new("cluster-slot-migration-log-max-len", int(0, LONG_MAX), "1000",
        "Finished slot migrations to remember.").ignored(FIXED_MIGRATION_HISTORY);
    ClusterSlotMigrationMaxArchivedTasks => Directive::new("cluster-slot-migration-max-archived-tasks", int(1, INT_MAX), "32",
        "Finished slot migrations to remember.").hidden().ignored(FIXED_MIGRATION_HISTORY);
    ClusterSlotMigrationMaxRate => Directive::new("cluster-slot-migration-max-rate", MEMORY_U64, "0",
        "Maximum bytes per second sent by a slot migration; 0 means no limit.");
    ClusterSlotMigrationSyncBufferDrainTimeout => Directive::new("cluster-slot-migration-sync-buffer-drain-timeout", int(0, LONG_MAX), "60000",
        "Milliseconds for a migration target to apply buffered writes.")
        .hidden().ignored("this timeout is not configurable");
    ClusterSlotMigrationWritePauseTimeout => Directive::new("cluster-slot-migration-write-pause-timeout", int(1, INT_MAX), "10000",
        "Maximum milliseconds to pause writes for a slot migration's handoff. On timeout, writes resume and \
         the handoff is retried.");
    ClusterSlotStatsEnabled => Directive::new("cluster-slot-stats-enabled", Flags(SLOT_STATS), "no",
        "Track time and bytes per slot for CLUSTER SLOT-STATS. Every value except `no` tracks both.");
    ClusterVoting => Directive::new("cluster-voting", Choice(ClusterVoting::CHOICES), "auto",
        "When this node may be a Raft voter. `auto` prefers nodes with data. `as-primary` votes only as the primary \
         of slots. `witness` votes without data, and automatic formation gives it none.");
    CommandMemoryLimit => Directive::new("command-memory-limit", memory(0), "0",
        "Maximum memory that one JSON, array, vector set or Bloom filter command may need, and that one key may \
         take in search indexes. All running commands together take at most twice as much temporary memory. 0 means a \
         quarter of maxmemory or an eighth of the container's memory, from 16 MiB to 512 MiB.");
    CommandlogLargeReplyMaxLen => Directive::new("commandlog-large-reply-max-len", int(0, LONG_MAX), "128",
        "Maximum large-reply entries in COMMANDLOG.");
    CommandlogLargeRequestMaxLen => Directive::new("commandlog-large-request-max-len", int(0, LONG_MAX), "128",
        "Maximum large-request entries in COMMANDLOG.");
    CommandlogReplyLargerThan => Directive::new("commandlog-reply-larger-than", int(-1, LONG_MAX), "1048576",
        "Reply size threshold for COMMANDLOG, in bytes; -1 logs nothing, 0 logs every command.");
    CommandlogRequestLargerThan => Directive::new("commandlog-request-larger-than", int(-1, LONG_MAX), "1048576",
        "Request size threshold for COMMANDLOG, in bytes; -1 logs nothing, 0 logs every command.");
    CrashLogEnabled => Directive::new("crash-log-enabled", Bool, "yes", "Log a report when the server crashes.")
        .ignored("crash reports cannot be disabled");
    CrashMemcheckEnabled => Directive::new("crash-memcheck-enabled", Bool, "yes",
        "Test memory after a crash.").ignored("memory is not tested after a crash");
    Daemonize => Directive::new("daemonize", Bool, "no", "Run in the background and write `pidfile`.").fixed();
    Databases => Directive::new("databases", int(1, INT_MAX), "16",
        "Number of databases.").fixed();
    Dbfilename => Directive::new("dbfilename", Text, "dump.rdb",
        "Name of the snapshot file, inside `dir`.").protected().check(db_file_name);
    DebugContext => Directive::new("debug-context", Text, "",
        "For tests: a label for crash reports.").hidden().ignored("crash reports have no label");
    Dir => Directive::new("dir", Directory, ".",
        "Working directory: snapshots and append-only files live here.").protected();
    DisableThp => Directive::new("disable-thp", Bool, "yes",
        "Turn transparent huge pages off for this process.").fixed().ignored("without fork, huge pages cost no copying");
    DualChannelReplicationEnabled => Directive::new("dual-channel-replication-enabled", Bool, "no",
        "Send the snapshot to a replica over a second connection.").ignored(ONE_CHANNEL);
    DynamicHz => Directive::new("dynamic-hz", Bool, "yes",
        "Run background tasks more often with many clients.").ignored("each worker manages its own clients");
    EnableDebugAssert => Directive::new("enable-debug-assert", Bool, "no",
        "For tests: check additional assertions.").hidden().fixed().ignored("assertions are selected at compile time");
    EnableDebugCommand => Directive::new("enable-debug-command", Choice(Guard::CHOICES), "no",
        "Allow DEBUG on no connections, all connections, or only local ones.").fixed();
    EnableModuleCommand => Directive::new("enable-module-command", Choice(Guard::CHOICES), "no",
        "Allow MODULE on no connections, all connections, or only local ones.").fixed();
    EnableProtectedConfigs => Directive::new("enable-protected-configs", Choice(Guard::CHOICES), "no",
        "Allow CONFIG SET of protected directives, such as `dir`, on no connections, all, or only local ones.").fixed();
    EncryptionKeyFile => Directive::new("encryption-key-file", Text, "",
        "Key file for encrypting snapshots and the append-only file; empty disables encryption. Each line has \
         an ID and 64 hexadecimal digits. The first key encrypts, and any key can decrypt. CONFIG SET reloads \
         the file.").reread();
    ExtendedRedisCompatibility => Directive::new("extended-redis-compatibility", Bool, "no",
        "Identify as Redis to clients.").ignored("the server always identifies as Redis");
    HashMaxListpackEntries => Directive::new("hash-max-listpack-entries", int(0, LONG_MAX), "512",
        "Maximum fields in a listpack-encoded hash.").alias("hash-max-ziplist-entries");
    HashMaxListpackValue => Directive::new("hash-max-listpack-value", memory(0), "64",
        "Maximum bytes per field or value in a listpack-encoded hash.").alias("hash-max-ziplist-value");
    HashSeed => Directive::new("hash-seed", Text, "",
        "Seed of the hash function, which determines the order of SCAN.")
        .fixed().ignored("the seed is not configurable");
    HideUserDataFromLog => Directive::new("hide-user-data-from-log", Bool, "no",
        "Keep keys and values out of the log. Output of DEBUG and of scripts is not affected.");
    HllSparseMaxBytes => Directive::new("hll-sparse-max-bytes", memory(0), "3000",
        "Maximum bytes of a sparse HyperLogLog.");
    Hz => Directive::new("hz", NON_NEGATIVE_INT, "10", "Background task runs per second, 1 to 500.");
    IgnoreWarnings => Directive::new("ignore-warnings", Text, "",
        "Names of start-up warnings that do not stop the start.").ignored("warnings never prevent startup");
    ImportMode => Directive::new("import-mode", Bool, "no",
        "Suspend expiry and eviction while importing data from another server. Writes fail at `maxmemory`. \
         Connections that use CLIENT IMPORT-SOURCE can see expired keys.");
    Include => Directive::new("include", lines(1, 1), "",
        "Include another configuration file here. The path may contain wildcards.");
    IoThreads => Directive::new("io-threads", int(1, 512), "",
        "Number of worker threads that serve clients and run commands. Defaults to the number of \
         cores.").alias("threads").fixed().computed(cores);
    IoThreadsAlwaysActive => Directive::new("io-threads-always-active", Bool, "no",
        "Keep I/O threads active without load.").hidden().ignored("all workers are always active");
    IoThreadsDoReads => Directive::new("io-threads-do-reads", Bool, "no",
        "Let I/O threads read as well.").fixed().ignored("every worker reads, runs and writes");
    JemallocBgThread => Directive::new("jemalloc-bg-thread", Bool, "yes",
        "Let the allocator release memory in a background thread.");
    KeyLoadDelay => Directive::new("key-load-delay", int(i32::MIN as i64, INT_MAX), "0",
        "For tests: microseconds to wait after loading each key; -N waits one microsecond per N keys.").hidden();
    KeyMemoryHistograms => Directive::new("key-memory-histograms", Bool, "no",
        "Keep histograms of memory per key.").ignored("these histograms are not collected");
    LatencyMonitorThreshold => Directive::new("latency-monitor-threshold", int(0, LONG_MAX), "0",
        "Minimum duration of events recorded for LATENCY, in milliseconds; 0 disables recording.");
    LatencyTracking => Directive::new("latency-tracking", Bool, "yes", "Keep a latency histogram per command.");
    LatencyTrackingInfoPercentiles => Directive::new("latency-tracking-info-percentiles", DirectiveKind::Percentiles, "50 99 99.9",
        "Percentiles that INFO latencystats shows.");
    LazyexpireNestedArbitraryKeys => Directive::new("lazyexpire-nested-arbitrary-keys", Bool, "yes",
        "For tests: delete expired keys that a script touches undeclared.").hidden()
        .ignored("expiry inside scripts and transactions is not configurable");
    LazyfreeLazyEviction => Directive::new("lazyfree-lazy-eviction", Bool, "no",
        "Free evicted values in the background.");
    LazyfreeLazyExpire => Directive::new("lazyfree-lazy-expire", Bool, "no",
        "Free expired values in the background.")
        .ignored(ALWAYS_LAZY);
    LazyfreeLazyServerDel => Directive::new("lazyfree-lazy-server-del", Bool, "no",
        "Free overwritten values in the background.")
        .ignored(ALWAYS_LAZY);
    LazyfreeLazyUserDel => Directive::new("lazyfree-lazy-user-del", Bool, "no", "Make DEL behave like UNLINK.")
        .ignored(ALWAYS_LAZY);
    LazyfreeLazyUserFlush => Directive::new("lazyfree-lazy-user-flush", Bool, "no",
        "Make ASYNC the default for FLUSHDB, FLUSHALL, SCRIPT FLUSH and FUNCTION FLUSH.")
        .ignored("the default flush mode is not configurable");
    LfuDecayTime => Directive::new("lfu-decay-time", NON_NEGATIVE_INT, "1",
        "Minutes after which a key's LFU counter is decremented; 0 disables decay.");
    LfuLogFactor => Directive::new("lfu-log-factor", NON_NEGATIVE_INT, "10", "Higher values make LFU counters grow more slowly.");
    ListCompressDepth => Directive::new("list-compress-depth", NON_NEGATIVE_INT, "0",
        "Number of uncompressed nodes at each end of a list; 0 disables compression.")
        .ignored("list nodes are never compressed in memory");
    ListMaxListpackSize => Directive::new("list-max-listpack-size", int(i32::MIN as i64, INT_MAX), "-2",
        "Size of a list node: entries if positive; -1 to -5 are 4, 8, 16, 32, 64 \
         kilobytes.").alias("list-max-ziplist-size");
    LoadingProcessEventsIntervalBytes => Directive::new("loading-process-events-interval-bytes", int(1024, INT_MAX), "2097152",
        "Bytes to load between checks for client requests.").hidden()
        .ignored("other threads serve clients during a load");
    Loadmodule => Directive::new("loadmodule", lines(1, usize::MAX), "",
        "Ignored for the built-in JSON, search and Bloom modules. Any other module prevents startup.");
    LocaleCollate => Directive::new("locale-collate", Text, "",
        "Collation locale for SORT ALPHA; empty uses the environment's locale.")
        .ignored("SORT ALPHA compares bytes");
    LogFormat => Directive::new("log-format", Choice(LogFormat::CHOICES), "legacy",
        "Format of log lines.");
    LogTimestampFormat => Directive::new("log-timestamp-format", Choice(LogTimestampFormat::CHOICES), "auto",
        "Format of times in the log; auto means iso8601 for logfmt and json, and legacy otherwise.");
    Logfile => Directive::new("logfile", Text, "", "Log file; empty logs to standard output.").fixed();
    Loglevel => Directive::new("loglevel", Choice(LogLevel::CHOICES), "notice",
        "Minimum severity of logged messages.");
    Lookahead => Directive::new("lookahead", int(1, INT_MAX), "16",
        "Pipelined commands to parse in advance.").ignored(FIXED_PREFETCH);
    LuaEnableInsecureApi => Directive::new("lua-enable-insecure-api", Bool, "no",
        "Give scripts access to getfenv, setfenv and newproxy.")
        .hidden().protected().ignored("the Lua sandbox is not configurable")
        .alias("lua-enable-deprecated-api");
    LuaMemoryLimit => Directive::new("lua-memory-limit", memory(0), "0",
        "Maximum bytes for running scripts. A script that exceeds it fails. 0 selects a quarter of `maxmemory`, between \
         64mb and 1gb, but at most an eighth of the memory of the machine or container.");
    Masterauth => Directive::new("masterauth", Secret, "", "Password for authenticating to the primary.")
        .alias("primaryauth");
    Masteruser => Directive::new("masteruser", Text, "", "ACL user for authenticating to the primary.")
        .alias("primaryuser");
    MaxNewConnectionsPerCycle => Directive::new("max-new-connections-per-cycle", int(1, 1000), "10",
        "Connections to accept at a time.").ignored(ACCEPT_THREAD);
    MaxNewTlsConnectionsPerCycle => Directive::new("max-new-tls-connections-per-cycle", int(1, 1000), "1",
        "TLS connections to accept at a time.").ignored(ACCEPT_THREAD);
    Maxclients => Directive::new("maxclients", int(1, u32::MAX as i64), "10000", "Maximum connected clients.");
    Maxmemory => Directive::new("maxmemory", MEMORY_U64, "0",
        "Memory limit in bytes, above which keys are evicted or writes rejected; 0 means no limit.");
    MaxmemoryClients => Directive::new("maxmemory-clients", MemoryOrPercent, "0",
        "Limit for all client buffers together, in bytes or as a percentage of maxmemory. The largest client \
         is disconnected first; 0 means a quarter of the free memory.");
    MaxmemoryEvictionTenacity => Directive::new("maxmemory-eviction-tenacity", int(0, 100), "10",
        "How much latency eviction may add, from 0 (minimal) to 100 (unlimited).");
    MaxmemoryPolicy => Directive::new("maxmemory-policy", Choice(MaxmemoryPolicy::CHOICES), "noeviction",
        "Eviction policy at maxmemory. The allkeys policies consider all keys, and the volatile policies only \
         keys with a TTL. They evict the least recently used key, the least frequently used, a random one, or \
         the next to expire. The lrm policies evict the least recently modified key.");
    MaxmemorySamples => Directive::new("maxmemory-samples", int(1, INT_MAX), "5",
        "Number of keys sampled per eviction.");
    MinInSyncReplicas => Directive::new("min-in-sync-replicas", NON_NEGATIVE_INT, "0",
        "Minimum in-sync replicas for a cluster primary to accept writes; 0 disables the check.");
    MinIoThreadsAvoidCopyReply => Directive::new("min-io-threads-avoid-copy-reply", NON_NEGATIVE_INT, "7",
        "Minimum I/O threads for zero-copy replies.").hidden().ignored(FIXED_REPLY_COPY);
    MinReplicasMaxLag => Directive::new("min-replicas-max-lag", NON_NEGATIVE_INT, "10",
        "Maximum seconds since a replica's last acknowledgement for it to count toward \
         min-replicas-to-write.").alias("min-slaves-max-lag");
    MinReplicasToWrite => Directive::new("min-replicas-to-write", NON_NEGATIVE_INT, "0",
        "Reject writes unless this many replicas are connected and within min-replicas-max-lag; 0 disables \
         the check.").alias("min-slaves-to-write");
    MinStringSizeAvoidCopyReply => Directive::new("min-string-size-avoid-copy-reply", NON_NEGATIVE_INT, "16384",
        "Minimum bytes for a zero-copy reply.").hidden().ignored(FIXED_REPLY_COPY);
    MinStringSizeAvoidCopyReplyThreaded => Directive::new("min-string-size-avoid-copy-reply-threaded", NON_NEGATIVE_INT, "65536",
        "Minimum bytes for a zero-copy reply with I/O threads.").hidden().ignored(FIXED_REPLY_COPY);
    Mptcp => Directive::new("mptcp", Bool, "no",
        "Accept Multipath TCP connections.").fixed().ignored(NO_MPTCP);
    NoAppendfsyncOnRewrite => Directive::new("no-appendfsync-on-rewrite", Bool, "no",
        "Do not fsync the append-only file during a snapshot or rewrite.");
    NotifyKeyspaceEvents => Directive::new("notify-keyspace-events", DirectiveKind::Notify, "",
        "Keyspace notifications to publish. K and E select the channels, the other letters select event \
         classes, and A stands for most classes. S, T, I and V select the channels that name hash fields.");
    OomScoreAdj => Directive::new("oom-score-adj", Choice(OOM_SCORE_ADJ), "no",
        "Let the server adjust its score for the kernel's OOM killer.");
    OomScoreAdjValues => Directive::new("oom-score-adj-values", DirectiveKind::OomScores, "0 200 800",
        "OOM scores for a primary, a replica and a child process. Holdfast has no child processes.");
    Pidfile => Directive::new("pidfile", Text, "",
        "Process ID file. If empty, daemonize uses a default path.").fixed();
    Port => Directive::new("port", PORT, "6379", "TCP port; 0 disables it.");
    PrefetchBatchMaxSize => Directive::new("prefetch-batch-max-size", int(0, 128), "16",
        "Keys to prefetch at a time.").ignored(FIXED_PREFETCH);
    ProcTitleTemplate => Directive::new("proc-title-template", Text, "{title} {listen-addr} {server-mode}",
        "Title of the process.").check(title_template);
    PropagationErrorBehavior => Directive::new("propagation-error-behavior", Choice(PropagationErrors::CHOICES), "ignore",
        "What to do when the replication stream or the append-only file holds a command that fails. A cluster \
         replica always requests a full synchronization.");
    ProtectedMode => Directive::new("protected-mode", Bool, "yes",
        "Accept only local connections while the default user has no password, regardless of `bind`. This \
         includes the cluster bus.");
    ProtoMaxBulkLen => Directive::new("proto-max-bulk-len", STRING_LEN, "536870912",
        "Maximum bytes of one argument or string value.");
    RdbDelSyncFiles => Directive::new("rdb-del-sync-files", Bool, "no",
        "Delete snapshot files that were created only for replication.")
        .ignored("deleting RDB files after a synchronization is not supported");
    RdbDialect => Directive::new("rdb-dialect", Choice(RdbDialect::CHOICES), "redis",
        "Snapshot and DUMP format for hashes with expiring fields: `redis` is RDB version 12 (Redis 7.4), \
         `valkey` is version 80 (Valkey 9). Data that only Redis 8 supports always uses the Redis format.");
    RdbKeySaveDelay => Directive::new("rdb-key-save-delay", int(i32::MIN as i64, INT_MAX), "0",
        "For tests: microseconds to wait after saving each key; -N waits one microsecond per N keys.").hidden();
    RdbSaveIncrementalFsync => Directive::new("rdb-save-incremental-fsync", Bool, "yes",
        "Fsync incrementally while writing a snapshot.");
    RdbVersionCheck => Directive::new("rdb-version-check", Choice(RDB_VERSION_CHECK), "strict",
        "Whether to try loading unknown RDB versions.").ignored("unknown versions are always refused");
    Rdbchecksum => Directive::new("rdbchecksum", Bool, "yes",
        "End snapshot files with a checksum and verify it.").fixed();
    Rdbcompression => Directive::new("rdbcompression", Bool, "yes", "Compress strings in snapshot files.");
    RdmaBind => Directive::new("rdma-bind", DirectiveKind::Words { max: 16 }, "",
        "Addresses for RDMA connections.").ignored(NO_RDMA);
    RdmaCompletionVector => Directive::new("rdma-completion-vector", int(-1, 1024), "-1",
        "Completion vector for RDMA connections.").fixed().ignored(NO_RDMA);
    RdmaPort => Directive::new("rdma-port", PORT, "0",
        "Port for RDMA connections.").ignored(NO_RDMA);
    RdmaRxSize => Directive::new("rdma-rx-size", memory(0), "1048576",
        "Bytes per RDMA receive buffer.").fixed().ignored(NO_RDMA);
    RenameCommand => Directive::new("rename-command", lines(2, 2), "",
        "Rename a command. An empty name disables it.");
    ReplBacklogSize => Directive::new("repl-backlog-size", memory(1), "1048576",
        "Bytes of past writes kept for replicas that reconnect.");
    ReplBacklogTtl => Directive::new("repl-backlog-ttl", int(0, LONG_MAX), "3600",
        "Seconds without a replica after which the backlog is freed; 0 keeps it.");
    ReplDisableTcpNodelay => Directive::new("repl-disable-tcp-nodelay", Bool, "no",
        "Send fewer packets to replicas, at the cost of higher latency.");
    ReplDisklessLoad => Directive::new("repl-diskless-load", Choice(DisklessLoad::CHOICES), "auto",
        "How a replica loads a full synchronization. `swapdb` serves the old data meanwhile, and needs memory for \
         both. `disabled` stores the snapshot on disk, drops the old data, and then loads. `auto` is `swapdb` if \
         both fit in `maxmemory` and the container's limit, and `on-empty-db` if there is no old data; otherwise \
         they are `disabled`. `flushdb` and `flush-before-load` drop the old data first, and need no disk.");
    ReplDisklessSync => Directive::new("repl-diskless-sync", Bool, "yes",
        "Send a full synchronization without a file.");
    ReplDisklessSyncDelay => Directive::new("repl-diskless-sync-delay", NON_NEGATIVE_INT, "5",
        "Seconds to wait for more replicas before a full synchronization.");
    ReplDisklessSyncMaxReplicas => Directive::new("repl-diskless-sync-max-replicas", NON_NEGATIVE_INT, "0",
        "Start a diskless sync early once this many replicas are waiting; 0 always waits for the full delay.");
    ReplFullSyncBuffer => Directive::new("repl-full-sync-buffer", memory(0), "0",
        "Bytes of log and old values to buffer for replicas during a full sync. Writers are throttled before \
         the limit is reached, and a replica is disconnected at twice the limit; 0 means 64 MB plus 5 % of \
         used memory.");
    ReplMptcp => Directive::new("repl-mptcp", Bool, "no",
        "Connect to the primary over Multipath TCP.").fixed().ignored(NO_MPTCP);
    ReplPingReplicaPeriod => Directive::new("repl-ping-replica-period", int(1, INT_MAX), "10",
        "Seconds between a primary's pings to its replicas.").alias("repl-ping-slave-period");
    ReplRdbChannel => Directive::new("repl-rdb-channel", Bool, "yes",
        "Send the snapshot to a replica over a second connection.").hidden().ignored(ONE_CHANNEL);
    ReplTimeout => Directive::new("repl-timeout", int(1, INT_MAX), "60",
        "Seconds of inactivity after which a replication link is closed.");
    ReplicaAnnounceIp => Directive::new("replica-announce-ip", Text, "",
        "Address that a replica advertises to its primary.").alias("slave-announce-ip");
    ReplicaAnnouncePort => Directive::new("replica-announce-port", PORT, "0",
        "Port that a replica advertises to its primary.").alias("slave-announce-port");
    ReplicaAnnounced => Directive::new("replica-announced", Bool, "yes", "Let Sentinel list this replica.");
    ReplicaFullSyncBufferLimit => Directive::new("replica-full-sync-buffer-limit", memory(0), "0",
        "Bytes of writes that a replica buffers during a full synchronization.")
        .ignored("the primary buffers these writes; see repl-full-sync-buffer");
    ReplicaIgnoreDiskWriteErrors => Directive::new("replica-ignore-disk-write-errors", Bool, "no",
        "Keep a replica running after disk errors.").ignored("a replica always logs the error and continues");
    ReplicaIgnoreMaxmemory => Directive::new("replica-ignore-maxmemory", Bool, "yes",
        "Leave eviction to the primary.").alias("slave-ignore-maxmemory");
    ReplicaLagMax => Directive::new("replica-lag-max", int(50, INT_MAX), "500",
        "Milliseconds an in-sync cluster replica has to acknowledge a write. After that, the primary stops \
         waiting for it, and it is not promoted until it catches up.");
    ReplicaLazyFlush => Directive::new("replica-lazy-flush", Bool, "no",
        "Free a replica's old data in the background before a full \
         synchronization.").alias("slave-lazy-flush").ignored("old data is always freed in the background");
    ReplicaPriority => Directive::new("replica-priority", NON_NEGATIVE_INT, "100",
        "Sentinel promotes the replica with the lowest value first; 0 prevents promotion.").alias("slave-priority");
    ReplicaReadOnly => Directive::new("replica-read-only", Bool, "yes",
        "Refuse clients' writes on a replica.").alias("slave-read-only");
    ReplicaServeStaleData => Directive::new("replica-serve-stale-data", Bool, "yes",
        "Answer reads on a replica that has lost its primary.").alias("slave-serve-stale-data");
    Replicaof => Directive::new("replicaof", DirectiveKind::ReplicaOf, "",
        "Host and port of the primary to replicate from.").alias("slaveof").fixed();
    ReplicationAcks => Directive::new("replication-acks", Choice(ReplicationAcks::CHOICES), "in-sync",
        "When a cluster primary replies. `in-sync` waits until all in-sync replicas have the data, so a \
         failover loses no acknowledged write. `none` does not wait for replicas.");
    ReportedRedisVersion => Directive::new("reported-redis-version", Text, REDIS_VERSION,
        "Redis version that HELLO and INFO report. Clients use it to choose features. It does not change how \
         commands behave.").check(version_number);
    Requirepass => Directive::new("requirepass", Secret, "", "Password of the default user; empty means none.");
    SanitizeDumpPayload => Directive::new("sanitize-dump-payload", Choice(Sanitize::CHOICES), "no",
        "Which RESTORE payloads and files are fully validated on load.")
        .ignored("payloads are always checked in depth");
    Save => Directive::new("save", DirectiveKind::Save, "3600 1 300 100 60 10000",
        "Save points, as pairs of seconds and number of changes; empty disables automatic snapshots.");
    SearchCursorMaxIdle => Directive::new("search-cursor-max-idle", int(1, LONG_MAX), "300000",
        "Milliseconds after which an unused cursor of FT.AGGREGATE is deleted.");
    SearchDefaultDialect => Directive::new("search-default-dialect", int(1, 4), "1",
        "Query dialect of search commands that have no DIALECT argument.");
    SearchMaxAggregateResults => Directive::new("search-max-aggregate-results", int(0, LONG_MAX), "2147483648",
        "Maximum number of rows that FT.AGGREGATE returns.");
    SearchMaxPrefixExpansions => Directive::new("search-max-prefix-expansions", int(1, LONG_MAX), "200",
        "Maximum number of terms to which one prefix, suffix, wildcard or fuzzy term of a query expands.");
    SearchMaxSearchResults => Directive::new("search-max-search-results", int(0, LONG_MAX), "1000000",
        "Maximum number of results that FT.SEARCH returns.");
    SearchMaxTimeout => Directive::new("search-max-timeout", int(0, LONG_MAX), "60000",
        "Milliseconds up to which the TIMEOUT argument of a query can exceed search-timeout; 0 means no limit.");
    SearchMinPrefix => Directive::new("search-min-prefix", int(1, LONG_MAX), "2",
        "Minimum number of characters in a prefix, suffix or infix term of a query.");
    SearchOnTimeout => Directive::new("search-on-timeout", Choice(SearchOnTimeout::CHOICES), "fail",
        "What a query does when it times out: `fail` replies with an error, `return` with the results so far.");
    SearchQueryMemoryLimit => Directive::new("search-query-memory-limit", memory(0), "1073741824",
        "Maximum memory of one query; 0 leaves only search-total-memory-limit.");
    SearchTimeout => Directive::new("search-timeout", int(0, LONG_MAX), "5000",
        "Milliseconds that a query may take unless it has a TIMEOUT argument; 0 means no limit.");
    SearchTotalMemoryLimit => Directive::new("search-total-memory-limit", memory(0), "0",
        "Maximum memory of all queries and cursors, in addition to maxmemory. One query, or one user's cursors, may \
         take half of what is left. 0 means half of maxmemory or a quarter of the container's memory, at least 32 MiB.");
    ServerCpulist => Directive::new("server_cpulist", Text, "",
        "CPUs for the workers.").fixed().ignored("the OS schedules the workers")
        .alias("server-cpulist");
    SetMaxIntsetEntries => Directive::new("set-max-intset-entries", int(0, LONG_MAX), "512",
        "Maximum members in an intset-encoded set.");
    SetMaxListpackEntries => Directive::new("set-max-listpack-entries", int(0, LONG_MAX), "128",
        "Maximum members in a listpack-encoded set.");
    SetMaxListpackValue => Directive::new("set-max-listpack-value", memory(0), "64",
        "Maximum bytes per member in a listpack-encoded set.");
    SetProcTitle => Directive::new("set-proc-title", Bool, "yes",
        "Show the server's state in the title of the process.").fixed();
    ShutdownOnSigint => Directive::new("shutdown-on-sigint", Flags(SHUTDOWN_ON_SIGNAL), "default",
        "SHUTDOWN options to use on SIGINT.");
    ShutdownOnSigterm => Directive::new("shutdown-on-sigterm", Flags(SHUTDOWN_ON_SIGNAL), "default",
        "SHUTDOWN options to use on SIGTERM.");
    ShutdownTimeout => Directive::new("shutdown-timeout", NON_NEGATIVE_INT, "10",
        "Maximum seconds to wait for lagging replicas during shutdown; 0 does not wait.");
    SlotMigrationMaxFailoverReplBytes => Directive::new("slot-migration-max-failover-repl-bytes", Text, "0",
        "Bytes left to send at which a slot migration pauses writes; -1 means no limit.")
        .check(size_or_unlimited).ignored("use cluster-slot-migration-handoff-max-lag-bytes");
    SlowlogEntryMaxArgc => Directive::new("slowlog-entry-max-argc", int(2, INT_MAX), "32",
        "Maximum arguments per entry in SLOWLOG and COMMANDLOG.");
    SlowlogEntryMaxStringLen => Directive::new("slowlog-entry-max-string-len", int(1, LONG_MAX), "128",
        "Maximum bytes per argument in SLOWLOG and COMMANDLOG.");
    SlowlogLogSlowerThan => Directive::new("slowlog-log-slower-than", int(-1, LONG_MAX), "10000",
        "Execution time threshold for SLOWLOG, in microseconds; -1 logs nothing, 0 logs every command.")
        .alias("commandlog-execution-slower-than");
    SlowlogMaxLen => Directive::new("slowlog-max-len", int(0, LONG_MAX), "128", "Maximum entries in SLOWLOG.")
        .alias("commandlog-slow-execution-max-len");
    SnapshotBufferLimit => Directive::new("snapshot-buffer-limit", memory(0), "0",
        "Maximum bytes of old values kept for a running snapshot. Writers are throttled above half of this \
         limit; 0 means 40 MB plus 4 % of used memory, or the free memory while the disk is stalled.");
    SnapshotHoldTimeout => Directive::new("snapshot-hold-timeout", NON_NEGATIVE_INT, "2000",
        "Milliseconds a stalled snapshot may block writers before it is aborted; 0 means no limit.");
    SocketMarkId => Directive::new("socket-mark-id", int(0, u32::MAX as i64), "0",
        "Mark of listening sockets for packet filters.").fixed()
        .ignored("sockets are not marked");
    StopWritesOnBgsaveError => Directive::new("stop-writes-on-bgsave-error", Bool, "yes",
        "Refuse writes after a snapshot failed.");
    StreamIdmpDuration => Directive::new("stream-idmp-duration", int(1, 86_400), "100",
        "Seconds for which a new stream remembers an idempotent ID (XADD IDMP).");
    StreamIdmpMaxsize => Directive::new("stream-idmp-maxsize", int(1, 10_000), "100",
        "Maximum idempotent IDs that a new stream remembers per producer.");
    StreamNodeMaxBytes => Directive::new("stream-node-max-bytes", memory(0), "4096",
        "Maximum bytes per stream node; 0 means no limit.");
    StreamNodeMaxEntries => Directive::new("stream-node-max-entries", int(0, LONG_MAX), "100",
        "Maximum entries per stream node; 0 means no limit.");
    Supervised => Directive::new("supervised", Choice(Supervised::CHOICES), "no",
        "Service manager to notify when the server is ready.").fixed();
    SyslogEnabled => Directive::new("syslog-enabled", Bool, "no", "Log to the system log as well.").fixed();
    SyslogFacility => Directive::new("syslog-facility", Choice(SyslogFacility::CHOICES), "local0",
        "Facility in the system log.").fixed();
    SyslogIdent => Directive::new("syslog-ident", Text, "redis", "Name in the system log.").fixed();
    TcpBacklog => Directive::new("tcp-backlog", NON_NEGATIVE_INT, "511",
        "Maximum connections waiting to be accepted.").fixed();
    TcpKeepalive => Directive::new("tcp-keepalive", NON_NEGATIVE_INT, "300",
        "Idle seconds before sending TCP keepalive probes; 0 disables them.");
    Timeout => Directive::new("timeout", NON_NEGATIVE_INT, "0",
        "Seconds after which an idle client is disconnected; 0 disables the timeout.");
    TlsAuthClients => Directive::new("tls-auth-clients", Choice(TlsAuthClients::CHOICES), "yes",
        "Whether TLS clients must present a certificate.");
    TlsAuthClientsUser => Directive::new("tls-auth-clients-user", Choice(TlsUserField::CHOICES), "off",
        "Log a TLS client in as the ACL user that this field of its certificate names. If no enabled user \
         matches, the client starts as the default user.");
    TlsAutoReloadInterval => Directive::new("tls-auto-reload-interval", NON_NEGATIVE_INT, "0",
        "Seconds between checks for changed certificate and key files; 0 disables the checks.");
    TlsCaCertDir => Directive::new("tls-ca-cert-dir", Text, "",
        "Directory of trusted CA certificates.").reread();
    TlsCaCertFile => Directive::new("tls-ca-cert-file", Text, "", "File of trusted CA certificates.").reread();
    TlsCertFile => Directive::new("tls-cert-file", Text, "", "Certificate of the server.").reread();
    TlsCiphers => Directive::new("tls-ciphers", Text, "", "Ciphers of TLS 1.2.").ignored(BY_RUSTLS);
    TlsCiphersuites => Directive::new("tls-ciphersuites", Text, "", "Cipher suites of TLS 1.3.").ignored(BY_RUSTLS);
    TlsClientCertFile => Directive::new("tls-client-cert-file", Text, "",
        "Certificate for outgoing connections; empty uses the server certificate.").reread();
    TlsClientKeyFile => Directive::new("tls-client-key-file", Text, "", "Private key of outgoing connections.").reread();
    TlsClientKeyFilePass => Directive::new("tls-client-key-file-pass", Secret, "", "Password for `tls-key-file`.");
    TlsCluster => Directive::new("tls-cluster", Bool, "no", "Use TLS between the nodes of a cluster, and to the target of MIGRATE.");
    TlsDhParamsFile => Directive::new("tls-dh-params-file", Text, "",
        "Diffie-Hellman parameters.").ignored(BY_RUSTLS);
    TlsKeyFile => Directive::new("tls-key-file", Text, "", "Private key of the server.").reread();
    TlsKeyFilePass => Directive::new("tls-key-file-pass", Secret, "", "Password for `tls-key-file`.").reread();
    TlsPort => Directive::new("tls-port", PORT, "0", "TCP port for TLS; 0 disables it.");
    TlsPreferServerCiphers => Directive::new("tls-prefer-server-ciphers", Bool, "no",
        "Choose ciphers in the server's order.").ignored(BY_RUSTLS);
    TlsProtocols => Directive::new("tls-protocols", Text, "",
        "Accepted TLS versions; empty accepts all secure versions.");
    TlsReplication => Directive::new("tls-replication", Bool, "no", "Connect to the primary over TLS.");
    TlsSessionCacheSize => Directive::new("tls-session-cache-size", NON_NEGATIVE_INT, "20480",
        "Maximum TLS sessions cached for resumption; 0 means one million.");
    TlsSessionCacheTimeout => Directive::new("tls-session-cache-timeout", NON_NEGATIVE_INT, "300",
        "Seconds that a TLS session is kept.").ignored(BY_RUSTLS);
    TlsSessionCaching => Directive::new("tls-session-caching", Bool, "yes", "Let clients resume TLS sessions.");
    TrackingTableMaxKeys => Directive::new("tracking-table-max-keys", int(0, LONG_MAX), "1000000",
        "Maximum keys tracked for client-side caching; 0 means no limit.");
    Unixsocket => Directive::new("unixsocket", Text, "",
        "Path of a Unix socket to listen on; empty disables it.").fixed();
    Unixsocketgroup => Directive::new("unixsocketgroup", Text, "",
        "Group that owns the Unix socket; empty uses the process's group.").fixed();
    Unixsocketperm => Directive::new("unixsocketperm", DirectiveKind::Octal { max: 0o777 }, "0",
        "Permissions of the Unix socket, in octal; 0 uses the system default.").fixed();
    UseExitOnPanic => Directive::new("use-exit-on-panic", Bool, "no",
        "For tests: end quietly instead of aborting.").hidden()
        .ignored("the reaction to a panic is not configurable");
    User => Directive::new("user", lines(1, usize::MAX), "", "Declares an ACL user: a name and its rules.");
    VsetForceSingleThreadedExecution => Directive::new("vset-force-single-threaded-execution", Bool, "no",
        "Run vector set commands without background threads.").ignored("commands always run on the client's worker");
    WatchdogPeriod => Directive::new("watchdog-period", NON_NEGATIVE_INT, "0",
        "Milliseconds after which a stuck command is reported.").hidden().ignored("no watchdog signal is used");
    ZsetMaxListpackEntries => Directive::new("zset-max-listpack-entries", int(0, LONG_MAX), "128",
        "Maximum members in a listpack-encoded sorted set.").alias("zset-max-ziplist-entries");
    ZsetMaxListpackValue => Directive::new("zset-max-listpack-value", memory(0), "64",
        "Maximum bytes per member in a listpack-encoded sorted set.").alias("zset-max-ziplist-value");
}

/// Obsolete single-argument directives that Redis or Valkey still accepts in a file. They have no effect.
pub const DROPPED: &[&str] = &[
    "events-per-io-thread",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
];
