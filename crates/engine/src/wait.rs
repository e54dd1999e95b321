//! The reasons why a command cannot run yet (ADR 0059). The command returns [`crate::session::Flow::Wait`], and runs
//! again from the start when its reason is woken or its timeout passes.
//!
//! A task waits for the same reasons, with [`Engine::retry_until`].
//!
//! To add a reason, add a variant, and call [`Waits::wake`] after every change that can end the wait. A needless wakeup
//! costs one attempt, but a missing one hangs the client.
//!
//! Two kinds of event end every wait without a call per reason. The connection's own waker reports CLIENT KILL and a
//! disconnect. [`Waits::wake_all`] reports a state in which a waiting command may get an error.
//!
//! Must not know: the conditions themselves, sockets.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_notify::{Notifier, Subscription};

use crate::Engine;

/// What a command waits for. Each variant lists the events that end the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Writers are throttled. Woken when a cause of throttling ends. The timeout is the delay of brief throttling.
    Throttle,
    /// Eviction has fallen behind. Never sleeps: the command runs again once the other connections have had their turn,
    /// because each attempt evicts keys.
    Eviction,
    /// Memory is full while values move to disk. Woken when there is room, or when no more values can move.
    Cooling,
    /// Values are being read from disk. Each read wakes only the sessions that hold it. The timeout is that of a read.
    Disk,
    /// A slow command has the keys (ADR 0038). Woken when any narrowed lock ends, and when the keyspace is no longer
    /// congested.
    SlowCommand,
    /// The cluster state does not allow the command yet. Woken by a new view, a lease or any other event of the control
    /// plane, and when this node has caught up with the leader or its rights lease has changed. Also woken when this node has acted on a view (slot
    /// coverage, incoming slots, index definitions, a flush), and when a
    /// [`crate::write_stop`] ends, an attempt to connect to a node ends, or a backup reaches a stage. The timeout is the time until the command would get CLUSTERDOWN or MOVED.
    Cluster,
    /// The queues of Pub/Sub messages for other nodes are full. Woken when either queue has room again.
    Bus,
    /// The log has not reached this replica, or the replicas of this primary. Woken when this replica has applied a
    /// batch or lost its link, and when the in-sync set or its acknowledgements change.
    Replication,
    /// A search index is being built. Woken when a build completes, and when the catalog is replaced.
    Index,
    /// A transaction over nodes holds a key. The command's ticket wakes only that command. The timeout is the rest of
    /// `cluster-transaction-timeout`.
    Hold,
    /// A key is held, or promised to a client that is blocked on several nodes, and the command has no place in its queue.
    /// Woken when a hold or a promise ends. The timeout is the longest time that either may last.
    Release,
    /// Earlier requests of the client have been forwarded and must be answered first. Never woken: the connection runs
    /// the command again when its relay allows it.
    Relay,
    /// CLIENT PAUSE, FAILOVER, CLUSTER FAILOVER or a shutdown has paused the command. Woken when one of them ends. The
    /// timeout is the rest of CLIENT PAUSE. Must be the last variant, because [`Waits::wake_all`] skips it.
    Pause,
}

/// A command's request to run again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// What the command waits for.
    pub reason: WaitReason,
    /// The time after which the command runs again even without a wakeup, in ms.
    pub timeout_ms: Option<u64>,
}

impl WaitReason {
    /// Returns a wait that only a wakeup ends.
    pub fn until_woken(self) -> Wait {
        Wait {
            reason: self,
            timeout_ms: None,
        }
    }

    /// Returns a wait that also ends after `timeout_ms`.
    pub fn at_most(self, timeout_ms: u64) -> Wait {
        Wait {
            reason: self,
            timeout_ms: Some(timeout_ms),
        }
    }
}

/// The queues of waiting commands, one per reason. Clones share the queues.
#[derive(Clone, Debug, Default)]
pub struct Waits([Arc<Notifier>; WaitReason::Pause as usize + 1]);

impl Waits {
    /// Creates the queues. `slow_commands` is the keyspace's notifier for [`WaitReason::SlowCommand`].
    pub fn new(slow_commands: &Arc<Notifier>) -> Self {
        let mut waits = Self::default();
        waits.0[WaitReason::SlowCommand as usize] = Arc::clone(slow_commands);
        waits
    }

    /// Returns the queue of `reason`, for a task that waits or for a lower layer that wakes it.
    pub fn notifier(&self, reason: WaitReason) -> &Arc<Notifier> {
        &self.0[reason as usize]
    }

    /// Runs the commands that wait for `reason` again, oldest first. Call this after the change.
    pub fn wake(&self, reason: WaitReason) {
        self.notifier(reason).notify();
    }

    /// Runs the waiting commands again, because they may now get an error. Called when the role or the view changes,
    /// the cluster goes down, a script becomes busy, or the server starts or stops refusing commands. Paused commands
    /// keep waiting, as in Redis.
    pub fn wake_all(&self) {
        for notifier in &self.0[..WaitReason::Pause as usize] {
            notifier.notify();
        }
    }
}

impl Engine {
    /// Calls `attempt` until it has a result, and sleeps in between as it asks. Returns `None` if `deadline` passes or the
    /// server shuts down first.
    pub async fn retry_until<T>(
        &self,
        deadline: Option<Instant>,
        mut attempt: impl FnMut() -> Result<T, Wait>,
    ) -> Option<T> {
        let mut place: Option<(WaitReason, Subscription<&Notifier>)> = None;
        loop {
            let Wait { reason, timeout_ms } = match attempt() {
                Ok(result) => return Some(result),
                Err(wait) => wait,
            };
            let now = Instant::now();
            if deadline.is_some_and(|deadline| deadline <= now) || self.shutdown.is_cancelled() {
                return None;
            }
            // The first wait of a subscription returns at once, so it must last as long as its reason.
            place.take_if(|(before, _)| *before != reason);
            let (_, wakeups) =
                place.get_or_insert_with(|| (reason, Subscription::new(&**self.waits.notifier(reason))));
            let timeout = timeout_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
            let wake_at = timeout.into_iter().chain(deadline).min();
            tokio::select! {
                () = wakeups.changed() => {}
                () = tokio::time::sleep_until(wake_at.unwrap_or(now).into()), if wake_at.is_some() => {}
                () = self.shutdown.cancelled() => return None,
            }
        }
    }
}
