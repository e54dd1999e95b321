//! Fuzzes the steps of FT.AGGREGATE.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/search-aggregate/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::steps(data));
