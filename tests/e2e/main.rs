//! The end-to-end tests, with a module per subject. They start real servers and use only sockets and files.
//!
//! To run one subject or one file, pass its path: `cargo test -p holdfast-tests --test e2e cluster::bus::`.
//!
//! Under `cargo test`, all tests share one process. A test must not change the environment or the working directory.

mod admin;
mod architecture;
mod authority;
mod benchmarks;
mod cluster;
mod cold_values;
mod commands;
mod demo;
mod deploy;
mod docs;
mod persistence;
mod replication;
mod search;
mod security;
mod standalone_port;
mod swarm;
mod time_series;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Takes the lock of the tests that saturate a small machine, so that `cargo test` runs them one at a time. nextest
/// gives each test its own process, and uses the groups in `.config/nextest.toml` instead.
fn run_exclusively() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
