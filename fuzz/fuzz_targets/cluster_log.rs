//! Fuzzes the records in a cluster node's log.

#![no_main]

#[allow(dead_code)]
#[path = "../../crates/cluster-consensus/tests/fuzz/bodies.rs"]
mod bodies;

libfuzzer_sys::fuzz_target!(|data: &[u8]| bodies::log(data));
