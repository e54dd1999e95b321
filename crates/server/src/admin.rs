//! Connects the admin port to the server.

mod load;

use std::future::ready;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use holdfast_acl::Account;
use holdfast_admin::row::InfoLine;
use holdfast_admin::{AdminBackend, BackendFuture, HttpPeer, LoadSample, ServiceReport};
use holdfast_base_net::bind::Service;
use holdfast_cluster::service::{self, SHUTTING_DOWN, is_shutting_down, refusal};
use holdfast_cluster::{in_sync, shape, stall};

use crate::info::{self, Snapshot};
use crate::net::listener;
use crate::server::Server;

/// A node counts as isolated after this many failover times without a Raft leader. An election takes less.
const ISOLATED_FAILOVER_TIMES: u64 = 3;
/// Does not say why the cluster is down. The reason names other nodes, and unauthenticated clients can read the probes.
const CLUSTER_DOWN: &str = "The cluster is down. CLUSTER INFO shows the reason.";

/// Serves the admin port on `sockets`. A cluster node answers the consoles of other nodes even without that port.
pub(crate) fn start(server: &Arc<Server>, sockets: Vec<std::net::TcpListener>) -> io::Result<()> {
    let cluster = server.cluster.get();
    if let Some(cluster) = cluster {
        cluster
            .calls
            .serve(server, |server, request| ready(load::answer(&server, &request)));
    }
    if cluster.is_some() || !sockets.is_empty() {
        Arc::clone(&server.load).start(Arc::clone(&server.engine));
    }
    holdfast_admin::start(Arc::clone(&server.engine), Arc::<Server>::clone(server), sockets)
}

impl AdminBackend for Server {
    fn info(&self) -> Vec<InfoLine> {
        let snapshot = Snapshot::for_metrics(self);
        let mut lines: Vec<_> = info::sections(&snapshot, &[b"default", b"commandstats"])
            .flat_map(|(_, lines)| lines)
            .collect();
        if let Some(cluster) = self.cluster.get() {
            // INFO and CLUSTER INFO both have the fields about placement and shape.
            let is_in_both =
                |name: &str| name.starts_with("cluster_placement_") || name.starts_with("cluster_shape_");
            lines.retain(|line| !matches!(line, InfoLine::Single(row) if is_in_both(&row.name)));
            lines.extend(info::cluster_info(cluster, &self.engine.config, &cluster.view()));
        }
        lines
    }

    fn unready_reason(&self) -> Option<String> {
        let engine = &self.engine;
        if is_shutting_down(engine) {
            return Some(SHUTTING_DOWN.to_owned());
        }
        if let Some(error) = refusal(engine, b"get") {
            return Some(error);
        }
        if engine.role.is_replica() && !self.replication.follower.is_whole() {
            return Some("This replica has not received its primary's data yet.".to_owned());
        }
        if let Some(reason) = self.search.unready_reason() {
            return Some(reason);
        }
        let cluster = self.cluster.get()?;
        let view = cluster.view();
        if !cluster.routing.is_ok(&engine.config, &view) {
            return Some(CLUSTER_DOWN.to_owned());
        }
        if in_sync::is_catching_up(cluster, &view) {
            return Some("This replica is not in sync with its primary.".to_owned());
        }
        if shape::is_awaited(cluster, &view) {
            return Some("This node has yet to take the place of a missing node.".to_owned());
        }
        self.standalone_unready_reason()
            .filter(|_| engine.config.has_standalone_port())
    }

    /// Ignores this node's own data and lease, so that a load balancer keeps its connections during a failover.
    fn standalone_unready_reason(&self) -> Option<String> {
        let (engine, config) = (&self.engine, &self.engine.config);
        let Some(cluster) = self.cluster.get().filter(|_| config.has_standalone_port()) else {
            return Some("This server has no standalone port.".to_owned());
        };
        let (view, plane, routing) = (cluster.view(), cluster.plane(), &cluster.routing);
        let lacks_owner =
            view.state.assigned() == 0 || routing.is_up(config, &view) && !routing.is_ok(config, &view);
        let needs_no_other_shard = view.has_one_owner() && view.may_serve(0) && plane.is_lease_valid();
        let reason = if is_shutting_down(engine) {
            SHUTTING_DOWN
        } else if plane.silent_ms() > ISOLATED_FAILOVER_TIMES * plane.failover_ms() && !needs_no_other_shard {
            "This node has no contact with a Raft leader."
        } else if lacks_owner {
            CLUSTER_DOWN
        } else if stall::reason(cluster).is_some() {
            "This node is stalled. CLUSTER INFO shows the reason."
        } else if engine.is_restore_incomplete() {
            "A restore is incomplete."
        } else {
            let time = Duration::from_millis(ISOLATED_FAILOVER_TIMES * plane.failover_ms());
            let node = self.forwarding.get()?.unreachable_primary(time)?;
            return Some(format!(
                "This node cannot reach the primary {}.",
                view.state.name_of(node)
            ));
        };
        Some(reason.to_owned())
    }

    fn service_report(&self) -> BackendFuture<'_, ServiceReport> {
        Box::pin(async move {
            match self.cluster.get() {
                Some(cluster) => service::problems(cluster).await.into_report(),
                None => ServiceReport::new(1, Vec::from_iter(service::own_problem(&self.replication, None))),
            }
        })
    }

    fn load_samples<'b>(
        &'b self,
        node: Option<&'b str>,
        count: usize,
        account: &'b Account,
    ) -> BackendFuture<'b, io::Result<Vec<LoadSample>>> {
        Box::pin(load::samples(self, node, count, account))
    }

    fn connect(
        self: Arc<Self>,
        peer: HttpPeer,
        account: Arc<Account>,
        service: Service,
    ) -> io::Result<UnixStream> {
        listener::connect_console(&self, peer, account, service)
    }

    fn node_id(&self) -> Option<String> {
        Some(self.cluster.get()?.view().me.to_string())
    }

    fn connect_to_node(&self, node: &str, peer: HttpPeer, account: &Account) -> io::Result<UnixStream> {
        let forwarding = self.forwarding.get();
        let forwarding = forwarding.ok_or_else(|| io::Error::other("this server is not in a cluster"))?;
        forwarding.visit(node, account, peer.remote, peer.local)
    }
}
