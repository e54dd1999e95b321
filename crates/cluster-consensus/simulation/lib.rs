//! Simulates whole clusters in one thread: engines, disks that lose unsynced writes, clocks that drift and jump, and a
//! network that partitions and drops, delays or duplicates messages. All randomness comes from one seed, so failures
//! are reproducible.
//!
//! ```text
//! world.rs    nodes, clocks, disks, network, time     checks.rs   invariants checked after every step
//! story.rs    randomized scenario for one run         scale.rs    large clusters: failover time, traffic
//! scenes.rs   scripted scenarios                      links.rs    single-link failures
//! zones.rs    lost zones and a lost majority          availability.rs  serving without a leader
//! forks.rs    copies of a whole cluster beside their original
//! definitions.rs  concurrent updates of one definition
//! copies.rs   restored nodes, and copies of running ones     slow.rs     slow networks and stalls
//! ```

pub mod availability;
pub mod checks;
pub mod copies;
mod definitions;
pub mod forks;
pub mod links;
pub mod scale;
pub mod scenes;
pub mod slow;
pub mod story;
pub mod world;
pub mod zones;
