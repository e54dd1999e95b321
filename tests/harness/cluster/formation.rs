//! Gives the nodes of a new cluster their roles, in each of the ways of [`Formation`].

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use super::{Cluster, Formation, SLOTS};
use crate::server::Options;
use crate::wait::wait_until;

/// Number of nodes in `cluster-seeds`.
const SEEDS: usize = 3;
/// A seed's bus port is its port plus this number.
const BUS_PORT_OFFSET: u16 = 10_000;

impl Cluster {
    /// Introduces `node` to the cluster of `member`, and waits until it knows that member.
    ///
    /// # Errors
    /// Fails if CLUSTER MEET does not succeed in time.
    pub fn meet(&self, node: usize, member: usize) -> Result<()> {
        self.insist(node, &self[member].meet_command())?;
        wait_until("the node has joined", || {
            Ok(self.ask(node, "CLUSTER NODES")?.contains(self.id(member)))
        })
    }

    /// Makes a member of the cluster a replica. Does not wait for its sync.
    ///
    /// # Errors
    /// Fails if CLUSTER REPLICATE does not succeed in time.
    pub fn replicate(&self, replica: usize, primary: usize) -> Result<()> {
        self.insist(replica, &format!("CLUSTER REPLICATE {}", self.id(primary)))
    }

    /// Returns the host and port with which `replicaof` names a node.
    pub fn replication_address(&self, node: usize) -> SocketAddr {
        match self.setup.tls {
            true => self.tls_address(node),
            false => self.address(node),
        }
    }

    /// Adds the directives that a node needs for the formation.
    pub(super) fn with_formation(&self, node: usize, options: Options) -> Options {
        let setup = &self.setup;
        match setup.formation {
            Formation::Replication if node == 0 => options,
            Formation::Replication => {
                let primary = self.replication_address(0);
                options.directive("replicaof", &format!("{} {}", primary.ip(), primary.port()))
            }
            Formation::Assigned | Formation::Met | Formation::Apart => {
                options.directive("cluster-enabled", "yes")
            }
            Formation::Seeds => {
                let seeds =
                    self.first_places.iter().take(SEEDS).map(|place| {
                        format!("{}:{}", self.address_at(*place).ip(), place.bus - BUS_PORT_OFFSET)
                    });
                options
                    .directive("cluster-enabled", "yes")
                    .directive("cluster-seeds", &Vec::from_iter(seeds).join(","))
                    .directive("cluster-initial-primaries", &setup.primaries.to_string())
                    .directive("cluster-replicas-per-primary", &setup.replicas.to_string())
            }
        }
    }

    /// Sends the commands of the formation.
    pub(super) fn form(&self) -> Result<()> {
        let with_roles = self.count() - self.setup.spares;
        let unmet = match self.setup.formation {
            Formation::Seeds | Formation::Apart | Formation::Replication => return Ok(()),
            Formation::Met => 1,
            Formation::Assigned if self.setup.primaries < 3 => {
                self.assign(with_roles).map(|()| with_roles)?
            }
            Formation::Assigned => self.assign_with_redis_cli(with_roles).map(|()| with_roles)?,
        };
        (unmet..self.count()).try_for_each(|node| self.meet(node, 0))
    }

    /// Makes the first nodes primaries with equal shares of the slots. Node `n` joins shard `n % primaries`.
    fn assign(&self, count: usize) -> Result<()> {
        let primaries = self.setup.primaries;
        let first_slot = |shard: usize| shard * usize::from(SLOTS) / primaries;
        for node in 0..primaries {
            let (first, last) = (first_slot(node), first_slot(node + 1) - 1);
            self.ask(node, &format!("CLUSTER ADDSLOTSRANGE {first} {last}"))?;
        }
        for node in 1..count {
            self.meet(node, 0)?;
            if node >= primaries {
                self.replicate(node, node % primaries)?;
            }
        }
        Ok(())
    }

    fn assign_with_redis_cli(&self, count: usize) -> Result<()> {
        let mut words = vec!["--cluster".to_owned(), "create".to_owned()];
        words.extend((0..count).map(|node| self.address(node).to_string()));
        words.extend(["--cluster-replicas".to_owned(), self.setup.replicas.to_string()]);
        let output = self.redis_cli(&Vec::from_iter(words.iter().map(String::as_str)))?;
        ensure!(output.contains("[OK] All 16384 slots covered."), "{output}");
        Ok(())
    }

    /// Repeats a command until it succeeds, because a new node refuses it until it has learned the cluster's state.
    fn insist(&self, node: usize, command: &str) -> Result<()> {
        let mut last = Ok(String::new());
        let waited = wait_until(command, || {
            last = self.ask(node, command);
            Ok(last.is_ok())
        });
        waited.with_context(|| format!("{last:?}"))
    }
}
