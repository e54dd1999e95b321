//! The description of a cluster that is to be started.

use std::path::PathBuf;

use crate::server::Role;

/// What kind of cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Whose servers.
    pub role: Role,
    /// Shards.
    pub primaries: usize,
    /// Replicas of each.
    pub replicas: usize,
    /// Directives of every node.
    pub directives: Vec<(String, String)>,
    /// Each node is on a host of its own, and there is one more host for clients on each side of a partition: two.
    pub hosts: bool,
    /// By how many seconds the nodes' wall clocks are ahead of this machine's, in turn; empty: they have none of their own.
    pub clocks: Vec<i64>,
    /// The first node's folder is a file system of its own, of so many kilobytes.
    pub small_disk: Option<u32>,
    /// The data folder of each node. If empty, the nodes get temporary folders.
    pub dirs: Vec<PathBuf>,
    /// A program that replaces the one of the role.
    pub program: Option<PathBuf>,
}

impl Setup {
    /// Three primaries with a replica each, on the loopback.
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
            program: None,
        }
    }

    /// Each on a host of its own.
    #[must_use]
    pub fn on_hosts(mut self) -> Setup {
        self.hosts = true;
        self
    }

    /// Each with a wall clock of its own, which is so many seconds ahead: a number for each node.
    #[must_use]
    pub fn clocks(mut self, ahead: &[i64]) -> Setup {
        self.clocks = ahead.to_vec();
        self
    }

    /// The first one on a disk of so many kilobytes.
    #[must_use]
    pub fn small_disk(mut self, kilobytes: u32) -> Setup {
        self.small_disk = Some(kilobytes);
        self
    }

    /// With this directive.
    #[must_use]
    pub fn directive(mut self, name: &str, value: &str) -> Setup {
        self.directives.push((name.to_owned(), value.to_owned()));
        self
    }
}
