//! This node's part in keeping the longest history of its node group (ADR 0048). It reports the position of its data,
//! records its history as a primary, and keeps a copy of lost writes before a full sync erases them.
//!
//! Must not know: how the leader chooses a primary.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use holdfast_cluster_state::election::DataSource;
use holdfast_cluster_state::state::{ClusterEntry, DataPosition, FailoverProfile, NodeGroup, View};
use holdfast_engine::routing::failover_time;
use holdfast_persistence::lost_writes::{self, EARLIER_FILES};
use holdfast_persistence::saving;
use holdfast_replication_log::ReplId;
use parking_lot::Mutex;

use crate::{Cluster, obsolete};

/// What this node knows about the origin of its data.
#[derive(Debug, Default)]
pub(crate) struct DataOrigin {
    /// Number of keys that the files had at startup.
    pub loaded_keys: AtomicU64,
    /// True if this process has started from the files of a replica in a Redis Cluster.
    pub was_redis_replica: AtomicBool,
    /// True while the loaded keys of migrated slots may still have to be saved.
    pub is_checking_strays: AtomicBool,
    /// The last known position, once this node has served or replicated its node group's data.
    in_memory: Mutex<Option<DataPosition>>,
    /// True once this replica has reached the offset at which its primary's history began.
    has_caught_up: AtomicBool,
    /// True from a recovery from a lost majority until the next full sync. The lineage may lack what the lost voters had recorded.
    has_seen_recovery: AtomicBool,
    /// The position of the data that was last saved because it has lost writes.
    saved: Mutex<Option<DataPosition>>,
    /// The epoch of the last promotion that this node left to others, and when it began to wait.
    declined: Mutex<Option<(u64, Instant)>>,
}

/// Returns the source and the position of this node's data.
pub(crate) fn data(cluster: &Cluster) -> (DataSource, DataPosition) {
    let Cluster { engine, origin, .. } = cluster;
    if engine.is_loading() {
        return (DataSource::Loading, DataPosition::default());
    }
    if cluster.persistence.loading.is_discarded() {
        return (DataSource::Empty, DataPosition::default());
    }
    let mut in_memory = origin.in_memory.lock();
    let (view, history) = (cluster.view(), cluster.replication.history());
    let at_end = |id| position((id, engine.log.end_offset()));
    // A new replication ID reaches the replicas before the cluster state. Until then, the previous one describes the data.
    let is_recorded = |at: &DataPosition| {
        view.my_node_group()
            .is_some_and(|group| group.lineage.length(*at).is_some())
    };
    let ids = [Some(history.id()), history.second().map(|second| second.id)];
    let current = ids
        .into_iter()
        .flatten()
        .map(at_end)
        .find(is_recorded)
        .unwrap_or(at_end(history.id()));
    let has_joined =
        in_memory.is_some() || cluster.plane().is_lease_valid() || cluster.replication.follower.is_whole();
    // A replica that has failed to apply a write takes a replication ID that no other node knows. It keeps reporting
    // its earlier position, so that an empty primary does not erase it.
    if has_joined && !cluster.replication.lacks_valid_data() {
        *in_memory = Some(current);
        cluster.routing.has_joined.store(true, Ordering::Release);
    }
    if let Some(position) = *in_memory {
        // The keys of another group prove as little as a snapshot. A recovery may leave such a node in the in-sync set.
        let is_foreign = !view.is_primary() && cluster.obsolete.exist.load(Ordering::Acquire);
        let source = if is_foreign {
            DataSource::Snapshot
        } else {
            DataSource::Memory
        };
        return (source, position);
    }
    // Report the position from the files, because the log gets a new replication ID at startup.
    let files = *cluster.persistence.loading.at_start.lock();
    let position = files.position.map(position).unwrap_or_default();
    let source = if position.offset == 0 && origin.loaded_keys.load(Ordering::Relaxed) == 0 {
        DataSource::Empty
    } else if files.is_aof {
        DataSource::AppendOnlyFile
    } else if view
        .my_node_group()
        .is_some_and(|group| files.is_of_shard(&group.id.to_string()))
    {
        DataSource::OwnSnapshot
    } else {
        DataSource::Snapshot
    };
    (source, position)
}

/// Returns `true` if this node has served or replicated since it started. Until then, its files may be of any node group.
pub(crate) fn has_joined(cluster: &Cluster) -> bool {
    cluster.routing.has_joined.load(Ordering::Acquire)
}

/// Returns `true` after a restart or a promotion, while the node group may have keys that this primary does not have. It must
/// then neither give slots away nor conclude that they are empty.
pub(crate) fn may_lack_keys(cluster: &Cluster) -> bool {
    data(cluster).0 != DataSource::Memory || cluster.engine.role.is_replica()
}

/// Returns `true` once this replica has everything that its primary had at the start of its history. A member of the
/// in-sync set may have restarted from an old file, which a new primary cannot notice.
pub(crate) fn has_caught_up(cluster: &Cluster, position: DataPosition) -> bool {
    let view = cluster.view();
    let has_reached_start = view.my_node_group().is_some_and(|group| {
        group.lineage.is_current(position.history) && position.offset >= group.lineage.start()
    });
    cluster
        .origin
        .has_caught_up
        .fetch_or(has_reached_start, Ordering::Relaxed)
        || has_reached_start
}

/// Returns `true` while this promoted node must not serve, because it has failed to apply an acknowledged write that an
/// in-sync replica has. The node then reports that it is not ready, so the leader promotes that replica.
pub(crate) fn leaves_promotion_to_others(cluster: &Cluster, group: &NodeGroup) -> bool {
    if !cluster.replication.lacks_valid_data() || group.in_sync.is_empty() {
        return false;
    }
    let mut declined = cluster.origin.declined.lock();
    declined.take_if(|(epoch, _)| *epoch != group.epoch);
    let (_, since) = declined.get_or_insert_with(|| {
        tracing::warn!(
            "This node was promoted, but has failed to apply a write. It waits up to cluster-primary-wait-time for an \
             in-sync replica to take over"
        );
        (group.epoch, Instant::now())
    });
    since.elapsed() < Duration::from_millis(cluster.engine.config.cluster_primary_wait_ms())
}

/// Returns this node's settings that decide failovers.
pub(crate) fn profile(cluster: &Cluster) -> FailoverProfile {
    let config = &cluster.engine.config;
    FailoverProfile {
        // `auto` is left out: an election waits without a limit only if the operator has asked for that.
        needs_replica: config.min_in_sync_replicas().is_some_and(|count| count > 0),
        declines_promotion: config.cluster_replica_no_failover()
            || config.replica_priority() == 0
            || cluster.engine.shutdown_elapsed().is_some(),
        wait_ms: config.cluster_primary_wait_ms(),
        memory_limit_bytes: match config.tier_dir() {
            Some(_) => u64::MAX,
            None => cluster.engine.memory_limit(),
        },
        // The lease is renewed once per failover time, and must then have `cluster-node-timeout` left.
        slot_lease_ms: (config.cluster_node_timeout() + failover_time(config)).as_millis() as u64,
    }
}

/// Returns the entry that records this primary's history, or `None` if there is nothing to record.
pub(crate) fn unrecorded(cluster: &Cluster, node_group: &NodeGroup) -> Option<ClusterEntry> {
    let history = cluster.replication.history();
    let id = history.id().fingerprint();
    // Without a lease, this node may be about to be replaced by a member with a longer history.
    if node_group.replicas.is_empty()
        || node_group.lineage.is_current(id)
        || !cluster.plane().is_lease_valid()
    {
        return None;
    }
    // After a crash, the log continues the files' offset under a replication ID that no other node knows.
    let loaded = cluster.persistence.loading.at_start.lock().position.map(position);
    let second = history.second().map(|second| position((second.id, second.end)));
    let is_known = |parent: &DataPosition| node_group.lineage.length(*parent).is_some();
    let parent = second
        .filter(is_known)
        .or(loaded.filter(|loaded| second.is_none_or(|s| s.offset == loaded.offset)));
    Some(ClusterEntry::History {
        fence: node_group.fence(),
        history: id,
        parent: parent.or(second).unwrap_or_default(),
    })
}

fn position((id, offset): (ReplId, u64)) -> DataPosition {
    DataPosition {
        history: id.fingerprint(),
        offset,
    }
}

/// Notes a recovery from a lost majority. Call this before the node follows the primary of `view`.
pub(crate) fn on_view_change(cluster: &Cluster, before: &View, view: &View) {
    if view.state.cluster == before.state.cluster && view.state.era > before.state.era {
        cluster.origin.has_seen_recovery.store(true, Ordering::Release);
    }
}

/// Saves this replica's data if it may hold acknowledged writes that the primary lacks. `incoming` is the primary's
/// replication ID.
///
/// # Errors
/// Returns a message for the log if the data must not be replaced yet.
pub(crate) fn before_full_sync(cluster: &Cluster, incoming: ReplId) -> Result<(), String> {
    if obsolete::set_aside(cluster).map_err(explain_postponed_sync)? {
        return Ok(());
    }
    let (view, (source, position)) = (cluster.view(), data(cluster));
    let Some(lineage) = view.my_node_group().map(|group| &group.lineage) else {
        return Ok(());
    };
    let is_known = lineage.length(position).is_some_and(|_| position.offset > 0);
    if is_known && lineage.current != incoming.fingerprint() {
        return Err("the primary's history is not in this node's cluster state yet".to_owned());
    }
    let mut saved = cluster.origin.saved.lock();
    // Nothing shows that another node has the keys of files whose replication ID this group never recorded. They remain after two
    // restarts in a row, or after a restart between a move from another group and its sync.
    let is_unknown = matches!(
        source,
        DataSource::Snapshot | DataSource::OwnSnapshot | DataSource::AppendOnlyFile
    ) && lineage.length(position).is_none()
        && !cluster.engine.keyspace.is_empty();
    // A recovery may have undone a failover, or a change of the in-sync set. Any write beyond the lineage may then be acknowledged.
    let has_seen_recovery = cluster.origin.has_seen_recovery.load(Ordering::Acquire);
    let end = exact_position(cluster, source, position);
    let is_undone =
        has_seen_recovery && lineage.length(end) != Some(end.offset) && !cluster.engine.keyspace.is_empty();
    if (lineage.has_lost_writes(position) || is_unknown || is_undone) && *saved != Some(position) {
        set_aside(
            cluster,
            "This node may have acknowledged writes that its primary lacks",
        )
        .map_err(explain_postponed_sync)?;
        *saved = Some(position);
    }
    if has_seen_recovery {
        cluster.origin.has_seen_recovery.store(false, Ordering::Release);
    }
    Ok(())
}

/// Returns the result of [`data`] under the data's own replication ID, even if the lineage knows only the previous one.
fn exact_position(cluster: &Cluster, source: DataSource, reported: DataPosition) -> DataPosition {
    match source == DataSource::Memory {
        true => position((cluster.replication.history().id(), reported.offset)),
        false => reported,
    }
}

fn explain_postponed_sync(save_error: String) -> String {
    format!(
        "this node may have the only copy of acknowledged writes, and {save_error}. Repair the disk, or send CLUSTER \
         RESET and FLUSHALL to discard the data"
    )
}

/// Saves all data of this node to the file for writes that the cluster may have lost, and logs how to get them back.
///
/// # Errors
/// Returns a clause for the log.
pub(crate) fn set_aside(cluster: &Cluster, reason: &str) -> Result<(), String> {
    let (persistence, snapshot) = (&cluster.persistence, saving::path(&cluster.persistence));
    let path = lost_writes::free_name(&*persistence.saving.fs, &snapshot).map_err(|error| {
        format!(
            "it cannot rename the earlier copies of {}: {error}",
            snapshot.display()
        )
    })?;
    let shown = path.display();
    saving::save_copy(persistence, &path)
        .map_err(|error| format!("it cannot save the data to {shown}: {error}"))?;
    tracing::warn!(
        "{reason}. Its data was saved to {shown}. To get keys back, start a standalone server with a copy of that file \
         as its dbfilename, and MIGRATE them. Up to {EARLIER_FILES} earlier files are kept beside it. Delete \
         those that you do not need"
    );
    Ok(())
}
