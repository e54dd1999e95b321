//! Drives the relay of a connection on the standalone port, or of a guest.
//!
//! Must not know: other nodes, what is forwarded.

use std::task::Context;

use holdfast_engine::blocking::Waiter;
use holdfast_engine::client::flag;
use holdfast_engine::session::relay::RelayProgress;
use holdfast_engine::worker::Worker;

use super::Connection;

/// A relay adds no output while the connection has this many bytes to send. The rest stays on the other node.
const RELAYED_OUTPUT_BYTES: usize = 256 << 10;

impl Connection {
    /// Lets the relay send and receive. Returns `true` if it must be polled again once the output has been sent.
    #[inline(never)]
    pub(super) fn poll_relay(&mut self, cx: &mut Context<'_>) -> bool {
        let before = self.pending();
        let (out, room) = (self.out.buffer(), RELAYED_OUTPUT_BYTES.saturating_sub(before));
        let progress = Worker::with(|w, _| {
            self.session
                .with_relay(|relay, session| relay.poll(session, w, cx, out, room))
        });
        if self.pending() > before {
            match self.session.client.has_flag(flag::GUEST) {
                true => self.hold(false),
                false => self.out.settle(), // the output has passed the other node's reply gate
            }
        }
        if progress == Some(RelayProgress::Closed) {
            self.session.client.kill();
        }
        progress == Some(RelayProgress::Full)
    }

    /// Passes a blocked command that this node has refused to the relay.
    #[cold]
    pub(super) fn reroute(&mut self, waiter: &Waiter, cx: &mut Context<'_>) {
        Worker::with(|w, _| {
            w.begin_batch();
            self.session
                .with_relay(|relay, session| relay.reroute(session, waiter, w));
            self.send_reply(w, cx);
            w.end_batch();
        });
    }

    /// Returns `true` if the mailbox has messages that may be sent now.
    #[inline]
    pub(super) fn has_mail(&self) -> bool {
        self.session.client.has_mail() && !self.session.relay_status().holds_mail
    }

    /// Returns `true` if replies wait for the AOF, the replicas or another node.
    pub(super) fn owes_replies(&self) -> bool {
        self.out.is_held() || self.session.client.is_publishing() || self.session.relay_status().owes_replies
    }

    /// Returns `true` if no reply is left to wait for. Unlike [`Self::owes_replies`], this counts blocked requests too.
    pub(super) fn has_answered_all(&self) -> bool {
        !self.out.is_held() && !self.session.client.has_flag(flag::FORWARDING)
    }
}
