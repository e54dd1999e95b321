//! Connects the admin port to the server.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use holdfast_acl::Account;
use holdfast_admin::row::InfoLine;
use holdfast_admin::{AdminBackend, HttpPeer};
use holdfast_cluster::in_sync;
use holdfast_engine::registry::Registry;

use crate::info::{self, Snapshot};
use crate::net::listener;
use crate::server::Server;

impl AdminBackend for Server {
    fn info(&self) -> Vec<InfoLine> {
        let snapshot = Snapshot::for_metrics(self);
        let mut lines: Vec<_> = info::sections(&snapshot, &[b"default", b"commandstats"])
            .flat_map(|(_, lines)| lines)
            .collect();
        if let Some(cluster) = self.cluster.get() {
            // INFO and CLUSTER INFO both have the fields about placement.
            lines.retain(
                |line| !matches!(line, InfoLine::Single(row) if row.name.starts_with("cluster_placement_")),
            );
            lines.extend(info::cluster_info(cluster, &self.engine.config, &cluster.view()));
        }
        lines
    }

    fn unready_reason(&self) -> Option<String> {
        let engine = &self.engine;
        if engine.shutdown.is_cancelled() || engine.shutdown_elapsed().is_some() {
            return Some("The server is shutting down.".to_owned());
        }
        let read_error = Registry::get()
            .find(b"get")
            .and_then(|get| engine.refusal(get, None));
        if let Some(error) = read_error.as_deref().or(engine.scripts.busy.text()) {
            return Some(error.to_owned());
        }
        if engine.role.is_replica() && !self.replication.follower.is_whole() {
            return Some("This replica has not received its primary's data yet.".to_owned());
        }
        if let Some(reason) = self.search.unready_reason() {
            return Some(reason);
        }
        // Do not say why the cluster is down. The reason names other nodes, and unauthenticated clients can read the
        // probe.
        let cluster = self.cluster.get()?;
        let view = cluster.view();
        if !cluster.routing.is_ok(&engine.config, &view) {
            return Some("The cluster is down. CLUSTER INFO shows the reason.".to_owned());
        }
        in_sync::is_catching_up(cluster, &view)
            .then(|| "This replica is not in sync with its primary.".to_owned())
    }

    fn connect(self: Arc<Self>, peer: HttpPeer, account: Arc<Account>) -> io::Result<UnixStream> {
        listener::connect_console(&self, peer, account)
    }
}
