//! The server configurations of the matrix, each with the workloads that a default run measures in it.

use super::workloads::{
    CACHE_ASIDE, CELERY, GET, JOB_SCRIPT, NEW_CONNECTION, SET, SET_WITH_TTL, USUAL_WORKLOADS, Workload,
};

/// How the servers are set up, and how the clients connect.
#[derive(Debug)]
pub struct Configuration {
    pub(super) name: &'static str,
    /// The workloads of a default run.
    pub(super) usual: &'static [Workload],
    pub(super) directives: &'static [(&'static str, &'static str)],
    pub(super) topology: Topology,
    pub(super) tls: Option<Tls>,
    /// True if the servers run on one half of the cores, and the load generator on the other.
    pub(super) has_own_cores: bool,
    /// Set if the server is filled to `maxmemory` before the load starts.
    pub(super) eviction: Option<Eviction>,
    /// Commands that are sent once, before the clients connect.
    pub(super) setup: &'static str,
    /// Commands that each client sends after it connects.
    pub(super) greeting: &'static str,
    /// The subscription of one extra connection.
    pub(super) subscription: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topology {
    Single,
    /// A primary with an asynchronous replica.
    Replica,
    /// A cluster of one node.
    Cluster,
    /// A cluster of a primary and its replica. Holdfast replies once the replica has the write. To get the same, the
    /// clients of the other servers end each pipeline that writes with `WAIT 1 0`.
    InSyncReplica,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Tls {
    pub(super) key: KeyType,
    /// True if a client resumes its previous session when it connects again.
    pub(super) resumes: bool,
    /// True if a client offers no other key exchange than X25519. Otherwise each server chooses its own.
    pub(super) has_only_x25519: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum KeyType {
    Rsa2048,
    EcdsaP256,
}

/// The keys that an eviction policy may choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Eviction {
    AllKeys,
    Volatile,
}

impl Configuration {
    /// Returns `false` if the workload would get error replies in this configuration.
    pub(super) fn supports(&self, workload: &Workload) -> bool {
        let is_cluster = matches!(self.topology, Topology::Cluster | Topology::InSyncReplica);
        let needs_independent_keys = is_cluster || self.eviction.is_some();
        (workload.has_independent_keys || !needs_independent_keys)
            && (workload.sets_ttl || self.eviction != Some(Eviction::Volatile))
    }
}

const DEFAULTS: Configuration = Configuration {
    name: "defaults",
    usual: USUAL_WORKLOADS,
    directives: &[],
    topology: Topology::Single,
    tls: None,
    has_own_cores: false,
    eviction: None,
    setup: "",
    greeting: "",
    subscription: None,
};

const RSA: Tls = Tls {
    key: KeyType::Rsa2048,
    resumes: false,
    has_only_x25519: false,
};
const ECDSA: Tls = Tls {
    key: KeyType::EcdsaP256,
    ..RSA
};

const fn tls(name: &'static str, tls: Tls, usual: &'static [Workload]) -> Configuration {
    Configuration {
        name,
        usual,
        tls: Some(tls),
        ..DEFAULTS
    }
}

/// All configurations.
pub const CONFIGURATIONS: &[Configuration] = &[
    DEFAULTS,
    Configuration {
        name: "own cores",
        usual: &[GET, SET, GET.pipeline(16), JOB_SCRIPT.pipeline(8)],
        has_own_cores: true,
        ..DEFAULTS
    },
    Configuration {
        name: "maxmemory not reached",
        usual: &[SET.pipeline(16)],
        directives: &[("maxmemory", "16gb")],
        ..DEFAULTS
    },
    Configuration {
        name: "full cache with allkeys-lru",
        usual: &[SET, SET.pipeline(16), CACHE_ASIDE],
        directives: &[("maxmemory", "50mb"), ("maxmemory-policy", "allkeys-lru")],
        eviction: Some(Eviction::AllKeys),
        ..DEFAULTS
    },
    Configuration {
        name: "full cache with allkeys-lfu",
        usual: &[SET.pipeline(16)],
        directives: &[("maxmemory", "50mb"), ("maxmemory-policy", "allkeys-lfu")],
        eviction: Some(Eviction::AllKeys),
        ..DEFAULTS
    },
    Configuration {
        name: "full cache with volatile-lru",
        usual: &[SET_WITH_TTL.pipeline(16)],
        directives: &[("maxmemory", "50mb"), ("maxmemory-policy", "volatile-lru")],
        eviction: Some(Eviction::Volatile),
        ..DEFAULTS
    },
    Configuration {
        name: "AOF everysec",
        usual: &[SET, SET.pipeline(16), JOB_SCRIPT.pipeline(8)],
        directives: &[("appendonly", "yes")],
        ..DEFAULTS
    },
    Configuration {
        name: "AOF always",
        usual: &[SET],
        directives: &[("appendonly", "yes"), ("appendfsync", "always")],
        ..DEFAULTS
    },
    Configuration {
        name: "replica",
        usual: &[SET, SET.pipeline(16), CELERY],
        topology: Topology::Replica,
        ..DEFAULTS
    },
    Configuration {
        name: "cluster",
        usual: &[GET.pipeline(16)],
        topology: Topology::Cluster,
        ..DEFAULTS
    },
    Configuration {
        name: "cluster with an in-sync replica",
        usual: &[SET, SET.clients(1), SET.pipeline(16)],
        topology: Topology::InSyncReplica,
        ..DEFAULTS
    },
    tls(
        "TLS with RSA",
        RSA,
        &[GET, GET.value_bytes(100_000), NEW_CONNECTION],
    ),
    tls("TLS with ECDSA", ECDSA, &[NEW_CONNECTION]),
    tls(
        "TLS with ECDSA and only X25519",
        Tls {
            has_only_x25519: true,
            ..ECDSA
        },
        &[NEW_CONNECTION],
    ),
    tls(
        "TLS with resumption",
        Tls { resumes: true, ..RSA },
        &[NEW_CONNECTION],
    ),
    Configuration {
        name: "ACL",
        usual: &[GET.pipeline(16), NEW_CONNECTION],
        // The last pattern is for the keys of the replays.
        setup: "ACL SETUSER app on >secret ~session:* ~job:* ~key:* ~[^k]* &* +@all -@dangerous",
        greeting: "AUTH app secret",
        ..DEFAULTS
    },
    Configuration {
        name: "client tracking",
        usual: &[CACHE_ASIDE],
        greeting: "HELLO 3\nCLIENT TRACKING on",
        ..DEFAULTS
    },
    Configuration {
        name: "keyspace events",
        usual: &[SET.pipeline(16)],
        directives: &[("notify-keyspace-events", "KEA")],
        subscription: Some("PSUBSCRIBE __keyevent@0__:*"),
        ..DEFAULTS
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::matrix::workloads::WORKLOADS;

    #[test]
    fn a_full_run_includes_the_default_run() {
        let names: Vec<_> = WORKLOADS.iter().map(Workload::to_string).collect();
        for configuration in CONFIGURATIONS {
            for workload in configuration.usual {
                assert!(
                    configuration.supports(workload),
                    "{}: {workload}",
                    configuration.name
                );
                assert!(names.contains(&workload.to_string()), "{workload}");
            }
        }
    }
}
