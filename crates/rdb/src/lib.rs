//! The RDB format: encodes and decodes values for `DUMP` payloads, files and full synchronization.
//!
//! This crate does not access files, clocks or sockets. The decoder is safe on untrusted input: it validates every
//! structure, allocates memory only in proportion to the size of the decompressed input, and never panics.
//!
//! Sources: the public descriptions of the format (rdb.fnordig.de, the wikis of redis-rdb-tools and redis-replicator),
//! and the data that Redis 7.0, Redis 8.8 and Valkey 9.1 write and accept.

#![forbid(unsafe_code)]

// Low-level encoding.
pub mod crc64;
mod error;
pub mod input;
mod lzf;
pub mod read;
pub mod write;

// Files.
pub mod envelope;
pub mod file;

// Encoding and decoding of values.
pub mod exact;
pub mod extension;
mod format;
mod hash;
mod list;
pub mod module;
pub mod payload;
mod set;
mod skim;
mod stream;
mod types;
mod value;
mod ziplist;
mod zipmap;
mod zset;

pub use error::RdbError;
pub use format::RdbFormat;
pub use types::{Dialect, Type};
pub use value::{EncodingLimits, read_value, type_of, write_value};
