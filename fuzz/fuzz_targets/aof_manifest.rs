//! Fuzzes AOF manifests.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/persistence-files/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::manifest(data));
