//! The target side of slot migration. The source sends the data through an import session, which may modify only the
//! slots being imported. In all other respects it is an ordinary session, so its writes reach this node's log, replicas
//! and files.
//!
//! Each migration attempt has its own session. The session ends when the migration finishes, a newer attempt starts, a
//! command fails, or the data is flushed. If the migration is unfinished at that point, the source restarts it.
//!
//! Must not know: the sender, how the commands were produced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_cluster_state::{MigrationId, SlotSet};
use holdfast_resp::DecodeLimits;

/// An import leaves `maxmemory / RESERVE_DIVISOR` free, so that it fails before clients do, or keys are evicted.
pub const RESERVE_DIVISOR: u64 = 20;

/// The state of an import session.
#[derive(Debug)]
pub struct Importing {
    /// The migration.
    pub id: MigrationId,
    slots: Arc<SlotSet>,
    /// Set when this session must end.
    over: Arc<AtomicBool>,
    /// The error that invalidated the imported data, if any.
    failed: Option<String>,
    /// The value of this node's flush counter at the start of the session.
    pub flushes: u64,
}

impl Importing {
    /// Creates the state of an import session. The session may modify keys in `slots` while the flag `over` is false.
    pub fn new(id: MigrationId, slots: SlotSet, over: Arc<AtomicBool>, flushes: u64) -> Self {
        Self {
            id,
            slots: Arc::new(slots),
            over,
            failed: None,
            flushes,
        }
    }

    /// Returns the error of the first command that failed.
    pub fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Returns the protocol limits for a connection that imports slots. The size limits are removed, because a whole
    /// stream value arrives as one command. This is safe, because the source node already holds that data.
    pub fn decode_limits(of_clients: DecodeLimits) -> DecodeLimits {
        DecodeLimits {
            max_bulk_len: usize::MAX,
            max_query_buffer: usize::MAX,
            ..of_clients
        }
    }

    /// Returns the slots being imported.
    pub fn slots(&self) -> &Arc<SlotSet> {
        &self.slots
    }

    /// Returns the flag that is set when this session must end.
    pub fn over(&self) -> &Arc<AtomicBool> {
        &self.over
    }

    /// Returns `true` if the session may modify this slot. The caller can rely on the result only while it holds the
    /// lock of the slot's stripe.
    pub fn may_change(&self, slot: u16) -> bool {
        self.slots.contains(slot) && !self.over.load(Ordering::Acquire)
    }

    /// Returns `true` if a command has failed, after which the session executes nothing more.
    pub fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Records that a command failed with this reply.
    pub fn fail(&mut self, reply: &[u8]) {
        let line = reply.split(|byte| *byte == b'\r').next().unwrap_or_default();
        self.failed
            .get_or_insert_with(|| String::from_utf8_lossy(line).into_owned());
    }
}
