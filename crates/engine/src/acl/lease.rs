//! The rights lease: the time for which a cluster node trusts its copy of the users (ADR 0021). It runs from the last
//! moment at which the copy is known to have been complete. A node without the lease serves no data, because the cluster
//! may have removed any right meanwhile.
//!
//! ```text
//! without the lease          any user      an operator
//! AUTH, PING, INFO ...       runs          runs
//! CONFIG, SHUTDOWN ...       waits, fails  runs
//! CLUSTER FAILOVER ...       waits, fails  runs, unless the node's disk has failed
//! keys, scripts, Pub/Sub     waits, fails  runs on this node if there is no leader, because TAKEOVER would allow it too
//! ```
//!
//! An operator is a user that may run CLUSTER FAILOVER, and whose login does not rest on the outdated copy alone: the
//! node's own configuration has it, or the client is on the node's machine.
//!
//! Must not know: how a node learns that its copy is complete.

use std::sync::atomic::{AtomicI64, Ordering};

use holdfast_acl::{Account, User};
use holdfast_commands::spec::{CommandGroup, Flags};
use parking_lot::Mutex;

use crate::Engine;
use crate::admission::Denial;
use crate::client::{Client, flag};
use crate::registry::{CommandEntry, Registry};
use crate::routing::failover_time;
use crate::session::Session;
use crate::wait::WaitReason;
use crate::worker::{Source, Worker};

/// How long an operator's command waits for the lease before it runs without one, in ms. A node that has just started
/// or resumed usually catches up in this time.
const OPERATOR_WAIT_MS: i64 = 1000;
/// The lease lasts at least this many failover times, so that it outlasts an election.
const MIN_FAILOVER_TIMES: u64 = 3;

/// What keeps a node from renewing its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The node reaches no leader.
    NoLeader,
    /// The node has a leader, and only needs time.
    CatchingUp,
    /// The node has a leader, but cannot store its changes.
    FailedDisk,
}

/// The rights lease. Times are those of the steady clock, in ms.
#[derive(Debug)]
pub struct RightsLease {
    /// The end of the lease. It is `i64::MAX` outside a cluster.
    until_ms: AtomicI64,
    state: Mutex<LeaseState>,
}

#[derive(Clone, Copy, Debug)]
struct LeaseState {
    obstacle: Obstacle,
    /// The time at which the end of the lease was noticed.
    missed_since_ms: Option<i64>,
    /// Only a confirmation from this time on renews the lease.
    revoked_at_ms: i64,
}

impl Default for RightsLease {
    fn default() -> Self {
        Self {
            until_ms: AtomicI64::new(i64::MAX),
            state: Mutex::new(LeaseState {
                obstacle: Obstacle::NoLeader,
                missed_since_ms: None,
                revoked_at_ms: i64::MIN,
            }),
        }
    }
}

impl RightsLease {
    /// Returns `true` if the node may trust its users at `now_ms`.
    #[inline(always)]
    pub fn is_valid(&self, now_ms: i64) -> bool {
        now_ms < self.until_ms.load(Ordering::Acquire)
    }

    /// Ends the lease until the users are confirmed to be complete as of `now_ms` or later. A cluster node calls this
    /// at startup.
    pub fn revoke(&self, now_ms: i64) {
        let mut state = self.state.lock();
        state.revoked_at_ms = now_ms;
        self.until_ms.store(i64::MIN, Ordering::Release);
    }

    /// Returns the obstacle, and for how long the lease has been missed, in ms.
    fn lapse(&self, now_ms: i64) -> (Obstacle, i64) {
        let mut state = self.state.lock();
        (
            state.obstacle,
            now_ms - *state.missed_since_ms.get_or_insert(now_ms),
        )
    }
}

/// Returns the length of the lease, in ms.
pub fn duration_ms(engine: &Engine) -> u64 {
    let shortest = MIN_FAILOVER_TIMES * failover_time(&engine.config).as_millis() as u64;
    engine
        .config
        .cluster_node_timeout_ms()
        .max(shortest)
        .min(u32::MAX.into())
}

/// Renews the lease, given that the users in effect were complete at `as_of_ms`. If that is too long ago, closes the
/// connections that receive data without asking. Does nothing unless the lease was ever revoked.
pub fn renew(engine: &Engine, as_of_ms: Option<i64>, obstacle: Obstacle) {
    let (lease, now_ms) = (&engine.acl.lease, engine.steady_ms());
    let mut state = lease.state.lock();
    if lease.until_ms.load(Ordering::Acquire) == i64::MAX {
        return;
    }
    let was_valid = lease.is_valid(now_ms);
    if let Some(as_of_ms) = as_of_ms.filter(|at| *at >= state.revoked_at_ms) {
        lease
            .until_ms
            .store(as_of_ms + duration_ms(engine) as i64, Ordering::Release);
    }
    let is_valid = lease.is_valid(now_ms);
    let has_new_obstacle = std::mem::replace(&mut state.obstacle, obstacle) != obstacle;
    state.missed_since_ms = state.missed_since_ms.or(Some(now_ms)).filter(|_| !is_valid);
    drop(state);
    if !is_valid {
        disconnect_listeners(engine, obstacle);
    }
    if is_valid != was_valid || has_new_obstacle {
        engine.waits.wake(WaitReason::Cluster);
    }
}

fn disconnect_listeners(engine: &Engine, obstacle: Obstacle) {
    for client in engine.clients.open() {
        let is_exempt = || {
            let account = client.account().filter(|_| obstacle != Obstacle::FailedDisk);
            account.is_some_and(|account| is_operator(engine, &client, &account))
        };
        // A primary keeps its replicas, because its lease may be the only one that is late.
        let listens = [flag::PUBSUB, flag::MONITOR, flag::TRACKING]
            .into_iter()
            .any(|bit| client.has_flag(bit))
            || (client.has_flag(flag::REPLICA) && engine.role.is_replica());
        if listens && !client.has_flag(flag::GUEST) && !is_exempt() {
            client.kill();
        }
    }
}

/// Checks that the node has the lease. This is for a change of the cluster-wide state, which has no exemption.
///
/// # Errors
/// Returns a wait, or an error once the lease has been missed for its whole length.
pub fn require(engine: &Engine, now_ms: i64) -> Result<(), Denial> {
    if engine.acl.lease.is_valid(now_ms) {
        return Ok(());
    }
    let (obstacle, missed_ms) = engine.acl.lease.lapse(now_ms);
    let left_ms = duration_ms(engine) as i64 - missed_ms;
    Err(match left_ms > 0 && obstacle != Obstacle::FailedDisk {
        true => Denial::Wait(WaitReason::Cluster.at_most(left_ms.unsigned_abs())),
        false => refusal(obstacle).into(),
    })
}

/// Checks a client's command on a node without the lease. `is_local` is false if the command would run on another node.
#[cold]
pub(crate) fn check(
    session: &Session,
    w: &Worker,
    entry: &CommandEntry,
    is_local: bool,
) -> Result<(), Denial> {
    // The entry node of a guest has made this check.
    if w.source != Source::Clients || session.is_replica || session.client.has_flag(flag::GUEST) {
        return Ok(());
    }
    let runs_only = |matches: &dyn Fn(&CommandEntry) -> bool| match &session.multi {
        Some(multi) if entry.is(Flags::RUNS_QUEUE) => multi.queue.iter().all(|(queued, _)| matches(queued)),
        Some(_) | None => matches(entry),
    };
    if runs_only(&is_harmless) {
        return Ok(());
    }
    let engine = &session.engine;
    let (obstacle, missed_ms) = engine.acl.lease.lapse(w.steady_ms);
    let is_operator = is_operator(engine, &session.client, session.login.account());
    let is_exempt = |entry: &CommandEntry| match obstacle {
        Obstacle::NoLeader => {
            is_operator
                || is_harmless(entry)
                || (entry.is(Flags::READONLY) && engine.config.cluster_allow_reads_when_down())
        }
        Obstacle::CatchingUp => is_operator && administers(entry),
        Obstacle::FailedDisk => {
            is_operator && administers(entry) && entry.spec.group != CommandGroup::Cluster
        }
    };
    if !is_local || !runs_only(&is_exempt) {
        return require(engine, w.steady_ms);
    }
    match OPERATOR_WAIT_MS - missed_ms {
        left_ms @ 1.. => Err(Denial::Wait(WaitReason::Cluster.at_most(left_ms.unsigned_abs()))),
        _ => Ok(()),
    }
}

/// Like [`check`], for a command that is about to be forwarded and can no longer wait.
#[cold]
pub(crate) fn check_forwarded(session: &Session, w: &Worker, entry: &CommandEntry) -> Result<(), Denial> {
    check(session, w, entry, false).map_err(|_| refusal(session.engine.acl.lease.lapse(w.steady_ms).0).into())
}

/// Returns `true` if the command neither reveals data nor changes the server.
fn is_harmless(entry: &CommandEntry) -> bool {
    entry.is_any(Flags::STALE | Flags::HEALTH_CHECK)
        && !entry.is_any(Flags::ADMIN | Flags::PUBSUB | Flags::READONLY | Flags::WRITE)
        && entry.spec.group != CommandGroup::Scripting
        && entry.spec.name != "cluster|getkeysinslot"
}

/// Returns `true` if the command administers this node and reveals no data. That excludes MONITOR and PSYNC.
fn administers(entry: &CommandEntry) -> bool {
    entry.is(Flags::ALLOW_BUSY)
        || (entry.is(Flags::ADMIN) && entry.is(Flags::STALE) && !entry.is(Flags::SETS_CONNECTION))
}

fn is_operator(engine: &Engine, client: &Client, account: &Account) -> bool {
    let command = Registry::get().find_full(b"cluster|failover");
    let may_take_over = |user: &User| command.is_some_and(|command| user.may_run(command.id));
    let user = account.user();
    let is_configured = || {
        let configured =
            engine
                .acl
                .configured
                .with_same_login(account.name(), &user, *client.password.lock());
        configured.is_some_and(|configured| may_take_over(&configured))
    };
    may_take_over(&user) && (client.is_local() || client.has_own_address() || is_configured())
}

fn refusal(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NoLeader => {
            "CLUSTERDOWN This node reaches no leader, so it cannot tell whether the user still has its rights. Use \
             another node, and see CLUSTER INFO. To repair this node, connect from its own machine, or log in as an \
             administrator that its configuration defines"
        }
        Obstacle::CatchingUp => {
            "CLUSTERDOWN This node is behind the cluster, so it cannot tell whether the user still has its rights. Use \
             another node"
        }
        Obstacle::FailedDisk => {
            "CLUSTERDOWN This node cannot write its cluster-config-file, so it cannot tell whether the user still has \
             its rights. Use another node, and check the disk"
        }
    }
}
