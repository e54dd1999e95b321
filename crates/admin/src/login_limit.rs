//! Limits failed logins per client address and user.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::{IpAddr, Ipv6Addr};

/// Maximum number of failed logins from one address within [`WINDOW_MS`].
const MAX_FAILURES: usize = 100;
/// Maximum number of those failures for one user name. Behind a proxy, one user's mistakes then lock out no others.
const MAX_FAILURES_PER_USER: usize = 10;
const WINDOW_MS: i64 = 60_000;
/// Maximum number of addresses with their own counter. Further addresses share one counter.
const MAX_ADDRESSES: usize = 4096;

/// The failed logins of the current time window. Times are monotonic.
#[derive(Default)]
pub struct LoginLimiter {
    window_end_ms: i64,
    /// A hash of the user name of each failure.
    failures: HashMap<Option<IpAddr>, Vec<u64>>,
}

impl LoginLimiter {
    /// Returns how long `address` must wait before its next attempt as `user`, or `None` if it may try now.
    pub fn wait_ms(&self, address: IpAddr, user: &[u8], now_ms: i64) -> Option<i64> {
        let failures = self.failures.get(&self.key(address))?;
        let user = self.failures.hasher().hash_one(user);
        let is_blocked = failures.len() >= MAX_FAILURES
            || failures.iter().filter(|other| **other == user).count() >= MAX_FAILURES_PER_USER;
        (is_blocked && now_ms < self.window_end_ms).then(|| self.window_end_ms - now_ms)
    }

    /// Counts a failed login.
    pub fn record_failure(&mut self, address: IpAddr, user: &[u8], now_ms: i64) {
        if now_ms >= self.window_end_ms {
            self.failures.clear();
            self.window_end_ms = now_ms + WINDOW_MS;
        }
        let user = self.failures.hasher().hash_one(user);
        self.failures.entry(self.key(address)).or_default().push(user);
    }

    fn key(&self, address: IpAddr) -> Option<IpAddr> {
        let network = match address.to_canonical() {
            // One IPv6 host usually controls a whole /64 network.
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64).into(),
            v4 @ IpAddr::V4(_) => v4,
        };
        (self.failures.len() < MAX_ADDRESSES || self.failures.contains_key(&Some(network))).then_some(network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_blocked_until_the_window_ends() {
        let host = |network, host| IpAddr::from([0x2001, 0, 0, network, 0, 0, 0, host]);
        let mut limiter = LoginLimiter::default();
        (0..10).for_each(|n| limiter.record_failure(host(1, n), b"ann", 0));
        assert_eq!(limiter.wait_ms(host(1, 99), b"ann", 1000), Some(59_000));
        assert_eq!(limiter.wait_ms(host(2, 0), b"ann", 1000), None);
        assert_eq!(limiter.wait_ms(host(1, 0), b"ann", WINDOW_MS), None);
    }

    #[test]
    fn many_addresses_share_a_counter() {
        let mut limiter = LoginLimiter::default();
        (0..10_000u32).for_each(|n| limiter.record_failure(n.to_be_bytes().into(), b"ann", 0));
        assert_eq!(limiter.failures.len(), MAX_ADDRESSES + 1);
        assert!(limiter.wait_ms([10, 0, 0, 1].into(), b"ann", 0).is_some());
    }
}
