//! Starts cluster mode, and registers the cluster with the layers below it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_base_net::client::ClientLimits;
use holdfast_cluster_consensus::engine::ConsensusEvent;
use holdfast_cluster_consensus::runtime::BusLinks;
use holdfast_cluster_state::NodeId;
use holdfast_engine::changes::{ChangeContext, ChangeListener};
use holdfast_replication::primary::AttachedReplica;
use holdfast_replication::{ClusterHooks, PendingConnection, Replication};
use holdfast_replication_log::ReplId;
use holdfast_search::SearchService;
use holdfast_storage::effects::DatabaseChange;

use super::bus_access::{BusRules, MemberKey};
use super::failover::{self, FailoverRequest, ManualFailover};
use super::round_pace::RoundPace;
use super::search::SearchNode;
use super::{
    Cluster, ViewOwner, convert, dial, events, form, group, history, in_sync, obsolete, react, requests,
    service, shape,
};
use crate::plane::ClusterControl;

/// Starts cluster mode if it is enabled. Must be called before the server's threads start. Also returns the bus's
/// handle for forwarding links.
///
/// # Errors
/// Returns a message for the operator.
pub fn start(
    replication: &Arc<Replication>,
    search: &Arc<SearchService>,
) -> Result<(Arc<Cluster>, BusLinks), String> {
    let engine = &replication.engine;
    if engine.config.cluster_bus_port().is_none() {
        return Err(format!(
            "Redis port number too high for cluster mode: the cluster bus port is the port plus {}, and must be at most \
             65535. Set cluster-port.",
            10_000
        ));
    }
    let name = engine.config.cluster_config_file();
    // Make the path absolute. The file is reopened after a disk error, and CONFIG SET dir may have changed the working
    // directory by then.
    let path = std::path::absolute(&name)
        .map_err(|error| format!("The cluster configuration file {name}: {error}"))?;
    let mut owner = ViewOwner::default();
    let manual_failover = Arc::<ManualFailover>::default();
    let (view_owner, requests) = (owner.handle(), Arc::clone(&manual_failover));
    let on_event = move |event: &ConsensusEvent| {
        if let ConsensusEvent::ManualFailover {
            to,
            epoch,
            offset,
            is_indexing,
        } = *event
        {
            requests.asked(FailoverRequest {
                to,
                epoch,
                offset,
                is_indexing,
            });
        } else if let ConsensusEvent::Offer { epoch } = *event {
            requests.offered(epoch);
        }
        view_owner.wake();
    };
    // The users in this node's files may be of any age.
    engine.acl.lease.revoke(i64::MIN);
    let security = group::security(engine)?;
    let conversion = convert::begin(&path)?;
    let plane = group::RaftControlPlane::start(
        engine,
        &path,
        &replication.persistence.saving.encryption,
        conversion.as_ref(),
        security.clone(),
        on_event,
    )
    .inspect_err(|_| {
        if let Some(conversion) = &conversion {
            conversion.undo(&path);
        }
    })?;
    let (calls, links) = plane.bus();
    let cluster = attach(replication, Box::new(plane), manual_failover, &mut owner);
    // The bus admits peers only from here on, because `attach` has applied the cluster-wide users.
    security.set_access(BusRules::new(&cluster));
    cluster.search.get_or_init(|| SearchNode::start(search, &cluster));
    cluster.calls.connect(calls);
    let was_replica = conversion.as_ref().is_some_and(convert::Conversion::was_replica);
    cluster
        .origin
        .was_redis_replica
        .store(was_replica, Ordering::Relaxed);
    *cluster.conversion.lock() = conversion.map(Arc::new);
    react::set_limits(&cluster);
    events::observe(&cluster);
    form::warn(&cluster);
    owner
        .spawn(&cluster, reconciler(&cluster))
        .map_err(|error| error.to_string())?;
    Ok((cluster, links))
}

/// Attaches the server to a cluster through the control plane `plane`, and applies the current view. The caller must
/// then start `owner`, which applies the later views.
///
/// # Panics
/// Panics if the server is already a cluster node.
pub fn attach(
    replication: &Arc<Replication>,
    plane: Box<dyn ClusterControl>,
    manual_failover: Arc<ManualFailover>,
    owner: &mut ViewOwner,
) -> Arc<Cluster> {
    let cluster =
        Arc::new_cyclic(|this| Cluster::new(this, replication, plane, manual_failover, owner.handle()));
    let is_first = cluster.engine.routing.set(Arc::clone(&cluster.routing)).is_ok()
        && replication.hooks.set(Arc::<Cluster>::downgrade(&cluster)).is_ok();
    assert!(is_first, "a server is a node of one cluster");
    cluster.engine.listeners.add(&cluster);
    dial::serve(&cluster);
    service::serve(&cluster);
    shape::serve(&cluster);
    cluster.calls.serve(&cluster, requests::respond);
    owner.apply_first(&cluster);
    cluster
}

impl ChangeListener for Cluster {
    fn flushed(&self, _: &ChangeContext<'_, '_>, _: &[DatabaseChange]) {
        self.migrations.note_flush();
    }
}

impl ClusterHooks for Cluster {
    fn acknowledged_by(&self, node: NodeId) -> Option<u64> {
        self.in_sync.acknowledged_by(node)
    }

    fn acknowledged(&self, replica: &Arc<AttachedReplica>) {
        in_sync::watch::acknowledged(self, replica);
    }

    fn is_sync_urgent(&self, node: NodeId) -> bool {
        self.in_sync.is_newcomer(node) || self.engine.keyspace.is_empty()
    }

    fn may_connect(&self) -> bool {
        self.plane().group().is_confirmed
    }

    fn connect<'a>(
        &'a self,
        node: NodeId,
        address: (&'a str, u16),
        timeout: Duration,
        limits: ClientLimits,
    ) -> PendingConnection<'a> {
        Box::pin(dial::connect(self, node, address, timeout, limits))
    }

    fn migration_offset(&self) -> Option<u64> {
        self.migrations.place()
    }

    fn before_full_sync(&self, id: ReplId) -> Result<(), String> {
        history::before_full_sync(self, id)
    }

    fn resumed(&self) {
        obsolete::note_resumed(self);
    }
}

/// Returns the work that the view's owner does between its rounds. That includes maintaining the in-sync set and
/// reporting the status of this node's data to the control plane.
pub(crate) fn reconciler(cluster: &Cluster) -> impl FnMut(&Arc<Cluster>) -> Duration + use<> {
    let mut pace = RoundPace::new(cluster);
    let mut member_key = MemberKey::new(cluster);
    let mut may_connect = false;
    move |cluster| {
        let timeout = pace.run(cluster, || {
            in_sync::watch::reconcile(cluster);
            react::report(cluster);
        });
        member_key.reconcile(cluster);
        let could_connect = std::mem::replace(&mut may_connect, cluster.may_connect());
        if may_connect && !could_connect {
            cluster.replication.follower.note_may_connect();
        }
        failover::reconcile(cluster);
        timeout
    }
}
