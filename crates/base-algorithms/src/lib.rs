//! Algorithms on bytes and numbers, whose results must match those of Redis exactly.
//!
//! Must not know: keys, value types, RESP.

#![forbid(unsafe_code)]

pub mod bitfield;
pub mod bitops;
pub mod digest;
mod floattext;
pub mod geo;
pub mod geosearch;
pub mod glob;
pub mod grisu;
pub mod hll;
mod hllsparse;
pub mod longdouble;
pub mod numeric;
