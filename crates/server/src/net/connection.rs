//! The task that serves one client connection. It reads from the socket, executes all received commands, and sends
//! their replies in one write. It also handles commands that are blocked or must wait, and messages from other threads.
//!
//! An idle connection owns no buffer. It borrows the worker's buffers, which is possible because reading, executing and
//! writing happen within one poll. The connection itself stores only unsent output and input that cannot be executed
//! yet. Both are limited in size.

mod relaying;
mod sending;
mod waiting;

pub use sending::before_sleep;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use holdfast_base_net::certificate;
use holdfast_base_net::stream::ClientStream;
use holdfast_base_threads::{event_loop, lanes};
use holdfast_engine::blocking;
use holdfast_engine::client::{Client, flag};
use holdfast_engine::rows::RowOwner;
use holdfast_engine::session::{Flow, Session};
use holdfast_engine::stats::Counters;
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::{READ_BUFFER, Worker};
use holdfast_replication::primary::Attachment;
use holdfast_replication::primary::link::ReplicaLink;
use tokio::io::ReadBuf;

use crate::net::output::Output;
use crate::server::Server;
use waiting::Waiting;

/// When the buffered replies reach this many bytes, they are sent without waiting for the end of the batch.
const BATCH_REPLY_BYTES: usize = 512 << 10;
/// A connection yields to other connections after it has executed this many bytes of buffered commands.
const BACKLOG_STEP_BYTES: usize = 256 << 10;
/// Maximum number of socket reads before yielding to other connections.
const MAX_READS_PER_POLL: usize = 4;
/// Size of the read that follows a large argument, in bytes. The next argument is probably large too, and the part of it
/// that this read receives must be copied.
const READ_AFTER_BIG_ARG_BYTES: usize = 4 << 10;
/// Maximum buffered input for a client that has yet to authenticate, in bytes.
const MAX_UNAUTHENTICATED_INPUT_BYTES: usize = 2 * READ_BUFFER;
/// A buffer larger than this many bytes is freed after use.
const MAX_KEPT_BUFFER_BYTES: usize = 256 << 10;

/// The last reply to a client that is disconnected for its buffers.
const TOO_MUCH_MEMORY: &[u8] =
    b"-ERR the request needs more than the clients' share of the memory beside maxmemory. Send less \
    at a time, give the server more memory, or set maxmemory-clients\r\n";

/// A client connection, driven as a future by its worker.
#[derive(Debug)]
pub struct Connection {
    stream: ClientStream,
    server: Arc<Server>,
    pub(super) session: Session,
    /// Output not yet written to the socket.
    out: Output,
    /// `Some` if the reply buffer contains messages from other threads, such as Pub/Sub messages. It is `Some(true)` if
    /// one of the messages could tell the client about a write, as a keyspace event does.
    mail: Option<bool>,
    /// The number of role changes at the time when the delayed replies were produced. It is used to detect a role
    /// change while those replies wait.
    era: u64,
    /// Buffered input. The bytes from index `taken` onward have not been executed yet.
    backlog: Vec<u8>,
    taken: usize,
    waiting: Waiting,
    /// Index of the event loop that waits for the socket.
    socket_loop: Option<u16>,
    /// True if the last read went directly into a large argument.
    has_read_big_arg: bool,
    /// True for the rest of a poll in which a reply was deferred. See [`Self::should_defer_reply`].
    defers_reply: bool,
    closing: bool,
    eof: bool,
    /// `Some` after the client has become a replica. The task then continues as a [`ReplicaLink`].
    attached: Option<Attachment>,
}

/// Serves a connection until it closes.
pub async fn serve(mut connection: Box<Connection>) {
    (&mut *connection).await;
    if connection.attached.is_some() {
        // Each write wakes the link, so let the writer's thread send it.
        let link = async move {
            if let Some(link) = connection.as_link() {
                link.await;
            }
        };
        // Box the future, because it would otherwise increase the size of every connection's task.
        Box::pin(event_loop::roam(link)).await;
    }
}

impl Connection {
    /// Creates the connection for a client.
    pub fn new(stream: ClientStream, server: Arc<Server>, client: Arc<Client>) -> Self {
        let mut session = server.session(client);
        if let ClientStream::Tls(tls) = &stream {
            let field = server.engine.config.tls_user_field();
            session.log_in_by_certificate(&certificate::user_names(tls.get_ref().1, field));
        }
        let socket_loop = match stream {
            // The task may have moved during the handshake.
            ClientStream::Tls(_) => None,
            ClientStream::Tcp(_) | ClientStream::Unix(_) | ClientStream::Forwarded(_) => current_loop(),
        };
        Self {
            stream,
            session,
            server,
            out: Output::default(),
            mail: None,
            era: 0,
            backlog: Vec::new(),
            taken: 0,

            waiting: Waiting::Nothing,
            socket_loop,
            has_read_big_arg: false,
            defers_reply: false,
            closing: false,
            eof: false,
            attached: None,
        }
    }

    /// Logs this connection in as `account`, which the admin port has already authenticated. Returns `false` if the
    /// account was deleted in the meantime.
    pub fn log_in_console(&mut self, account: Arc<holdfast_acl::Account>) -> bool {
        self.session
            .client
            .change_names(|names| names.name = "holdfast-console".to_owned());
        self.session.log_in(account)
    }

    /// If the client has become a replica, returns the replication link that takes over this connection.
    fn as_link(&mut self) -> Option<ReplicaLink<'_>> {
        let attachment = self.attached.take()?;
        let unsent = self.out.take_all();
        Some(ReplicaLink::new(
            &self.server.replication,
            &mut self.stream,
            &mut self.session,
            attachment,
            unsent,
        ))
    }

    fn pending(&self) -> usize {
        self.out.pending()
    }

    /// Runs until there is nothing to do. Returns `Ready` when the connection is finished.
    fn poll_all(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.session.client.waker.register(cx.waker());
        self.defers_reply = false;
        for _ in 0..MAX_READS_PER_POLL {
            if self.attached.is_some() {
                return Poll::Ready(());
            }
            let has_more = self.session.relay.is_some() && self.poll_relay(cx);
            if self.session.client.is_killed() {
                if self.session.client.has_flag(flag::MAILBOX_INVALID) {
                    return Poll::Ready(());
                }
                if self.session.client.overflowed() {
                    self.note_overflow(self.session.client.mail_len());
                } else if self.session.client.is_killed_for_memory()
                    && self.pending() == 0
                    && !self.owes_replies()
                    && !self.waiting.may_have_effect()
                {
                    self.out.buffer().extend_from_slice(TOO_MUCH_MEMORY);
                    self.out.settle();
                } else if self.has_mail() {
                    // Try to deliver the messages that were queued before the client was killed. Send only as much as
                    // the socket accepts immediately.
                    self.take_mail();
                }
                let _last_words = self.poll_flush(cx);
                return Poll::Ready(());
            }
            if self.has_mail() {
                self.take_mail();
            }
            if self.session.client.has_flag(flag::SHARD_CHANNELS_MOVED) {
                self.session.client.set_flag(flag::SHARD_CHANNELS_MOVED, false);
                let notifications = self.session.leave_foreign_channels();
                self.out.buffer().extend_from_slice(&notifications);
                self.hold(true);
            }
            match self.poll_flush(cx) {
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Ready(Ok(())) if self.closing && self.has_answered_all() => return Poll::Ready(()),
                Poll::Ready(Ok(())) if has_more => cx.waker().wake_by_ref(),
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }
            self.session
                .client
                .output
                .store(self.pending(), Ordering::Relaxed);
            self.note_memory();
            if self.session.client.is_killed() {
                continue;
            }
            if self.over_hard_limit() {
                return Poll::Ready(());
            }
            if self.closing {
                // Discard input while the last reply is being sent. If the client never reads that reply, the
                // connection stays open until shutdown or CLIENT KILL.
                let mut sink = [0u8; 1024];
                let mut buf = ReadBuf::new(&mut sink);
                return match ready!(self.stream.poll_read(cx, &mut buf)) {
                    Ok(()) if !buf.filled().is_empty() => {
                        cx.waker().wake_by_ref();
                        Poll::Pending
                    }
                    // The client has closed its sending side. Stay open, because a reply is still waiting for the AOF,
                    // the replicas or another node.
                    Ok(()) if self.owes_replies() => Poll::Pending,
                    Ok(()) | Err(_) => Poll::Ready(()),
                };
            }
            if !self.poll_waiting(cx) {
                if !self.has_enough_input() && self.poll_read_ahead(cx).is_ready() {
                    return Poll::Ready(());
                }
                // There is no need to check the mailbox again, because a message that arrived in the meantime has
                // already woken this task.
                return Poll::Pending;
            }
            if self.pending() > self.output_high() {
                if self.poll_read_ahead(cx).is_ready() {
                    return Poll::Ready(());
                }
                return Poll::Pending;
            }
            if self.taken < self.backlog.len() {
                self.run_backlog(cx);
                self.note_memory();
                // Yield to this worker's other connections.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if self.eof {
                return if self.owes_replies() {
                    Poll::Pending
                } else {
                    Poll::Ready(())
                };
            }
            match ready!(self.poll_serve(cx)) {
                Ok(true) if self.defers_reply => {
                    event_loop::wake_after_ready_tasks(cx.waker().clone());
                    return Poll::Pending;
                }
                Ok(true) => {}
                Ok(false) if self.owes_replies() => self.eof = true,
                Ok(false) | Err(_) => return Poll::Ready(()),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads once and executes the received commands. Returns `false` if the peer has closed.
    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        self.session.arrival_deadline_ms = None;
        Worker::with(|w, read| {
            if let Some(mut big) = self.session.decoder.big_buf() {
                // A large argument is read directly into its final buffer.
                let n = ready!(self.stream.poll_read_buf(cx, &mut big))?;
                if n == 0 {
                    return Poll::Ready(Ok(false));
                }
                self.has_read_big_arg = true;
                self.note_read(w, n);
                w.begin_batch();
                let mut nothing: &[u8] = &[];
                self.run(&mut nothing, w, cx);
                return Poll::Ready(Ok(true));
            }
            let mut buf = ReadBuf::new(match self.has_read_big_arg {
                true => &mut read[..READ_AFTER_BIG_ARG_BYTES],
                false => read,
            });
            ready!(self.stream.poll_read(cx, &mut buf))?;
            self.has_read_big_arg = false;
            let mut input = buf.filled();
            if input.is_empty() {
                return Poll::Ready(Ok(false));
            }
            self.note_read(w, input.len());
            w.begin_batch();
            self.run(&mut input, w, cx);
            self.backlog.extend_from_slice(input);
            Poll::Ready(Ok(true))
        })
    }

    fn note_read(&self, w: &mut Worker, n: usize) {
        w.counters.net_in += n as u64;
        self.session.client.count_received(n);
        w.counters.reads += 1;
    }

    fn run_backlog(&mut self, cx: &mut Context<'_>) {
        Worker::with(|w, _| {
            w.begin_batch();
            let backlog = std::mem::take(&mut self.backlog);

            let end = backlog.len().min(self.taken + BACKLOG_STEP_BYTES);
            let mut input = &backlog[self.taken..end];
            self.run(&mut input, w, cx);
            self.taken = end - input.len();
            self.backlog = backlog;
            if self.taken == self.backlog.len() {
                self.backlog.clear();
                self.taken = 0;
                if self.backlog.capacity() > MAX_KEPT_BUFFER_BYTES {
                    self.backlog = Vec::new();
                }
            } else if self.taken > MAX_KEPT_BUFFER_BYTES {
                self.backlog.drain(..self.taken);
                self.taken = 0;
            }
            self.session.note_input(self.backlog.len() - self.taken);
        });
    }

    /// Executes commands until the input is used up or the connection has to stop, for example because a command
    /// blocks.
    fn run(&mut self, input: &mut &[u8], w: &mut Worker, cx: &mut Context<'_>) {
        let client = Arc::clone(&self.session.client);
        client.last_active_ms.store(w.steady_ms, Ordering::Relaxed);
        if self.has_mail() {
            // Send the messages in the client's mailbox first, because they are older than the commands in `input`.
            self.note_mail(client.take_mail(w.reply.buffer()));
        }
        loop {
            let flow = self.session.process(input, w, BATCH_REPLY_BYTES);
            if self.has_mail() && matches!(flow, Flow::Continue | Flow::Close) {
                self.note_mail(client.take_mail(w.reply.buffer()));
            }
            self.defers_reply =
                input.is_empty() && matches!(flow, Flow::Continue) && self.should_defer_reply(w);
            self.send_reply(w, cx);
            match flow {
                // A reply may have been dropped, so the client would take the next one for it.
                Flow::Continue if client.is_killed() => {}
                Flow::Continue if !input.is_empty() && self.pending() <= self.output_high() => {
                    self.note_memory();
                    continue;
                }
                Flow::Continue => {}
                flow @ (Flow::Close | Flow::Blocked(_) | Flow::Wait(_) | Flow::Replica { .. }) => {
                    self.follow(flow)
                }
            }
            break;
        }
        w.end_batch();
    }

    /// Lets the socket follow this task to another event loop.
    #[cold]
    fn move_socket(&mut self, cx: &Context<'_>) {
        self.socket_loop = current_loop();
        if let Some(fd) = self.stream.move_to_this_runtime() {
            self.session.client.fd.store(fd, Ordering::Relaxed);
            cx.waker().wake_by_ref();
        }
    }

    fn close_after_reply(&mut self) {
        self.closing = true;
        self.session.client.set_flag(flag::CLOSE_AFTER_REPLY, true);
    }

    /// Reads input into the buffer while this connection cannot execute commands. Reading is needed to notice a
    /// disconnect, and so that the client's socket writes do not block. Returns `Ready` when the connection is
    /// finished.
    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.eof {
            return if self.pending() == 0 && !self.owes_replies() {
                Poll::Ready(())
            } else {
                Poll::Pending
            };
        }
        for _ in 0..MAX_READS_PER_POLL {
            let limit = match self.session.needs_auth() {
                true => MAX_UNAUTHENTICATED_INPUT_BYTES,
                false => self.session.engine.config.client_query_buffer_limit(),
            };
            if self.backlog.len() - self.taken > limit {
                self.count(Counters {
                    query_limit_disconnections: 1,
                    ..Counters::default()
                });
                return Poll::Ready(());
            }
            let n = Worker::with(|w, read| {
                let mut buf = ReadBuf::new(read);
                ready!(self.stream.poll_read(cx, &mut buf))?;
                self.backlog.extend_from_slice(buf.filled());
                let n = buf.filled().len();
                self.note_read(w, n);
                Poll::Ready(Ok::<_, io::Error>(n))
            });
            match ready!(n) {
                Ok(0) | Err(_) => {
                    self.eof = true;
                    if self.owes_replies() {
                        return Poll::Pending;
                    }
                    return Poll::Ready(());
                }
                Ok(_) => {
                    self.session.note_input(self.backlog.len() - self.taken);
                    self.note_memory();
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Adds a closing connection's counters directly to the server's statistics. The worker's local counters are
    /// bypassed, because an idle worker does not publish them.
    fn count(&self, mut counters: Counters) {
        let engine = &self.session.engine;
        engine.stats.add(engine.rows.of(RowOwner::Shared), &mut counters);
    }

    /// Enforces the limit on client memory.
    fn note_memory(&self) {
        let Session { engine, client, .. } = &self.session;
        engine.client_memory.note(&engine.clients, client);
    }

    /// Returns `true` if the connection should read no more input while its command waits. A blocked command may wait
    /// forever, so its connection must keep reading to notice a disconnect. So must one whose client does not read its
    /// replies, because that client may be stuck in a write.
    fn has_enough_input(&self) -> bool {
        let waits_long = match &self.waiting {
            Waiting::Retry {
                reason: WaitReason::Relay,
                ..
            } => self.session.relay_status().is_blocked,
            Waiting::Retry { .. } => false,
            Waiting::Nothing | Waiting::Keys { .. } => true,
        };
        !waits_long && self.backlog.len() - self.taken >= READ_BUFFER && self.pending() <= self.output_high()
    }
}

fn current_loop() -> Option<u16> {
    lanes::current_loop().map(|index| index as u16)
}

impl Future for Connection {
    type Output = ();
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let polled = loop {
            let polled = this.poll_all(cx);
            // An evicted client must free its buffers before other connections fill theirs.
            if polled.is_ready() || !this.session.client.is_killed() {
                break polled;
            }
        };
        if polled.is_ready() {
            if let Waiting::Keys { waiter, .. } = &this.waiting {
                blocking::cancel(&this.session.engine, waiter);
            }
            this.waiting = Waiting::Nothing;
        } else if this.socket_loop != current_loop() {
            this.move_socket(cx);
        }
        polled
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Waiting::Keys { waiter, .. } = &self.waiting {
            blocking::cancel(&self.session.engine, waiter);
        }
        self.session.close();
    }
}

const _: () = assert!(size_of::<Connection>() <= holdfast_engine::client::CONNECTION_BYTES);
