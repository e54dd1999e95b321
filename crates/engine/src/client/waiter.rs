//! What a blocked client is waiting for.
//!
//! Must not know: how the client is queued or served.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use holdfast_commands::ctx::TimeoutReply;
use holdfast_resp::{OwnedFrame, Proto};
use holdfast_storage::keyspace::{StripeSet, WaitTicket};
use parking_lot::Mutex;

use super::Client;
use crate::acks::{AckCondition, Acks};
use crate::blocking::probe::ProbeState;
use crate::receipts::PendingReceipt;
use crate::registry::CommandEntry;

/// A blocked client.
#[derive(Debug)]
pub struct Waiter {
    /// The client that is blocked.
    pub client: Arc<Client>,
    /// The blocking command.
    pub entry: &'static CommandEntry,
    /// The command's arguments.
    pub frame: OwnedFrame,
    /// The selected database.
    pub db: u32,
    /// The protocol for the reply.
    pub proto: Proto,
    /// False if the command waits forever.
    pub has_timeout: bool,
    /// The reply to send on timeout.
    pub on_timeout: TimeoutReply,
    /// True if replies are turned off (CLIENT REPLY).
    pub muted: bool,
    /// The condition of a WAIT or WAITAOF, or `None` if the client is not waiting for acknowledgements.
    pub need: Option<AckCondition>,
    pub(crate) acks: Option<Arc<Acks>>,
    /// Argument indices of the awaited keys.
    pub(crate) key_arguments: Range<usize>,
    /// The waiter's position in the queues of its keys.
    pub(crate) place: WaitTicket,
    /// Stripes of all keys of the command.
    pub(crate) stripes: StripeSet,
    /// The time of a scheduled retry, in ms on the monotonic clock, or 0 if there is none. The command then runs again
    /// even if its keys have not changed.
    pub(crate) alarm_ms: AtomicI64,
    /// Whether the waiter can still get a reply. A thread must hold this lock to run the waiter's command or to end the
    /// wait.
    pub(crate) wait_state: Mutex<WaitState>,
    pub(crate) done: AtomicBool,
    /// See [`Self::is_refused`].
    pub(crate) refused: AtomicBool,
    /// The receipt to log with the command's write, if the request was forwarded.
    pub(crate) receipt: Option<Box<PendingReceipt>>,
    /// `Some` if the waiter only reports that its command could run.
    pub(crate) probe: Option<ProbeState>,
}

/// Whether a blocked client is still waiting for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitState {
    Open,
    Sealed,
}

impl Waiter {
    /// Creates a waiter with no keys or condition yet.
    pub(crate) fn new(
        client: &Arc<Client>,
        entry: &'static CommandEntry,
        frame: OwnedFrame,
        proto: Proto,
        muted: bool,
    ) -> Self {
        Self {
            client: Arc::clone(client),
            entry,
            frame,
            db: 0,
            proto,
            has_timeout: false,
            on_timeout: TimeoutReply::Null,
            muted,
            need: None,
            acks: None,
            key_arguments: 0..0,
            place: WaitTicket::default(),
            stripes: StripeSet::none(),
            alarm_ms: AtomicI64::new(0),
            wait_state: Mutex::new(WaitState::Open),
            done: AtomicBool::new(false),
            refused: AtomicBool::new(false),
            receipt: None,
            probe: None,
        }
    }

    /// Returns owned copies of [`Self::keys`], each paired with the database.
    pub(crate) fn own_keys(&self) -> impl Iterator<Item = (u32, Box<[u8]>)> {
        self.keys().map(|key| (self.db, key.into()))
    }

    /// Returns the awaited keys, including duplicates.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let frame = self.frame.frame();
        let indices = self.key_arguments.clone();
        indices.filter_map(move |index| frame?.get(index))
    }

    /// Returns the first awaited key.
    pub fn first_key(&self) -> Option<&[u8]> {
        self.keys().next()
    }

    /// Returns `true` if the wait has ended without a reply, because the command must run on another node.
    pub fn is_refused(&self) -> bool {
        self.refused.load(Ordering::Acquire)
    }

    /// Returns `true` once the waiter has been served or cancelled.
    pub fn is_done(&self) -> bool {
        self.done.load(Ordering::Acquire)
    }
}
