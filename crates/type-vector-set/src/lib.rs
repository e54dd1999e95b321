//! Vector sets: the value type, its commands, FILTER expressions and the RDB encoding (ADR 0035).
//!
//! Source: the replies and DUMP payloads of a running Redis 8.8.
//!
//! Must not know: sessions, sockets, files.

#![forbid(unsafe_code)]

mod codec;
mod commands;
mod filter;
mod members;
mod projection;
mod set;

pub use codec::CODEC;
pub use commands::COMMANDS;
