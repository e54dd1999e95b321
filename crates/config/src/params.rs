//! The directive table, with one row per directive, sorted by name. Directives are declared only here.
//!
//! CONFIG GET, SET and REWRITE, the file parser and the sample file are derived from this table. Names, ranges and
//! defaults come from a running redis-server 7.0.15 (CONFIG GET * and its replies to invalid values). Newer directives
//! come from running Redis 8.8 and Valkey 9.1. To add a directive, add a row, run the tests, and regenerate
//! `docs/reference/directives.conf` as the failing test instructs.
//!
//! ```text
//! ReplTimeout, repl_timeout: Duration => Directive::new("repl-timeout", seconds(1, INT_MAX), "60", "Seconds of ...");
//! Param        method of Config                         name            kind (kinds.rs)      default  description
//! ```
//!
//! An ignored directive has no method. A time is a `Duration`, unless its readers compute with the server's integer
//! clock. It is then an integer, and the name of the method ends with the unit.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_storage::encoding::entry::KEY_MAX;

use super::Config;
use super::choices::*;
use super::composite::SavePoint;
use super::kinds::*;
use super::row::{Directive, DirectiveKind};
use super::rules::*;
use super::version::{REDIS_VERSION, version_number};

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;
const SIZE_MAX: u64 = i64::MAX as u64;

/// The valid range for directives that set a maximum string length. The upper end is `KEY_MAX`, because any string can
/// become a key name, and a snapshot with a longer key name could not be loaded.
const STRING_LEN: Kind<usize> = size(1 << 20, KEY_MAX as u64);
/// A memory size of up to `u64::MAX` bytes.
const MEMORY_U64: Kind<u64> = bytes(0, u64::MAX);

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
    ($(
        $id:ident $(, $method:ident: $type:ty)? =>
        Directive::new($name:literal, $kind:expr, $default:expr, $doc:literal) $(.$property:ident($($value:expr)?))*;
    )+) => {
        /// Identifies a directive. `as usize` gives its index in the table.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        #[allow(missing_docs)] // each variant is documented by its entry in `PARAMS`
        pub enum Param { $($id),+ }

        /// All directives, in `Param` order, which is alphabetical.
        pub static PARAMS: &[Directive] = &[$(
            {
                let kind $(: Kind<$type>)? = $kind;
                Directive::new($name, kind.syntax, $default, $doc) $(.$property($($value)?))*
            }
        ),+];

        impl Param {
            /// Every directive, in the order of the table.
            pub const ALL: &'static [Param] = &[$(Param::$id),+];
        }

        impl Config {
            $($(
                #[doc = concat!("Returns `", $name, "`. ", $doc)]
                #[inline]
                pub fn $method(&self) -> $type {
                    const KIND: Kind<$type> = $kind;
                    (KIND.read)(self, Param::$id)
                }
            )?)+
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
    AclPubsubDefault, acl_pubsub_default: AclPubsubDefault =>
        Directive::new("acl-pubsub-default", choice(), "resetchannels",
        "Default Pub/Sub permissions of a new ACL user: all channels or none.").cluster_wide();
    Aclfile, aclfile: Option<PathBuf> => Directive::new("aclfile", PATH, "",
        "File that defines ACL users, one per line. If empty, users are defined in the configuration file.").fixed();
    AcllogMaxLen, acllog_max_len: usize =>
        Directive::new("acllog-max-len", count(0, LONG_MAX), "128", "Maximum entries in ACL LOG.");
    ActiveDefragCycleMax, active_defrag_cycle_max: i64 => Directive::new("active-defrag-cycle-max", int(1, 99), "25",
        "Maximum CPU percentage for defragmentation.");
    ActiveDefragCycleMin, active_defrag_cycle_min: i64 => Directive::new("active-defrag-cycle-min", int(1, 99), "1",
        "Minimum CPU percentage for defragmentation.");
    ActiveDefragCycleUs, active_defrag_cycle: Duration =>
        Directive::new("active-defrag-cycle-us", micros(0, 100_000), "500",
        "Microseconds after which defragmentation unlocks a stripe.");
    ActiveDefragIgnoreBytes, active_defrag_ignore_bytes: u64 =>
        Directive::new("active-defrag-ignore-bytes", bytes(1, SIZE_MAX), "104857600",
        "Minimum wasted bytes to start defragmentation.");
    ActiveDefragMaxScanFields, active_defrag_max_scan_fields: u64 =>
        Directive::new("active-defrag-max-scan-fields", uint64(1, LONG_MAX), "1000",
        "Number of allocations in a value above which it is defragmented in steps.");
    ActiveDefragThresholdLower, active_defrag_threshold_lower: i64 =>
        Directive::new("active-defrag-threshold-lower", int(0, 1000), "10",
        "Fragmentation, in percent, at which defragmentation starts.");
    ActiveDefragThresholdUpper, active_defrag_threshold_upper: i64 =>
        Directive::new("active-defrag-threshold-upper", int(0, 1000), "100",
        "Fragmentation, in percent, at which defragmentation uses maximum effort.");
    ActiveExpireEffort, active_expire_effort: u32 => Directive::new("active-expire-effort", uint32(1, 10), "1",
        "Effort spent on background expiry. Higher values use more CPU and free expired keys sooner.");
    Activedefrag, activedefrag: bool => Directive::new("activedefrag", BOOL, "no",
        "Defragment memory while the server runs.");
    Activerehashing => Directive::new("activerehashing", BOOL, "yes",
        "Rehash the main tables in the background.").ignored(NO_REHASH);
    AdminBind, admin_bind: Vec<(String, bool)> => Directive::new("admin-bind", ADDRESSES, "127.0.0.1",
        "Addresses of the admin port, in the format of `bind`.").fixed();
    AdminHosts, admin_hosts: String => Directive::new("admin-hosts", words(64), "",
        "Host names that the admin port accepts besides localhost and IP addresses. `*.example.com` matches subdomains.");
    AdminPort, admin_port: u16 => Directive::new("admin-port", PORT, "0",
        "HTTP port for metrics, health probes and the web console. 0 disables it.").fixed();
    AdminTls, admin_tls: bool => Directive::new("admin-tls", BOOL, "no",
        "Serve the admin port over HTTPS, with the certificate in `tls-cert-file`.").fixed();
    AlwaysShowLogo => Directive::new("always-show-logo", BOOL, "no",
        "Print the logo when the log does not go to a terminal.").fixed().ignored("there is no logo");
    AofDisableAutoGc, aof_disable_auto_gc: bool => Directive::new("aof-disable-auto-gc", BOOL, "no",
        "Keep old files of the append-only directory after a rewrite.");
    AofLoadCorruptTailMaxSize => Directive::new("aof-load-corrupt-tail-max-size", int(0, LONG_MAX), "0",
        "Maximum corrupt bytes to discard at the end of the append-only file.")
        .unsupported("a corrupt file must be repaired with check-aof");
    AofLoadTruncated, aof_load_truncated: bool => Directive::new("aof-load-truncated", BOOL, "yes",
        "Load a truncated append-only file instead of refusing to start.");
    AofRewriteIncrementalFsync, aof_rewrite_incremental_fsync: bool =>
        Directive::new("aof-rewrite-incremental-fsync", BOOL, "yes",
        "Fsync incrementally while rewriting the append-only file.");
    AofTimestampEnabled, aof_timestamp_enabled: bool => Directive::new("aof-timestamp-enabled", BOOL, "no",
        "Write timestamps to the append-only file, for point-in-time recovery.");
    AofUseRdbPreamble, aof_use_rdb_preamble: bool => Directive::new("aof-use-rdb-preamble", BOOL, "yes",
        "Write the base of the append-only file in the RDB format.");
    AofRewriteCpulist => Directive::new("aof_rewrite_cpulist", TEXT, "",
        "CPUs for the process that rewrites the append-only file.").fixed().ignored(NO_CHILD)
        .alias("aof-rewrite-cpulist");
    Appenddirname, appenddirname: String => Directive::new("appenddirname", TEXT, "appendonlydir",
        "Directory of the append-only files, inside `dir`.").fixed().check(append_dir_name);
    Appendfilename, appendfilename: String => Directive::new("appendfilename", TEXT, "appendonly.aof",
        "Name prefix of the append-only files.").fixed().check(append_file_name);
    Appendfsync, appendfsync: Appendfsync => Directive::new("appendfsync", choice(), "everysec",
        "When to fsync the append-only file: `always` before acknowledging a write, `everysec` once per \
         second, `no` leaves it to the OS. With every policy, acknowledged writes survive a process crash.");
    Appendonly, appendonly: bool =>
        Directive::new("appendonly", BOOL, "no", "Log every write to the append-only file.").fallible();
    ArraySliceSize => Directive::new("array-slice-size", int(256, 65536), "4096",
        "Number of indexes per array slice.").ignored(NO_SLICES);
    ArraySparseKmax => Directive::new("array-sparse-kmax", int(0, 256), "10",
        "Number of elements above which an array slice becomes dense.").ignored(NO_SLICES);
    ArraySparseKmin => Directive::new("array-sparse-kmin", int(0, 256), "5",
        "Number of elements below which an array slice becomes sparse.").ignored(NO_SLICES);
    AutoAofRewriteMinSize, auto_aof_rewrite_min_size: u64 =>
        Directive::new("auto-aof-rewrite-min-size", bytes(0, SIZE_MAX), "67108864",
        "Minimum size of the append-only file for an automatic rewrite.");
    AutoAofRewritePercentage, auto_aof_rewrite_percentage: u64 =>
        Directive::new("auto-aof-rewrite-percentage", uint64(0, INT_MAX), "100",
        "Rewrite the append-only file when it has grown by this percentage since the last rewrite; 0 disables \
         automatic rewrites.");
    AvailabilityZone, availability_zone: Arc<[u8]> => Directive::new("availability-zone", BINARY, "",
        "Availability zone of this server. A cluster spreads its voters and the copies of each shard across zones. \
         INFO and HELLO report it, for clients that prefer a nearby server.").check(single_line).identity();
    BackupDestination, backup_destination: String => Directive::new("backup-destination", TEXT, "",
        "Where HF.BACKUP writes: an absolute path of a directory, or BUCKET/PREFIX after s3://, gs:// or az://.")
        .protected().check(backup_destination);
    BackupInterval, backup_interval_s: i64 => Directive::new("backup-interval", int(0, INT_MAX), "0",
        "Seconds between automatic backups. 0 turns them off.");
    BackupKeep, backup_keep: u64 => Directive::new("backup-keep", uint64(0, INT_MAX), "0",
        "Number of recent backups to keep, and of days whose first backup is kept. The others are deleted after each \
         successful backup. 0 keeps all.").protected();
    BackupLogInterval, backup_log_interval_s: i64 => Directive::new("backup-log-interval", int(0, 600), "0",
        "Seconds between uploads of the log to the backup-destination, for `holdfast restore --until`. 0 turns them \
         off.");
    BackupS3AccessKey, backup_s3_access_key: Arc<[u8]> => Directive::new("backup-s3-access-key", SECRET, "",
        "S3 access key ID. If empty, credentials come from the AWS_* environment variables or the role.")
        .write_only();
    BackupS3CaCertFile, backup_s3_ca_cert_file: String => Directive::new("backup-s3-ca-cert-file", TEXT, "",
        "CA certificates for the S3 endpoint. If empty, the system's certificates are used.").protected();
    BackupS3Endpoint, backup_s3_endpoint: String => Directive::new("backup-s3-endpoint", TEXT, "",
        "URL of an S3-compatible store. If empty, Amazon S3 is used.").protected();
    BackupS3Region, backup_s3_region: String =>
        Directive::new("backup-s3-region", TEXT, "us-east-1", "Region of the S3 bucket.").protected();
    BackupS3SecretKey, backup_s3_secret_key: Arc<[u8]> =>
        Directive::new("backup-s3-secret-key", SECRET, "", "S3 secret access key.").write_only();
    BackupSealedTtl, backup_sealed_ttl_s: i64 => Directive::new("backup-sealed-ttl", int(0, INT_MAX), "0",
        "Seconds after BACKUP SEAL at which the files are deleted. 0 keeps them until BACKUP CLEANUP.");
    Backupdirname, backupdirname: String => Directive::new("backupdirname", TEXT, "backupdir",
        "Directory in which BACKUP START writes its files, inside `dir`.").fixed().check(backup_dir_name);
    BgsaveCpulist => Directive::new("bgsave_cpulist", TEXT, "",
        "CPUs for the process that writes a snapshot.").fixed().ignored(NO_CHILD)
        .alias("bgsave-cpulist");
    Bind, bind: Vec<(String, bool)> => Directive::new("bind", ADDRESSES, "* -::*",
        "Addresses to listen on; `*` means all. An address prefixed with `-` is skipped if it is unavailable.")
        .fallible().identity();
    BindSourceAddr, bind_source_addr: String =>
        Directive::new("bind-source-addr", TEXT, "", "Local address of outgoing connections.").identity();
    BioCpulist => Directive::new("bio_cpulist", TEXT, "",
        "CPUs for background threads.").fixed().ignored("the OS schedules background threads")
        .alias("bio-cpulist");
    BusyReplyThreshold, busy_reply_threshold: Duration =>
        Directive::new("busy-reply-threshold", millis(0, LONG_MAX), "5000",
        "Milliseconds a script may run before other clients get BUSY.").alias("lua-time-limit").cluster_wide();
    ClientOutputBufferLimit => Directive::new("client-output-buffer-limit", custom(DirectiveKind::OutputLimits),
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "Output buffer limits: client class, hard limit, soft limit, seconds. A client is disconnected at the \
         hard limit, or after exceeding the soft limit for that many seconds; 0 means no limit.");
    ClientQueryBufferLimit, client_query_buffer_limit: usize =>
        Directive::new("client-query-buffer-limit", size(1 << 20, SIZE_MAX), "1073741824",
        "Maximum bytes of unparsed input per client.");
    ClusterAllowPubsubshardWhenDown, cluster_allow_pubsubshard_when_down: bool =>
        Directive::new("cluster-allow-pubsubshard-when-down", BOOL, "yes",
        "Serve sharded Pub/Sub while the cluster is down.");
    ClusterAllowReadsWhenDown, cluster_allow_reads_when_down: bool =>
        Directive::new("cluster-allow-reads-when-down", BOOL, "no",
        "Serve reads for this node's slots while the cluster is down.");
    ClusterAllowReplicaMigration, cluster_allow_replica_migration: bool =>
        Directive::new("cluster-allow-replica-migration", BOOL, "yes",
        "While this replica has no keys, let it move to another primary if that spreads the shards across more \
         zones or hosts.");
    ClusterAnnounceBusPort, cluster_announce_bus_port: u16 => Directive::new("cluster-announce-bus-port", PORT, "0",
        "Cluster bus port to advertise; 0 uses the actual port.").identity();
    ClusterAnnounceClientExternalOnly, cluster_announce_client_external_only: bool =>
        Directive::new("cluster-announce-client-external-only", BOOL, "no",
        "Do not advertise the cluster-announce-client-* addresses to clients in this node's IPv4 subnets or on loopback. A change applies to new connections.")
        .identity();
    ClusterAnnounceClientIpv4, cluster_announce_client_ipv4: String =>
        Directive::new("cluster-announce-client-ipv4", TEXT, "",
        "Address to advertise to IPv4 clients; empty uses the address advertised to nodes.").check(ipv4_address)
        .identity();
    ClusterAnnounceClientIpv6, cluster_announce_client_ipv6: String =>
        Directive::new("cluster-announce-client-ipv6", TEXT, "",
        "Address to advertise to IPv6 clients; empty uses the address advertised to nodes.").check(ipv6_address)
        .identity();
    ClusterAnnounceClientPort, cluster_announce_client_port: u16 =>
        Directive::new("cluster-announce-client-port", PORT, "0",
        "Port to advertise to clients; 0 uses the port advertised to nodes.").identity();
    ClusterAnnounceClientTlsPort, cluster_announce_client_tls_port: u16 =>
        Directive::new("cluster-announce-client-tls-port", PORT, "0",
        "TLS port to advertise to clients; 0 uses the TLS port advertised to nodes.").identity();
    ClusterAnnounceHostname, cluster_announce_hostname: String => Directive::new("cluster-announce-hostname", TEXT, "",
        "Host name to advertise to clients.").check(hostname).identity();
    ClusterAnnounceHumanNodename, cluster_announce_human_nodename: String =>
        Directive::new("cluster-announce-human-nodename", TEXT, "",
        "Name of this node in commands, reports and logs; empty uses its address.").check(node_name).identity();
    ClusterAnnounceIp, cluster_announce_ip: String => Directive::new("cluster-announce-ip", TEXT, "",
        "IP address to advertise; empty uses the actual address.").identity();
    ClusterAnnouncePort, cluster_announce_port: u16 => Directive::new("cluster-announce-port", PORT, "0",
        "Client port to advertise; 0 uses the actual port.").identity();
    ClusterAnnounceSentinelPort, cluster_announce_sentinel_port: u16 =>
        Directive::new("cluster-announce-sentinel-port", PORT, "0",
        "Sentinel port to advertise; 0 uses the actual port.").identity();
    ClusterAnnounceSentinelTlsPort, cluster_announce_sentinel_tls_port: u16 =>
        Directive::new("cluster-announce-sentinel-tls-port", PORT, "0",
        "Sentinel TLS port to advertise; 0 uses the actual port.").identity();
    ClusterAnnounceStandalonePort, cluster_announce_standalone_port: u16 =>
        Directive::new("cluster-announce-standalone-port", PORT, "0",
        "Standalone port to advertise to Sentinel clients; 0 uses the actual port.").identity();
    ClusterAnnounceStandaloneTlsPort, cluster_announce_standalone_tls_port: u16 =>
        Directive::new("cluster-announce-standalone-tls-port", PORT, "0",
        "Standalone TLS port to advertise to Sentinel clients; 0 uses the actual port.").identity();
    ClusterAnnounceTlsPort, cluster_announce_tls_port: u16 => Directive::new("cluster-announce-tls-port", PORT, "0",
        "TLS port to advertise; 0 uses the actual port.").identity();
    ClusterBlacklistTtl => Directive::new("cluster-blacklist-ttl", int(0, LONG_MAX), "60",
        "Seconds for which gossip cannot add a forgotten node again.").ignored(NO_GOSSIP);
    ClusterBusSecret, cluster_bus_secret: Arc<[u8]> => Directive::new("cluster-bus-secret", SECRET, "",
        "Shared secret that authenticates nodes on the cluster bus. If it is empty, the passwords do that.")
        .fixed().write_only();
    ClusterCompatibilitySampleRatio => Directive::new("cluster-compatibility-sample-ratio", int(0, 100), "0",
        "Percentage of commands to check for cross-slot access.").unsupported("commands are not sampled");
    ClusterConfigFile, cluster_config_file: String => Directive::new("cluster-config-file", TEXT, "nodes.conf",
        "File that stores the node's cluster state. Do not edit it.").fixed();
    ClusterConfigSaveBehavior => Directive::new("cluster-config-save-behavior", keywords(CLUSTER_SAVE_BEHAVIOR), "sync",
        "Whether a node may continue when it cannot save the cluster state.").unsupported("Raft requires durable state");
    ClusterDatabases, cluster_databases: u32 => Directive::new("cluster-databases", uint32(1, INT_MAX), "1",
        "Number of databases in cluster mode. With a standalone port, there are at least `databases`.").fixed();
    ClusterDrainOnSigterm, cluster_drain_on_sigterm: bool => Directive::new("cluster-drain-on-sigterm", BOOL, "no",
        "On SIGTERM, leave the cluster first if enough nodes for a shard are stopping and the others can keep the \
         shape. Implies `cluster-rejoin-on-restart`.").fixed();
    ClusterEnabled, cluster_enabled: bool =>
        Directive::new("cluster-enabled", BOOL, "no", "Run as a node of a cluster.").fixed();
    ClusterFailoverTime, cluster_failover_time: Duration =>
        Directive::new("cluster-failover-time", millis(100, INT_MAX), "1000",
        "Maximum milliseconds from a primary's failure until its slots are writable again. Grows automatically on a \
         slow network. Capped at `cluster-node-timeout`.").fixed();
    ClusterFeatureLevel, cluster_feature_level: u32 => Directive::new("cluster-feature-level", uint32(0, INT_MAX), "0",
        "Highest feature level that this node lets its cluster use; 0 means the newest that this version supports.")
        .fixed();
    ClusterHealDelay, cluster_heal_delay: Duration => Directive::new("cluster-heal-delay", millis(1000, INT_MAX), "60000",
        "Milliseconds that a cluster with a shape waits before it replaces a dead node or evens out primaries. It \
         waits ten times as long before it evens out memory. A slot migration waits this long for the replicas of its \
         target.").cluster_wide();
    ClusterHostId, cluster_host_id: String => Directive::new("cluster-host-id", TEXT, "",
        "Name of the machine that runs this node; empty uses the node's IP address. Set it if nodes on one machine \
         have different addresses, as containers do.").check(single_line).identity();
    ClusterInitialPrimaries, cluster_initial_primaries: usize =>
        Directive::new("cluster-initial-primaries", count(0, 1000), "0",
        "Number of primaries for automatic cluster formation. Slots are divided among them once enough nodes \
         have joined through `cluster-seeds`; 0 leaves this to the operator.").fixed();
    ClusterLinkSendbufLimit => Directive::new("cluster-link-sendbuf-limit", MEMORY_U64, "0",
        "Maximum bytes queued on one cluster bus link.").unsupported(NO_GOSSIP);
    ClusterManualFailoverTimeout, cluster_manual_failover_timeout: Duration =>
        Directive::new("cluster-manual-failover-timeout", millis(1, INT_MAX), "5000",
        "Milliseconds after which CLUSTER FAILOVER gives up.");
    ClusterMessageGossipPerc => Directive::new("cluster-message-gossip-perc", int(1, 100), "10",
        "Percentage of nodes per gossip message.").hidden().ignored(NO_GOSSIP);
    ClusterMigrationBarrier => Directive::new("cluster-migration-barrier", int(0, INT_MAX), "1",
        "Replicas that a primary keeps when one moves to another primary.")
        .ignored("a replica never moves automatically while its shard needs it");
    ClusterNodeTimeout, cluster_node_timeout: Duration =>
        Directive::new("cluster-node-timeout", millis(0, LONG_MAX), "15000",
        "Milliseconds of silence after which a node counts as failed. Also the longest time to which \
         `cluster-failover-time` may grow.");
    ClusterPingInterval => Directive::new("cluster-ping-interval", int(0, LONG_MAX), "0",
        "Milliseconds between pings of the bus.").hidden().ignored(NO_GOSSIP);
    ClusterPort, cluster_port: u16 => Directive::new("cluster-port", PORT, "0",
        "Cluster bus port; 0 means the client port plus 10000.").fixed();
    ClusterPreferredEndpointType, cluster_preferred_endpoint_type: EndpointType =>
        Directive::new("cluster-preferred-endpoint-type", choice(), "ip",
        "Type of node endpoint to advertise to clients.").cluster_wide();
    ClusterPrimaryWaitTime => Directive::new("cluster-primary-wait-time", TEXT, "auto",
        "Milliseconds that a failover waits for a silent node that may have the only copy of acknowledged writes, \
         in its memory or its files, or `forever`; `auto` means `cluster-node-timeout`.").check(wait_time);
    ClusterRejoinOnRestart, cluster_rejoin_on_restart: bool => Directive::new("cluster-rejoin-on-restart", BOOL, "no",
        "Let a node that was drained or forgotten join through `cluster-seeds` again at its next start.").fixed();
    ClusterReplicaNoFailover, cluster_replica_no_failover: bool =>
        Directive::new("cluster-replica-no-failover", BOOL, "no",
        "Never promote this replica automatically. Writes do not wait for it.").alias("cluster-slave-no-failover")
        .identity();
    ClusterReplicaValidityFactor => Directive::new("cluster-replica-validity-factor", int(0, INT_MAX), "10",
        "Number of node timeouts without contact after which a replica is too stale to promote; 0 disables \
         the check.").alias("cluster-slave-validity-factor")
        .ignored("a failover compares the histories of the replicas instead");
    ClusterReplicasPerPrimary, cluster_replicas_per_primary: usize =>
        Directive::new("cluster-replicas-per-primary", count(0, 100), "0",
        "Replicas per primary for automatic cluster formation and for `cluster-shards`.").fixed();
    ClusterRequireFullCoverage, cluster_require_full_coverage: bool =>
        Directive::new("cluster-require-full-coverage", BOOL, "yes",
        "Refuse queries while any slot has no owner.").cluster_wide();
    ClusterSeeds, cluster_seeds: String => Directive::new("cluster-seeds", TEXT, "",
        "Comma-separated host:port list of nodes to contact until this node has joined a cluster. A name with \
         several addresses stands for all of them.").fixed();
    ClusterShards, cluster_shards: String => Directive::new("cluster-shards", TEXT, "off",
        "Shards that the cluster keeps automatically: a number, `auto` for as many as its nodes allow, or `off`. The \
         cluster stores its first shape; CLUSTER SHAPE changes it.").check(shard_count).fixed();
    ClusterSlotMigrationHandoffMaxLagBytes, cluster_slot_migration_handoff_max_lag_bytes: u64 =>
        Directive::new("cluster-slot-migration-handoff-max-lag-bytes", MEMORY_U64, "1048576",
        "A slot migration pauses writes for its final handoff when at most this many bytes are left to send. \
         A long-running migration may pause with more left.");
    ClusterSlotMigrationLogMaxLen => Directive::new("cluster-slot-migration-log-max-len", int(0, LONG_MAX), "1000",
        "Finished slot migrations to remember.").unsupported(FIXED_MIGRATION_HISTORY);
    ClusterSlotMigrationMaxArchivedTasks => Directive::new("cluster-slot-migration-max-archived-tasks", int(1, INT_MAX), "32",
        "Finished slot migrations to remember.").hidden().unsupported(FIXED_MIGRATION_HISTORY);
    ClusterSlotMigrationMaxRate, cluster_slot_migration_max_rate: u64 =>
        Directive::new("cluster-slot-migration-max-rate", MEMORY_U64, "0",
        "Maximum bytes per second sent by a slot migration; 0 means no limit.");
    ClusterSlotMigrationSyncBufferDrainTimeout => Directive::new("cluster-slot-migration-sync-buffer-drain-timeout", int(0, LONG_MAX), "60000",
        "Milliseconds for a migration target to apply buffered writes.")
        .hidden().unsupported("this timeout is not configurable");
    ClusterSlotMigrationWritePauseTimeout, cluster_slot_migration_write_pause_timeout: Duration =>
        Directive::new("cluster-slot-migration-write-pause-timeout", millis(1, INT_MAX), "10000",
        "Maximum milliseconds to pause writes for a slot migration's handoff. On timeout, writes resume and \
         the handoff is retried. Also limits the pause for MIGRATE of a key that keeps changing.");
    ClusterSlotStatsEnabled, cluster_slot_stats_enabled: bool =>
        Directive::new("cluster-slot-stats-enabled", ANY_SLOT_STATS, "no",
        "Track time and bytes per slot for CLUSTER SLOT-STATS. Every value except `no` tracks both.");
    ClusterTransactionTimeout, cluster_transaction_timeout: Duration =>
        Directive::new("cluster-transaction-timeout", millis(100, INT_MAX), "10000",
        "Milliseconds after which a request over several shards, or a command that waits for the keys of such a \
         request, fails without effect.").cluster_wide();
    ClusterVoting, cluster_voting: ClusterVoting => Directive::new("cluster-voting", choice(), "auto",
        "When this node may be a Raft voter. `auto` prefers nodes with data. `as-primary` votes only as the primary \
         of slots. `witness` votes without data, and automatic formation gives it none.").identity();
    ClusterWaiterPromiseTime, cluster_waiter_promise_ms: u64 =>
        Directive::new("cluster-waiter-promise-time", uint64(1, INT_MAX), "1000",
        "For tests: milliseconds for which writes wait for a blocked client that is about to take an element.").hidden();
    CommandlogLargeReplyMaxLen, commandlog_large_reply_max_len: usize =>
        Directive::new("commandlog-large-reply-max-len", count(0, LONG_MAX), "128",
        "Maximum large-reply entries in COMMANDLOG.");
    CommandlogLargeRequestMaxLen, commandlog_large_request_max_len: usize =>
        Directive::new("commandlog-large-request-max-len", count(0, LONG_MAX), "128",
        "Maximum large-request entries in COMMANDLOG.");
    CommandlogReplyLargerThan, commandlog_reply_larger_than: Option<u64> =>
        Directive::new("commandlog-reply-larger-than", THRESHOLD, "1048576",
        "Reply size threshold for COMMANDLOG, in bytes; -1 logs nothing, 0 logs every command.");
    CommandlogRequestLargerThan, commandlog_request_larger_than: Option<u64> =>
        Directive::new("commandlog-request-larger-than", THRESHOLD, "1048576",
        "Request size threshold for COMMANDLOG, in bytes; -1 logs nothing, 0 logs every command.");
    CoolAfterEveryCommand, cool_after_every_command: bool => Directive::new("cool-after-every-command", BOOL, "no",
        "For tests: pack every value, or move it to `tier-dir`, after each command that uses it.").hidden().fixed();
    CrashLogEnabled => Directive::new("crash-log-enabled", BOOL, "yes", "Log a report when the server crashes.")
        .unsupported("crash reports cannot be disabled");
    CrashMemcheckEnabled => Directive::new("crash-memcheck-enabled", BOOL, "yes",
        "Test memory after a crash.").ignored("memory is not tested after a crash");
    Daemonize, daemonize: bool =>
        Directive::new("daemonize", BOOL, "no", "Run in the background and write `pidfile`.").fixed();
    Databases, databases: u32 => Directive::new("databases", uint32(1, INT_MAX), "16",
        "Number of databases.").fixed();
    Dbfilename, dbfilename: String => Directive::new("dbfilename", TEXT, "dump.rdb",
        "Name of the snapshot file, inside `dir`.").protected().check(db_file_name);
    DebugContext => Directive::new("debug-context", TEXT, "",
        "For tests: a label for crash reports.").hidden().unsupported("crash reports have no label");
    Dir, dir: PathBuf => Directive::new("dir", DIRECTORY, ".",
        "Working directory: snapshots and append-only files live here.").protected().fallible().identity();
    DisableThp => Directive::new("disable-thp", BOOL, "yes",
        "Turn transparent huge pages off for this process.").fixed().ignored("without fork, huge pages cost no copying");
    DualChannelReplicationEnabled => Directive::new("dual-channel-replication-enabled", BOOL, "no",
        "Send the snapshot to a replica over a second connection.").ignored(ONE_CHANNEL);
    DynamicHz => Directive::new("dynamic-hz", BOOL, "yes",
        "Run background tasks more often with many clients.").ignored("each worker manages its own clients");
    EnableDebugAssert => Directive::new("enable-debug-assert", BOOL, "no",
        "For tests: check additional assertions.").hidden().fixed().ignored("assertions are selected at compile time");
    EnableDebugCommand, enable_debug_command: Guard => Directive::new("enable-debug-command", choice(), "no",
        "Allow DEBUG on no connections, all connections, or only local ones.").fixed();
    EnableModuleCommand, enable_module_command: Guard => Directive::new("enable-module-command", choice(), "no",
        "Allow MODULE on no connections, all connections, or only local ones.").fixed();
    EnableProtectedConfigs, enable_protected_configs: Guard =>
        Directive::new("enable-protected-configs", choice(), "no",
        "Allow CONFIG SET of protected directives, such as `dir`, on no connections, all, or only local ones.").fixed();
    EncryptionKeyFile, encryption_key_file: Option<PathBuf> => Directive::new("encryption-key-file", PATH, "",
        "Key file for encrypting snapshots and the append-only file; empty disables encryption. Each line has \
         an ID and 64 hexadecimal digits. The first key encrypts, and any key can decrypt. CONFIG SET reloads \
         the file.").reread().fallible();
    ExtendedRedisCompatibility => Directive::new("extended-redis-compatibility", BOOL, "no",
        "Identify as Redis to clients.").ignored("the server always identifies as Redis");
    HashMaxListpackEntries, hash_max_listpack_entries: usize =>
        Directive::new("hash-max-listpack-entries", count(0, LONG_MAX), "512",
        "Maximum fields in a listpack-encoded hash.").alias("hash-max-ziplist-entries");
    HashMaxListpackValue, hash_max_listpack_value: usize =>
        Directive::new("hash-max-listpack-value", size(0, SIZE_MAX), "64",
        "Maximum bytes per field or value in a listpack-encoded hash.").alias("hash-max-ziplist-value");
    HashSeed => Directive::new("hash-seed", TEXT, "",
        "Seed of the hash function, which determines the order of SCAN.")
        .fixed().ignored("the seed is not configurable");
    HideUserDataFromLog, hide_user_data_from_log: bool => Directive::new("hide-user-data-from-log", BOOL, "no",
        "Keep keys and values out of the log. Output of DEBUG and of scripts is not affected.");
    HllSparseMaxBytes, hll_sparse_max_bytes: usize => Directive::new("hll-sparse-max-bytes", size(0, SIZE_MAX), "3000",
        "Maximum bytes of a sparse HyperLogLog.");
    Hz, hz: u32 => Directive::new("hz", uint32(0, INT_MAX), "10", "Background task runs per second, 1 to 500.");
    IgnoreWarnings => Directive::new("ignore-warnings", TEXT, "",
        "Names of start-up warnings that do not stop the start.").ignored("warnings never prevent startup");
    ImportMode, import_mode: bool => Directive::new("import-mode", BOOL, "no",
        "Suspend expiry and eviction while importing data from another server. Writes fail at `maxmemory`. \
         Connections that use CLIENT IMPORT-SOURCE can see expired keys.");
    Include => Directive::new("include", lines(1, 1), "",
        "Include another configuration file here. The path may contain wildcards.");
    IoThreads, io_threads: usize => Directive::new("io-threads", count(1, 512), "",
        "Maximum number of worker threads that serve clients and run commands. The server uses as many as \
         its load needs. Defaults to the number of cores.").alias("threads").fixed().computed(cores);
    IoThreadsAlwaysActive, io_threads_always_active: bool => Directive::new("io-threads-always-active", BOOL, "no",
        "Spread connections over all worker threads, even if fewer would keep up.").hidden();
    IoThreadsDoReads => Directive::new("io-threads-do-reads", BOOL, "no",
        "Let I/O threads read as well.").fixed().ignored("every worker reads, runs and writes");
    JemallocBgThread, jemalloc_bg_thread: bool => Directive::new("jemalloc-bg-thread", BOOL, "yes",
        "Let the allocator release memory in a background thread.");
    KeyLoadDelay, key_load_delay: i64 => Directive::new("key-load-delay", int(i32::MIN as i64, INT_MAX), "0",
        "For tests: microseconds to wait after loading each key; -N waits one microsecond per N keys.").hidden();
    KeyMemoryHistograms => Directive::new("key-memory-histograms", BOOL, "no",
        "Keep histograms of memory per key.").unsupported("these histograms are not collected");
    LatencyMonitorThreshold, latency_monitor_threshold_ms: u64 =>
        Directive::new("latency-monitor-threshold", uint64(0, LONG_MAX), "0",
        "Minimum duration of events recorded for LATENCY, in milliseconds; 0 disables recording.");
    LatencyTracking, latency_tracking: bool =>
        Directive::new("latency-tracking", BOOL, "yes", "Keep a latency histogram per command.");
    LatencyTrackingInfoPercentiles, latency_percentiles: Vec<f64> =>
        Directive::new("latency-tracking-info-percentiles", PERCENTILES, "50 99 99.9",
        "Percentiles that INFO latencystats shows.");
    LazyexpireNestedArbitraryKeys => Directive::new("lazyexpire-nested-arbitrary-keys", BOOL, "yes",
        "For tests: delete expired keys that a script touches undeclared.").hidden()
        .unsupported("expiry inside scripts and transactions is not configurable");
    LazyfreeLazyEviction, lazyfree_lazy_eviction: bool => Directive::new("lazyfree-lazy-eviction", BOOL, "no",
        "Free evicted values in the background.");
    LazyfreeLazyExpire => Directive::new("lazyfree-lazy-expire", BOOL, "no",
        "Free expired values in the background.")
        .ignored(ALWAYS_LAZY);
    LazyfreeLazyServerDel => Directive::new("lazyfree-lazy-server-del", BOOL, "no",
        "Free overwritten values in the background.")
        .ignored(ALWAYS_LAZY);
    LazyfreeLazyUserDel => Directive::new("lazyfree-lazy-user-del", BOOL, "no", "Make DEL behave like UNLINK.")
        .ignored(ALWAYS_LAZY);
    LazyfreeLazyUserFlush => Directive::new("lazyfree-lazy-user-flush", BOOL, "no",
        "Make ASYNC the default for FLUSHDB, FLUSHALL, SCRIPT FLUSH and FUNCTION FLUSH.")
        .ignored("the default flush mode is not configurable");
    LfuDecayTime, lfu_decay_minutes: u32 => Directive::new("lfu-decay-time", uint32(0, INT_MAX), "1",
        "Minutes after which a key's LFU counter is decremented; 0 disables decay.");
    LfuLogFactor, lfu_log_factor: u32 =>
        Directive::new("lfu-log-factor", uint32(0, INT_MAX), "10", "Higher values make LFU counters grow more slowly.");
    ListCompressDepth => Directive::new("list-compress-depth", int(0, INT_MAX), "0",
        "Number of uncompressed nodes at each end of a list; 0 disables compression.")
        .unsupported("list nodes are never compressed in memory");
    ListMaxListpackSize, list_max_listpack_size: i32 =>
        Directive::new("list-max-listpack-size", int32(i32::MIN as i64, INT_MAX), "-2",
        "Size of a list node: entries if positive; -1 to -5 are 4, 8, 16, 32, 64 \
         kilobytes.").alias("list-max-ziplist-size");
    LoadingProcessEventsIntervalBytes => Directive::new("loading-process-events-interval-bytes", int(1024, INT_MAX), "2097152",
        "Bytes to load between checks for client requests.").hidden()
        .ignored("other threads serve clients during a load");
    Loadmodule => Directive::new("loadmodule", lines(1, usize::MAX), "",
        "Ignored for the built-in JSON, search, time series and Bloom modules. Any other module prevents startup.");
    LocaleCollate => Directive::new("locale-collate", TEXT, "",
        "Collation locale for SORT ALPHA; empty uses the environment's locale.")
        .unsupported("SORT ALPHA compares bytes");
    LogFormat, log_format: LogFormat => Directive::new("log-format", choice(), "legacy",
        "Format of log lines.");
    LogTimestampFormat, log_timestamp_format: LogTimestampFormat =>
        Directive::new("log-timestamp-format", choice(), "auto",
        "Format of times in the log; auto means iso8601 for logfmt and json, and legacy otherwise.");
    Logfile, logfile: Option<PathBuf> =>
        Directive::new("logfile", PATH, "", "Log file; empty logs to standard output.").fixed();
    Loglevel, loglevel: LogLevel => Directive::new("loglevel", choice(), "notice",
        "Minimum severity of logged messages.");
    Lookahead => Directive::new("lookahead", int(1, INT_MAX), "16",
        "Pipelined commands to parse in advance.").ignored(FIXED_PREFETCH);
    LuaEnableInsecureApi => Directive::new("lua-enable-insecure-api", BOOL, "no",
        "Give scripts access to getfenv, setfenv and newproxy.")
        .hidden().protected().unsupported("the Lua sandbox is not configurable")
        .alias("lua-enable-deprecated-api");
    Masterauth, masterauth: Arc<[u8]> =>
        Directive::new("masterauth", SECRET, "", "Password for authenticating to the primary.")
        .alias("primaryauth");
    Masteruser, masteruser: Arc<[u8]> =>
        Directive::new("masteruser", BINARY, "", "ACL user for authenticating to the primary.")
        .alias("primaryuser");
    MaxNewConnectionsPerCycle => Directive::new("max-new-connections-per-cycle", int(1, 1000), "10",
        "Connections to accept at a time.").ignored(ACCEPT_THREAD);
    MaxNewTlsConnectionsPerCycle => Directive::new("max-new-tls-connections-per-cycle", int(1, 1000), "1",
        "TLS connections to accept at a time.").ignored(ACCEPT_THREAD);
    Maxclients, maxclients: usize =>
        Directive::new("maxclients", count(1, u32::MAX as i64), "10000", "Maximum connected clients.").fallible();
    Maxmemory, maxmemory: u64 => Directive::new("maxmemory", MEMORY_U64, "0",
        "Limit for data in bytes, above which keys are evicted or writes rejected; 0 means no limit. Everything else lives in \
         a reserve beside it (docs/guide/memory.md).");
    MaxmemoryClients, maxmemory_clients: i64 => Directive::new("maxmemory-clients", MEMORY_OR_PERCENT, "0",
        "Limit for all client buffers together, in bytes or as a percentage of maxmemory. The largest client \
         is disconnected first; 0 means 22 % of the reserve beside maxmemory.");
    MaxmemoryEvictionTenacity, maxmemory_eviction_tenacity: u8 =>
        Directive::new("maxmemory-eviction-tenacity", uint8(0, 100), "10",
        "How much latency eviction may add, from 0 (minimal) to 100 (unlimited).");
    MaxmemoryPolicy, maxmemory_policy: MaxmemoryPolicy => Directive::new("maxmemory-policy", choice(), "noeviction",
        "Eviction policy at maxmemory. The allkeys policies consider all keys, and the volatile policies only \
         keys with a TTL. They evict the least recently used key, the least frequently used, a random one, or \
         the next to expire. The lrm policies evict the least recently modified key. The lrfu policies weigh \
         recency and frequency, and usually miss least.").cluster_wide();
    MaxmemorySamples, maxmemory_samples: usize => Directive::new("maxmemory-samples", count(1, INT_MAX), "5",
        "Number of keys compared per evicted key. Values above 320 act like 320. The random policies ignore it.");
    MinInSyncReplicas => Directive::new("min-in-sync-replicas", TEXT, "auto",
        "Minimum in-sync replicas for a cluster primary to accept writes; 0 disables the check. `auto` means 1 if the \
         stated shape has two replicas or more, and makes writes wait for `cluster-node-timeout` before they fail. \
         A number above 0 also makes a failed shard wait for its members without the limit of `cluster-primary-wait-time`.")
        .check(replica_count);
    MinIoThreadsAvoidCopyReply => Directive::new("min-io-threads-avoid-copy-reply", int(0, INT_MAX), "7",
        "Minimum I/O threads for zero-copy replies.").hidden().ignored(FIXED_REPLY_COPY);
    MinReplicasMaxLag, min_replicas_max_lag_s: i64 => Directive::new("min-replicas-max-lag", int(0, INT_MAX), "10",
        "Maximum seconds since a replica's last acknowledgement for it to count toward \
         min-replicas-to-write.").alias("min-slaves-max-lag").cluster_wide();
    MinReplicasToWrite, min_replicas_to_write: usize => Directive::new("min-replicas-to-write", count(0, INT_MAX), "0",
        "Reject writes unless this many replicas are connected and within min-replicas-max-lag; 0 disables \
         the check.").alias("min-slaves-to-write").cluster_wide();
    MinStringSizeAvoidCopyReply => Directive::new("min-string-size-avoid-copy-reply", int(0, INT_MAX), "16384",
        "Minimum bytes for a zero-copy reply.").hidden().ignored(FIXED_REPLY_COPY);
    MinStringSizeAvoidCopyReplyThreaded => Directive::new("min-string-size-avoid-copy-reply-threaded", int(0, INT_MAX), "65536",
        "Minimum bytes for a zero-copy reply with I/O threads.").hidden().ignored(FIXED_REPLY_COPY);
    ModuleCompatibility, module_compatibility: ModuleCompatibility =>
        Directive::new("module-compatibility", choice(), "auto",
        "Whether the search, JSON and Bloom filter commands reply like the modules of `redis` or of `valkey`. `auto` \
         decides for each connection by the name of its client library.");
    Mptcp => Directive::new("mptcp", BOOL, "no",
        "Accept Multipath TCP connections.").fixed().ignored(NO_MPTCP);
    NoAppendfsyncOnRewrite, no_appendfsync_on_rewrite: bool => Directive::new("no-appendfsync-on-rewrite", BOOL, "no",
        "Do not fsync the append-only file during a snapshot or rewrite.");
    NotifyKeyspaceEvents, notify_keyspace_events: i64 => Directive::new("notify-keyspace-events", EVENTS, "",
        "Keyspace notifications to publish. K and E select the channels, the other letters select event \
         classes, and A stands for most classes. S, T, I and V select the channels that name hash fields.")
        .cluster_wide();
    OomScoreAdj, oom_score_adj: OomScoreAdj => Directive::new("oom-score-adj", OOM_SCORE_MODE, "no",
        "Let the server adjust its score for the kernel's OOM killer.").fallible();
    OomScoreAdjValues => Directive::new("oom-score-adj-values", custom(DirectiveKind::OomScores), "0 200 800",
        "OOM scores for a primary, a replica and a child process. Holdfast has no child processes.").fallible();
    Pidfile, pidfile: String => Directive::new("pidfile", TEXT, "",
        "Process ID file. If empty, daemonize uses a default path.").fixed();
    Port, port: u16 => Directive::new("port", PORT, "6379", "TCP port; 0 disables it.").fallible().identity();
    PrefetchBatchMaxSize => Directive::new("prefetch-batch-max-size", int(0, 128), "16",
        "Keys to prefetch at a time.").ignored(FIXED_PREFETCH);
    ProcTitleTemplate, proc_title_template: String =>
        Directive::new("proc-title-template", TEXT, "{title} {listen-addr} {server-mode}",
        "Title of the process.").check(title_template);
    PropagationErrorBehavior, propagation_error_behavior: PropagationErrors =>
        Directive::new("propagation-error-behavior", choice(), "ignore",
        "What to do when the replication stream or the append-only file holds a command that fails. A cluster \
         replica always requests a full synchronization.");
    ProtectedMode, protected_mode: bool => Directive::new("protected-mode", BOOL, "yes",
        "Accept only local connections while the default user has no password, regardless of `bind`. This \
         includes the cluster bus.");
    ProtoMaxBulkLen, proto_max_bulk_len: usize => Directive::new("proto-max-bulk-len", STRING_LEN, "536870912",
        "Maximum bytes of one argument or string value.");
    RdbDelSyncFiles => Directive::new("rdb-del-sync-files", BOOL, "no",
        "Delete snapshot files that were created only for replication.")
        .unsupported("deleting RDB files after a synchronization is not supported");
    RdbDialect, rdb_dialect: RdbDialect => Directive::new("rdb-dialect", choice(), "redis",
        "Snapshot and DUMP format for hashes with expiring fields: `redis` is RDB version 12 (Redis 7.4), \
         `valkey` is version 80 (Valkey 9). Data that only Redis 8 supports always uses the Redis format.");
    RdbKeySaveDelay, rdb_key_save_delay: i64 => Directive::new("rdb-key-save-delay", int(i32::MIN as i64, INT_MAX), "0",
        "For tests: microseconds to wait after saving each key; -N waits one microsecond per N keys.").hidden();
    RdbSaveIncrementalFsync, rdb_save_incremental_fsync: bool =>
        Directive::new("rdb-save-incremental-fsync", BOOL, "yes",
        "Fsync incrementally while writing a snapshot.");
    RdbSkipUnsupportedModules, rdb_skip_unsupported_modules: bool =>
        Directive::new("rdb-skip-unsupported-modules", BOOL, "no",
        "Skip the keys of module types that Holdfast cannot load, in a file or a full synchronization, and log their \
         number. Otherwise such a key stops the load. `holdfast check-rdb` lists these keys.");
    RdbVersionCheck => Directive::new("rdb-version-check", keywords(RDB_VERSION_CHECK), "strict",
        "Whether to try loading unknown RDB versions.").unsupported("unknown versions are always refused");
    Rdbchecksum, rdbchecksum: bool => Directive::new("rdbchecksum", BOOL, "yes",
        "End snapshot files with a checksum and verify it.").fixed();
    Rdbcompression, rdbcompression: RdbCompression => Directive::new("rdbcompression", choice(), "yes",
        "How snapshot files, the base of the append-only file and backups are compressed. `yes` and `lzf` compress \
         each string. `lz4` and `zstd` compress the whole file, which Redis cannot read.");
    RdmaBind => Directive::new("rdma-bind", words(16), "",
        "Addresses for RDMA connections.").unsupported(NO_RDMA);
    RdmaCompletionVector => Directive::new("rdma-completion-vector", int(-1, 1024), "-1",
        "Completion vector for RDMA connections.").fixed().ignored(NO_RDMA);
    RdmaPort => Directive::new("rdma-port", PORT, "0",
        "Port for RDMA connections.").unsupported(NO_RDMA);
    RdmaRxSize => Directive::new("rdma-rx-size", size(0, SIZE_MAX), "1048576",
        "Bytes per RDMA receive buffer.").fixed().ignored(NO_RDMA);
    RenameCommand => Directive::new("rename-command", lines(2, 2), "",
        "Rename a command. An empty name disables it.");
    ReplBacklogSize, repl_backlog_size: usize => Directive::new("repl-backlog-size", size(1, SIZE_MAX), "1048576",
        "Bytes of past writes kept for replicas that reconnect. They do not count toward maxmemory.");
    ReplBacklogTtl, repl_backlog_ttl_s: i64 => Directive::new("repl-backlog-ttl", int(0, LONG_MAX), "3600",
        "Seconds without a replica after which the backlog is freed; 0 keeps it.");
    ReplCompression, repl_compression: ReplCompression => Directive::new("repl-compression", choice(), "no",
        "The best codec for replication links. A link is compressed only if both servers allow it. `zstd` also allows \
         `lz4`, and `yes` means `lz4`. A change applies to new links.");
    ReplDisableTcpNodelay, repl_disable_tcp_nodelay: bool => Directive::new("repl-disable-tcp-nodelay", BOOL, "no",
        "Send fewer packets to replicas, at the cost of higher latency.");
    ReplDisklessLoad, repl_diskless_load: DisklessLoad => Directive::new("repl-diskless-load", choice(), "auto",
        "How a replica loads a full synchronization. `swapdb` serves the old data meanwhile, and needs memory for \
         both. If that runs out, the next attempt uses the disk. `disabled` stores the snapshot on disk, drops the \
         old data, and then loads. `auto` is `swapdb` if both fit in `maxmemory` and the container's limit, and \
         `on-empty-db` if there is no old data; otherwise they are `disabled`. `flushdb` and `flush-before-load` \
         drop the old data first, and need no disk.");
    ReplDisklessSync, repl_diskless_sync: bool => Directive::new("repl-diskless-sync", BOOL, "yes",
        "Send a full synchronization without a file.");
    ReplDisklessSyncDelay, repl_diskless_sync_delay: Duration =>
        Directive::new("repl-diskless-sync-delay", seconds(0, INT_MAX), "5",
        "Seconds to wait for more replicas before a full synchronization. An empty cluster node does not wait.");
    ReplDisklessSyncMaxReplicas, repl_diskless_sync_max_replicas: usize =>
        Directive::new("repl-diskless-sync-max-replicas", count(0, INT_MAX), "0",
        "Start a diskless sync early once this many replicas are waiting; 0 always waits for the full delay.");
    ReplMptcp => Directive::new("repl-mptcp", BOOL, "no",
        "Connect to the primary over Multipath TCP.").fixed().ignored(NO_MPTCP);
    ReplPingReplicaPeriod, repl_ping_replica_period_s: i64 =>
        Directive::new("repl-ping-replica-period", int(1, INT_MAX), "10",
        "Seconds between a primary's pings to its replicas.").alias("repl-ping-slave-period");
    ReplRdbChannel => Directive::new("repl-rdb-channel", BOOL, "yes",
        "Send the snapshot to a replica over a second connection.").hidden().ignored(ONE_CHANNEL);
    ReplTimeout, repl_timeout: Duration => Directive::new("repl-timeout", seconds(1, INT_MAX), "60",
        "Seconds of inactivity after which a replication link is closed.");
    ReplicaAnnounceIp, replica_announce_ip: Arc<[u8]> => Directive::new("replica-announce-ip", BINARY, "",
        "Address that a replica advertises to its primary.").alias("slave-announce-ip").identity();
    ReplicaAnnouncePort, replica_announce_port: u16 => Directive::new("replica-announce-port", PORT, "0",
        "Port that a replica advertises to its primary.").alias("slave-announce-port").identity();
    ReplicaAnnounced, replica_announced: bool =>
        Directive::new("replica-announced", BOOL, "yes", "Let Sentinel list this replica.");
    ReplicaFullSyncBufferLimit => Directive::new("replica-full-sync-buffer-limit", size(0, SIZE_MAX), "0",
        "Bytes of writes that a replica buffers during a full synchronization.")
        .ignored("the primary buffers these writes; see reserve-shares");
    ReplicaIgnoreDiskWriteErrors => Directive::new("replica-ignore-disk-write-errors", BOOL, "no",
        "Keep a replica running after disk errors.").ignored("a replica always logs the error and continues");
    ReplicaIgnoreMaxmemory, replica_ignore_maxmemory: bool => Directive::new("replica-ignore-maxmemory", BOOL, "yes",
        "Leave eviction to the primary.").alias("slave-ignore-maxmemory");
    ReplicaLagMax, replica_lag_max_ms: u64 => Directive::new("replica-lag-max", uint64(50, INT_MAX), "500",
        "Milliseconds an in-sync cluster replica has to acknowledge a write. After that, the primary stops \
         waiting for it, and it is not promoted until it catches up.");
    ReplicaLazyFlush => Directive::new("replica-lazy-flush", BOOL, "no",
        "Free a replica's old data in the background before a full \
         synchronization.").alias("slave-lazy-flush").ignored("old data is always freed in the background");
    ReplicaPriority, replica_priority: u32 => Directive::new("replica-priority", uint32(0, INT_MAX), "100",
        "Sentinel promotes the replica with the lowest value first; 0 prevents promotion.").alias("slave-priority")
        .identity();
    ReplicaReadOnly, replica_read_only: bool => Directive::new("replica-read-only", BOOL, "yes",
        "Refuse clients' writes on a replica.").alias("slave-read-only");
    ReplicaServeStaleData, replica_serve_stale_data: bool => Directive::new("replica-serve-stale-data", BOOL, "yes",
        "Answer reads on a replica that has lost its primary.").alias("slave-serve-stale-data");
    Replicaof, replicaof: Option<(String, u16)> => Directive::new("replicaof", HOST_AND_PORT, "",
        "Host and port of the primary to replicate from.").alias("slaveof").fixed();
    ReplicationAcks, replication_acks: ReplicationAcks => Directive::new("replication-acks", choice(), "in-sync",
        "When a cluster primary replies. `in-sync` waits until all in-sync replicas have the data, so a \
         failover loses no acknowledged write. `none` does not wait for replicas.");
    ReportedRedisVersion, reported_redis_version: String =>
        Directive::new("reported-redis-version", TEXT, REDIS_VERSION,
        "Redis version that HELLO and INFO report. Clients use it to choose features. It does not change how \
         commands behave.").check(version_number);
    Requirepass, requirepass: Arc<[u8]> =>
        Directive::new("requirepass", SECRET, "", "Password of the default user; empty means none.");
    ReserveShares => Directive::new("reserve-shares", words(64), "",
        "Sizes that replace shares of the reserve beside maxmemory, as in `scripts 2gb queries 500mb`. The names are \
         commands, log, queries, scripts and snapshot. A share that is not named follows `maxmemory` \
         (docs/guide/memory.md).").check(super::shares::check);
    SanitizeDumpPayload => Directive::new("sanitize-dump-payload", choice::<Sanitize>(), "no",
        "Which RESTORE payloads and files are fully validated on load.")
        .ignored("payloads are always checked in depth");
    Save, save_points: Vec<SavePoint> => Directive::new("save", SAVE_POINTS, "3600 1 300 100 60 10000",
        "Save points, as pairs of seconds and number of changes; empty disables automatic snapshots.");
    SearchCursorMaxIdle, search_cursor_max_idle_ms: u64 =>
        Directive::new("search-cursor-max-idle", uint64(1, LONG_MAX), "300000",
        "Milliseconds after which an unused cursor of FT.AGGREGATE is deleted.");
    SearchDefaultDialect, search_default_dialect: u8 => Directive::new("search-default-dialect", uint8(1, 4), "1",
        "Query dialect of search commands that have no DIALECT argument.");
    SearchEnableUnstableFeatures => Directive::new("search-enable-unstable-features", BOOL, "no",
        "Allow the search features that Redis offers as a preview, such as the reducer COLLECT.")
        .ignored("these features are always available");
    SearchMaxAggregateResults, search_max_aggregate_results: usize =>
        Directive::new("search-max-aggregate-results", count(0, LONG_MAX), "2147483648",
        "Maximum number of rows that FT.AGGREGATE returns.");
    SearchMaxPrefixExpansions, search_max_prefix_expansions: usize =>
        Directive::new("search-max-prefix-expansions", count(1, LONG_MAX), "200",
        "Maximum number of words that get a score of their own in one pattern or fuzzy term. All words still match.");
    SearchMaxSearchResults, search_max_search_results: usize =>
        Directive::new("search-max-search-results", count(0, LONG_MAX), "1000000",
        "Maximum number of results that FT.SEARCH returns.");
    SearchMaxTimeout, search_max_timeout_ms: u64 => Directive::new("search-max-timeout", uint64(0, LONG_MAX), "60000",
        "Milliseconds up to which the TIMEOUT argument of a query can exceed search-timeout; 0 means no limit.");
    SearchMinPrefix, search_min_prefix: usize => Directive::new("search-min-prefix", count(1, LONG_MAX), "2",
        "Minimum number of bytes in a prefix, suffix or infix term of a query.");
    SearchOnTimeout, search_on_timeout: SearchOnTimeout => Directive::new("search-on-timeout", choice(), "fail",
        "What a query does when it times out: `fail` replies with an error, `return` with the results so far.");
    SearchTimeout, search_timeout_ms: u64 => Directive::new("search-timeout", uint64(0, LONG_MAX), "5000",
        "Milliseconds that a query may take unless it has a TIMEOUT argument; 0 means no limit.");
    SentinelMasterName, sentinel_master_name: String => Directive::new("sentinel-master-name", TEXT, "mymaster",
        "Name under which clients of the sentinel port ask for the primary.").check(master_name).fixed();
    SentinelPassword, sentinel_password: Arc<[u8]> => Directive::new("sentinel-password", SECRET, "",
        "Password of the sentinel port, which reveals only addresses. Empty means none, even if `requirepass` is set.");
    SentinelPort, sentinel_port: u16 => Directive::new("sentinel-port", PORT, "0",
        "TCP port on which a cluster node tells Sentinel clients the primary's standalone port; 0 disables it.").fixed();
    SentinelTlsPort, sentinel_tls_port: u16 => Directive::new("sentinel-tls-port", PORT, "0",
        "Like `sentinel-port`, with TLS.").fixed();
    ServerCpulist => Directive::new("server_cpulist", TEXT, "",
        "CPUs for the workers.").fixed().ignored("the OS schedules the workers")
        .alias("server-cpulist");
    SetMaxIntsetEntries, set_max_intset_entries: usize =>
        Directive::new("set-max-intset-entries", count(0, LONG_MAX), "512",
        "Maximum members in an intset-encoded set.");
    SetMaxListpackEntries, set_max_listpack_entries: usize =>
        Directive::new("set-max-listpack-entries", count(0, LONG_MAX), "128",
        "Maximum members in a listpack-encoded set.");
    SetMaxListpackValue, set_max_listpack_value: usize =>
        Directive::new("set-max-listpack-value", size(0, SIZE_MAX), "64",
        "Maximum bytes per member in a listpack-encoded set.");
    SetProcTitle, set_proc_title: bool => Directive::new("set-proc-title", BOOL, "yes",
        "Show the server's state in the title of the process.").fixed();
    ShutdownOnSigint, shutdown_on_sigint: i64 =>
        Directive::new("shutdown-on-sigint", flags(SHUTDOWN_ON_SIGNAL), "default",
        "SHUTDOWN options to use on SIGINT.");
    ShutdownOnSigterm, shutdown_on_sigterm: i64 =>
        Directive::new("shutdown-on-sigterm", flags(SHUTDOWN_ON_SIGNAL), "default",
        "SHUTDOWN options to use on SIGTERM.");
    ShutdownTimeout, shutdown_timeout: Duration => Directive::new("shutdown-timeout", seconds(0, INT_MAX), "10",
        "Maximum seconds to wait for lagging replicas during shutdown; 0 does not wait.");
    SlotMigrationMaxFailoverReplBytes => Directive::new("slot-migration-max-failover-repl-bytes", TEXT, "0",
        "Bytes left to send at which a slot migration pauses writes; -1 means no limit.")
        .check(size_or_unlimited).unsupported("use cluster-slot-migration-handoff-max-lag-bytes");
    SlowlogEntryMaxArgc, slowlog_entry_max_argc: usize =>
        Directive::new("slowlog-entry-max-argc", count(2, INT_MAX), "32",
        "Maximum arguments per entry in SLOWLOG and COMMANDLOG.");
    SlowlogEntryMaxStringLen, slowlog_entry_max_string_len: usize =>
        Directive::new("slowlog-entry-max-string-len", count(1, LONG_MAX), "128",
        "Maximum bytes per argument in SLOWLOG and COMMANDLOG.");
    SlowlogLogSlowerThan, slowlog_log_slower_than_us: Option<u64> =>
        Directive::new("slowlog-log-slower-than", THRESHOLD, "10000",
        "Execution time threshold for SLOWLOG, in microseconds; -1 logs nothing, 0 logs every command.")
        .alias("commandlog-execution-slower-than");
    SlowlogMaxLen, slowlog_max_len: usize =>
        Directive::new("slowlog-max-len", count(0, LONG_MAX), "128", "Maximum entries in SLOWLOG.")
        .alias("commandlog-slow-execution-max-len");
    SocketMarkId => Directive::new("socket-mark-id", int(0, u32::MAX as i64), "0",
        "Mark of listening sockets for packet filters.").fixed()
        .ignored("sockets are not marked");
    StandaloneOrderedPipelines, standalone_ordered_pipelines: bool =>
        Directive::new("standalone-ordered-pipelines", BOOL, "yes",
        "Run the commands of a pipeline on the standalone port in order. With `no`, commands for different shards run \
         at the same time, and only those for the same slot keep their order.").cluster_wide();
    StandalonePort, standalone_port: u16 => Directive::new("standalone-port", PORT, "0",
        "TCP port on which a cluster node acts as one standalone server, for clients without cluster support; 0 \
         disables it. Set it on all nodes.").fixed();
    StandaloneTlsPort, standalone_tls_port: u16 => Directive::new("standalone-tls-port", PORT, "0",
        "Like `standalone-port`, with TLS.").fixed();
    StopWritesOnBgsaveError, stop_writes_on_bgsave_error: bool =>
        Directive::new("stop-writes-on-bgsave-error", BOOL, "yes",
        "Refuse writes after a snapshot failed.");
    StreamIdmpDuration, stream_idmp_duration_s: u32 => Directive::new("stream-idmp-duration", uint32(1, 86_400), "100",
        "Seconds for which a new stream remembers an idempotent ID (XADD IDMP).");
    StreamIdmpMaxsize, stream_idmp_maxsize: u32 => Directive::new("stream-idmp-maxsize", uint32(1, 10_000), "100",
        "Maximum idempotent IDs that a new stream remembers per producer.");
    StreamNodeMaxBytes, stream_node_max_bytes: usize =>
        Directive::new("stream-node-max-bytes", size(0, SIZE_MAX), "4096",
        "Maximum bytes per stream node; 0 means no limit.");
    StreamNodeMaxEntries, stream_node_max_entries: u64 =>
        Directive::new("stream-node-max-entries", uint64(0, LONG_MAX), "100",
        "Maximum entries per stream node; 0 means no limit.");
    Supervised, supervised: Supervised => Directive::new("supervised", choice(), "no",
        "Service manager to notify when the server is ready.").fixed();
    SyslogEnabled, syslog_enabled: bool =>
        Directive::new("syslog-enabled", BOOL, "no", "Log to the system log as well.").fixed();
    SyslogFacility, syslog_facility: SyslogFacility => Directive::new("syslog-facility", choice(), "local0",
        "Facility in the system log.").fixed();
    SyslogIdent, syslog_ident: String =>
        Directive::new("syslog-ident", TEXT, "redis", "Name in the system log.").fixed();
    TcpBacklog, tcp_backlog: i32 => Directive::new("tcp-backlog", int32(0, INT_MAX), "511",
        "Maximum connections waiting to be accepted.").fixed();
    TcpKeepalive, tcp_keepalive: Duration => Directive::new("tcp-keepalive", seconds(0, INT_MAX), "300",
        "Idle seconds before sending TCP keepalive probes; 0 disables them.");
    TierDir, tier_dir: Option<PathBuf> => Directive::new("tier-dir", PATH, "",
        "Directory to which rarely used values move when memory is short; empty disables this. Needs `maxmemory`.").fixed();
    TierDurable, tier_durable: bool => Directive::new("tier-durable", BOOL, "no",
        "Let an AOF rewrite refer to the values in `tier-dir` instead of copying them. A start then needs both directories.");
    TierMaxSize, tier_max_size: u64 => Directive::new("tier-max-size", MEMORY_U64, "0",
        "Limit of the files in `tier-dir`, in bytes; 0 means half of the most free space at any start.");
    TierReadTimeout, tier_read_timeout: Duration => Directive::new("tier-read-timeout", millis(1, INT_MAX), "1000",
        "Milliseconds after which a read from `tier-dir` fails with IOERR.");
    TierSkipUnreadable, tier_skip_unreadable: bool => Directive::new("tier-skip-unreadable", BOOL, "no",
        "Skip the commands of the AOF, and of committed transactions over shards, whose values cannot be read from `tier-dir`. Their writes are lost.");
    Timeout, idle_timeout_s: i64 => Directive::new("timeout", int(0, INT_MAX), "0",
        "Seconds after which an idle client is disconnected; 0 disables the timeout.");
    TlsAuthClients, tls_auth_clients: TlsAuthClients => Directive::new("tls-auth-clients", choice(), "yes",
        "Whether TLS clients must present a certificate.").fallible();
    TlsAuthClientsUser, tls_user_field: TlsUserField => Directive::new("tls-auth-clients-user", choice(), "off",
        "Log a TLS client in as the ACL user that this field of its certificate names. If no enabled user \
         matches, the client starts as the default user.");
    TlsAutoReloadInterval, tls_auto_reload_interval: Duration =>
        Directive::new("tls-auto-reload-interval", seconds(0, INT_MAX), "0",
        "Seconds between checks for changed certificate and key files; 0 disables the checks.");
    TlsCaCertDir, tls_ca_cert_dir: String => Directive::new("tls-ca-cert-dir", TEXT, "",
        "Directory of trusted CA certificates.").reread().fallible();
    TlsCaCertFile, tls_ca_cert_file: String =>
        Directive::new("tls-ca-cert-file", TEXT, "", "File of trusted CA certificates.").reread().fallible();
    TlsCertFile, tls_cert_file: String =>
        Directive::new("tls-cert-file", TEXT, "", "Certificate of the server.").reread().fallible();
    TlsCiphers => Directive::new("tls-ciphers", TEXT, "", "Ciphers of TLS 1.2.").unsupported(BY_RUSTLS);
    TlsCiphersuites => Directive::new("tls-ciphersuites", TEXT, "", "Cipher suites of TLS 1.3.").unsupported(BY_RUSTLS);
    TlsClientCertFile, tls_client_cert_file: String => Directive::new("tls-client-cert-file", TEXT, "",
        "Certificate for outgoing connections; empty uses the server certificate.").reread().fallible();
    TlsClientKeyFile, tls_client_key_file: String =>
        Directive::new("tls-client-key-file", TEXT, "", "Private key of outgoing connections.").reread().fallible();
    TlsClientKeyFilePass, tls_client_key_file_pass: Arc<[u8]> =>
        Directive::new("tls-client-key-file-pass", SECRET, "", "Password for `tls-client-key-file`.").fallible();
    TlsCluster, tls_cluster: bool =>
        Directive::new("tls-cluster", BOOL, "no", "Use TLS between the nodes of a cluster, and to the target of MIGRATE.")
        .fallible();
    TlsDhParamsFile => Directive::new("tls-dh-params-file", TEXT, "",
        "Diffie-Hellman parameters.").unsupported(BY_RUSTLS);
    TlsKeyFile, tls_key_file: String => Directive::new("tls-key-file", TEXT, "", "Private key of the server.").reread()
        .fallible();
    TlsKeyFilePass, tls_key_file_pass: Arc<[u8]> =>
        Directive::new("tls-key-file-pass", SECRET, "", "Password for `tls-key-file`.").reread().fallible();
    TlsPort, tls_port: u16 => Directive::new("tls-port", PORT, "0", "TCP port for TLS; 0 disables it.").fallible()
        .identity();
    TlsPreferServerCiphers => Directive::new("tls-prefer-server-ciphers", BOOL, "no",
        "Choose ciphers in the server's order.").unsupported(BY_RUSTLS);
    TlsProtocols, tls_protocols: String => Directive::new("tls-protocols", TEXT, "",
        "Accepted TLS versions; empty accepts all secure versions.").fallible();
    TlsReplication, tls_replication: bool =>
        Directive::new("tls-replication", BOOL, "no", "Connect to the primary over TLS.").fallible();
    TlsSessionCacheSize, tls_session_cache_size: usize =>
        Directive::new("tls-session-cache-size", count(0, INT_MAX), "20480",
        "Maximum TLS sessions cached for resumption; 0 means one million.").fallible();
    TlsSessionCacheTimeout => Directive::new("tls-session-cache-timeout", int(0, INT_MAX), "300",
        "Seconds that a TLS session is kept.").unsupported(BY_RUSTLS);
    TlsSessionCaching, tls_session_caching: bool =>
        Directive::new("tls-session-caching", BOOL, "yes", "Let clients resume TLS sessions.").fallible();
    TrackingTableMaxKeys, tracking_table_max_keys: usize =>
        Directive::new("tracking-table-max-keys", count(0, LONG_MAX), "1000000",
        "Maximum keys tracked for client-side caching; 0 means no limit.");
    Unixsocket, unixsocket: String => Directive::new("unixsocket", TEXT, "",
        "Path of a Unix socket to listen on; empty disables it.").fixed();
    Unixsocketgroup, unixsocketgroup: String => Directive::new("unixsocketgroup", TEXT, "",
        "Group that owns the Unix socket; empty uses the process's group.").fixed();
    Unixsocketperm, unixsocketperm: u32 => Directive::new("unixsocketperm", MODE, "0",
        "Permissions of the Unix socket, in octal; 0 uses the system default.").fixed();
    UseExitOnPanic => Directive::new("use-exit-on-panic", BOOL, "no",
        "For tests: end quietly instead of aborting.").hidden()
        .unsupported("the reaction to a panic is not configurable");
    User => Directive::new("user", lines(1, usize::MAX), "", "Declares an ACL user: a name and its rules.");
    ValueCompression, value_compression: bool => Directive::new("value-compression", BOOL, "no",
        "Compress values in memory when they are idle, and those that move to `tier-dir`.");
    ValueCompressionIdle, value_compression_idle: Duration =>
        Directive::new("value-compression-idle", seconds(0, INT_MAX), "60",
        "Seconds without an access after which `value-compression` compresses a value.");
    VsetForceSingleThreadedExecution => Directive::new("vset-force-single-threaded-execution", BOOL, "no",
        "Run vector set commands without background threads.").ignored("commands always run on the client's worker");
    WatchdogPeriod => Directive::new("watchdog-period", int(0, INT_MAX), "0",
        "Milliseconds after which a stuck command is reported.").hidden().unsupported("no watchdog signal is used");
    ZsetMaxListpackEntries, zset_max_listpack_entries: usize =>
        Directive::new("zset-max-listpack-entries", count(0, LONG_MAX), "128",
        "Maximum members in a listpack-encoded sorted set.").alias("zset-max-ziplist-entries");
    ZsetMaxListpackValue, zset_max_listpack_value: usize =>
        Directive::new("zset-max-listpack-value", size(0, SIZE_MAX), "64",
        "Maximum bytes per member in a listpack-encoded sorted set.").alias("zset-max-ziplist-value");
}

/// Obsolete single-argument directives that Redis or Valkey still accepts in a file. They have no effect.
pub const DROPPED: &[&str] = &[
    "events-per-io-thread",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
];
