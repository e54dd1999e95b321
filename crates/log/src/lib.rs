//! The replication log, a single ordered byte stream of all changes in the process, and the rules for replicating from
//! it.
//!
//! This crate handles only bytes and offsets. It knows nothing about values, types, commands, keys or sockets.

#![forbid(unsafe_code)]

mod door;
mod history;
mod log;
mod peer;
mod position;
pub mod replica;

pub use door::{Door, Look};
pub use history::{Answer, Ask, History, ReplId, Second, Why, first_wanted};
pub use log::{Chunk, Extent, Gone, LogReader, Record, ReplicationLog};
pub use peer::{Content, Introduction, Misfit, Said};
pub use position::{LogPlace, MAX_OFFSET};
