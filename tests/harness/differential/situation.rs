//! The states of a server in which it refuses, redirects or delays commands, and how a run enters and leaves them.

use anyhow::{Result, ensure};

use super::side::Side;
use crate::ask::text;
use crate::ports::free_cluster_ports;
use crate::server::{Options, Role, Server};
use crate::wait::wait_until;

/// The state of both servers during the second half of each round. The first half fills them with data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Situation {
    /// A primary that accepts everything.
    Primary,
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

    /// Enters or leaves the situation.
    pub(super) fn switch(self, side: &mut Side<'_>, is_entering: bool) -> Result<()> {
        let (enter, leave) = match self {
            Self::Primary | Self::Cluster => return Ok(()),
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
