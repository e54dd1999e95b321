//! Carries out the [`Flow`] of a command, and waits while the command is blocked on keys or cannot run yet.
//!
//! Must not know: how output reaches the socket, what a command waits for.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use holdfast_commands::ctx::TimeoutReply;
use holdfast_engine::blocking::{self, Waiter};
use holdfast_engine::client::Message;
use holdfast_engine::session::Flow;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use tokio::time::Sleep;

use super::Connection;

type Timer = Option<Pin<Box<Sleep>>>;

#[derive(Debug)]
pub(super) enum Waiting {
    Nothing,
    /// Another thread will finish the command. See [`Flow::Blocked`].
    Keys {
        waiter: Arc<Waiter>,
        timer: Timer,
    },
    /// The session will run the command again. See [`Flow::Wait`].
    Retry {
        reason: WaitReason,
        timer: Timer,
    },
}

impl Waiting {
    /// Returns `true` if another thread or node may complete the command, whatever becomes of this connection.
    pub(super) fn may_have_effect(&self) -> bool {
        match self {
            Self::Nothing => false,
            Self::Keys { .. } => true,
            Self::Retry { reason, .. } => *reason == WaitReason::Relay,
        }
    }

    /// Returns `true` if the awaited reply need not pass the reply gate. See [`crate::commands::cluster::is_repair`].
    pub(super) fn is_for_repair(&self) -> bool {
        matches!(self, Self::Keys { waiter, .. } if crate::commands::cluster::is_repair(waiter.entry.spec))
    }
}

impl Connection {
    /// Does what a command has asked of its connection.
    pub(super) fn follow(&mut self, flow: Flow) {
        match flow {
            Flow::Continue => {}
            Flow::Close => self.close_after_reply(),
            Flow::Blocked(blocked) => {
                let (waiter, timer) = (blocked.waiter, start_timer(blocked.timeout_ms));
                self.waiting = Waiting::Keys { waiter, timer };
            }
            Flow::Wait(wait) => {
                let (reason, timer) = (wait.reason, start_timer(wait.timeout_ms));
                self.waiting = Waiting::Retry { reason, timer };
            }
            Flow::Replica { request, is_old } => {
                let replication = &self.server.replication;
                let primary = &replication.primary;
                self.attached = Some(primary.attach(replication, &mut self.session, request, is_old));
            }
        }
    }

    /// Returns `true` if the connection may resume.
    pub(super) fn poll_waiting(&mut self, cx: &mut Context<'_>) -> bool {
        match &mut self.waiting {
            Waiting::Nothing => true,
            Waiting::Keys { waiter, timer } => {
                if waiter.is_done() {
                    // Another thread has served the blocked command and put the reply in this client's mailbox.
                    let refused = waiter.is_refused().then(|| Arc::clone(waiter));
                    self.take_mail();
                    if let Some(waiter) = refused {
                        self.reroute(&waiter, cx);
                    }
                    self.waiting = Waiting::Nothing;
                    cx.waker().wake_by_ref();
                    return true;
                }
                if has_expired(timer, cx) {
                    let waiter = Arc::clone(waiter);
                    if waiter.on_timeout == TimeoutReply::Rerun {
                        Worker::with(|w, _| {
                            w.begin_batch();
                            blocking::serve_at_timeout(w, &waiter);
                            w.end_batch();
                        });
                    }
                    if blocking::time_out(&self.session.engine, &waiter) {
                        let reply = blocking::timeout_reply(&waiter);
                        self.session
                            .client
                            .write_message(self.out.buffer(), Message::Reply, &reply);
                        self.hold(false);
                    } else {
                        self.take_mail();
                        if waiter.is_refused() {
                            self.reroute(&waiter, cx);
                        }
                    }
                    self.waiting = Waiting::Nothing;
                    cx.waker().wake_by_ref();
                    return true;
                }
                false
            }
            Waiting::Retry {
                reason: WaitReason::Relay,
                ..
            } => !self.session.relay_status().is_stalled && self.retry(false, cx),
            Waiting::Retry { reason, timer } => {
                let has_timed_out = has_expired(timer, cx);
                (has_timed_out || *reason == WaitReason::Eviction || self.session.poll_retry(cx))
                    && self.retry(has_timed_out, cx)
            }
        }
    }

    /// Runs the waiting command again. Returns `false` if the connection still has to wait, or is closing.
    #[cold]
    fn retry(&mut self, has_timed_out: bool, cx: &mut Context<'_>) -> bool {
        self.waiting = Waiting::Nothing;
        Worker::with(|w, _| {
            w.begin_batch();
            let flow = self.session.retry(w, has_timed_out);
            self.send_reply(w, cx);
            self.follow(flow);
            self.session.note_input(self.backlog.len() - self.taken);
            w.end_batch();
        });
        self.note_memory();
        if matches!(
            self.waiting,
            Waiting::Retry {
                reason: WaitReason::Eviction,
                ..
            }
        ) {
            // Use `yield_now` instead of waking this task directly, so that the runtime polls the other sockets before
            // this connection runs again.
            let _pending = pin!(tokio::task::yield_now()).poll(cx);
        } else {
            cx.waker().wake_by_ref();
        }
        matches!(self.waiting, Waiting::Nothing) && !self.closing && !self.session.client.is_killed()
    }
}

fn start_timer(timeout_ms: Option<u64>) -> Timer {
    timeout_ms.map(|ms| Box::pin(tokio::time::sleep(Duration::from_millis(ms))))
}

fn has_expired(timer: &mut Timer, cx: &mut Context<'_>) -> bool {
    timer.as_mut().is_some_and(|t| t.as_mut().poll(cx).is_ready())
}
