//! The interface through which a session runs a server command such as CONFIG, EXEC or EVAL.
//!
//! Must not know: the handlers.

use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_commands::args::Args;
use holdfast_commands::error::CmdError;
use holdfast_storage::keyspace::{Locked, StripeSet};

use crate::blocking::{self, Waiter};
use crate::execute::{Change, ChangeKind};
use crate::registry::CommandEntry;
use crate::session::{BlockedCommand, Flow, Replies, Session};
use crate::wait::{Wait, WaitReason};
use crate::worker::{Source, Worker};

/// Runs the commands that need server state beyond the keyspace. The `server` crate implements this trait.
pub trait ServerCommands: Send + Sync {
    /// Creates a [`CommandRunner`] for one session. If all sessions shared one `Arc`, their threads would contend for
    /// its reference count.
    fn runner(self: Arc<Self>) -> Arc<dyn CommandRunner>;
}

/// One session's handle to the [`ServerCommands`].
pub trait CommandRunner: Debug + Send + Sync {
    /// Runs a server command. `handler` is the number stored in the command's [`crate::registry::Run::Server`].
    ///
    /// # Errors
    /// Returns the text of the error reply.
    fn run(&self, handler: u16, request: ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult;
}

/// One call of a server command.
#[derive(Debug)]
pub struct ServerRequest<'a, 'k> {
    /// The calling session.
    pub session: &'a mut Session,
    /// The state of the running thread.
    pub w: &'a mut Worker,
    /// The command.
    pub entry: &'static CommandEntry,
    /// The stripes that the enclosing transaction or script holds.
    pub locked: Option<&'a mut Locked<'k>>,
}

impl ServerRequest<'_, '_> {
    /// Replies OK. A handler can return the result of this call directly.
    pub fn ok(&mut self) -> ServerResult {
        self.w.reply.ok();
        Ok(Flow::Continue)
    }

    /// Returns `true` if the command may block its client. Blocking is not allowed in a transaction or a script, or
    /// while the AOF or the replication stream is being applied.
    pub fn may_wait(&self) -> bool {
        self.locked.is_none() && self.w.source == Source::Clients
    }

    /// Returns a `Flow` that runs this command again when `reason` is woken. Returns `None` if the command may not wait,
    /// or if `limit` has passed since it first waited here.
    pub fn wait(&mut self, reason: WaitReason, limit: Option<Duration>) -> Option<Flow> {
        let delayed = self.session.delayed.as_ref();
        let since = delayed.and_then(|delayed| delayed.handler_waits_since);
        let since = since.unwrap_or_else(Instant::now);
        let left = limit.map(|limit| limit.saturating_sub(since.elapsed()));
        if left == Some(Duration::ZERO) || !self.may_wait() {
            return None;
        }
        self.session.delayed.get_or_insert_default().handler_waits_since = Some(since);
        let timeout_ms = left.map(|left| u64::try_from(left.as_millis() + 1).unwrap_or(u64::MAX));
        Some(Flow::Wait(Wait { reason, timeout_ms }))
    }

    /// Blocks the client until a background job finishes. Returns a waiter and a `Flow`. The job must pass the waiter
    /// to [`blocking::unblock`], and the command handler must return the `Flow`.
    pub fn wait_for_job(&self) -> (Arc<Waiter>, Flow) {
        let session = &*self.session;
        let muted = session.replies != Replies::On;
        let blocking = &session.engine.blocking;
        let waiter = blocking.block_on_job(&session.client, self.entry, session.db, session.proto, muted);
        let wait = BlockedCommand {
            waiter: Arc::clone(&waiter),
            timeout_ms: None,
        };
        (waiter, Flow::Blocked(wait))
    }

    /// Runs `job` as a task on this worker. The client is blocked until the job returns the encoded reply.
    pub fn reply_later<R: AsRef<[u8]> + Send>(
        &self,
        job: impl Future<Output = R> + Send + 'static,
    ) -> ServerResult {
        let (waiter, blocked) = self.wait_for_job();
        let engine = Arc::clone(&self.session.engine);
        holdfast_base_threads::event_loop::spawn(async move {
            let reply = job.await;
            blocking::unblock(&engine, None, &waiter, reply.as_ref());
            if waiter.client.deferred_logout.lock().take() == Some(true) {
                waiter.client.kill(); // pending replies are sent first
            }
            // The reply may hold the charge for its copy in the mailbox. Keep it until the connection has run.
            tokio::task::yield_now().await;
        });
        Ok(blocked)
    }

    /// Calls `f` with `stripes` locked, or with the locks of the enclosing transaction. `f` runs inside a [`Change`].
    pub fn with_stripes<R>(
        &mut self,
        stripes: &StripeSet,
        f: impl FnOnce(&mut Locked<'_>, &mut Worker) -> R,
    ) -> R {
        let run = |locked: &mut Locked<'_>, w: &mut Worker| {
            let change = Change::begin(w, ChangeKind::Read);
            w.record_read_dependency(locked.logged_to());
            let result = f(locked, w);
            change.commit(w, locked);
            result
        };
        match &mut self.locked {
            Some(locked) => run(locked, self.w),
            None => run(&mut self.session.engine.keyspace.lock(stripes), self.w),
        }
    }
}

/// The result of a server command handler.
pub type ServerResult = Result<Flow, ServerError>;

/// An error reply, including its error code.
#[derive(Debug)]
pub struct ServerError(pub String);

impl ServerError {
    /// Creates an error from a message that starts with the error code.
    pub fn new(text: impl Display) -> Self {
        Self(text.to_string())
    }
}

impl From<holdfast_storage::cold::ColdError> for ServerError {
    fn from(e: holdfast_storage::cold::ColdError) -> Self {
        Self(e.to_string())
    }
}

impl From<CmdError> for ServerError {
    fn from(e: CmdError) -> Self {
        Self(e.to_string())
    }
}
