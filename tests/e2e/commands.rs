//! Tests commands and connections on one server, and compares the replies with those of Redis and Valkey.

mod admission;
mod arrays;
mod client_memory;
mod client_suites;
pub mod common_clients;
mod concurrency;
mod data_count;
mod differential;
mod dump_and_restore;
mod expiring_members;
mod expiry;
mod introspection;
mod large_commands;
mod large_values;
mod memory;
mod migrate_keys;
mod panics;
mod protected_keys;
mod reserve;
mod scripts;
mod threads;
mod tracking;
mod transcript_coverage;
mod transcripts;
mod undo;
