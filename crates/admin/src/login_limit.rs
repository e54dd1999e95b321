//! Limits failed logins per client address.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

/// Maximum number of failed logins from one address within [`WINDOW_MS`].
const MAX_FAILURES: u32 = 10;
const WINDOW_MS: i64 = 60_000;
/// Maximum number of addresses with their own counter. Further addresses share one counter.
const MAX_ADDRESSES: usize = 4096;

/// The failed logins of the current time window. Times are monotonic.
#[derive(Default)]
pub struct LoginLimiter {
    window_end_ms: i64,
    failures: HashMap<Option<IpAddr>, u32>,
}

impl LoginLimiter {
    /// Returns how long `address` must wait before its next attempt, or `None` if it may try now.
    pub fn wait_ms(&self, address: IpAddr, now_ms: i64) -> Option<i64> {
        let failures = *self.failures.get(&self.key(address))?;
        (failures >= MAX_FAILURES && now_ms < self.window_end_ms).then(|| self.window_end_ms - now_ms)
    }

    /// Counts a failed login.
    pub fn record_failure(&mut self, address: IpAddr, now_ms: i64) {
        if now_ms >= self.window_end_ms {
            self.failures.clear();
            self.window_end_ms = now_ms + WINDOW_MS;
        }
        *self.failures.entry(self.key(address)).or_default() += 1;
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
        (0..10).for_each(|n| limiter.record_failure(host(1, n), 0));
        assert_eq!(limiter.wait_ms(host(1, 99), 1000), Some(59_000));
        assert_eq!(limiter.wait_ms(host(2, 0), 1000), None);
        assert_eq!(limiter.wait_ms(host(1, 0), WINDOW_MS), None);
    }

    #[test]
    fn many_addresses_share_a_counter() {
        let mut limiter = LoginLimiter::default();
        (0..10_000u32).for_each(|n| limiter.record_failure(n.to_be_bytes().into(), 0));
        assert_eq!(limiter.failures.len(), MAX_ADDRESSES + 1);
        assert!(limiter.wait_ms([10, 0, 0, 1].into(), 0).is_some());
    }
}
