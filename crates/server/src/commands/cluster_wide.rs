//! Commands that affect the whole cluster.
//!
//! The change is first committed through Raft. The client gets its reply after all reachable nodes have applied it. If
//! it may remove a right, the reply also waits until the other nodes have stopped trusting their users.
//! Meanwhile the client is blocked, but its worker thread keeps serving other clients. This module is not used outside
//! cluster mode, or for commands that are replayed from a log.
//!
//! ```text
//! users   ACL SETUSER, DELUSER, LOAD      functions   FUNCTION LOAD, DELETE, FLUSH, RESTORE      settings   CONFIG SET
//! ```
//!
//! Must not know: how Raft commits changes.

pub(super) mod functions;
pub(super) mod settings;
pub(crate) mod users;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use holdfast_cluster::cluster_wide::{applied_everywhere, rights};
use holdfast_cluster::plane::PlaneError;
use holdfast_cluster_state::state::{ClusterEntry, Rejected};
use holdfast_engine::acl::lease;
use holdfast_engine::blocking;
use holdfast_engine::session::Flow;
use holdfast_engine::worker::Source;
use holdfast_resp::Reply;

use super::{Call, ServerError, ServerResult};
use crate::server::Server;

/// Maximum number of attempts to change a user that other nodes change at the same time.
const MAX_ATTEMPTS: usize = 100;

/// The reply to a successful cluster-wide change.
#[derive(Debug)]
pub(super) enum Answer {
    Ok,
    /// OK for a user that did not exist, and so has lost no right.
    NewUser,
    Bulk(Vec<u8>),
    Int(i64),
}

/// What a command changes, which decides what it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// Only this node.
    Local,
    /// All nodes.
    Shared,
    /// All nodes, and it may take a right or a password away.
    RemovesRights,
}

/// The reply, or an error message including its error code.
pub(super) type Outcome = Result<Answer, String>;
type Work = Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// Returns `true` if the command must be committed cluster-wide.
///
/// # Errors
/// Returns an error inside a transaction, because a transaction cannot block until the commit completes.
pub(super) fn applies(call: &Call<'_, '_>) -> Result<bool, ServerError> {
    if call.server.cluster.get().is_none() || call.w.source != Source::Clients {
        return Ok(false);
    }
    if call.locked.is_some() {
        return Err(ServerError(format!(
            "ERR '{}' applies to all nodes of the cluster: it cannot be part of a transaction",
            call.entry.spec.name.replace('|', " ").to_uppercase()
        )));
    }
    Ok(true)
}

/// Returns `true` if this cluster node received the command from its primary. The command is then ignored, because the
/// same change also arrives through Raft.
pub(super) fn arrived_by_replication(call: &Call<'_, '_>) -> bool {
    call.server.cluster.get().is_some() && call.w.source == Source::Mirror
}

/// Runs `work` and replies with its result. This node's clients make cluster-wide changes one at a time, so `work`
/// starts only after the earlier changes have finished.
pub(super) fn later<F>(call: &mut Call<'_, '_>, effect: Effect, work: F) -> ServerResult
where
    F: Future<Output = Outcome> + Send + 'static,
{
    // A node that is behind could let a deleted administrator create itself again.
    if effect != Effect::Local
        && let Err(denial) = lease::require(&call.server.engine, call.w.steady_ms)
    {
        return match denial.wait(&call.server.engine) {
            Some(wait) => Ok(Flow::Wait(wait)),
            None => Err(ServerError(denial.into_text())),
        };
    }
    let (server, client) = (Arc::clone(call.server), Arc::clone(&call.session.client));
    let changes_users = effect == Effect::RemovesRights;
    let open_user =
        (changes_users && call.session.has_open_user()).then(|| Arc::clone(call.session.login.account()));
    let check = server.cluster.get().cloned().zip(open_user);
    let work: Work = Box::pin(async move {
        if let Some((cluster, account)) = check {
            rights::check_open_user(&cluster, account.name(), None)
                .await
                .map_err(|error| error.to_string())?;
        }
        work.await
    });
    let serialized_work = serialized_work(Arc::clone(&server), client.id, effect, work);
    let (job, blocked) = call.wait_for_job();
    holdfast_base_threads::event_loop::spawn(async move {
        let (outcome, ends) = serialized_work.await;
        let mut reply = Reply::new(Vec::new(), job.proto);
        write(&mut reply, outcome);
        blocking::unblock(&server.engine, None, &job, reply.as_bytes());
        if ends {
            client.kill(); // pending replies are sent first
        }
    });
    Ok(blocked)
}

async fn serialized_work(server: Arc<Server>, client: u64, effect: Effect, work: Work) -> (Outcome, bool) {
    let Some(cluster) = server.cluster.get() else {
        return (
            Err("ERR This instance has cluster support disabled".to_owned()),
            false,
        );
    };
    let turn = cluster.cluster_wide.turn.lock().await;
    cluster.cluster_wide.begin(client);
    let outcome = work.await;
    follow(&server).await;
    let ends = cluster.cluster_wide.end();
    drop(turn);
    match (effect, &outcome) {
        (Effect::Local, _) | (_, Err(_)) => {}
        (Effect::Shared, _) | (_, Ok(Answer::NewUser)) => applied_everywhere(cluster).await,
        (Effect::RemovesRights, _) => rights::in_effect_everywhere(cluster).await,
    }
    (outcome, ends)
}

fn write(reply: &mut Reply, outcome: Outcome) {
    match outcome {
        Ok(Answer::Ok | Answer::NewUser) => reply.ok(),
        Ok(Answer::Bulk(bytes)) => reply.bulk(&bytes),
        Ok(Answer::Int(number)) => reply.int(number),
        Err(text) => reply.error(&text),
    }
}

/// Commits a change and applies it on this node.
///
/// # Errors
/// Returns the error reply if the proposal fails.
pub(super) async fn propose(server: &Arc<Server>, change: ClusterEntry) -> Result<(), String> {
    let Some(cluster) = server.cluster.get() else {
        return Ok(());
    };
    cluster
        .plane()
        .propose(change)
        .await
        .map_err(|error| error.to_string())?;
    follow(server).await;
    Ok(())
}

/// Commits the entry that `derive` computes from a user's current rules, and applies it on this node. Repeats that if
/// another node changes the user first, because the entry would undo that change.
///
/// # Errors
/// Fails if `derive` or the proposal fails.
async fn propose_derived(
    server: &Server,
    mut derive: impl FnMut() -> Result<ClusterEntry, PlaneError>,
) -> Result<(), PlaneError> {
    let Some(cluster) = server.cluster.get() else {
        return Ok(());
    };
    for _ in 0..MAX_ATTEMPTS {
        // The rules that `derive` reads must be at least as new as this view.
        let view = cluster.view();
        follow(server).await;
        let mut entry = derive()?;
        if entry.user().is_some() {
            entry = ClusterEntry::Guarded {
                revision: view.state.revision_for(&entry),
                entry: Box::new(entry),
            };
        }
        let outcome = cluster.plane().propose(entry).await.map(drop);
        follow(server).await;
        if !matches!(outcome, Err(PlaneError::Rejected(Rejected::StateChanged, _))) {
            return outcome;
        }
    }
    Err(PlaneError::TryAgain("Other nodes keep changing this user"))
}

/// Applies the latest cluster state, so that a committed change is in effect before the client gets its reply.
pub(super) async fn follow(server: &Server) {
    if let Some(cluster) = server.cluster.get() {
        cluster.view_owner.applied().await;
    }
}
