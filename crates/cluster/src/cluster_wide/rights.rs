//! Keeps a node that is behind from deciding on rights (ADR 0021). Each node renews its rights lease while its view is
//! recent. A command that may remove a right returns once every node has applied it, or has lost that lease.
//! A node that needs no password does not decide on the rights of nodes that do.
//!
//! Must not know: what a node refuses without the lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::control;
use holdfast_cluster_state::state::View;
use holdfast_cluster_state::{NodeId, monotonic_ms};
use holdfast_engine::Engine;
use holdfast_engine::acl::lease::{self, Obstacle};
use holdfast_engine::acl::{self, PasswordHash};
use holdfast_engine::routing::failover_time;

use crate::Cluster;
use crate::plane::{GroupStatus, PlaneError};
use crate::requests::{self, NodeRequest};

/// Time for one attempt to get a node's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between attempts to reach a node.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Renews the lease. The users in effect must be those of a view that was read after `status`.
pub(crate) fn renew_lease(engine: &Engine, status: &GroupStatus) {
    let now_ms = engine.steady_ms();
    let has_failed_disk = status.fault.is_some() && status.is_log_failing;
    if has_failed_disk {
        engine.acl.lease.revoke(now_ms + 1);
    }
    let obstacle = match status.leader {
        None => Obstacle::NoLeader,
        Some(_) if has_failed_disk => Obstacle::FailedDisk,
        Some(_) => Obstacle::CatchingUp,
    };
    let age_ms = status
        .complete_as_of_ms
        .map(|at| monotonic_ms().saturating_sub(at));
    lease::renew(engine, age_ms.map(|age_ms| now_ms - age_ms as i64), obstacle);
}

/// Returns `true` if this node has no lease, and ensures that only changes from now on can give it one.
pub(crate) fn stays_without_lease(engine: &Engine) -> bool {
    let now_ms = engine.steady_ms();
    let has_lease = engine.acl.lease.is_valid(now_ms);
    if !has_lease {
        engine.acl.lease.revoke(now_ms + 1);
    }
    !has_lease
}

/// Records the time if another node has left the cluster, or this node has left the others. A node that starts or joins
/// cannot tell how old a removal is, and takes it for a new one.
pub(super) fn note_departures(cluster: &Cluster, before: Option<&View>, now: &View) {
    let known = before
        .filter(|before| before.state.cluster == now.state.cluster)
        .map_or(0, |before| before.state.removed_nodes);
    let has_lost_peer = before.is_some_and(|before| {
        let is_gone = |node: &NodeId| *node != before.me && !now.state.nodes.contains_key(node);
        before.state.nodes.keys().any(is_gone)
    });
    if has_lost_peer || now.state.removed_nodes != known {
        *cluster.cluster_wide.last_departure.lock() = Some(Instant::now());
    }
}

/// Waits until no node decides with older users than this node has. That takes up to the length of the lease if a node
/// has just failed, has just been removed or is cut off.
pub async fn in_effect_everywhere(cluster: &Arc<Cluster>) {
    let began = Instant::now();
    let (view, engine) = (cluster.view(), &cluster.engine);
    // The margin covers a leader that answers before it has applied the change itself.
    let longest = Duration::from_millis(lease::duration_ms(engine)) + failover_time(&engine.config);
    let others = view.state.nodes.keys().filter(|node| **node != view.me);
    let waits: Vec<_> = others
        .map(|node| control::spawn_owned(wait_for_node(Arc::clone(cluster), *node, longest)))
        .collect();
    let _disk_has_failed = tokio::time::timeout(longest, super::saved(engine, &*cluster.plane)).await;
    for wait in waits {
        let _ends_only_at_shutdown = wait.await;
    }
    // A node that is no longer in the view cannot be asked. It may not know that, and serves until its lease ends.
    cluster.view_owner.applied().await;
    let last_departure = *cluster.cluster_wide.last_departure.lock();
    let left = last_departure.and_then(|at| longest.checked_sub(at.min(began).elapsed()));
    if let Some(left) = left {
        tracing::info!(
            "The reply to a change of the users waits {} ms, because a node that has left the cluster may still trust \
             the old users",
            left.as_millis()
        );
        tokio::time::sleep(left).await;
    }
}

async fn wait_for_node(cluster: Arc<Cluster>, node: NodeId, longest: Duration) {
    let began = Instant::now();
    // A leader takes a tick to update its report after it has granted a lease. This margin is four ticks.
    let recent_ms = monotonic_ms() + failover_time(&cluster.engine.config).as_millis() as u64 / 10;
    while cluster.view().state.nodes.contains_key(&node) {
        let has_recent_report = cluster.plane().group().complete_as_of_ms >= Some(recent_ms);
        let failed_for = Duration::from_millis(cluster.plane().peer(node).failed_for_ms);
        let left = longest.saturating_sub(began.elapsed().max(failed_for));
        if left.is_zero() {
            // The node may have returned, and got a lease, since the leader last reported it as failed.
            if !has_recent_report && began.elapsed() < longest {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            let node = cluster.view().state.name_of(node);
            tracing::warn!(
                "Node {node} has not confirmed a change of the users. It serves no data until it has caught up, except \
                 to administrators that connect from its own machine or that its own configuration admits. If that has no \
                 password, it admits any client"
            );
            return;
        }
        let answer = requests::send(&cluster, node, NodeRequest::ApplyUsers, left.min(ANSWER_TIMEOUT));
        if answer.await.is_ok() {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Checks that a client that needed no password to log in as `user` may change users or set `password` for
/// itself. It could otherwise give itself access to the nodes that require one. Nodes that do not answer are skipped.
///
/// # Errors
/// Fails if the configuration of another node protects `user`, other than with `password`.
pub async fn check_open_user(
    cluster: &Arc<Cluster>,
    user: &[u8],
    password: Option<PasswordHash>,
) -> Result<(), PlaneError> {
    let view = cluster.view();
    let ask = |node: &NodeId| {
        let (cluster, node, user) = (Arc::clone(cluster), *node, user.to_vec());
        control::spawn_owned(async move {
            requests::send(
                &cluster,
                node,
                NodeRequest::CheckOpenUser {
                    user,
                    password: password.map(|hash| hash.hex()),
                },
                ANSWER_TIMEOUT,
            )
            .await
        })
    };
    let nodes = view.state.nodes.keys();
    let answers: Vec<_> = nodes
        .filter(|node| !cluster.plane().peer(**node).failed)
        .map(ask)
        .collect();
    for answer in answers {
        if let Ok(Err(refusal @ PlaneError::Failed(_))) = answer.await {
            return Err(refusal);
        }
    }
    Ok(())
}

/// Answers [`check_open_user`].
pub(crate) fn allow_open_user(
    cluster: &Cluster,
    user: &[u8],
    password: Option<&str>,
) -> Result<(), PlaneError> {
    let engine = &cluster.engine;
    // If the cluster state has closed the user since, the client's login is older than the password.
    let is_closed_everywhere = cluster.view().state.acl.get(user).is_some_and(|rules| {
        let rules = super::stored_user::current_rules(rules);
        acl::user_from_rules(user, rules, &acl::defaults(&engine.config)).is_ok_and(|user| !user.is_open())
    });
    let is_known = |hash: &PasswordHash| password == Some(hash.hex().as_str());
    let configured = engine.acl.configured.protected(user);
    if is_closed_everywhere || configured.is_none_or(|user| user.passwords().iter().any(is_known)) {
        return Ok(());
    }
    Err(PlaneError::Failed(format!(
        "my configuration requires a login for the user {}, but this client needed none. Log in to that node, and change \
         the users there, or give this node the same password",
        user.escape_ascii()
    )))
}
