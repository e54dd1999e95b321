//! The number of replicas below which a primary refuses writes (docs/guide/cluster.md, "Durability of acknowledged
//! writes").

use std::fmt;

use super::client::ClusterClient;

/// A directive, and the number of replicas that it requires.
pub struct MinimumReplicas {
    directive: &'static str,
    pub count: usize,
}

impl MinimumReplicas {
    /// Returns the strictest setting of the connected node, for a shape with `stated_replicas`. Returns `None` if it
    /// requires no replica, or if the user may not run CONFIG GET.
    pub fn read(client: &mut ClusterClient<'_>, stated_replicas: usize) -> Option<Self> {
        let in_sync = match client.setting("min-in-sync-replicas")?.as_str() {
            "auto" => usize::from(stated_replicas >= 2 && client.setting("replication-acks")? == "in-sync"),
            count => count.parse().ok()?,
        };
        let to_write = match client.setting("min-replicas-max-lag")?.as_str() {
            "0" => 0,
            _ => client.setting("min-replicas-to-write")?.parse().ok()?,
        };
        let (count, directive) = (in_sync, "min-in-sync-replicas").max((to_write, "min-replicas-to-write"));
        (count > 0).then_some(Self { directive, count })
    }
}

impl fmt::Display for MinimumReplicas {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "'{} {}'", self.directive, self.count)
    }
}
