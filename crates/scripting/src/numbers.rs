//! Redis-compatible `math.random`, and SHA1.

use std::cell::Cell;

use sha1::{Digest, Sha1};

use crate::args::truncate;

/// The POSIX `drand48` random number generator, with 48 bits of state. A given seed produces the same sequence on every
/// machine.
#[derive(Debug)]
pub(crate) struct Random(Cell<u64>);

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const MASK: u64 = (1 << 48) - 1;
/// Initial state of an unseeded POSIX generator. The generator is not reset between scripts.
const INITIAL_STATE: u64 = 0x1234_ABCD_330E;
/// Low bits of the state after seeding.
const SEED_LOW_BITS: u64 = 0x330E;

impl Random {
    pub(crate) fn new() -> Self {
        Self(Cell::new(INITIAL_STATE))
    }

    pub(crate) fn seed(&self, seed: i32) {
        self.0.set((u64::from(seed as u32) << 16) | SEED_LOW_BITS);
    }

    /// Returns a number in `[0, 1)`, taken from 31 bits of the state.
    pub(crate) fn next(&self) -> f64 {
        let x = self.0.get().wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & MASK;
        self.0.set(x);
        let bits = (x >> 17) as u32;
        f64::from(bits % i32::MAX as u32) / f64::from(i32::MAX)
    }
}

/// Converts a Lua number to a C `int` by truncating it to 64 bits, then to 32.
pub(crate) fn c_int(x: f64) -> i32 {
    truncate(x) as i32
}

/// Returns the SHA1 digest as 40 lower-case hex digits.
pub fn sha1_hex(bytes: &[u8]) -> String {
    hex::encode(Sha1::digest(bytes))
}
