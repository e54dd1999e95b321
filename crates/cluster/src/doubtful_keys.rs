//! The keys of slots that have changed their owner without a migration, for example by CLUSTER DELSLOTS and ADDSLOTS.
//! Also a key that has arrived for an import whose end was committed only after its proposal had timed out.
//!
//! No other node may have these keys, so they are not deleted. The primary marks their slots as importing, as it does
//! for such keys in its files. That mark survives restarts and failovers, and lets `redis-cli --cluster fix` find them.
//!
//! Must not know: why the slots changed their owner.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base_threads::{blocking, control};
use holdfast_cluster_state::SlotSet;
use holdfast_cluster_state::state::{ClusterEntry, Route};
use parking_lot::Mutex;

use crate::{Cluster, react, slots};

/// Tells an operator what to do with the keys of slots that were marked as importing.
pub const ADVICE: &str = "The keys are kept here, and are not served. Run redis-cli --cluster fix to move them \
    to the owners. To discard them, send CLUSTER FLUSHSLOT and CLUSTER SETSLOT STABLE for each slot to this node";
/// Interval between checks of slots that have keys, but could not be marked.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The slots that may have such keys, until they are marked or known to be empty.
#[derive(Debug, Default)]
pub(crate) struct DoubtfulKeys {
    /// No other lock may be taken while this one is held.
    pub slots: Mutex<SlotSet>,
    is_checking: AtomicBool,
}

impl DoubtfulKeys {
    /// Returns `true` while this node may have keys that no importing mark protects.
    pub fn may_exist(&self) -> bool {
        !self.slots.lock().is_empty()
    }
}

/// Starts to check the slots that now have another owner.
pub(crate) fn reconcile(cluster: &Arc<Cluster>) {
    let keys = &cluster.doubtful;
    if !keys.may_exist() || cluster.engine.is_loading() || cluster.is_discarding() {
        return;
    }
    let is_current = match cluster.engine.role.is_replica() {
        true => cluster.replication.follower.is_up(),
        false => cluster.plane().is_lease_valid(),
    };
    if !is_current || keys.is_checking.swap(true, Ordering::AcqRel) {
        return;
    }
    let cluster = Arc::clone(cluster);
    control::spawn(async move {
        if !check(&cluster).await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        cluster.doubtful.is_checking.store(false, Ordering::Release);
    });
}

/// Checks that an import into `incoming` would replace none of these keys. It scans stripes, so it may block.
///
/// # Errors
/// Returns a slot that has such keys.
pub fn check_import(cluster: &Cluster, incoming: &SlotSet) -> Result<(), u16> {
    let doubtful = cluster.doubtful.slots.lock().clone();
    let doubtful = doubtful.iter().filter(|slot| incoming.contains(*slot)).collect();
    if let Some(slot) = slots::with_keys(&cluster.engine.keyspace, &doubtful)
        .iter()
        .next()
    {
        return Err(slot);
    }
    forget(cluster, doubtful.iter());
    Ok(())
}

/// Marks the slots that have keys, and forgets the others. Returns `false` if some have to be checked again.
async fn check(cluster: &Arc<Cluster>) -> bool {
    // Read the slots first, so that the view is not older than the one that added them.
    let all = cluster.doubtful.slots.lock().clone();
    let view = cluster.view();
    let is_used = |slot: &u16| view.group_owns(*slot) || react::is_importing(&view, *slot);
    let is_due = |slot: &u16| {
        matches!(view.route(*slot), Route::Elsewhere { .. }) && !view.is_moving_atomically(*slot)
    };
    let (used, due): (SlotSet, SlotSet) = (
        all.iter().filter(is_used).collect(),
        all.iter().filter(is_due).collect(),
    );
    let (own, counted) = (Arc::clone(cluster), due.clone());
    let Ok(filled) = blocking(move || slots::with_keys(&own.engine.keyspace, &counted)).await else {
        return false;
    };
    // A slot may have returned to this node group and left again meanwhile.
    let now = cluster.view();
    let is_unchanged = |slot: &u16| now.route(*slot) == view.route(*slot);
    let empty = due.iter().filter(|slot| !filled.contains(*slot));
    forget(cluster, used.iter().chain(empty).filter(is_unchanged));
    if now.is_primary() && !filled.is_empty() && !cluster.is_discarding() {
        tracing::warn!(
            "This node has keys in the slots {:?}, which other nodes own. Setting them to importing state. {ADVICE}",
            filled.ranges()
        );
        for slot in Vec::from_iter(filled.iter()) {
            let importer = now.me;
            if let Err(error) = cluster
                .plane()
                .propose(ClusterEntry::MarkImporting { slot, importer })
                .await
            {
                tracing::warn!("Failed to set slot {slot} to importing state: {error}");
                return false;
            }
            forget(cluster, [slot].into_iter());
        }
    }
    cluster.doubtful.slots.lock().common(&all).is_none()
}

fn forget(cluster: &Cluster, settled: impl Iterator<Item = u16>) {
    let mut slots = cluster.doubtful.slots.lock();
    settled.for_each(|slot| slots.remove(slot));
}
