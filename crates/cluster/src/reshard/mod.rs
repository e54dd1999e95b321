//! Batches the Raft commits of `redis-cli --cluster reshard`, which moves one slot after another (ADR 0037).
//!
//! - A *mark* is a slot's MIGRATING or IMPORTING state.
//! - A *run* is a series of migrations of consecutive slots.
//! - During a run, the source and the target *reserve* the next slots. They commit the marks of those slots in advance,
//!   and routing ignores these marks for now. A later SETSLOT IMPORTING or SETSLOT MIGRATING only has to activate the
//!   mark, which needs no commit.
//! - SETSLOT NODE is *deferred*: the node replies at once, and the new owner is committed later. Until then, the slot
//!   keeps its marks, so clients are still redirected to the target.
//!
//! ```text
//! mod       the SETSLOT actions        run       the state of a run
//! commit    proposes the batches       wait      delays commands that depend on a batch
//! ```
//!
//! The lock order is: `committing`, a shard, `run`, the reserved marks, `overdue`.
//!
//! Must not know: how keys are moved.

mod commit;
mod run;
mod wait;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use holdfast_engine::routing::plane::PlaneError;
use holdfast_topology::state::{ClusterEntry, Fence, NodeGroup, ReshardPair, View};
use holdfast_topology::{NodeGroupId, NodeId, SlotSet};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{Cluster, react};
use run::ReshardRun;

pub(crate) use commit::commit_in_background;
pub use wait::ReshardWait;
pub(crate) use wait::stop_batching;

/// This node's state for batching CLUSTER SETSLOT commands.
#[derive(Debug, Default)]
pub(crate) struct Resharding {
    /// The latest series of slot migrations. It is replaced only while `committing` is locked.
    run: Mutex<Option<ReshardRun>>,
    /// Held while this node commits SETSLOT changes, to keep them in order.
    committing: tokio::sync::Mutex<()>,
    /// The slots for which SETSLOT NODE has replied OK, but whose new owner is not yet committed through Raft. Each
    /// slot maps to its new owner and the time of the reply.
    expected: Mutex<BTreeMap<u16, (NodeGroupId, Instant)>>,
    /// Slots that this node marked as IMPORTING in advance, but that were never migrated. The attempt to remove the
    /// mark timed out, so each slot stays IMPORTING until the source node removes its MIGRATING mark. Each slot maps to
    /// the epoch that this node group had when the slot was marked.
    overdue: Mutex<BTreeMap<u16, Fence>>,
    /// The time when this node was last asked to stop batching. Batching means that one Raft commit covers several
    /// slots of a reshard.
    stopped_at: Mutex<Option<Instant>>,
    /// Wakes the background task.
    has_work: Notify,
}

/// The migration state that CLUSTER SETSLOT gives to a slot on this node.
#[derive(Clone, Copy, Debug)]
pub enum SlotMark {
    /// The slot is moving to this node.
    Importing,
    /// The slot is moving to the given primary.
    MigratingTo(NodeId),
}

impl SlotMark {
    fn pair(self, view: &View, slot: u16) -> Option<ReshardPair> {
        let (partner, is_source) = match self {
            Self::Importing => (view.state.owner(slot)?, false),
            Self::MigratingTo(node) => (view.state.node_group_of(node)?, true),
        };
        let own = view.my_node_group().filter(|_| view.is_primary())?.fence();
        Some(ReshardPair {
            own,
            partner: partner.fence(),
            is_source,
        })
    }

    fn entry(self, view: &View, slot: u16) -> ClusterEntry {
        match self {
            Self::Importing => ClusterEntry::MarkImporting {
                slot,
                importer: Some(view.me),
            },
            Self::MigratingTo(node) => ClusterEntry::MarkMigrating { slot, to: Some(node) },
        }
    }
}

/// Tries to handle SETSLOT MIGRATING or IMPORTING without a Raft commit. This is possible if an earlier commit has
/// already marked the slot in advance. If not, returns `false`, and the caller must call [`commit_mark`].
pub fn use_reserved_mark(cluster: &Cluster, slot: u16, mark: SlotMark) -> bool {
    // Lock the shard, because the routing of a slot must not change while a script uses it.
    let keyspace = &cluster.engine.keyspace;
    let _shard = keyspace.lock_one(keyspace.shard_of(slot));
    let view = cluster.view();
    let mut run = cluster.reshard.run.lock();
    let Some(run) = run
        .as_mut()
        .filter(|run| Some(run.pair) == mark.pair(&view, slot))
    else {
        return false;
    };
    if !run.ready.contains(slot) || !is_marked(&view, run.pair, slot) || !cluster.plane().is_lease_valid() {
        return false;
    }
    run.advance(slot);
    cluster
        .routing
        .reserved
        .update(run.pair.own, |reserved| reserved.remove(slot));
    true
}

/// Marks a slot as MIGRATING or IMPORTING by committing a Raft entry. During a reshard, that commit also prepares the
/// slots that are expected to move next. Marking those slots later then needs no further commit.
///
/// # Errors
/// Fails if the cluster rejects the mark or cannot commit it.
pub async fn commit_mark(cluster: &Arc<Cluster>, slot: u16, mark: SlotMark) -> Result<(), PlaneError> {
    if matches!(mark, SlotMark::Importing) {
        wait::for_previous_target(cluster, slot).await;
    }
    let _committing = cluster.reshard.committing.lock().await;
    let view = cluster.view();
    if matches!(mark, SlotMark::Importing) {
        // If this node owned the slot in the past, it may still have old keys in it. `clear_lost` deletes them, but
        // only if the node has already noticed that it lost the slot. So apply the latest view first.
        react::on_view_change(cluster);
        react::clear_lost(cluster, slot).await;
    }
    let (pair, began) = (mark.pair(&view, slot), Instant::now());
    let is_committed = match pair {
        Some(pair) => extend_run(cluster, &view, pair, slot).await?,
        None => false,
    };
    if !is_committed {
        cluster.plane().propose(mark.entry(&view, slot)).await?;
    }
    cluster.routing.reserved.set_unconfirmed(false);
    if let Some(pair) = pair {
        commit::end_reservation(cluster, pair.own, slot);
    }
    if let Some(run) = &mut *cluster.reshard.run.lock() {
        run.note_commit(began.elapsed());
    }
    Ok(())
}

/// Adds `slot` to the reshard in progress, or starts tracking a new reshard that begins with `slot`. Returns `true` if
/// this call also marked the slot as MIGRATING or IMPORTING through Raft.
async fn extend_run(
    cluster: &Cluster,
    view: &View,
    pair: ReshardPair,
    slot: u16,
) -> Result<bool, PlaneError> {
    let continues = |run: &&mut ReshardRun| run.pair == pair && run.continues_with(view, slot);
    let lookahead = cluster.reshard.run.lock().as_mut().filter(continues).map(|run| {
        run.advance(slot);
        run.lookahead()
    });
    let Some(lookahead) = lookahead else {
        commit::end_run(cluster).await?;
        *cluster.reshard.run.lock() = Some(ReshardRun::new(pair, slot));
        return Ok(false);
    };
    if lookahead == 0 || wait::is_stopped(cluster) {
        return Ok(false);
    }
    let mut next: SlotSet = run::slots_after(view, pair, slot).take(lookahead).collect();
    // Do not reserve a slot if this node still has old keys in it from the time when it owned the slot. Those keys must
    // be deleted before the slot is imported.
    cluster.lost.lock().iter().for_each(|slot| next.remove(slot));
    commit::reserve(cluster, pair, slot, &next).await?;
    Ok(is_marked(&cluster.view(), pair, slot))
}

/// Postpones the Raft commit for a SETSLOT NODE, so that the command can reply immediately. Returns `false` if the
/// commit cannot be postponed. The caller must then commit the change itself.
///
/// If this node is the migration's source or target, it commits the change later. Any other node only records which
/// owner to expect.
pub fn defer_assignment(cluster: &Cluster, view: &View, slot: u16, to: NodeId) -> bool {
    let (Some(own), Some(source), Some(target)) = (
        view.my_node_group(),
        view.state.owner(slot),
        view.state.node_group_of(to),
    ) else {
        return false;
    };
    if !view.state.is_moving_to(target.id, slot) || !cluster.plane().is_lease_valid() {
        return false;
    }
    if own.id == source.id || own.id == target.id {
        let mark = if own.id == source.id {
            SlotMark::MigratingTo(to)
        } else {
            SlotMark::Importing
        };
        if wait::is_stopped(cluster) || cluster.routing.reserved.contains(view, slot) {
            return false;
        }
        let finish = |run: &mut ReshardRun| Some(run.pair) == mark.pair(view, slot) && run.finish(slot);
        if !cluster.reshard.run.lock().as_mut().is_some_and(finish) {
            return false;
        }
        cluster.reshard.has_work.notify_one();
    }
    cluster
        .reshard
        .expected
        .lock()
        .insert(slot, (target.id, Instant::now()));
    true
}

/// Wakes the background task if the new view requires it to commit a Raft entry.
pub(crate) fn note_view(cluster: &Cluster, view: &View) {
    if commit::must_react(cluster, view) {
        cluster.reshard.has_work.notify_one();
    }
}

/// Returns `true` if `view` shows the slot in the state that this node needs for `pair`. The source needs MIGRATING,
/// and the target needs IMPORTING.
fn is_marked(view: &View, pair: ReshardPair, slot: u16) -> bool {
    let marks = view.state.marks(slot);
    let mark = if pair.is_source {
        marks.migrating_to
    } else {
        marks.importing
    };
    mark == Some(pair.target()) && view.state.is_owner(pair.source(), slot)
}

/// Returns `true` if `pair` is still valid. It becomes invalid when this node's group has a failover.
fn is_current(view: &View, pair: ReshardPair) -> bool {
    view.my_node_group().map(NodeGroup::fence) == Some(pair.own)
}
