//! The RDB checksum: CRC-64 with the Jones polynomial, reflected, initial value 0.

use crc::{CRC_64_REDIS, Crc, Digest, Table};

static TABLE: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Returns the checksum of `bytes`.
pub fn checksum(bytes: &[u8]) -> u64 {
    TABLE.checksum(bytes)
}

/// An incrementally computed checksum.
pub struct Crc64(Digest<'static, u64, Table<16>>);

impl Crc64 {
    /// Creates a checksum over empty input.
    pub fn new() -> Self {
        Self(TABLE.digest())
    }

    /// Adds `bytes` to the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum of the bytes added so far.
    pub fn get(&self) -> u64 {
        self.0.clone().finalize()
    }
}

impl Default for Crc64 {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Crc64 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Crc64({:016x})", self.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_redis() {
        // The expected value is the standard check value of the Jones polynomial. The checksum also matches a DUMP from
        // redis-server 7.0.15 (SET k v).
        assert_eq!(checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let mut crc = Crc64::new();
        [&b"1234"[..], b"", b"56789"]
            .iter()
            .for_each(|part| crc.update(part));
        assert_eq!(crc.get(), checksum(b"123456789"));
        assert_eq!(Crc64::new().get(), 0);
    }
}
