//! Fuzzes the partial result of FT.AGGREGATE that another node sends.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/search-aggregate/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::partial(data));
