//! Bloom filters: the value type, the BF commands and the RDB encoding.
//!
//! Source: valkey-bloom 1.0. Commands that also exist in Redis Stack use Redis Stack's reply format.
//!
//! Must not know: sessions, sockets, files.

#![forbid(unsafe_code)]

mod codec;
mod commands;
mod filter;
mod layer;

pub use codec::CODEC;
pub use commands::COMMANDS;
