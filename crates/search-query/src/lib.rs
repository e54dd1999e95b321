//! Index definitions, text analysis and the query language.
//!
//! Must not know: how an index stores its documents; keys, sessions, RESP.

#![forbid(unsafe_code)]

pub mod analysis;
pub mod definition;
pub mod explain;
pub mod highlight;
pub mod matching;
pub mod options;
pub mod parser;
mod quoting;
pub mod schema;
pub mod synonyms;
pub mod tree;
