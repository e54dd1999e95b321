//! The pool of unauthenticated bus connections. It limits their number and their lifetime.
//!
//! ```text
//! accepted ──> pool ──> the handshake succeeds (see `auth`) ──> admitted
//!               └─────> closed: timed out, or evicted from a full pool
//! ```
//!
//! A full pool never refuses a new connection. Instead, it finds the address with the most connections and evicts that
//! address's oldest connection. Idle connections therefore cannot lock out a real peer, which authenticates within
//! milliseconds.
//!
//! Must not know: how authentication works.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of unauthenticated connections.
const MAX_UNAUTHENTICATED: usize = 256;
/// Time allowed for a connection to authenticate.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);

/// The pool of all connections that have not authenticated yet.
#[derive(Default)]
pub(super) struct PreauthPool {
    /// The connections, in order of arrival.
    permits: Mutex<Vec<Arc<PreauthPermit>>>,
}

/// An entry in the pool of unauthenticated connections.
struct PreauthPermit {
    /// The connection's source address, or its network prefix for IPv6.
    origin: IpAddr,
    evicted: Notify,
}

impl PreauthPool {
    /// Adds a connection to the pool. If the pool is full, another connection is closed.
    pub(super) fn enter(self: &Arc<Self>, from: IpAddr) -> Stay {
        let permit = Arc::new(PreauthPermit {
            origin: origin(from),
            evicted: Notify::new(),
        });
        let mut permits = self.permits.lock();
        if permits.len() >= MAX_UNAUTHENTICATED {
            let evicted = oldest_of_busiest_address(&permits);
            permits.remove(evicted).evicted.notify_one();
        }
        permits.push(Arc::clone(&permit));
        drop(permits);
        Stay {
            room: Arc::clone(self),
            permit,
            until: Instant::now() + AUTH_TIMEOUT,
        }
    }

    fn leave(&self, permit: &Arc<PreauthPermit>) {
        self.permits.lock().retain(|other| !Arc::ptr_eq(other, permit));
    }
}

/// Finds the address with the most connections, and returns the index of its oldest connection.
fn oldest_of_busiest_address(permits: &[Arc<PreauthPermit>]) -> usize {
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    for permit in permits {
        *counts.entry(permit.origin).or_default() += 1;
    }
    let most = counts.values().copied().max().unwrap_or_default();
    let is_busiest = |permit: &Arc<PreauthPermit>| counts.get(&permit.origin) == Some(&most);
    permits.iter().position(is_busiest).unwrap_or_default()
}

/// Reduces an IPv6 address to its network prefix, because one host can use any number of addresses in its network.
fn origin(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into(),
        ip @ IpAddr::V4(_) => ip,
    }
}

/// Guard for an entry in the pool of unauthenticated connections. Dropping it removes the entry.
pub(super) struct Stay {
    room: Arc<PreauthPool>,
    permit: Arc<PreauthPermit>,
    until: Instant,
}

impl Stay {
    /// Waits until the connection times out or is evicted.
    pub(super) async fn over(&self) {
        let evicted = self.permit.evicted.notified();
        let _late_or_sent_away = tokio::time::timeout_at(self.until, evicted).await;
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        self.room.leave(&self.permit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_in(stay: &Stay) -> bool {
        let permits = stay.room.permits.lock();
        permits.iter().any(|permit| Arc::ptr_eq(permit, &stay.permit))
    }

    #[test]
    fn full_pool_evicts_oldest_connection_of_busiest_address() {
        let room = Arc::new(PreauthPool::default());
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let peer = room.enter(ip("10.0.0.1"));
        let many = |count: usize| -> Vec<Stay> {
            // Simulate one host that connects from a different address in its IPv6 network each time.
            let each = |i| room.enter(ip(&format!("2001:db8::{i:x}")));
            (0..count).map(each).collect()
        };
        let silent = many(MAX_UNAUTHENTICATED - 1);
        assert!(is_in(&peer) && silent.iter().all(is_in));
        let newcomer = room.enter(ip("10.0.0.2"));
        assert!(is_in(&newcomer) && is_in(&peer));
        assert!(!is_in(&silent[0]) && silent[1..].iter().all(is_in));
        let more = many(MAX_UNAUTHENTICATED);
        assert!(is_in(&newcomer) && is_in(&peer));
        assert!(!silent.iter().any(is_in));
        assert_eq!(room.permits.lock().len(), MAX_UNAUTHENTICATED);
        drop((silent, more, newcomer));
        assert_eq!(room.permits.lock().len(), 1);
    }
}
