//! Compiles the server's concurrent code, unchanged, against the model checker `shuttle`. The models are in `tests/`.
//!
//! The `#[path]` modules are the server's own files. This crate also takes the names `std`, `parking_lot` and `tokio`,
//! so their imports find shuttle's atomics, locks and threads. Shuttle may switch threads at each use of one. It treats
//! every atomic as `SeqCst`, so it finds wrong protocols, but not orderings that are too weak.
//!
//! Must not know: the server's crates. `stand_ins` and `keyspace` replace the few items that the files need from them.

#![cfg(not(test))]
#![allow(dead_code, reason = "the models use only a part of each included file")]

extern crate self as holdfast_base_memory;
extern crate self as holdfast_base_notify;
extern crate self as parking_lot;
extern crate self as std;
extern crate self as tokio;
extern crate std as real_std;

mod primitives;
mod stand_ins;

#[path = "../../../crates/base-notify/src/lib.rs"]
mod notify;

#[path = "../../../crates/base-threads/src"]
mod base_threads {
    pub mod event_loop;
    pub mod pool;
}

#[path = "../../../crates/engine/src"]
mod engine {
    pub mod gate;
}

#[path = "../../../crates/replication-log/src"]
mod replication_log {
    pub mod log;
}

/// The real stripe locks, on a keyspace of counters.
#[path = "../../../crates/storage/src/keyspace"]
pub mod keyspace {
    #[path = "../../../../tests/models/src/keyspace.rs"]
    mod counters;
    mod locks;

    use crate::stand_ins::contention;

    pub use counters::{Keyspace, Stripe};
    pub use locks::{Locked, StripeSet};
}

pub use base_threads::{event_loop, pool};
pub use engine::gate;
pub use notify::{Notifier, Subscription};
pub use primitives::*;
pub use replication_log::log;
pub use stand_ins::*;

// Only the included files use these crates.
use async_task as _;
use bytes as _;
use smallvec as _;
use thiserror as _;
