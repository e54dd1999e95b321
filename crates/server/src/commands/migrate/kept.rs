//! A cache of MIGRATE connections. As in Redis, a connection stays open for a while after use. This speeds
//! up resharding, which calls MIGRATE many times: connecting takes longer than sending ten small keys.
//!
//! Must not know: keys.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id as RuntimeId};

use super::target::{Address, MigrateTarget, TargetError};

/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks for idle connections.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of cached connections.
const MAX_CACHED_CONNECTIONS: usize = 64;

#[derive(Debug)]
struct Kept {
    /// Idle connections, most recently used last.
    idle: Vec<(Address, MigrateTarget, RuntimeId, Instant)>,
    /// True while the task for closing idle connections is running.
    watched: bool,
}

static KEPT: Mutex<Kept> = Mutex::new(Kept {
    idle: Vec::new(),
    watched: false,
});

/// Returns the number of idle cached connections.
pub fn open() -> i64 {
    KEPT.lock().idle.len() as i64
}

fn with_cached_connections<R>(f: impl FnOnce(&mut Kept) -> R) -> R {
    f(&mut KEPT.lock())
}

/// Returns a connection to `address`, reusing a cached one if possible.
///
/// # Errors
/// Returns the same errors as [`MigrateTarget::open`].
pub async fn connect(address: &Address) -> Result<MigrateTarget, TargetError> {
    let open = with_cached_connections(|kept| {
        // Reuse a connection only if the current event loop opened it. Only the opening loop polls the socket, so a
        // connection from another loop would stall whenever that loop is busy.
        let here = Handle::current().id();
        let same = |(other, _, runtime, _): &(Address, MigrateTarget, RuntimeId, Instant)| {
            *runtime == here && other.is_same(address)
        };
        kept.idle.iter().position(same).map(|at| kept.idle.remove(at).1)
    });
    match open.and_then(|target| target.again(address.time_limit)) {
        Some(target) => Ok(target),
        None => MigrateTarget::open(address).await,
    }
}

/// Caches a connection, unless it was abandoned mid-request. Must be called inside the thread's runtime.
pub fn keep(address: &Address, target: MigrateTarget) {
    let Some(target) = target.again(address.time_limit) else {
        return;
    };
    let watched = with_cached_connections(|kept| {
        if kept.idle.len() >= MAX_CACHED_CONNECTIONS {
            kept.idle.remove(0);
        }
        kept.idle
            .push((address.clone(), target, Handle::current().id(), Instant::now()));
        std::mem::replace(&mut kept.watched, true)
    });
    if !watched {
        tokio::spawn(close_idle());
    }
}

async fn close_idle() {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        let ended = with_cached_connections(|kept| {
            kept.idle.retain(|(.., since)| since.elapsed() < IDLE_TIMEOUT);
            kept.watched = !kept.idle.is_empty();
            !kept.watched
        });
        if ended {
            return;
        }
    }
}
