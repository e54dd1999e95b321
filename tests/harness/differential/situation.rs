//! The states of a server in which it refuses, redirects or delays commands, and how a run enters and leaves them.

use anyhow::{Context, Result, ensure};

use super::side::Side;
use crate::ask::{info, text};
use crate::ports::free_cluster_ports;
use crate::replication::{assert_same, follow, wait_for_sync};
use crate::server::{Options, Role, Server};
use crate::wait::wait_until;

/// The state of both servers during the second half of each round. The first half fills them with data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Situation {
    /// A primary that accepts everything.
    Primary,
    /// A read-only replica with a live link. In the first half of a round, its primary is its replica.
    LiveReplica,
    /// A read-only replica that has lost its primary.
    Replica,
    /// A replica that has lost its primary, with `replica-serve-stale-data no`.
    StaleReplica,
    /// CLIENT PAUSE WRITE. The run also compares which commands wait.
    Paused,
    /// Above `maxmemory`, without eviction.
    OutOfMemory,
    /// Fewer replicas than `min-replicas-to-write`.
    TooFewReplicas,
    /// The only node of a cluster, during the whole run.
    Cluster,
}

impl Situation {
    /// Starts a server that can enter this situation.
    pub(super) fn start(self, role: Role, mut options: Options) -> Result<Server> {
        if self == Self::StaleReplica {
            options = options.directive("replica-serve-stale-data", "no");
        }
        if self == Self::LiveReplica {
            // A PING at the wrong moment would cause a full sync, which changes encodings.
            options = options
                .directive("repl-ping-replica-period", "3600")
                .directive("repl-timeout", "7200")
                .directive("repl-diskless-sync-delay", "0");
        }
        if self != Self::Cluster {
            return Server::start(role, &options);
        }
        let bus_port = free_cluster_ports()?.1.to_string();
        let options = options
            .directive("cluster-enabled", "yes")
            .directive("cluster-port", &bus_port);
        let server = Server::start(role, &options)?;
        let mut client = server.connect()?;
        client.text(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        wait_until("the cluster serves", || {
            Ok(client.text(&["CLUSTER", "INFO"])?.contains("cluster_state:ok"))
        })?;
        Ok(server)
    }

    /// Starts the other end of the replication link, if this situation has one.
    pub(super) fn start_partner(self, role: Role, options: &Options) -> Result<Option<Server>> {
        (self == Self::LiveReplica)
            .then(|| self.start(role, options.clone()))
            .transpose()
    }

    /// Enters or leaves the situation.
    pub(super) fn switch(self, side: &mut Side<'_>, is_entering: bool) -> Result<()> {
        let (enter, leave) = match self {
            Self::Primary | Self::Cluster => return Ok(()),
            Self::LiveReplica => {
                let partner = side.partner.context("the server has no partner")?;
                return match is_entering {
                    true => demote(side.server, partner),
                    false => demote(partner, side.server),
                };
            }
            // No server listens on port 1.
            Self::Replica | Self::StaleReplica => ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"),
            Self::Paused => ("CLIENT PAUSE 3600000 WRITE", "CLIENT UNPAUSE"),
            Self::OutOfMemory => ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
            Self::TooFewReplicas => (
                "CONFIG SET min-replicas-to-write 1",
                "CONFIG SET min-replicas-to-write 0",
            ),
        };
        let command = if is_entering { enter } else { leave };
        let reply = text(&mut side.control, command)?;
        ensure!(reply == "+OK", "{command}: {reply}");
        Ok(())
    }
}

/// Makes `server` a replica of `successor`. If their roles were the reverse, Holdfast must have replicated all its data.
fn demote(server: &Server, successor: &Server) -> Result<()> {
    let mut client = successor.connect()?;
    if info(&mut client, "replication", "role")? == "slave" {
        match server.binary().is_redis() {
            true => wait_for_sync(server, successor)?,
            false => assert_same(server, successor)?,
        }
        client.text(&["REPLICAOF", "NO", "ONE"])?;
    }
    if info(&mut server.connect()?, "replication", "role")? == "master" {
        follow(server, successor.address())?;
    }
    wait_for_sync(successor, server)
}
