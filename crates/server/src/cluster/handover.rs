//! CLUSTER FAILOVER without FORCE: a primary gives way to a replica that has everything, and nothing is lost. One that is
//! about to end asks a replica to do the same.
//!
//! ```text
//! replica                                     primary
//!                                             (ends: asks a replica in sync to ask)
//! asks, with the offset of its log       ->   holds writes back, as CLIENT PAUSE WRITE does
//! asks again, until it knows the outcome ->   the replica has all: sealed, so that nothing is written any more
//!                                             has the failover agreed on
//! is the primary                              is a replica; who was held back is sent to the new primary
//! ```
//!
//! A replica that asks no more has given up, and the primary goes on. Whether an agreement that got no answer will come
//! is not known: then the primary stays sealed until another one has an answer. Must not know: how nodes agree, how replicas
//! are fed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use holdfast_consensus::NodeId;
use holdfast_consensus::state::{Entry, FailoverKind, Fence, View};
use holdfast_storage::keyspace::ShardSet;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::plane::{Pending, PlaneError};
use super::{Cluster, in_sync, react};
use crate::replication::primary::Stage;
use crate::server::{Hold, Server};

/// How long a replica asks.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often it asks.
const EVERY: Duration = Duration::from_millis(10);
/// A replica that has not asked for so long has given up.
const GIVEN_UP: Duration = Duration::from_secs(1);
/// How long a replica that was asked to take over may take to begin.
const TO_BEGIN: Duration = Duration::from_millis(200);
/// Between two tries to find out what became of an agreement.
const AGAIN: Duration = Duration::from_millis(100);

/// What a replica asks for.
#[derive(Clone, Copy, Debug)]
pub struct Wish {
    /// The replica.
    pub to: NodeId,
    /// Its shard's epoch.
    pub epoch: u64,
    /// The offset of the log that it has.
    pub offset: u64,
}

/// A primary's giving way. See the module's documentation.
#[derive(Debug, Default)]
pub struct HandOver {
    came: Mutex<Option<Wish>>,
    /// Told of a wish.
    pub changed: Notify,
    running: Mutex<Option<Running>>,
    sealed: AtomicBool,
    /// The primary wants this node, a replica, to take over: its shard's epoch.
    offer: Mutex<Option<u64>>,
    /// This node does what it was offered.
    accepts: AtomicBool,
}

#[derive(Debug)]
struct Running {
    to: NodeId,
    epoch: u64,
    heard: Instant,
    /// It is being agreed on.
    is_sealed: bool,
}

impl HandOver {
    /// A replica asks. It does so again, so one that is overwritten is not lost.
    pub fn asked(&self, wish: Wish) {
        *self.came.lock() = Some(wish);
        self.changed.notify_one();
    }

    /// The primary of this node's shard is about to end.
    pub fn offered(&self, epoch: u64) {
        *self.offer.lock() = Some(epoch);
        self.changed.notify_one();
    }

    /// Whether nothing may be written any more, though this node is the primary. It is set while every shard is locked.
    #[inline]
    pub fn is_sealed(&self) -> bool {
        self.sealed.load(Ordering::Acquire)
    }
}

/// The replica's side: done when this node is the primary.
pub fn take_over(server: &Arc<Server>, fence: Fence) -> Pending<()> {
    let server = Arc::clone(server);
    Box::pin(async move {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let Some(cluster) = server.cluster.get() else {
                return Ok(());
            };
            let view = cluster.view();
            let shard = view.my_shard().filter(|shard| shard.id == fence.shard);
            let Some(shard) = shard else {
                return Err(failed("this node has left its shard meanwhile"));
            };
            if shard.primary == view.me {
                return Ok(());
            }
            if shard.epoch != fence.epoch {
                return Err(failed("another node has taken over meanwhile"));
            }
            if Instant::now() >= deadline {
                return Err(failed("Manual failover timed out: the primary goes on"));
            }
            cluster
                .plane()
                .hand_over(fence.epoch, in_sync::offset_to_acknowledge(&server));
            tokio::time::sleep(EVERY).await;
        }
    })
}

/// The primary is about to end: this node takes over, if it may be promoted at all and does not end itself.
fn accept(server: &Arc<Server>, view: &View, epoch: u64) {
    let shard = view
        .my_shard()
        .filter(|shard| shard.epoch == epoch && shard.primary != view.me);
    let (Some(cluster), Some(shard)) = (server.cluster.get(), shard) else {
        return;
    };
    let is_fit =
        react::priority(server) > 0 && server.replication.follower.is_up() && !server.ending.is_on_its_way();
    if !is_fit || cluster.hand_over.accepts.swap(true, Ordering::AcqRel) {
        return;
    }
    tracing::info!("The primary of my shard is about to end: I take over");
    let fence = Fence {
        shard: shard.id,
        epoch,
    };
    let (taken, hand_over) = (take_over(server, fence), Arc::clone(&cluster.hand_over));
    tokio::spawn(async move {
        if let Err(error) = taken.await {
            tracing::info!("I did not take over: {error}");
        }
        hand_over.accepts.store(false, Ordering::Release);
    });
}

/// This server is about to end: has a replica in sync take over its slots, and another node lead the group. Blocks this
/// thread until that is so, but not beyond `until`; where nobody can, the cluster replaces this node once it is gone. Whether
/// a replica has taken over: it has everything then.
pub fn before_end(server: &Arc<Server>, until: Instant) -> bool {
    let Some(cluster) = server.cluster.get() else {
        return false;
    };
    let view = cluster.view();
    let shard = view.my_shard().filter(|shard| view.state.has_slots(shard.id));
    let is_replaced = shard.is_some_and(|shard| {
        let mut replicas = in_sync::nearest(server, &view).into_iter();
        replicas.any(|replica| has_taken_over(cluster, replica, shard.epoch, until))
    });
    let others = view.state.voters().any(|voter| voter.id != view.me);
    while others && cluster.plane().group().role == "leader" && Instant::now() < until {
        cluster.plane().resign();
        std::thread::sleep(EVERY);
    }
    is_replaced
}

/// Asks a replica to take over, and waits until it has. False: it does not, or there is no time left.
fn has_taken_over(cluster: &Cluster, replica: NodeId, epoch: u64, until: Instant) -> bool {
    let begin = Instant::now();
    while Instant::now() < until {
        if !is_its(&cluster.view(), epoch) {
            return true;
        }
        // Who seals holds it until all shards are his, and a script may keep one for ever.
        let Some(running) = cluster.hand_over.running.try_lock_until(until) else {
            return false;
        };
        let has_begun = running.is_some();
        drop(running);
        if !has_begun && begin.elapsed() >= TO_BEGIN {
            return false;
        }
        if !has_begun {
            cluster.plane().offer(replica);
        }
        std::thread::sleep(EVERY);
    }
    false
}

fn failed(why: &str) -> PlaneError {
    PlaneError::Failed(why.to_owned())
}

/// The primary's side: takes the next step, whenever a wish or a new view has come, and several times a second. Inside a
/// runtime; no lock may be held.
pub fn look(server: &Arc<Server>) {
    let Some(cluster) = server.cluster.get() else {
        return;
    };
    let hand_over = &cluster.hand_over;
    let view = cluster.view();
    let offer = hand_over.offer.lock().take();
    if let Some(epoch) = offer {
        accept(server, &view, epoch);
    }
    let wish = hand_over.came.lock().take();
    let mut running = hand_over.running.lock();
    if let Some(now) = &*running {
        let is_decided = !is_its(&view, now.epoch);
        let has_given_up = !now.is_sealed && now.heard.elapsed() > GIVEN_UP;
        if is_decided || has_given_up {
            if has_given_up {
                tracing::warn!("Manual failover: the replica asks no more, I stay the primary");
            }
            *running = None;
            release(server);
        }
    }
    let Some(wish) = wish.filter(|wish| is_its(&view, wish.epoch) && !server.shutdown.is_cancelled()) else {
        return;
    };
    let now = running.get_or_insert_with(|| {
        tracing::warn!("Manual failover requested by replica {}.", wish.to);
        server.replication.failover.hold_log(true);
        server.hold_writes(Hold::HandOver, true);
        Running {
            to: wish.to,
            epoch: wish.epoch,
            heard: Instant::now(),
            is_sealed: false,
        }
    });
    if now.to != wish.to || now.is_sealed {
        return;
    }
    now.heard = Instant::now();
    if seal(server, wish) {
        now.is_sealed = true;
        agree(server, &view, wish);
    }
}

/// Whether this node is the primary of its shard in this epoch.
fn is_its(view: &View, epoch: u64) -> bool {
    view.is_primary() && view.my_shard().is_some_and(|shard| shard.epoch == epoch)
}

/// Has nothing written any more, if the log ends where that of the replica does. An offset says something only of a replica that
/// follows this node: another one has other data there.
fn seal(server: &Server, wish: Wish) -> bool {
    let Some(cluster) = server.cluster.get() else {
        return false;
    };
    let _all = server.keyspace.lock(&ShardSet::All);
    // Functions are logged without shards being locked.
    let _functions = server.scripts.libraries.change();
    let replica = server.replication.primary.replica(wish.to);
    let follows =
        replica.is_some_and(|replica| replica.stage() == Stage::Online && !replica.client.is_killed());
    let has_all = follows && server.log.end_offset() == wish.offset;
    if has_all {
        cluster.hand_over.sealed.store(true, Ordering::Release);
    }
    has_all
}

fn release(server: &Server) {
    // The replica that was to take over may have been added to the in-sync set: replies wait for it from now on.
    in_sync::watch::refresh(server);
    if let Some(cluster) = server.cluster.get() {
        cluster.hand_over.sealed.store(false, Ordering::Release);
    }
    server.replication.failover.hold_log(false);
    server.hold_writes(Hold::HandOver, false);
}

/// Has it agreed on. The view tells if it was; if not, this node goes on.
fn agree(server: &Arc<Server>, view: &View, wish: Wish) {
    let (Some(cluster), Some(shard)) = (server.cluster.get(), view.my_shard()) else {
        return;
    };
    let fence = Fence {
        shard: shard.id,
        epoch: shard.epoch,
    };
    tracing::info!(
        "Manual failover: replica {} has everything, it takes over",
        wish.to
    );
    // It has shown that it has everything, whoever said before that it lags.
    let in_sync = (!shard.in_sync.contains(&wish.to)).then(|| {
        let (add, remove) = (vec![wish.to], Vec::new());
        cluster.plane().propose(Entry::InSync { fence, add, remove })
    });
    let server = Arc::clone(server);
    tokio::spawn(async move {
        let Some(cluster) = server.cluster.get() else {
            return;
        };
        let agreed = async {
            if let Some(in_sync) = in_sync {
                in_sync.await?;
            }
            let (to, kind, life) = (wish.to, FailoverKind::Manual, 0);
            cluster
                .plane()
                .propose(Entry::Failover {
                    fence,
                    to,
                    kind,
                    life,
                })
                .await
        };
        let error = match agreed.await {
            Ok(_) => return look(&server),
            Err(error) => error,
        };
        tracing::warn!("Manual failover: {error}");
        if matches!(error, PlaneError::Unknown(_)) {
            while is_its(&cluster.view(), wish.epoch) && !server.shutdown.is_cancelled() {
                if cluster.plane().propose(Entry::Barrier).await.is_ok() {
                    break;
                }
                tokio::time::sleep(AGAIN).await;
            }
        }
        end(&server, cluster, wish.epoch);
    });
}

/// Nothing came of giving way in this epoch. One of a newer epoch, which has begun meanwhile, goes on.
fn end(server: &Server, cluster: &Cluster, epoch: u64) {
    let mut running = cluster.hand_over.running.lock();
    if running.as_ref().is_some_and(|now| now.epoch == epoch) {
        *running = None;
        release(server);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{adopt, testing};
    use super::*;
    use crate::session::tests::Desk;

    #[test]
    fn an_old_agreement_does_not_end_a_newer_giving_way() {
        let desk = Desk::with(&["--cluster-enabled", "yes"], |server| {
            adopt(server, Box::new(testing::Agreed::alone()), Arc::default());
        });
        let cluster = desk.server.cluster.get().expect("cluster mode");
        let hand_over = &cluster.hand_over;
        *hand_over.running.lock() = Some(Running {
            to: cluster.view().me,
            epoch: 6,
            heard: Instant::now(),
            is_sealed: true,
        });
        hand_over.sealed.store(true, Ordering::Release);
        end(&desk.server, cluster, 5);
        assert!(hand_over.is_sealed(), "writes would be lost");
        end(&desk.server, cluster, 6);
        assert!(!hand_over.is_sealed());
    }

    #[test]
    fn who_ends_does_not_wait_for_ever_for_shards_that_a_script_keeps() {
        let desk = Desk::with(&["--cluster-enabled", "yes"], |server| {
            adopt(server, Box::new(testing::Agreed::alone()), Arc::default());
        });
        let cluster = desk.server.cluster.get().expect("cluster mode");
        let view = cluster.view();
        let epoch = view.my_shard().expect("a shard").epoch;
        let _sealing = cluster.hand_over.running.lock();
        let until = Instant::now() + EVERY;
        assert!(!has_taken_over(cluster, view.me, epoch, until));
    }
}
