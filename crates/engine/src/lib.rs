//! Runs the commands of a session on the shared data.
//!
//! | step of a command | module |
//! |---|---|
//! | decoding, the MULTI queue | [`session`] |
//! | the checks that may refuse or delay it | [`admission`] |
//! | waiting until it may run | [`wait`] |
//! | handler, replication log, listeners | [`execute`], [`changes`] |
//! | waiting for keys | [`blocking`] |
//! | holding the reply until the write is durable | [`gate`] |
//!
//! Must not know: data files, replicas, other nodes, the handlers of server commands.

#![forbid(unsafe_code)]

pub mod acks;
pub mod acl;
pub mod activity;
pub mod admission;
pub mod apply;
pub mod blocking;
pub mod changes;
pub mod client;
pub mod client_memory;
pub mod clock;
pub mod cold;
pub mod crash;
pub mod definitions;
pub mod defrag;
mod engine;
pub mod execute;
pub mod gate;
pub mod locking;
pub mod log_growth;
pub mod memory;
pub mod observe;
pub mod pubsub;
pub mod receipts;
pub mod reclaim;
pub mod reconfigure;
pub mod registry;
pub mod role;
pub mod routing;
pub mod rows;
pub mod scripting;
pub mod session;
pub mod stats;
pub mod throttle;
pub mod tracking;
pub mod transactions;
pub mod wait;
pub mod worker;
pub mod write_stop;

pub use engine::{
    DATA_LOST, DebugSwitches, Engine, PauseMode, READONLY, RESTORE_MARKER, STALE, UNREAD_LOG_BYTES, VERSION,
    WaitingWrites,
};
pub use holdfast_config::REDIS_VERSION;
