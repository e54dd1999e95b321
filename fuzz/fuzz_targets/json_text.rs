//! Fuzzes JSON text.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/type-json/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::text(data));
