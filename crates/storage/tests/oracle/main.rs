//! Compares the pure algorithms of `storage` with a real `redis-server`, byte for byte. The Holdfast server is not
//! involved. These tests are ignored by default. Run them with `cargo test -p holdfast-storage --test oracle --
//! --ignored`.
// The test helpers report failures by panicking. Allow `unwrap_used` explicitly, because Clippy exempts only code
// inside `#[cfg(test)]` and `#[test]`.
#![allow(missing_docs, clippy::unwrap_used)]

mod bits;
mod digest;
mod geo;
mod glob;
mod hll;
mod longdouble;
mod numeric;
mod redis;
mod slot;
