//! The target's side: a session whose commands may change slots that come to this node, and no others. It is an
//! ordinary session otherwise, so that what it does goes to this node's log, its replicas and its files.
//!
//! A session belongs to one try of one migration. It ends when the migration is over, when a newer try begins, when one of
//! its commands has failed, and when somebody empties the data: the source then begins anew.
//!
//! Must not know: who sends, and how the commands came about.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_consensus::{MigrationId, SlotSet};
use holdfast_resp::DecodeLimits;

/// What a session brings.
#[derive(Debug)]
pub struct Importing {
    /// The migration.
    pub id: MigrationId,
    slots: Arc<SlotSet>,
    /// Raised when this session has to end.
    over: Arc<AtomicBool>,
    /// Why what it has brought is of no use.
    failed: Option<String>,
    /// The number of flushes on this node when the session started.
    pub flushes: u64,
}

impl Importing {
    /// Creates the state of a session that may change `slots` until `over` is set.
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

    /// How long a command of the session may be: as long as the source's. It has been let in there, and a stream comes in one,
    /// however large it is.
    pub fn decode_limits(of_clients: DecodeLimits) -> DecodeLimits {
        DecodeLimits {
            max_bulk_len: usize::MAX,
            max_query_buffer: usize::MAX,
            ..of_clients
        }
    }

    /// The slots.
    pub fn slots(&self) -> &Arc<SlotSet> {
        &self.slots
    }

    /// Raised when this session has to end.
    pub fn over(&self) -> &Arc<AtomicBool> {
        &self.over
    }

    /// Whether a command may change this slot. Certain while its shard is locked.
    pub fn may_change(&self, slot: u16) -> bool {
        self.slots.contains(slot) && !self.over.load(Ordering::Acquire)
    }

    /// Whether a command has failed: nothing more of the session is done.
    pub fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// A command has failed, with this reply.
    pub fn fail(&mut self, reply: &[u8]) {
        let line = reply.split(|byte| *byte == b'\r').next().unwrap_or_default();
        self.failed
            .get_or_insert_with(|| String::from_utf8_lossy(line).into_owned());
    }
}
