//! Protects the data while Sentinel is about to replace this primary. Decides when the engine refuses commands.
//!
//! Must not know: which commands are refused.

mod deposed;
mod empty_start;

use std::net::SocketAddr;

use holdfast_engine::{DATA_LOST, Engine};
use holdfast_persistence::Persistence;
use parking_lot::Mutex;

use crate::marker::MarkerFile;
use deposed::Deposed;
use empty_start::EmptyStart;

/// What this primary has learned from sentinels and from the replicas that they monitor.
#[derive(Debug)]
pub struct SentinelWatch {
    evidence: Mutex<Evidence>,
    /// Exists from the moment that data loss is confirmed until the guard ends. The server may have accepted writes before
    /// that moment, so it may not be empty after another restart.
    loss_marker: MarkerFile,
}

#[derive(Debug, Default)]
struct Evidence {
    deposed: Deposed,
    empty_start: EmptyStart,
    /// True if this process has found or created the marker file.
    is_loss_marked: bool,
}

impl SentinelWatch {
    pub(crate) fn new(persistence: &Persistence) -> Self {
        Self {
            evidence: Mutex::default(),
            loss_marker: MarkerFile::new(persistence, "awaits-failover"),
        }
    }

    /// Processes a hello message from a sentinel. `own` is this server's address as the sentinel sees it.
    pub fn handle_hello(&self, engine: &Engine, own: SocketAddr, message: &[u8]) {
        let replacement = self.update(engine, |seen, now_ms| {
            seen.deposed.handle_hello(own, message, now_ms)
        });
        if let Some(primary) = replacement {
            tracing::warn!("A sentinel says that {primary} is the master now: writes are refused here");
        }
    }

    /// Checks for data loss at startup. A primary that has no keys after loading its files is marked as suspect. A
    /// server without persistence is not marked, because it is expected to start empty. A primary that was still waiting
    /// for a failover when it stopped is suspect even if it has keys.
    pub fn check_empty_start(&self, engine: &Engine) {
        let persists = engine.config.appendonly() || !engine.config.save_points().is_empty();
        let is_marked = self.loss_marker.exists();
        let is_suspect = !engine.role.is_replica() && (is_marked || persists && engine.keyspace.is_empty());
        self.update(engine, |seen, now_ms| {
            seen.is_loss_marked = is_marked;
            if is_suspect {
                seen.empty_start.suspect(now_ms);
            }
        });
    }

    /// Called when a replica connects and still has the data from before this server restarted. Only replicas that can
    /// be promoted count.
    ///
    /// If this server has lost its data and is waiting for a failover, returns an error to send to the replica. A full
    /// sync must be refused, because it would erase the replica's data too.
    pub fn note_replica_with_older_history(&self, engine: &Engine) -> Option<&'static str> {
        self.update(engine, |seen, now_ms| {
            if seen.empty_start.confirm(now_ms) && !std::mem::replace(&mut seen.is_loss_marked, true) {
                self.loss_marker.create();
            }
            seen.empty_start.awaits_failover(now_ms).then_some(DATA_LOST)
        })
    }

    /// Forgets all evidence. Called when an operator or a sentinel assigns or confirms this server's role.
    pub(crate) fn reset(&self, engine: &Engine) {
        self.update(engine, |seen, _| {
            (seen.deposed, seen.empty_start) = Default::default()
        });
    }

    /// Ends the refusals that have timed out. Called on every cron tick.
    pub(crate) fn expire(&self, engine: &Engine) {
        self.update(engine, |_, _| {});
    }

    /// Calls `change` with the monotonic time in ms, and tells the engine what to refuse afterwards.
    fn update<T>(&self, engine: &Engine, change: impl FnOnce(&mut Evidence, i64) -> T) -> T {
        let (mut seen, now_ms) = (self.evidence.lock(), engine.steady_ms());
        let result = change(&mut seen, now_ms);
        if !seen.empty_start.is_on_guard(now_ms) && std::mem::take(&mut seen.is_loss_marked) {
            self.loss_marker.remove();
        }
        engine.set_deposed(seen.deposed.refuses(now_ms));
        engine.set_data_lost(seen.empty_start.awaits_failover(now_ms));
        result
    }
}
