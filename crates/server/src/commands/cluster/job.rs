//! Runs CLUSTER subcommands.
//!
//! A handler either replies immediately or returns a change that must be committed first. In the second case, a
//! background job waits for the commit. The client is blocked meanwhile, but its worker thread is not.
//!
//! redis-cli also sends transactions that contain only CLUSTER subcommands. Such a transaction runs as a single job.

use std::sync::Arc;

use holdfast_cluster::Cluster;
use holdfast_cluster::plane::Pending;
use holdfast_cluster_state::state::View;
use holdfast_commands::args::Args;
use holdfast_commands::spec::CommandGroup;
use holdfast_engine::registry::{Action, CommandEntry, ServiceCommand};
use holdfast_engine::routing::endpoint::ClientNetwork;
use holdfast_engine::session::Flow;
use holdfast_engine::worker::Worker;
use holdfast_resp::{OwnedFrame, Proto, Reply};
use holdfast_storage::keyspace::{Locked, StripeSet};

use super::super::{Call, ServerError, ServerResult};
use super::admin;
use crate::commands::cluster_wide::follow;
use crate::server::Server;

/// The context passed to a subcommand handler.
pub struct ClusterCall<'a, 'k> {
    /// The server.
    pub server: &'a Arc<Server>,
    /// This node's cluster state.
    pub cluster: &'a Arc<Cluster>,
    /// The cluster state that the handler uses to build its reply.
    pub view: Arc<View>,
    /// The command table entry of the CLUSTER subcommand.
    pub entry: &'static CommandEntry,
    /// The command's arguments.
    pub args: Args<'a>,
    /// The client's database.
    pub db: u32,
    /// How the client is connected.
    pub network: ClientNetwork,
    /// The locks on all stripes, when running inside EXEC or a script.
    pub locked: Option<&'a Locked<'k>>,
    /// The reply buffer.
    pub reply: &'a mut Reply,
}

/// The outcome of a subcommand handler.
pub enum ClusterReply {
    /// The reply has been written.
    Answered,
    /// A future that produces the text of the reply. The text is sent as a simple string.
    Later(Pending<String>),
    /// A future that produces the encoded reply. The bytes must be valid in both RESP2 and RESP3.
    LaterReply(Pending<Vec<u8>>),
}

impl ClusterReply {
    /// Returns the deferred reply, or `None` if the reply has already been written.
    fn pending(self) -> Option<Pending<Vec<u8>>> {
        match self {
            Self::Answered => None,
            Self::Later(text) => Some(Box::pin(async move {
                text.await.map(|text| format!("+{text}\r\n").into_bytes())
            })),
            Self::LaterReply(reply) => Some(reply),
        }
    }
}

/// A subcommand handler.
pub type Handler = fn(&mut ClusterCall<'_, '_>) -> Result<ClusterReply, ServerError>;

/// The declaration of a subcommand that runs through this module.
pub type ClusterCommand = ServiceCommand<ClusterHandler>;

/// A subcommand's handler, and what it may do.
#[derive(Clone, Copy, Debug)]
pub struct ClusterHandler {
    run: Handler,
    changes_cluster: bool,
    may_end_login: bool,
}

/// Declares the handler of a read-only subcommand.
pub const fn reads(run: Handler) -> Action<ClusterHandler> {
    Action::Server(ClusterHandler {
        run,
        changes_cluster: false,
        may_end_login: false,
    })
}

/// Declares the handler of a subcommand that changes the cluster or this node.
pub const fn changes(run: Handler) -> Action<ClusterHandler> {
    Action::Server(ClusterHandler {
        run,
        changes_cluster: true,
        may_end_login: false,
    })
}

/// Declares the handler of a subcommand that can make this node join another cluster. That cluster may not accept the
/// client's login, but the client still gets its reply.
pub const fn joins(run: Handler) -> Action<ClusterHandler> {
    Action::Server(ClusterHandler {
        run,
        changes_cluster: true,
        may_end_login: true,
    })
}

/// Runs any subcommand of CLUSTER.
pub fn run(call: &mut Call<'_, '_>, handler: ClusterHandler, args: Args<'_>) -> ServerResult {
    let server = Arc::clone(call.server);
    let Some(cluster) = call.visible_cluster() else {
        return Err(super::off());
    };
    if call.locked.is_some() && handler.changes_cluster {
        return Err(ServerError::new(
            "ERR a transaction that changes the cluster may contain only CLUSTER subcommands",
        ));
    }
    let mut ask = ClusterCall {
        server: &server,
        cluster,
        view: cluster.view(),
        entry: call.entry,
        args,
        db: call.session.db,
        network: ClientNetwork::of(&call.session.client),
        locked: call.locked.as_deref(),
        reply: &mut call.w.reply,
    };
    let Some(pending) = (handler.run)(&mut ask)?.pending() else {
        return Ok(Flow::Continue);
    };
    if handler.may_end_login {
        call.session.client.defer_logout();
    }
    let proto = call.session.proto;
    call.reply_later(async move {
        let result = pending.await;
        follow(&server).await;
        let mut reply = Reply::new(Vec::new(), proto);
        match result {
            Ok(bytes) => reply.raw(&bytes),
            Err(error) => reply.error(&error.to_string()),
        }
        reply.into_inner()
    })
}

/// Writes an error as one element of EXEC's reply.
fn refuse(reply: &mut Reply, text: &str) {
    Worker::with(|w, _| w.count_error(text.as_bytes()));
    reply.error(text);
}

/// Returns `true` if EXEC must run the transaction as one background job. That is the case if all queued commands are
/// CLUSTER subcommands, and at least one of them changes the cluster.
pub fn takes(server: &Server, queue: &[(&'static CommandEntry, OwnedFrame)]) -> bool {
    let mut handlers = queue.iter().map(|(entry, _)| handler_of(entry));
    server.cluster.get().is_some()
        && handlers.clone().all(|handler| handler.is_some())
        && handlers.any(|handler| handler.is_some_and(|handler| handler.changes_cluster))
}

/// Returns the handler of a queued command, or `None` if the command does not run through this module.
fn handler_of(entry: &CommandEntry) -> Option<ClusterHandler> {
    if entry.spec.group != CommandGroup::Cluster {
        return None;
    }
    let mut declared = super::SUBCOMMANDS.iter().copied().flatten();
    match declared.find(|command| command.spec.name == entry.spec.name)?.run {
        Action::Server(handler) => Some(handler),
        Action::Container => None,
    }
}

/// Runs the queued subcommands of a transaction in order. [`takes`] must have returned `true` for the queue.
pub fn run_queue(call: &mut Call<'_, '_>, queue: Vec<(&'static CommandEntry, OwnedFrame)>) -> ServerResult {
    let server = Arc::clone(call.server);
    if is_watch_broken(call) {
        call.session.discard();
        call.w.reply.null_array();
        return Ok(Flow::Continue);
    }
    let (db, network) = (call.session.db, ClientNetwork::of(&call.session.client));
    call.session.discard();
    let proto = call.session.proto;
    call.reply_later(async move {
        let mut replies = Reply::new(Vec::new(), proto);
        replies.array(queue.len());
        for (i, (entry, frame)) in queue.iter().enumerate() {
            if starts_with_slot_takeover(&queue[i..]) {
                replies.ok();
                continue;
            }
            let is_taken = i > 0 && starts_with_slot_takeover(&queue[i - 1..]);
            let handler = is_taken
                .then_some(admin::take_slots as Handler)
                .or(handler_of(entry).map(|handler| handler.run));
            let reply = run_queued_subcommand(&server, (entry, handler, frame), db, network, proto).await;
            replies.raw(&reply);
        }
        replies.into_inner()
    })
}

/// Returns `true` if the queue starts with DELSLOTS followed by ADDSLOTS for the same slots. Such a pair is committed
/// as one change.
fn starts_with_slot_takeover(queue: &[(&'static CommandEntry, OwnedFrame)]) -> bool {
    let [(first, these), (second, those), ..] = queue else {
        return false;
    };
    let slots = |frame: &OwnedFrame| {
        let frame = frame.frame()?;
        let words = Args::new(&frame).from(2).map(<[u8]>::to_vec);
        Some(words.collect::<Vec<_>>())
    };
    (first.short_name(), second.short_name()) == ("delslots", "addslots") && slots(these) == slots(those)
}

fn is_watch_broken(call: &mut Call<'_, '_>) -> bool {
    if call.session.watching.keys.is_empty() {
        return false;
    }
    let server = Arc::clone(call.server);
    let mut locked = server.engine.keyspace.lock(&StripeSet::All);
    call.session.watched_changed(&mut locked, call.w.now_ms)
}

async fn run_queued_subcommand(
    server: &Arc<Server>,
    (entry, handler, frame): (&'static CommandEntry, Option<Handler>, &OwnedFrame),
    db: u32,
    network: ClientNetwork,
    proto: Proto,
) -> Vec<u8> {
    let mut reply = Reply::new(Vec::new(), proto);
    let then = match (server.cluster.get(), handler, frame.frame()) {
        (Some(cluster), Some(handler), Some(frame)) => handler(&mut ClusterCall {
            server,
            cluster,
            view: cluster.view(),
            entry,
            args: Args::new(&frame),
            db,
            network,
            locked: None,
            reply: &mut reply,
        }),
        _ => Err(super::off()),
    };
    match then.map(ClusterReply::pending) {
        Ok(None) => {}
        Ok(Some(pending)) => {
            let result = pending.await;
            follow(server).await;
            match result {
                Ok(bytes) => reply.raw(&bytes),
                Err(error) => refuse(&mut reply, &error.to_string()),
            }
        }
        Err(ServerError(text)) => {
            reply.clear();
            refuse(&mut reply, &text);
        }
    }
    reply.into_inner()
}
