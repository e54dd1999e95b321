//! The cluster's control plane: replicated state, leader election, slot ownership and node discovery (design D8, D9).
//!
//! ```text
//! ids, slots   identifiers and slot sets
//! engine       pure decision logic: Raft, leases, failover, joining
//! runtime      runs the engine: threads, gRPC, clocks, and the server's handle
//! storage      the on-disk log, and an in-memory one that loses unsynced writes
//! state        the replicated state: entries, their validation, and the view for the data path
//! ```
//!
//! Within the workspace, this crate depends only on `holdfast-threads`.
//!
//! Must not know: keys, values, commands, RESP, replication streams.

#![forbid(unsafe_code)]

mod codec;
pub mod engine;
mod ids;
pub mod proto;
pub mod runtime;
mod slots;
pub mod state;
pub mod storage;

pub use codec::Malformed;
pub use ids::{ClusterId, ID_LEN, MigrationId, NodeGroupId, NodeId, RaftId};
pub use slots::{SLOTS, SlotSet};
