//! This node's state in transactions over node groups (ADR 0075 and 0076). The `forwarding` crate drives it.
//!
//! ```text
//! holds      the hold tables, and the check of a command against them     records    the records in the log
//! protocol   the state machine of a primary, and its requests             tentative  runs commands and undoes them
//! ticket     the place of a plain command in the queue for held keys      read_point the check of an optimistic read
//! ```
//!
//! Must not know: other nodes, how a request is split.

pub(crate) mod holds;
pub mod protocol;
mod read_point;
pub mod records;
pub mod tentative;
pub(crate) mod ticket;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use holdfast_base_notify::Notifier;
use holdfast_cluster_transactions::OpenRecords;
use parking_lot::Mutex;

pub use holds::{add_hold, hold_mode};
pub use read_point::ReadPoint;
pub use ticket::STILL_HELD;

use crate::Engine;

/// A key on which clients are blocked, with its database.
pub type BlockedKey = (u32, Box<[u8]>);

/// The holds, the open records and the protocol of this node. Lock order: stripes, `records`, `protocol`, the deferred
/// waiters, a hold table.
#[derive(Debug, Default)]
pub struct Transactions {
    /// True without cluster mode. Nothing could then end a transaction, so records in files and streams are ignored.
    ignores_records: bool,
    /// True once this node has had a hold or a record. Until then, commands check nothing else.
    is_used: AtomicBool,
    tables: Arc<holds::HoldTables>,
    records: Mutex<OpenRecords>,
    /// Rises whenever a load begins, or a file or a primary changes `records`.
    generation: AtomicU64,
    /// The generation whose prepared transactions have their holds.
    restored: AtomicU64,
    /// The logical clock: the age of the next request.
    next_age: AtomicU64,
    /// `Some` while this node is a primary.
    protocol: Mutex<Option<protocol::Protocol>>,
    /// Notified when the protocol may have new actions.
    pub changed: Arc<Notifier>,
}

/// A period in which this node keeps its role and its data. It changes only while all stripes are locked, or while this
/// node is no primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    /// See [`crate::gate::Gate::era`].
    pub era: u64,
    generation: u64,
}

impl Transactions {
    pub(crate) fn new(is_in_cluster: bool) -> Self {
        Self {
            ignores_records: !is_in_cluster,
            ..Self::default()
        }
    }

    /// Returns `false` if no key of this node has ever been held.
    #[inline(always)]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Makes the next [`Tenure`] differ from the present one, so that no task of this term acts in the next.
    pub(crate) fn end_tenure(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns `true` if prepared transactions may lack their holds, because this node has just become a primary.
    fn is_restoring(&self) -> bool {
        self.restored.load(Ordering::SeqCst) != self.generation.load(Ordering::SeqCst)
    }

    /// Returns this node's logical clock, which is later than the age of every request that it has begun or got a message about.
    pub fn next_age(&self) -> u64 {
        self.next_age.load(Ordering::SeqCst)
    }

    /// Advances the logical clock to that of another node, unless it is later already.
    pub fn advance_age(&self, next_age: u64) {
        self.next_age.fetch_max(next_age, Ordering::SeqCst);
    }
}

impl Engine {
    /// Returns the current tenure, or `None` if this node is a replica or is loading its data.
    pub fn tenure(&self) -> Option<Tenure> {
        (!self.role.is_replica() && !self.is_loading()).then(|| Tenure {
            era: self.gate.era(),
            generation: self.transactions.generation.load(Ordering::SeqCst),
        })
    }
}
