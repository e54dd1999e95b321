//! What the filter and sketch types share: their form in the keyspace, hashing, size limits, declarations, and the
//! chunks of SCANDUMP and LOADCHUNK (ADR 0079).
//!
//! Must not know: the structure of any sketch, sessions, files.

#![forbid(unsafe_code)]

pub mod chunks;
pub mod hash;
pub mod keys;
mod limit;
mod stored;
pub mod syntax;
mod table;

pub use limit::SizeLimit;
pub use stored::{Sketch, codec};
pub use table::Table;
