//! Configuration for starting a test cluster.

use std::path::PathBuf;

use crate::server::Role;

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The server implementation to run.
    pub role: Role,
    /// Number of primaries.
    pub primaries: usize,
    /// Number of replicas per primary.
    pub replicas: usize,
    /// Directives of every node.
    pub directives: Vec<(String, String)>,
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
            directives: Vec::new(),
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
