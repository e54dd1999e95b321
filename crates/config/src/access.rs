//! Accessors that the table cannot generate, because they combine directives, take an argument or borrow.

use std::sync::atomic::Ordering;

use holdfast_base_memory::reserve::Share;

use super::composite::{OutputClass, OutputLimit};
use super::{Config, Param};

impl Config {
    /// Returns `cluster-node-timeout` in ms. Routing reads it for every command, so it avoids the divisions of a
    /// `Duration`.
    #[inline]
    pub fn cluster_node_timeout_ms(&self) -> u64 {
        self.int(Param::ClusterNodeTimeout) as u64
    }

    /// Returns `cluster-primary-wait-time` in ms, or `u64::MAX` for `forever`.
    pub fn cluster_primary_wait_ms(&self) -> u64 {
        let auto_ms = self.cluster_node_timeout_ms();
        crate::rules::parse_wait_time(&self.text(Param::ClusterPrimaryWaitTime), auto_ms).unwrap_or(auto_ms)
    }

    /// Returns `min-in-sync-replicas`, or `None` for `auto`, whose meaning depends on the cluster state.
    pub fn min_in_sync_replicas(&self) -> Option<usize> {
        std::str::from_utf8(&self.text(Param::MinInSyncReplicas))
            .ok()?
            .parse()
            .ok()
    }

    /// Returns the cluster bus port: `cluster-port` if it is set, otherwise the client port plus 10000. A TLS-only
    /// server uses `tls-port` as its client port. Returns `None` if the result is not a valid port.
    pub fn cluster_bus_port(&self) -> Option<u16> {
        match self.cluster_port() {
            0 if self.port() == 0 => self.tls_port().checked_add(10_000),
            0 => self.port().checked_add(10_000),
            port => Some(port),
        }
    }

    /// Returns `true` if `standalone-port` or `standalone-tls-port` is set.
    pub fn has_standalone_port(&self) -> bool {
        self.standalone_port() != 0 || self.standalone_tls_port() != 0
    }

    /// Returns `true` if `sentinel-port` or `sentinel-tls-port` is set.
    pub fn has_sentinel_port(&self) -> bool {
        self.sentinel_port() != 0 || self.sentinel_tls_port() != 0
    }

    /// Returns `true` if any client port uses TLS.
    pub fn has_tls_port(&self) -> bool {
        self.tls_port() != 0 || self.standalone_tls_port() != 0 || self.sentinel_tls_port() != 0
    }

    /// Returns the entry of `oom-score-adj-values` for a primary or a replica.
    pub fn oom_score(&self, is_replica: bool) -> i32 {
        let values = self.text(Param::OomScoreAdjValues);
        let value = values.split(|byte| *byte == b' ').nth(is_replica.into());
        value.and_then(super::value::strict_integer).unwrap_or(0) as i32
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

    /// Returns the size that `reserve-shares` gives to a share, in bytes, without taking a lock.
    pub fn reserve_share(&self, share: Share) -> Option<u64> {
        let bytes = self.shares[share as usize].load(Ordering::Relaxed);
        (bytes != 0).then_some(bytes)
    }

    /// Yields the arguments of each `rename-command` line, in order.
    pub fn rename_command_lines(&self) -> impl Iterator<Item = &[Vec<u8>]> {
        self.lines(Param::RenameCommand)
    }

    /// Yields the arguments of each `user` line, in order.
    pub fn user_lines(&self) -> impl Iterator<Item = &[Vec<u8>]> {
        self.lines(Param::User)
    }

    pub(crate) fn lines(&self, param: Param) -> impl Iterator<Item = &[Vec<u8>]> {
        self.lines
            .iter()
            .filter(move |(of, _)| *of == param)
            .map(|(_, words)| words.as_slice())
    }
}
