//! The cluster's control plane: replication of the state, leader election and node discovery.
//!
//! ```text
//! engine       pure decision logic: Raft, leases, failover, joining
//! runtime      runs the engine: threads, gRPC, clocks, and the server's handle
//! storage      the on-disk log, and an in-memory one that loses unsynced writes
//! ```
//!
//! The replicated state is in `holdfast-cluster-state`.
//!
//! Must not know: keys, values, commands, RESP, replication streams.

#![forbid(unsafe_code)]

mod codec;
pub mod engine;
pub mod proto;
pub mod runtime;
pub mod storage;

pub use codec::Malformed;
