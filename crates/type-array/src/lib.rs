//! The array type of Redis 8.8: a sparse map from 64-bit indexes to strings. This crate has its data structure, its
//! commands and its RDB encoding (ADR 0033).
//!
//! Source: the replies and DUMP payloads of a running Redis 8.8.0.
//!
//! Must not know: sessions, sockets, files.

#![forbid(unsafe_code)]

mod array;
mod chunk;
mod codec;
mod commands;
mod float;
mod regex;
mod value;

pub use codec::CODEC;
pub use commands::COMMANDS;
