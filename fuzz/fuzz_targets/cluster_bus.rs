//! Fuzzes cluster bus messages.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/cluster-consensus/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::bus(data));
