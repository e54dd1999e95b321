//! Typed accessors through which the rest of the server reads the configuration.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use super::choices::*;
use super::composite::{self, OutputClass, OutputLimit, SavePoint};
use super::{Config, Param};

macro_rules! flags {
    ($($name:ident => $param:ident),+ $(,)?) => { impl Config { $(
        #[doc = concat!("Whether the directive behind [`Param::", stringify!($param), "`] is `yes`.")]
        #[inline]
        pub fn $name(&self) -> bool { self.flag(Param::$param) }
    )+ } };
}

macro_rules! ports {
    ($($name:ident => $param:ident),+ $(,)?) => { impl Config { $(
        #[doc = concat!("The port of the directive behind [`Param::", stringify!($param), "`]; 0 is none.")]
        #[inline]
        pub fn $name(&self) -> u16 { u16::try_from(self.int(Param::$param)).unwrap_or(0) }
    )+ } };
}

macro_rules! choices {
    ($($name:ident => $param:ident: $type:ident),+ $(,)?) => { impl Config { $(
        #[doc = concat!("The choice of the directive behind [`Param::", stringify!($param), "`].")]
        #[inline]
        pub fn $name(&self) -> $type { $type::from_code(self.int(Param::$param)) }
    )+ } };
}

macro_rules! paths {
    ($($name:ident => $param:ident),+ $(,)?) => { impl Config { $(
        #[doc = concat!("The path of the directive behind [`Param::", stringify!($param), "`]; `None` if it is empty.")]
        pub fn $name(&self) -> Option<PathBuf> { self.path(Param::$param) }
    )+ } };
}

flags! {
    aof_disable_auto_gc => AofDisableAutoGc,
    aof_load_truncated => AofLoadTruncated,
    aof_timestamp_enabled => AofTimestampEnabled,
    aof_use_rdb_preamble => AofUseRdbPreamble,
    latency_tracking => LatencyTracking,
    no_appendfsync_on_rewrite => NoAppendfsyncOnRewrite,
}

ports! {
    port => Port,
}

choices! {
    acl_pubsub_default => AclPubsubDefault: AclPubsubDefault,
    appendfsync => Appendfsync: Appendfsync,
    enable_protected_configs => EnableProtectedConfigs: Guard,
    propagation_error_behavior => PropagationErrorBehavior: PropagationErrors,
    rdb_dialect => RdbDialect: RdbDialect,
    repl_diskless_load => ReplDisklessLoad: DisklessLoad,
    replication_acks => ReplicationAcks: ReplicationAcks,
    search_on_timeout => SearchOnTimeout: SearchOnTimeout,
    tls_user_field => TlsAuthClientsUser: TlsUserField,
}

paths! {
    aclfile => Aclfile,
    encryption_key_file => EncryptionKeyFile,
    logfile => Logfile,
}

impl Config {
    /// Returns the `dir` directive as an absolute path. The server makes this path its working directory at startup and
    /// after each `CONFIG SET dir`.
    pub fn dir(&self) -> PathBuf {
        self.path(Param::Dir).unwrap_or_default()
    }

    /// Returns `cluster-primary-wait-time` in ms, or `u64::MAX` for `forever`.
    pub fn cluster_primary_wait_ms(&self) -> u64 {
        let auto_ms = self.int(Param::ClusterNodeTimeout).unsigned_abs();
        crate::rules::parse_wait_time(&self.text(Param::ClusterPrimaryWaitTime), auto_ms).unwrap_or(auto_ms)
    }

    /// Returns the cluster bus port: `cluster-port` if it is set, otherwise the client port plus 10000. A TLS-only
    /// server uses `tls-port` as its client port. Returns `None` if the result is not a valid port.
    pub fn cluster_bus_port(&self) -> Option<u16> {
        match self.int(Param::ClusterPort) {
            0 if self.port() == 0 => u16::try_from(self.int(Param::TlsPort) + 10_000).ok(),
            0 => self.port().checked_add(10_000),
            port => u16::try_from(port).ok(),
        }
    }

    /// Returns the addresses to listen on, each with a flag that is true if the address is optional. An optional
    /// address need not exist on this machine.
    pub fn bind(&self) -> Vec<(String, bool)> {
        composite::bind_addresses(&self.text(Param::Bind))
    }

    /// Returns the host and port of the primary.
    pub fn replicaof(&self) -> Option<(String, u16)> {
        composite::replicaof(&self.text(Param::Replicaof))
    }

    /// Returns the entry of `oom-score-adj-values` for a primary or a replica.
    pub fn oom_score(&self, is_replica: bool) -> i32 {
        let values = self.text(Param::OomScoreAdjValues);
        let value = values.split(|byte| *byte == b' ').nth(is_replica.into());
        value.and_then(super::value::strict_integer).unwrap_or(0) as i32
    }

    /// Returns the configured save points.
    pub fn save_points(&self) -> Vec<SavePoint> {
        composite::save_points(&self.text(Param::Save))
    }

    /// Returns the percentiles that INFO latencystats shows.
    pub fn latency_percentiles(&self) -> Vec<f64> {
        composite::percentiles(&self.text(Param::LatencyTrackingInfoPercentiles))
    }

    /// Returns the output buffer limits for a client class, without taking a lock.
    pub fn client_output_limit(&self, class: OutputClass) -> OutputLimit {
        let cells = &self.limits[class as usize];
        OutputLimit {
            hard_bytes: cells[0].load(Ordering::Relaxed),
            soft_bytes: cells[1].load(Ordering::Relaxed),
            soft_seconds: cells[2].load(Ordering::Relaxed),
        }
    }

    pub(super) fn path(&self, param: Param) -> Option<PathBuf> {
        let text = self.text(param);
        (!text.is_empty()).then(|| PathBuf::from(OsStr::from_bytes(&text)))
    }
}
