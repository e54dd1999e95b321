//! Sends replies and mailbox messages, and enforces the output limits. Output is buffered while the socket is full. The
//! *reply gate* can also delay output until the AOF or the replicas have confirmed the relevant writes.
//!
//! Must not know: which commands produced the replies.

use std::io::{self, IoSlice};
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use holdfast_base_threads::{event_loop, lanes};
use holdfast_engine::client::flag;
use holdfast_engine::gate::Open;
use holdfast_engine::observe::runs_script;
use holdfast_engine::registry::Registry;
use holdfast_engine::stats::Counters;
use holdfast_engine::worker::Worker;
use holdfast_persistence::aof::commit::COMMIT_THRESHOLD_CLIENTS;

use super::{Connection, MAX_KEPT_BUFFER_BYTES};
use crate::server::Server;

/// The flags of the clients whose mailboxes may hold more than the reply to their own command.
const RECEIVES_MESSAGES: [u32; 4] = [flag::PUBSUB, flag::MONITOR, flag::TRACKING, flag::TRACKING_TARGET];
/// A connection stops executing commands while its unsent output exceeds this many bytes. The limit is normally 64 MiB,
/// and drops to 1 MiB when many connections have unsent output. Until the client reads its replies, further input is
/// buffered up to `client-query-buffer-limit`.
const OUTPUT_HIGH_BYTES: usize = 64 << 20;
const OUTPUT_HIGH_CONGESTED_BYTES: usize = 1 << 20;
/// Maximum pending output for a client that has yet to authenticate, in bytes. Excludes the kernel's socket buffer.
const MAX_UNAUTHENTICATED_OUTPUT_BYTES: usize = 4 << 10;

/// Maximum size of one socket write. After a write of this size, the connection yields to other connections.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// What a reply must wait for before it can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaits {
    Nothing,
    /// The reply must wait until the log is durable up to `offset`. `wrote` is `true` if the reply reports a write.
    Offset {
        offset: u64,
        wrote: bool,
    },
    /// The reply must never be sent. The server's role has changed, so the writes that the reply depends on may be
    /// lost.
    Void,
}

impl Awaits {
    /// Determines what a reply must wait for, given that it depends on the log up to `offset`. `open` is the state of
    /// the reply gate: the offsets that the AOF and the replicas have confirmed.
    fn new(open: Open, offset: u64, wrote: bool) -> Self {
        match open.allows_reply(offset, wrote) {
            true => Self::Nothing,
            false if open.is_over => Self::Void,
            false => Self::Offset { offset, wrote },
        }
    }
}

impl Connection {
    /// Sends the worker's reply buffer and keeps any bytes that the socket does not accept.
    pub(super) fn send_reply(&mut self, w: &mut Worker, cx: &mut Context<'_>) {
        let dependency_offset = w.take_read_dependency();
        if let Some(tells_of_writes) = self.session.early_mail.take() {
            self.note_mail(tells_of_writes);
        }
        if w.reply.take_truncated() {
            self.note_overflow(w.reply.len());
            self.session.client.kill();
            w.reply.clear_and_shrink(0);
            return;
        }
        if w.reply.is_empty() {
            return;
        }
        let reply_dependency = self.reply_dependency(w, dependency_offset);
        if reply_dependency == Awaits::Void {
            self.close_without_reply();
            w.reply.clear();
            return;
        }
        let mut done = 0;
        if self.pending() == 0
            && !self.defers_reply
            && reply_dependency == Awaits::Nothing
            && !self.session.client.is_publishing()
        {
            let end = w.reply.len().min(MAX_WRITE_BYTES);
            while done < end {
                let written = if w.reply.has_shared() {
                    let slices: Vec<_> = w.reply.slices(done..end).map(IoSlice::new).collect();
                    self.stream.poll_write_vectored(cx, &slices)
                } else {
                    self.stream.poll_write(cx, &w.reply.as_bytes()[done..end])
                };
                match written {
                    Poll::Ready(Ok(n)) if n > 0 => {
                        w.counters.net_out += n as u64;
                        self.session.client.count_sent(n);
                        w.counters.writes += 1;
                        done += n;
                    }
                    Poll::Ready(Ok(_) | Err(_)) => {
                        self.session.client.kill();
                        break;
                    }
                    Poll::Pending => break,
                }
            }
        }
        let len = w.reply.len();
        if done < len {
            // Unsent output never refers to a shared string, because that would keep a deleted value in memory.
            if len > MAX_KEPT_BUFFER_BYTES && self.pending() == 0 && !w.reply.has_shared() {
                self.out.adopt(w.reply.take(), done);
            } else {
                let out = self.out.buffer();
                out.reserve(len - done);
                w.reply
                    .slices(done..len)
                    .for_each(|slice| out.extend_from_slice(slice));
            }
            self.mark(reply_dependency, w.era);
        }
        w.reply.clear_and_shrink(MAX_KEPT_BUFFER_BYTES);
        self.session
            .client
            .output
            .store(self.pending(), Ordering::Relaxed);
    }

    /// Returns `true` if the reply to a script should wait until the other ready connections have run. Sending it now would
    /// push the interpreter out of the CPU's caches before the next script.
    pub(super) fn should_defer_reply(&self, w: &Worker) -> bool {
        /// A longer reply is not worth copying.
        const MAX_DEFERRED_BYTES: usize = 16 << 10;
        let last = Registry::get().by_id(self.session.client.last_command.load(Ordering::Relaxed));
        last.is_some_and(runs_script)
            && (1..=MAX_DEFERRED_BYTES).contains(&w.reply.len())
            && event_loop::has_ready_tasks()
    }

    /// Determines when the replies in the worker's buffer may be sent. They depend on this client's own writes, and on
    /// the writes whose results it has read. The AOF and the replicas must confirm those writes first.
    /// `dependency_offset` is the log offset of the last one (see [`Worker::record_read_dependency`]).
    #[inline]
    fn reply_dependency(&mut self, w: &Worker, dependency_offset: Option<u64>) -> Awaits {
        let mail = self.mail.take();
        let engine = &self.session.engine;
        if engine.gate.is_fully_open(w.era) {
            return Awaits::Nothing;
        }
        let offset = match dependency_offset {
            // Wait for the latest write in the log, because the exact dependency is unknown in these two cases. A
            // message from another thread may report any write. A replica does not track the last write to each stripe.
            _ if mail.is_some() || engine.role.is_replica() => engine.log.last_change_offset(),
            Some(logged_to) => engine.gate.depends_on(logged_to),
            None => return Awaits::Nothing,
        };
        let open = engine.gate.open_for(&self.session.client, w.era);
        Awaits::new(open, offset, mail == Some(true) || w.logged)
    }

    /// Applies `reply_dependency` to the output that was just appended. That output is not sent until the dependency is
    /// met.
    fn mark(&mut self, reply_dependency: Awaits, era: u64) {
        match reply_dependency {
            Awaits::Nothing => self.out.settle(),
            Awaits::Offset { offset, wrote } => {
                if !self.out.is_held() {
                    self.era = era;
                }
                self.out.mark(offset, wrote);
            }
            Awaits::Void => self.close_without_reply(),
        }
    }

    /// Closes the connection instead of replying, because the reply depends on writes that may have been lost.
    fn close_without_reply(&self) {
        self.session.client.set_flag(flag::MAILBOX_INVALID, true);
        self.session.client.kill();
    }

    /// Records that the reply buffer now holds messages from other threads. `tells_of_writes` is `true` if a message
    /// may reveal a write to the client (see [`Client::take_mail`](holdfast_engine::client::Client::take_mail)).
    pub(super) fn note_mail(&mut self, tells_of_writes: bool) {
        self.mail = Some(tells_of_writes || self.mail == Some(true));
    }

    pub(super) fn take_mail(&mut self) {
        let tells_of_writes = self.session.client.take_mail(self.out.buffer());
        let has = |flag| self.session.client.has_flag(flag);
        match self.waiting.is_for_repair() && !RECEIVES_MESSAGES.into_iter().any(has) {
            true => self.out.settle(),
            false => self.hold(tells_of_writes),
        }
    }

    /// Makes output from other threads wait at the reply gate. A Pub/Sub message, for example, may reveal a write that
    /// is not durable yet.
    pub(super) fn hold(&mut self, tells_of_writes: bool) {
        let engine = &self.session.engine;
        let era = engine.gate.era();
        if engine.gate.is_fully_open(era) {
            return;
        }
        let open = engine.gate.open_for(&self.session.client, era);
        let reply_dependency = Awaits::new(open, engine.log.last_change_offset(), tells_of_writes);
        self.mark(reply_dependency, era);
    }

    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Most replies go to the socket directly, so the buffer is usually empty.
        if self.out.pending() == 0 && !self.out.is_held() {
            return self.stream.poll_flush(cx);
        }
        if self.session.client.is_publishing() {
            return Poll::Pending;
        }
        let sent = self.poll_send_buffer(cx);
        self.out.free_sent();
        sent
    }

    fn poll_send_buffer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let open = match self.out.is_held() {
                true => self.session.engine.gate.open_for(&self.session.client, self.era),
                false => Open::WIDE,
            };
            while !self.out.sendable(open).is_empty() {
                let bytes = self.out.sendable(open);
                let n = ready!(
                    self.stream
                        .poll_write(cx, &bytes[..bytes.len().min(MAX_WRITE_BYTES)])
                )?;
                if n == 0 {
                    return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                }
                self.out.advance(n);
                // Count sent output as activity, so that the `timeout` directive does not close a client that is still
                // receiving its replies.
                let steady_ms = self.session.engine.steady_ms();
                self.session
                    .client
                    .last_active_ms
                    .store(steady_ms, Ordering::Relaxed);
                Worker::with(|w, _| {
                    w.counters.net_out += n as u64;
                    w.counters.writes += 1;
                });
                self.session.client.count_sent(n);
                if n == MAX_WRITE_BYTES {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            ready!(self.stream.poll_flush(cx))?;
            if !self.out.is_held() {
                return Poll::Ready(Ok(()));
            }
            if open.is_over {
                // Close the connection, because the remaining output depends on writes that may be lost.
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
            if self.session.client.released_in.load(Ordering::Relaxed) != 0 {
                // The client was woken because some writes were confirmed, but part of its output is still waiting. A
                // wakeup fires only once, so request another.
                self.out.reset_awaited_offset();
            }
            match self.out.take_offset_to_await() {
                // Register for a wakeup first, and then check whether the server's role has changed. In the opposite
                // order, a role change between the two steps would never wake this client.
                Some(offset) if self.wait_at_gate(offset) && self.session.engine.gate.era() == self.era => {
                    return Poll::Pending;
                }
                Some(_) => {}
                None => return Poll::Pending,
            }
        }
    }

    /// Asks to be woken when the log is durable up to `offset`. Returns `false` if there is no need to wait.
    fn wait_at_gate(&self, offset: u64) -> bool {
        let engine = &self.session.engine;
        let lane = lanes::current_loop().unwrap_or(0);
        let waits = engine.gate.wait(lane, offset, &self.session.client);
        if engine.gate.request_count(lane) >= COMMIT_THRESHOLD_CLIENTS {
            // Commit the AOF now, because many clients are waiting for it. Normally the commit happens when this thread
            // goes idle, but a busy thread may not go idle soon.
            commit_requested(&self.server, lane);
        }
        waits
    }

    pub(super) fn output_high(&self) -> usize {
        if self.session.client.is_publishing() {
            0
        } else if self.session.engine.client_memory.is_crowded() {
            OUTPUT_HIGH_CONGESTED_BYTES
        } else {
            OUTPUT_HIGH_BYTES
        }
    }

    pub(super) fn over_hard_limit(&mut self) -> bool {
        let pending = self.pending();
        if pending == 0 {
            return false;
        }
        if self.session.needs_auth() && pending > MAX_UNAUTHENTICATED_OUTPUT_BYTES {
            // Log at debug level, so that unauthenticated clients cannot flood the log.
            tracing::debug!(
                client = self.session.client.id,
                addr = self.session.client.addr,
                "closing an unauthenticated client that does not read its replies"
            );
            self.count_overflow();
            return true;
        }
        let over = self.session.engine.over_hard_limit(&self.session.client, pending);
        if over {
            self.note_overflow(pending);
        }
        over
    }

    pub(super) fn note_overflow(&self, pending: usize) {
        let client = &self.session.client;
        tracing::warn!(
            client = client.id,
            addr = client.addr,
            pending,
            "closing a client: its output exceeds client-output-buffer-limit or its share of the memory beside maxmemory"
        );
        self.count_overflow();
    }

    fn count_overflow(&self) {
        self.count(Counters {
            output_limit_disconnections: 1,
            ..Counters::default()
        });
    }
}

/// Commits the AOF up to the offset that this worker's clients are waiting for. Does nothing if another thread performs
/// the commits. Called when the worker is idle.
pub fn before_sleep(server: &Server, lane: usize) {
    // Delay the AOF commit briefly, so that one fsync covers the writes of more clients. The delay is at most twice as
    // long as an fsync takes.
    if server.engine.gate.should_delay_commit(
        lane,
        2 * server.persistence.aof.average_sync_time(&server.persistence),
    ) {
        // Yield the CPU, so that client processes on the same machine can send their next writes.
        std::thread::yield_now();
    } else {
        commit_requested(server, lane);
    }
}

fn commit_requested(server: &Server, lane: usize) {
    if let Some(offset) = server.engine.gate.take_requested_offset(lane) {
        server.persistence.aof.commit(&server.persistence, offset);
    }
}
