//! Fuzzes the query language of FT.SEARCH.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/search-query/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::query(data));
