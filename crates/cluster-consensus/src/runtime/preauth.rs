//! A pool of unauthenticated bus connections. It limits their number, their lifetime and their CPU time.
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
//! Once the handshakes have used the pool's share of a core, they take turns. Each address waits for only one turn at a
//! time, so a flood from a few addresses hardly delays the others.
//!
//! Must not know: how authentication works.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum number of unauthenticated connections.
const MAX_UNAUTHENTICATED: usize = 256;
/// Time allowed for a connection to authenticate.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// A pool that has been idle may use at once its share of this much time.
const BURST_TIME: Duration = Duration::from_secs(1);
/// Maximum CPU time that is counted for one step of a handshake. A longer step was interrupted by the operating system.
const MAX_STEP_TIME: Duration = Duration::from_millis(5);

/// Connections that have not authenticated yet.
pub(super) struct PreauthPool {
    /// The share of a core for their handshakes, in percent.
    cpu_percent: u32,
    /// The time at which the pool has earned the CPU time that it has used. The lock is the queue for turns.
    paid_at: tokio::sync::Mutex<Option<Instant>>,
    /// The connections, in order of arrival.
    permits: Mutex<Vec<Arc<PreauthPermit>>>,
}

/// An entry in the pool of unauthenticated connections.
struct PreauthPermit {
    /// The connection's source address, or its network prefix for IPv6.
    origin: IpAddr,
    /// Held while a connection of this origin waits for its turn. All of them share it.
    origin_turn: Arc<tokio::sync::Mutex<()>>,
    evicted: Notify,
}

impl PreauthPool {
    pub(super) fn new(cpu_percent: u32) -> Arc<Self> {
        Arc::new(Self {
            cpu_percent,
            paid_at: tokio::sync::Mutex::default(),
            permits: Mutex::default(),
        })
    }

    /// Adds a connection to the pool. If the pool is full, another connection is closed.
    pub(super) fn enter(self: &Arc<Self>, from: IpAddr) -> Stay {
        let (origin, mut permits) = (origin(from), self.permits.lock());
        let sibling = permits.iter().find(|permit| permit.origin == origin);
        let permit = Arc::new(PreauthPermit {
            origin,
            origin_turn: sibling.map_or_else(Arc::default, |sibling| Arc::clone(&sibling.origin_turn)),
            evicted: Notify::new(),
        });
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
    /// Runs `work`. Returns `None` if the connection times out or is evicted first.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _late_or_evicted = tokio::time::timeout_at(self.until, self.permit.evicted.notified()) => None,
            result = work => Some(result),
        }
    }

    /// Runs `work` like [`Stay::run`], within the pool's share of a core.
    pub(super) async fn run_paced<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        self.run(async {
            loop {
                if let Poll::Ready(result) = self.step(work.as_mut()).await {
                    return result;
                }
                // `work` has arranged the next wakeup.
                let mut is_woken = false;
                poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                })
                .await;
            }
        })
        .await
    }

    /// Waits for a turn, and polls `work` once.
    async fn step<T>(&self, mut work: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        let _origin_turn = self.permit.origin_turn.lock().await;
        let mut paid_at = self.room.paid_at.lock().await;
        let due = paid_at.and_then(|at| at.checked_sub(BURST_TIME));
        if let Some(due) = due.filter(|due| *due > Instant::now()) {
            tokio::time::sleep_until(due).await;
        }
        let began = Instant::now();
        let poll = poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await;
        let cost = began.elapsed().min(MAX_STEP_TIME) * 100 / self.room.cpu_percent;
        *paid_at = Some(paid_at.map_or(began, |at| at.max(began)) + cost);
        poll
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
        let room = PreauthPool::new(10);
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

    #[tokio::test]
    async fn an_address_does_not_wait_for_all_connections_of_another() {
        let room = PreauthPool::new(10);
        let (served, mut order) = tokio::sync::mpsc::unbounded_channel();
        let used_up = room.paid_at.lock().await;
        for host in [1, 1, 1, 1, 2] {
            let (stay, served) = (room.enter([10, 0, 0, host].into()), served.clone());
            tokio::spawn(async move { stay.run_paced(async { served.send(host) }).await });
        }
        tokio::task::yield_now().await;
        drop(used_up);
        assert_eq!([order.recv().await, order.recv().await], [Some(1), Some(2)]);
    }
}
