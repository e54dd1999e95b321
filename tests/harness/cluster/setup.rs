//! Configuration for starting a test cluster.

use std::path::PathBuf;

use crate::server::Role;

/// How the nodes get their roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formation {
    /// Commands assign the slots and replicas. With three primaries or more, `redis-cli --cluster create` sends them.
    Assigned,
    /// The nodes form the cluster automatically, through `cluster-seeds`.
    Seeds,
    /// The nodes know each other, but have no slots and no replicas.
    Met,
    /// The nodes do not know each other.
    Apart,
    /// The nodes are not in cluster mode. All others replicate from the first.
    Replication,
}

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The server implementation to run.
    pub role: Role,
    /// Number of primaries.
    pub primaries: usize,
    /// Number of replicas per primary.
    pub replicas: usize,
    /// Number of further nodes, which join without a role.
    pub spares: usize,
    /// How the nodes get their roles.
    pub formation: Formation,
    /// Directives of every node.
    pub directives: Vec<(String, String)>,
    /// The `requirepass` and `masterauth` of every node. The cluster's own connections log in with it.
    pub password: Option<String>,
    /// If `true`, every node also has TLS ports, and the nodes use TLS between them. Clients need no certificate.
    pub tls: bool,
    /// If `true`, every node has an admin port.
    pub admin: bool,
    /// A folder in which each node's whole log is saved, as `nodeN.log`.
    pub logs: Option<PathBuf>,
    /// The command prefix that starts each node. A node beyond the end of this list has none.
    pub wrappers: Vec<Vec<String>>,
    /// Number of hosts for nodes that are added later. It matters only with `hosts`.
    pub free_hosts: usize,
    /// If `true`, each node runs on its own host. Two more hosts are added for clients, so that both sides of a network
    /// partition can have a client.
    pub hosts: bool,
    /// How far each node's wall clock is ahead of the real clock, in seconds. If empty, the nodes use the real clock.
    pub clocks: Vec<i64>,
    /// If set, the first node's data directory is on a separate file system of this size, in kilobytes.
    pub small_disk: Option<u32>,
    /// The data folder of each node. If empty, the nodes get temporary folders.
    pub dirs: Vec<PathBuf>,
    /// The `availability-zone` of each node. If empty, the nodes have none.
    pub zones: Vec<&'static str>,
    /// A server binary to run instead of the default binary for `role`.
    pub program: Option<PathBuf>,
    /// If `true`, every node has a standalone port.
    pub standalone: bool,
    /// If `true`, every node has a sentinel port.
    pub sentinel: bool,
}

impl Setup {
    /// Configures three primaries with one replica each, on loopback.
    pub fn new(role: Role) -> Setup {
        Setup {
            role,
            primaries: 3,
            replicas: 1,
            spares: 0,
            formation: Formation::Assigned,
            directives: Vec::new(),
            password: None,
            tls: false,
            admin: false,
            logs: None,
            wrappers: Vec::new(),
            free_hosts: 0,
            hosts: false,
            clocks: Vec::new(),
            small_disk: None,
            dirs: Vec::new(),
            zones: Vec::new(),
            program: None,
            standalone: false,
            sentinel: false,
        }
    }

    /// Configures Holdfast nodes with standalone ports, on loopback.
    pub fn standalone(primaries: usize, replicas: usize) -> Setup {
        Setup {
            primaries,
            replicas,
            standalone: true,
            ..Setup::new(Role::Subject)
        }
    }

    /// Configures `count` Holdfast primaries without replicas, on loopback.
    pub fn nodes(count: usize, formation: Formation, directives: &[(&str, &str)]) -> Setup {
        let setup = Setup {
            primaries: count,
            replicas: 0,
            formation,
            ..Setup::new(Role::Subject)
        };
        directives
            .iter()
            .fold(setup, |setup, (name, value)| setup.directive(name, value))
    }

    /// Configures a Holdfast primary with all slots, its replica, and `spares` empty nodes, in this order.
    pub fn one_shard(spares: usize, directives: &[(&str, &str)]) -> Setup {
        Setup {
            replicas: 1,
            spares,
            ..Setup::nodes(1, Formation::Assigned, directives)
        }
    }

    /// Returns the number of nodes at the start.
    pub fn node_count(&self) -> usize {
        self.primaries * (1 + self.replicas) + self.spares
    }

    /// Runs each node on its own host.
    #[must_use]
    pub fn on_hosts(mut self) -> Setup {
        self.hosts = true;
        self
    }

    /// Gives each node its own wall clock. `ahead` holds one offset per node, in seconds.
    #[must_use]
    pub fn clocks(mut self, ahead: &[i64]) -> Setup {
        self.clocks = ahead.to_vec();
        self
    }

    /// Puts the first node on a disk of the given size.
    #[must_use]
    pub fn small_disk(mut self, kilobytes: u32) -> Setup {
        self.small_disk = Some(kilobytes);
        self
    }

    /// Adds a directive to every node.
    #[must_use]
    pub fn directive(mut self, name: &str, value: &str) -> Setup {
        self.directives.push((name.to_owned(), value.to_owned()));
        self
    }
}
