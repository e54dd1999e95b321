//! The declaration of a server command, and the context that its handler receives.
//!
//! Must not know: any single command.

use std::sync::Arc;

use holdfast_cluster::Cluster;
use holdfast_commands::args::Args;
use holdfast_commands::spec::Flags;
use holdfast_engine::blocking::Waiter;
use holdfast_engine::client::flag;
use holdfast_engine::execute;
use holdfast_engine::registry::{CommandEntry, ServiceCommand};
use holdfast_engine::session::{Flow, ServerError, ServerRequest, ServerResult, Session};
use holdfast_engine::wait::WaitReason;
use holdfast_engine::worker::Worker;
use holdfast_resp::Reply;
use holdfast_storage::keyspace::{Locked, StripeSet};

use crate::server::Server;

/// The declaration of a command whose handler receives a [`Call`].
pub type ServerCommand = ServiceCommand<ServerHandler>;

/// The context passed to a server command handler.
#[derive(Debug)]
pub struct Call<'a, 'k> {
    /// The server.
    pub server: &'a Arc<Server>,
    /// The connection.
    pub session: &'a mut Session,
    /// The worker thread's state, which holds the reply buffer.
    pub w: &'a mut Worker,
    /// The registry entry of the command or subcommand that is running.
    pub entry: &'static CommandEntry,
    /// The locks on all stripes, when running inside EXEC.
    pub locked: Option<&'a mut Locked<'k>>,
}

/// A server command handler. It writes exactly one reply and returns what the connection should do next.
pub type ServerHandler = fn(&mut Call<'_, '_>, Args<'_>) -> ServerResult;

impl<'a, 'k> Call<'a, 'k> {
    /// Adds the server to the engine's request.
    pub fn new(server: &'a Arc<Server>, request: ServerRequest<'a, 'k>) -> Self {
        Self {
            server,
            session: request.session,
            w: request.w,
            entry: request.entry,
            locked: request.locked,
        }
    }

    /// Returns the cluster, unless the client takes this server for a standalone one. HF.BACKUP ACCESS reveals the
    /// cluster on the standalone port, because `holdfast restore` must check each primary.
    pub fn visible_cluster(&self) -> Option<&'a Arc<Cluster>> {
        let is_visible = !self.session.is_standalone || self.session.client.has_flag(flag::RESTORE_ACCESS);
        self.server.cluster.get().filter(|_| is_visible)
    }

    /// See [`ServerRequest::wait_for_job`].
    pub fn wait_for_job(&mut self) -> (Arc<Waiter>, Flow) {
        self.request().wait_for_job()
    }

    /// See [`ServerRequest::reply_later`].
    pub fn reply_later(&mut self, job: impl Future<Output = Vec<u8>> + Send + 'static) -> ServerResult {
        self.request().reply_later(job)
    }

    /// Returns a `Flow` that runs this command later if several threads are waiting for slow commands. A handler that
    /// visits every stripe calls this first, so that it does not occupy the remaining threads.
    pub fn defer_while_congested(&mut self) -> Option<Flow> {
        /// After this time, the command waits for the locks, so that a series of slow commands cannot starve it.
        const MAX_DEFERRAL: std::time::Duration = std::time::Duration::from_secs(30);
        let is_congested = self.server.engine.keyspace.is_congested();
        is_congested.then(|| self.request().wait(WaitReason::SlowCommand, Some(MAX_DEFERRAL)))?
    }

    /// Converts this call to the engine's request type.
    pub fn request(&mut self) -> ServerRequest<'_, 'k> {
        ServerRequest {
            session: self.session,
            w: self.w,
            entry: self.entry,
            locked: self.locked.as_deref_mut(),
        }
    }

    /// Replies OK. A handler can return the result of this call directly.
    pub fn ok(&mut self) -> ServerResult {
        self.w.reply.ok();
        Ok(Flow::Continue)
    }

    /// Inserts the messages from the client's mailbox into the reply buffer at byte offset `at`. For example, queued
    /// Pub/Sub messages must come before the reply to UNSUBSCRIBE. If they came after it, the client would mistake them
    /// for replies to its next commands.
    pub fn deliver_mail(&mut self, at: usize) {
        if self.session.may_insert_mail() {
            let reply = self.w.reply.buffer();
            let behind = reply.split_off(at);
            self.session.client.take_mail(reply);
            self.w.reply.raw(&behind);
        }
    }

    /// Runs `f` with every stripe locked.
    pub fn with_all<R>(&mut self, f: impl FnOnce(&mut Locked<'_>, &mut Worker) -> R) -> R {
        self.with_stripes(&StripeSet::All, f)
    }

    /// Runs `f` with the stripe of `key` locked.
    pub fn with_key<R>(&mut self, key: &[u8], f: impl FnOnce(&mut Locked<'_>, &mut Worker) -> R) -> R {
        let keyspace = &self.server.engine.keyspace;
        let mut stripes = StripeSet::none();
        stripes.add(keyspace.stripe_of(keyspace.hash(key).slot));
        let is_read = self.entry.is(Flags::READONLY);
        self.with_stripes(&stripes, |locked, w| {
            let result = f(locked, w);
            if is_read {
                execute::track_keys(w, std::iter::once(key));
            }
            result
        })
    }

    /// See [`ServerRequest::with_stripes`].
    pub fn with_stripes<R>(
        &mut self,
        stripes: &StripeSet,
        f: impl FnOnce(&mut Locked<'_>, &mut Worker) -> R,
    ) -> R {
        self.request().with_stripes(stripes, f)
    }
}

/// Writes a container command's HELP reply: the usage and description of each subcommand.
pub fn help(call: &mut Call<'_, '_>, container: &str, lines: &[(&str, &str)]) -> ServerResult {
    help_lines(&mut call.w.reply, container, lines);
    Ok(Flow::Continue)
}

/// Writes the reply of a HELP subcommand.
pub fn help_lines(reply: &mut Reply, container: &str, lines: &[(&str, &str)]) {
    reply.array(2 * lines.len() + 3);
    reply.simple(&format!(
        "{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    ));
    for (usage, text) in lines.iter().chain(&[("HELP", "Prints this help.")]) {
        reply.simple(usage);
        reply.simple(&format!("    {text}"));
    }
}

/// Returns the arity error for a subcommand. Used by handlers that have to check their own argument count.
pub fn wrong_subcommand(entry: &CommandEntry, args: Args<'_>) -> ServerError {
    let container = entry
        .spec
        .name
        .split('|')
        .next()
        .unwrap_or(entry.spec.name)
        .to_uppercase();
    let sub = String::from_utf8_lossy(args.opt(1).unwrap_or_default()).into_owned();
    ServerError(format!(
        "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {container} HELP."
    ))
}
