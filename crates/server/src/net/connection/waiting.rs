//! Handles commands that cannot run yet, because they are blocked on keys or the client is paused.
//!
//! Must not know: how output reaches the socket.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Context;
use std::time::Duration;

use holdfast_engine::blocking::{self, Waiter};
use holdfast_engine::client::flag;
use holdfast_engine::session::{Flow, Wait};
use holdfast_engine::worker::Worker;
use holdfast_resp::OwnedFrame;
use tokio::time::Sleep;

use super::Connection;

#[derive(Debug)]
pub(super) enum Waiting {
    Nothing,
    Keys {
        waiter: Arc<Waiter>,
        timer: Option<Pin<Box<Sleep>>>,
    },
    Pause {
        frame: OwnedFrame,
        /// The timer for the next attempt to run the command. Without a timer, the command is retried in every
        /// iteration of the event loop.
        timer: Option<Pin<Box<Sleep>>>,
        /// True if the command is waiting because of a client pause or throttling. False if the command was postponed
        /// for another reason, and only waits for the timer.
        held: bool,
    },
}

impl Waiting {
    pub(super) fn is_for_eviction(&self) -> bool {
        matches!(self, Self::Pause { timer: None, .. })
    }
}

impl Connection {
    pub(super) fn wait_for_keys(&mut self, Wait { waiter, timeout_ms }: Wait) {
        let timer = timeout_ms.map(|ms| Box::pin(tokio::time::sleep(Duration::from_millis(ms))));
        self.waiting = Waiting::Keys { waiter, timer };
    }

    pub(super) fn wait_for_unpause(&mut self, frame: OwnedFrame) {
        let held = std::mem::take(&mut self.session.is_held);
        let needs_timer = !std::mem::take(&mut self.session.waits_for_eviction);
        let engine = &self.session.engine;
        self.session
            .client
            .set_flag(flag::BLOCKED, held && engine.is_paused());
        let ms = match engine.pause_left_ms() {
            _ if !held => 1,
            // A throttled client retries periodically, in addition to being woken when throttling ends.
            0 if engine.throttle.is_on() => engine.throttle.tick_ms(),
            ms => ms.max(1),
        };
        self.waiting = Waiting::Pause {
            frame,
            held,
            timer: needs_timer.then(|| Box::pin(tokio::time::sleep(Duration::from_millis(ms)))),
        };
    }

    /// Returns `true` if the connection may resume.
    pub(super) fn poll_waiting(&mut self, cx: &mut Context<'_>) -> bool {
        match &mut self.waiting {
            Waiting::Nothing => true,
            Waiting::Keys { waiter, timer } => {
                if waiter.is_done() {
                    // Another thread has served the blocked command and put the reply in this client's mailbox.
                    self.take_mail();
                    self.waiting = Waiting::Nothing;
                    cx.waker().wake_by_ref();
                    return true;
                }
                if timer.as_mut().is_some_and(|t| t.as_mut().poll(cx).is_ready()) {
                    let waiter = Arc::clone(waiter);
                    if blocking::cancel(&self.session.engine, &waiter) {
                        let reply = blocking::timeout_reply(&waiter);
                        self.out.buffer().extend_from_slice(&reply);
                        self.hold(false);
                    } else {
                        self.take_mail();
                    }
                    self.waiting = Waiting::Nothing;
                    cx.waker().wake_by_ref();
                    return true;
                }
                false
            }
            Waiting::Pause { timer, held, .. } => {
                if (!*held || self.session.engine.is_paused_or_throttled())
                    && timer.as_mut().is_some_and(|t| t.as_mut().poll(cx).is_pending())
                {
                    return false;
                }
                self.session.released_at_ms = self.session.engine.steady_ms();
                // Reset the idle time, because a client that was waiting for the server is not idle.
                let client = &self.session.client;
                client
                    .last_active_ms
                    .store(self.session.released_at_ms, Ordering::Relaxed);
                client.set_flag(flag::BLOCKED, false);
                if let Waiting::Pause { frame, .. } = std::mem::replace(&mut self.waiting, Waiting::Nothing) {
                    self.run_one(&frame, cx);
                }
                if self.waiting.is_for_eviction() {
                    // Use `yield_now` instead of waking this task directly, so that the runtime polls the other sockets
                    // before this connection runs again.
                    let _pending = pin!(tokio::task::yield_now()).poll(cx);
                } else {
                    cx.waker().wake_by_ref();
                }
                matches!(self.waiting, Waiting::Nothing)
            }
        }
    }

    /// Runs a command that had to wait.
    fn run_one(&mut self, frame: &OwnedFrame, cx: &mut Context<'_>) {
        let Some(frame) = frame.frame() else { return };
        Worker::with(|w, _| {
            w.begin_batch();
            w.reply.set_proto(self.session.proto);
            let flow = self.session.execute(frame, w);
            self.send_reply(w, cx);
            match flow {
                Flow::Continue => {}
                Flow::Close => self.close_after_reply(),
                Flow::Blocked(wait) => self.wait_for_keys(wait),
                Flow::Paused(frame) => self.wait_for_unpause(frame),
                Flow::Replica(attachment) => self.attached = attachment.downcast().ok().map(|it| *it),
            }
            w.end_batch();
        });
    }
}
