//! Cluster-wide directives. A setting is cluster-wide if clients should see the same value on every node, or if a
//! failover must not change it. The following are configured separately on each node:
//!
//! - machine resources (memory, files, addresses, threads) and passwords
//! - diagnostics (slow log, latency)
//! - whether to serve while the cluster is down, because a cluster that is down could not commit a change to this
//!   setting
//!
//! Must not know: what the directives do.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use holdfast_config::Param;

/// The name under which the bus's member key is stored among the cluster-wide settings. It is not a directive.
pub(crate) const MEMBER_KEY: &str = "bus member key";

/// Applies committed cluster-wide settings to this node. The `server` crate implements this trait.
pub trait ApplySetting: Send + Sync {
    /// Sets one directive on this node, like CONFIG SET.
    ///
    /// # Errors
    /// Returns the CONFIG SET error message if the value is rejected.
    fn apply(self: Arc<Self>, name: &[u8], value: &[u8]) -> Result<(), String>;
}

/// The cluster-wide directives.
pub const WIDE: [Param; 8] = [
    Param::AclPubsubDefault,
    Param::BusyReplyThreshold,
    Param::ClusterPreferredEndpointType,
    Param::ClusterRequireFullCoverage,
    Param::MaxmemoryPolicy,
    Param::MinReplicasMaxLag,
    Param::MinReplicasToWrite,
    Param::NotifyKeyspaceEvents,
];

/// Looks up a cluster-wide directive by any of its names.
pub fn find(name: &[u8]) -> Option<Param> {
    Param::find(name).filter(|param| WIDE.contains(param))
}

type Table = BTreeMap<String, Bytes>;

pub(super) fn follow(settings: &Weak<dyn ApplySetting>, before: Option<&Table>, now: &Table) {
    let Some(settings) = settings.upgrade() else {
        return;
    };
    let known = |name: &String| before.and_then(|before| before.get(name));
    let directives = now.iter().filter(|(name, _)| *name != MEMBER_KEY);
    for (name, value) in directives.filter(|(name, value)| known(name) != Some(*value)) {
        if let Err(error) = Arc::clone(&settings).apply(name.as_bytes(), value) {
            tracing::error!("Failed to apply a cluster-wide setting: {error}");
        }
    }
}
