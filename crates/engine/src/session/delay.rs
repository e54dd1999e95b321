//! Keeps a command that returned [`Flow::Wait`], and runs it again (ADR 0059).
//!
//! Must not know: timers, the conditions that commands wait for.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Context;
use std::time::{Duration, Instant};

use holdfast_base_notify::{Notifier, Subscription};
use holdfast_cluster_transactions::Holds;
use holdfast_resp::{Frame, OwnedFrame};

use super::{Flow, Session};
use crate::admission::Denial;
use crate::client::flag;
use crate::locking::SlowCommandId;
use crate::transactions::ticket::Ticket;
use crate::wait::WaitReason;
use crate::worker::Worker;

/// The state of a waiting command. It lasts from the command's first wait until the command has run or failed.
#[derive(Debug, Default)]
pub(super) struct DelayedCommand {
    /// The command. Shared, so that the session can run it without a copy.
    frame: Option<Arc<OwnedFrame>>,
    /// The reason of the latest wait, and the command's place in that reason's queue.
    place: Option<(WaitReason, Subscription<Arc<Notifier>>)>,
    /// The slow command of another client that has locked a key that this command needs.
    pub(super) slow_command: Option<SlowCommandId>,
    /// When the handler first waited. See [`super::ServerRequest::wait`].
    pub(super) handler_waits_since: Option<Instant>,
    /// The command's place in the queue for held keys.
    ticket: Option<Ticket>,
}

impl Session {
    /// Returns `true` if the waiting command should run again now. Otherwise the task is woken when it should.
    pub fn poll_retry(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(DelayedCommand {
            place: Some((reason, subscription)),
            ticket,
            ..
        }) = self.delayed.as_deref_mut()
        else {
            return true;
        };
        match (*reason, ticket) {
            (WaitReason::Disk, _) => self.reads.poll_finished(cx),
            (WaitReason::Hold, Some(ticket)) => ticket.poll(cx),
            (_, _) => subscription.poll_changed(cx).is_ready(),
        }
    }

    /// Publishes the size of the client's input: the waiting command, an incomplete one, and `unread_bytes` behind them.
    #[inline]
    pub fn note_input(&self, unread_bytes: usize) {
        let waiting = self.delayed.as_ref().and_then(|delayed| delayed.frame.as_ref());
        let bytes = waiting.map_or(0, |frame| frame.memory()) + self.decoder.used_bytes() + unread_bytes;
        self.client.query_buffer.store(bytes, Ordering::Relaxed);
    }

    /// Runs the waiting command again. `has_timed_out` is true if the timeout of its wait has passed.
    pub fn retry(&mut self, w: &mut Worker, has_timed_out: bool) -> Flow {
        if has_timed_out {
            self.released_at_ms = w.steady_ms;
        }
        // Reset the idle time, because a client that was waiting for the server is not idle.
        self.client.last_active_ms.store(w.steady_ms, Ordering::Relaxed);
        // Keep the flag during a pause, so that CLIENT LIST shows a client as blocked while its wait continues.
        if !self.engine.is_paused() {
            self.client.set_flag(flag::BLOCKED, false);
        }
        self.prepare_worker(w);
        let owned = self.delayed.as_ref().and_then(|delayed| delayed.frame.clone());
        let ticket = self.delayed.as_ref().and_then(|delayed| delayed.ticket.as_ref());
        let holder = ticket.and_then(Ticket::holder);
        let flow = match owned.as_ref().and_then(|owned| owned.frame()) {
            Some(frame) => w.with_context(|context| context.holder = holder, |w| self.execute(frame, w)),
            None => Flow::Continue,
        };
        let ended_flags = match flow {
            Flow::Wait(_) => return flow,
            Flow::Blocked(_) => flag::WAITING,
            Flow::Continue | Flow::Close | Flow::Replica { .. } => flag::WAITING | flag::BLOCKED,
        };
        self.client.set_flag(ended_flags, false);
        self.delayed = None;
        self.reads.end_command();
        flow
    }

    /// Queues the running command for the holds that `add` adds. Returns how it waits, or its error.
    #[cold]
    pub(crate) fn wait_for_holds(&mut self, add: impl FnOnce(&mut Holds)) -> Denial {
        self.block_for_holds(|| Duration::ZERO, add)
    }

    /// Like [`Self::wait_for_holds`], for a command that may block for the time that `own_timeout` returns.
    #[cold]
    pub(crate) fn block_for_holds(
        &mut self,
        own_timeout: impl FnOnce() -> Duration,
        add: impl FnOnce(&mut Holds),
    ) -> Denial {
        let ticket = self
            .delayed
            .get_or_insert_default()
            .ticket
            .get_or_insert_default();
        ticket.wait(&self.engine, own_timeout, add)
    }

    /// Gives up the ticket of a command that ends without waiting for it.
    #[cold]
    pub(crate) fn drop_ticket(&mut self) {
        self.delayed.take_if(|delayed| delayed.frame.is_none());
    }

    /// Keeps a command for [`Self::retry`], and queues it for `reason` unless it is in that queue already.
    #[cold]
    pub(super) fn delay(&mut self, frame: &Frame<'_>, reason: WaitReason) {
        self.client.set_flag(flag::WAITING, true);
        self.client.set_flag(flag::BLOCKED, reason == WaitReason::Pause);
        let delayed = self.delayed.get_or_insert_default();
        if !matches!(reason, WaitReason::Hold | WaitReason::Disk) {
            delayed.ticket.iter_mut().for_each(Ticket::release);
        }
        delayed
            .frame
            .get_or_insert_with(|| Arc::new(Frame::to_owned(frame)));
        if delayed.place.as_ref().is_none_or(|(before, _)| *before != reason) {
            let notifier = Arc::clone(self.engine.waits.notifier(reason));
            delayed.place = Some((reason, Subscription::new(notifier)));
        }
    }
}
