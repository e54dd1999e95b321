//! Changes the owner of a slot without moving its keys (CLUSTER SETSLOT NODE), and ends imports (STABLE).
//!
//! A node deletes the keys of a slot that it has lost. Only the owner knows whether it has any, so only the owner
//! proposes the change. Any other node passes the request on. That matters because `redis-cli --cluster reshard` asks
//! the target first, and moves only the keys of database 0.
//!
//! Must not know: how keys are moved, the syntax of commands.

use std::sync::Arc;

use holdfast_cluster_state::state::{ClusterEntry, NodeGroup, View};
use holdfast_cluster_state::{NodeId, SlotSet};
use holdfast_engine::write_stop::{StopCause, WriteStop};

use crate::plane::{Pending, PlaneError};
use crate::requests::{self, NodeRequest};
use crate::{Cluster, history, slots};

const OWNER_CHANGED: PlaneError = PlaneError::TryAgain("the owner of the slot has just changed");

/// Makes the primary `to` the owner of `slot`, as [`ClusterEntry::MoveSlots`] describes. The caller must hold no locks.
/// The result is an error if the present owner has keys in the slot, or does not answer.
pub fn assign(cluster: &Arc<Cluster>, slot: u16, to: NodeId) -> Pending<()> {
    let view = cluster.view();
    match owner(&view, slot).filter(|owner| *owner != to) {
        Some(owner) if owner == view.me => give(cluster, slot, to),
        Some(owner) => Box::pin(ask_owner(Arc::clone(cluster), owner, slot, to)),
        None => Box::pin(assign_without_loss(Arc::clone(cluster), slot, to)),
    }
}

/// Returns the first database from `first_db` on that has keys in `slot`. The caller must hold no locks.
pub fn database_with_keys(cluster: &Cluster, slot: u16, first_db: u32) -> Option<u32> {
    let keyspace = &cluster.engine.keyspace;
    let locked = keyspace.lock_one(keyspace.stripe_of(slot));
    (first_db..keyspace.databases()).find(|db| slots::count(&locked, *db, slot) > 0)
}

/// Waits until no transaction over nodes holds a key of the slots that `stop` is for.
///
/// # Errors
/// Fails if a key is still held after `cluster-transaction-timeout`.
pub async fn drain(cluster: &Cluster, stop: &mut WriteStop) -> Result<(), PlaneError> {
    match stop
        .drain(cluster.engine.config.cluster_transaction_timeout())
        .await
    {
        true => Ok(()),
        false => Err(PlaneError::Failed(
            "A transaction over several shards holds a key of the slot. See CLUSTER TRANSACTIONS".to_owned(),
        )),
    }
}

/// Pauses the writes to `slots`, and waits for the running ones. The caller must hold no locks.
pub fn pause_writes(cluster: &Cluster, slots: SlotSet) -> WriteStop {
    let stop = WriteStop::paused(&cluster.engine, StopCause::Handoff(slots));
    stop.wait_for_writes(&|| false);
    stop
}

/// Gives this node's `slot` to `to`, unless it has keys.
pub(crate) fn give(cluster: &Arc<Cluster>, slot: u16, to: NodeId) -> Pending<()> {
    let cluster = Arc::clone(cluster);
    // Stop writes and transactions before checking that the slot is empty. A key that was created after the check
    // would be lost when the slot moves.
    let mut stop = pause_writes(&cluster, SlotSet::from_iter([slot]));
    Box::pin(async move {
        drain(&cluster, &mut stop).await?;
        let view = cluster.view();
        match owner(&view, slot) {
            // redis-cli sends the command to every node, and some of them have not learned of the change yet.
            Some(owner) if owner == to => return Ok(()),
            Some(owner) if owner == view.me => {}
            Some(_) | None => return Err(OWNER_CHANGED),
        }
        if history::may_lack_keys(&cluster) {
            return Err(PlaneError::TryAgain(
                "the owner of the slot does not serve it yet",
            ));
        }
        if let Some(db) = database_with_keys(&cluster, slot, 0) {
            let advice = match db {
                0 => String::new(),
                db => format!(" They are in database {db}: SELECT it, and MIGRATE them."),
            };
            return Err(PlaneError::Failed(format!(
                "Can't assign hashslot {slot} to a different node while I still hold keys for this hash slot.{advice}"
            )));
        }
        commit(&cluster, &view, slot, to).await
    })
}

/// Ends this primary's imports of `slots`. Returns `None` if it has keys in any of them, because only the importing mark
/// keeps a node with such keys in the cluster. The caller must hold no locks.
pub fn end_imports(cluster: &Arc<Cluster>, slots: SlotSet) -> Option<Pending<()>> {
    // No key may arrive between the check and the commit.
    let stop = pause_writes(cluster, slots.clone());
    let may_lack_keys = history::may_lack_keys(cluster);
    if slots
        .iter()
        .any(|slot| database_with_keys(cluster, slot, 0).is_some())
    {
        return None;
    }
    let (cluster, importer) = (Arc::clone(cluster), cluster.view().me);
    Some(Box::pin(async move {
        if may_lack_keys {
            return Err(PlaneError::TryAgain("this node does not serve its data yet"));
        }
        let entry = ClusterEntry::EndImports { importer, slots };
        let committed = cluster.plane().propose(entry).await;
        cluster.view_owner.applied().await;
        drop(stop);
        committed.map(drop)
    }))
}

async fn ask_owner(cluster: Arc<Cluster>, owner: NodeId, slot: u16, to: NodeId) -> Result<(), PlaneError> {
    let config = &cluster.engine.config;
    let timeout = config.cluster_transaction_timeout() + config.cluster_node_timeout();
    let to = to.to_string();
    requests::send(&cluster, owner, NodeRequest::GiveSlot { slot, to }, timeout).await
}

/// Assigns a slot that has no owner, or that `to` owns already.
async fn assign_without_loss(cluster: Arc<Cluster>, slot: u16, to: NodeId) -> Result<(), PlaneError> {
    // A stale view could hide another owner.
    cluster.plane().propose(ClusterEntry::Barrier).await?;
    let view = cluster.view();
    match owner(&view, slot).filter(|owner| *owner != to) {
        Some(owner) if owner == view.me => give(&cluster, slot, to).await,
        Some(owner) => ask_owner(cluster, owner, slot, to).await,
        None => commit(&cluster, &view, slot, to).await,
    }
}

async fn commit(cluster: &Cluster, view: &View, slot: u16, to: NodeId) -> Result<(), PlaneError> {
    let node_groups = [view.state.owner(slot), view.state.node_group_of(to)];
    let entry = ClusterEntry::MoveSlots {
        to,
        slots: SlotSet::from_iter([slot]),
        fences: node_groups.into_iter().flatten().map(NodeGroup::fence).collect(),
    };
    let committed = cluster.plane().propose(entry).await;
    cluster.view_owner.applied().await;
    committed.map(drop)
}

fn owner(view: &View, slot: u16) -> Option<NodeId> {
    view.state.owner(slot).map(|node_group| node_group.primary)
}
