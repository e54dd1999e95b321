//! The hook through which a client of the standalone port gets its commands run on other nodes (ADR 0069).
//!
//! Such a client has a session on the node that it is connected to, the *entry* node. On each node that runs requests
//! for it, it has a further session, a *guest*. Both kinds have a [`Relay`], which sees every command first.
//!
//! Must not know: other nodes, links.

use std::fmt::Debug;
use std::task::Context;

use holdfast_commands::args::Args;
use holdfast_commands::spec::Flags;
use holdfast_resp::{Frame, OwnedFrame, ReplyMark};
use holdfast_storage::keyspace::StripeSet;

use super::{Flow, Interruption, Plan, Replies, Session, WHOLE_LOG};
use crate::admission::{Denial, Moment, Requester, admit};
use crate::blocking::Waiter;
use crate::client::flag;
use crate::execute::{Change, ChangeKind};
use crate::registry::{CommandEntry, Registry, Run, locks_all_stripes};
use crate::routing::route::Redirect;
use crate::wait::{Wait, WaitReason};
use crate::worker::Worker;

/// Takes over the commands of one session. The `forwarding` crate implements this trait.
pub trait Relay: Debug + Send + Sync {
    /// Handles a command. [`Session::run_here`] runs it in the usual way.
    fn execute(&mut self, session: &mut Session, plan: &Plan<'_>, w: &mut Worker) -> Interruption;

    /// Handles a blocked command that has [been refused](Waiter::is_refused).
    fn reroute(&mut self, session: &mut Session, waiter: &Waiter, w: &mut Worker);

    /// Moves the reply that starts at `start` behind the replies that the relay still owes.
    fn keep_order(&mut self, _w: &mut Worker, _start: ReplyMark) {}

    /// Makes progress, and appends about `room` bytes or less to the connection's output `out`. No batch may be running.
    fn poll(
        &mut self,
        session: &mut Session,
        w: &mut Worker,
        cx: &mut Context<'_>,
        out: &mut Vec<u8>,
        room: usize,
    ) -> RelayProgress;

    /// Returns what the connection has to respect.
    fn status(&self) -> RelayStatus {
        RelayStatus::default()
    }

    /// Called when the connection closes.
    fn close(&mut self, _session: &Session) {}
}

/// The result of [`Relay::poll`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayProgress {
    /// The task is woken when there is more to do.
    Idle,
    /// Poll again when the output has room.
    Full,
    /// Send the output, and close the connection.
    Closed,
}

/// What a relay asks of its connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayStatus {
    /// True if requests are still running, so the connection must stay open after its input has ended.
    pub owes_replies: bool,
    /// True if messages must stay in the mailbox, because the output ends inside a reply or lacks a confirmation.
    pub holds_mail: bool,
    /// True if a command that waits for [`WaitReason::Relay`] has to keep waiting.
    pub is_stalled: bool,
    /// True if the oldest request is blocked on keys, so it may never end.
    pub is_blocked: bool,
}

/// Why this node did not run a command of the standalone port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This node does not serve the keys now.
    NotOwner,
    /// This slot is migrating, and the keys belong on the target.
    Migrated(u16),
    /// The request needs a transaction over nodes, or is an optimistic read whose keys may have changed.
    Spans,
}

impl Session {
    /// Makes this a session of the standalone port.
    pub fn set_relay(&mut self, relay: Box<dyn Relay>) {
        self.client.set_flag(flag::STANDALONE, true);
        self.authenticated |= self.client.has_flag(flag::GUEST); // its link is
        (self.is_standalone, self.relay) = (true, Some(relay));
    }

    /// Calls `f` with the relay, if there is one.
    #[inline]
    pub fn with_relay<R>(&mut self, f: impl FnOnce(&mut dyn Relay, &mut Self) -> R) -> Option<R> {
        let mut relay = self.relay.take()?;
        let result = f(&mut *relay, self);
        self.relay = Some(relay);
        Some(result)
    }

    /// Returns what the relay asks of the connection, if there is one.
    #[inline]
    pub fn relay_status(&self) -> RelayStatus {
        self.relay
            .as_ref()
            .map(|relay| relay.status())
            .unwrap_or_default()
    }

    #[inline(never)]
    pub(super) fn pass_to_relay(&mut self, plan: &Plan<'_>, w: &mut Worker) -> Interruption {
        let flow = self.with_relay(|relay, session| relay.execute(session, plan, w))?;
        if let Some(Flow::Wait(wait)) = flow.as_deref() {
            self.delay(plan.frame, wait.reason);
        }
        flow
    }

    /// Runs a command on this node. Only the relay calls this.
    ///
    /// # Errors
    /// Fails if the command must run elsewhere or later. It has then had no effect and no reply.
    #[inline(never)]
    pub fn run_here(&mut self, plan: &Plan<'_>, w: &mut Worker) -> Result<Interruption, Refusal> {
        let flow = self.execute_planned(plan, w);
        let Some(refusal) = self.refusal.take() else {
            return Ok(flow);
        };
        self.delayed = None;
        self.client.set_flag(flag::WAITING, false);
        Err(refusal)
    }

    /// Returns how the command must wait before [`Self::admit_relayed`], if this node's users may be outdated.
    pub fn wait_for_rights(&self, entry: &CommandEntry, w: &Worker) -> Option<crate::wait::Wait> {
        if self.engine.acl.lease.is_valid(w.steady_ms) || self.needs_auth() {
            return None;
        }
        crate::acl::lease::check(self, w, entry, false)
            .err()?
            .wait(&self.engine)
    }

    /// Makes the checks that do not depend on the node that runs the command. Returns `false` if the command has been
    /// answered, because it was denied or queued in a transaction.
    pub fn admit_relayed(&mut self, entry: &'static CommandEntry, frame: &Frame<'_>, w: &mut Worker) -> bool {
        self.note_command(entry.id);
        if let Err(denial) = admit(Moment::BeforeLock, Requester::Relayed(self), w, entry, frame) {
            self.deny(entry, denial, w);
            return false;
        }
        let is_queued = self.multi.is_some() && !entry.is(Flags::NOT_QUEUED);
        if is_queued {
            self.enqueue(entry, *frame, w);
        }
        !is_queued
    }

    /// Ends a command that did not run here, and applies CLIENT REPLY to the reply that starts at `start`. Returns
    /// `true` if the client wants no reply to the command.
    pub fn finish_relayed(&mut self, entry: &CommandEntry, start: ReplyMark, w: &mut Worker) -> bool {
        let is_muted = self.replies != Replies::On;
        self.client.count_command();
        self.forget_last_write();
        self.end_single_command_modes(Some(entry), self.asking, self.tracks);
        self.apply_reply_mode(start, w);
        is_muted
    }

    /// Runs a queued command that uses no keys, after the other commands of its transaction have committed.
    pub fn run_after_commit(&mut self, entry: &'static CommandEntry, frame: Frame<'_>, w: &mut Worker) {
        let Run::Server(handler) = entry.run else { return };
        let (engine, args) = (w.engine_handle(), Args::new(&frame));
        let stripes = if locks_all_stripes(entry) {
            StripeSet::All
        } else {
            StripeSet::none()
        };
        let mut locked = engine.keyspace.lock(&stripes);
        let change = Change::begin(w, ChangeKind::Transaction);
        w.meter.skip();
        self.run_server(entry, handler, args, w, Some(&mut locked));
        change.finish(w, locked);
    }

    /// Repeats the commands that have changed the connection in a transaction on another node, and discards their replies.
    /// That transaction has committed, so this node's state cannot refuse or delay them.
    ///
    /// The user's rules or password may have changed since. If that causes an error which `exec_reply` lacks, the client
    /// is disconnected, because it would go on in another database or as another user than it believes.
    pub fn repeat_settings(&mut self, settings: &[OwnedFrame], exec_reply: &[u8], w: &mut Worker) {
        w.serve(&self.client);
        for frame in settings.iter().filter_map(OwnedFrame::frame) {
            let Ok(entry) = Registry::get().resolve(&frame) else {
                continue;
            };
            let Run::Server(handler) = entry.run else { continue };
            w.reply.clear();
            w.meter.skip();
            match admit(Moment::BeforeLock, Requester::Committed(self), w, entry, &frame) {
                Ok(()) => drop(self.run_server(entry, handler, Args::new(&frame), w, None)),
                Err(denial) => denial.reply(w),
            }
            let reply = w.reply.as_bytes();
            if reply.starts_with(b"-") && !exec_reply.windows(reply.len()).any(|part| part == reply) {
                self.client.kill();
            }
        }
        w.reply.clear();
        self.apply_reply_mode(w.reply.mark(), w);
    }

    /// Makes the next WAIT wait for the whole log, because the client may have written through another session.
    pub fn forget_last_write(&mut self) {
        (self.seen_to, self.wrote_in) = (WHOLE_LOG, None);
    }

    /// Returns how a command waits after a denial under its locks, or `None` if it should be answered.
    pub fn wait_after(&mut self, denial: &Denial) -> Option<Wait> {
        match denial {
            Denial::Redirect(redirect) => self.leave_to_relay(redirect),
            Denial::Error(_) | Denial::StillHeld | Denial::Wait(_) => None,
        }
        .or_else(|| denial.wait(&self.engine))
    }

    /// Turns a redirect into a [`Refusal`] on the standalone port. Returns a wait, which ends the command without an
    /// effect. [`Self::run_here`] cancels that wait.
    pub(crate) fn leave_to_relay(&mut self, redirect: &Redirect) -> Option<Wait> {
        if !self.is_standalone {
            return None;
        }
        self.refusal = Some(match redirect {
            Redirect::Ask(slot, _) => Refusal::Migrated(*slot),
            Redirect::Moved(..)
            | Redirect::Unstable
            | Redirect::Down
            | Redirect::DownForWrites
            | Redirect::Unbound
            | Redirect::Primary(_) => Refusal::NotOwner,
            Redirect::CrossSlot => Refusal::Spans,
            Redirect::Wait | Redirect::NotImported(_) => return None,
        });
        Some(WaitReason::Relay.until_woken())
    }
}
