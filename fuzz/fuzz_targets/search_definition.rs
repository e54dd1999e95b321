//! Fuzzes the arguments of FT.CREATE.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/search-query/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::definition(data));
