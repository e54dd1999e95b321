//! The state of a cluster, as commands see it. `holdfast-cluster-consensus` replicates this state.
//!
//! ```text
//! ids, slots   identifiers and slot sets
//! state        the replicated state: entries, their validation, and the view for the data path
//! election     chooses the member that serves a node group after a failure
//! level        feature levels
//! placement    spreads the copies of shards across zones and hosts, and names single points of failure
//! seeds        the addresses through which a node finds a cluster
//! time         the lease clock, and the shortest failover time
//! ```
//!
//! Must not know: Raft, the bus, keys, values, commands, RESP.

#![forbid(unsafe_code)]

pub mod election;
mod ids;
mod level;
pub mod placement;
mod seeds;
mod slots;
pub mod state;
mod time;

pub use ids::{ClusterId, ID_LEN, MigrationId, NodeGroupId, NodeId, RaftId};
pub use level::{Feature, NEWEST_FEATURE_LEVEL};
pub use seeds::{BusAddress, Seeds};
pub use slots::{SLOTS, SlotSet};
pub use time::{MIN_FAILOVER_MS, monotonic_ms};
