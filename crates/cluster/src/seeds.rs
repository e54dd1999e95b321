//! Parses the directive `cluster-seeds`, and expands a name that has several addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use holdfast_base_threads::jobs;
use holdfast_cluster_state::BusAddress;
use holdfast_config::Config;

use crate::Cluster;

/// The state of the DNS lookups of the seeds.
#[derive(Debug, Default)]
pub(crate) struct SeedLookup {
    is_running: AtomicBool,
    /// The highest number of addresses that one name had in the last lookup.
    addresses: AtomicUsize,
}

impl SeedLookup {
    /// Returns `false` while a seed name has more addresses than the cluster has nodes. The others may be a running
    /// cluster to which these nodes were added.
    pub(crate) fn may_form(&self, nodes: usize) -> bool {
        nodes >= self.addresses.load(Ordering::Relaxed)
    }
}

/// Looks up the seeds while this node needs them. Called once a second.
pub fn look_up(cluster: &Arc<Cluster>) {
    let is_settled =
        cluster.plane().silent_ms() < cluster.plane().failover_ms() && cluster.view().state.assigned() > 0;
    if is_settled || cluster.is_converting() {
        return;
    }
    let seeds = seeds(&cluster.engine.config).unwrap_or_default();
    let has_names = seeds.iter().any(|seed| seed.host.parse::<IpAddr>().is_err());
    if !has_names || cluster.seed_lookup.is_running.swap(true, Ordering::AcqRel) {
        return;
    }
    let own = Arc::clone(cluster);
    let started = jobs::spawn("seed-lookup", move || {
        let expanded: Vec<_> = seeds.into_iter().map(expand).collect();
        own.seed_lookup.addresses.store(
            expanded.iter().map(Vec::len).max().unwrap_or(0),
            Ordering::Relaxed,
        );
        own.plane().seek(expanded.concat().into());
        own.seed_lookup.is_running.store(false, Ordering::Release);
    });
    if started.is_err() {
        cluster.seed_lookup.is_running.store(false, Ordering::Release);
    }
}

/// Returns the addresses of a seed in ascending order, so that all nodes agree on the first. One node may have an
/// address of each IP version, so IPv6 is used only without IPv4.
fn expand(seed: BusAddress) -> Vec<BusAddress> {
    let found = (seed.host.as_str(), seed.port)
        .to_socket_addrs()
        .into_iter()
        .flatten();
    let (v4, v6): (BTreeSet<_>, BTreeSet<_>) = found.map(|address| address.ip()).partition(IpAddr::is_ipv4);
    let ips = if v4.is_empty() { v6 } else { v4 };
    if ips.len() < 2 {
        return vec![seed];
    }
    ips.iter()
        .map(|ip| BusAddress {
            host: ip.to_string(),
            port: seed.port,
        })
        .collect()
}

/// Parses `cluster-seeds`.
///
/// # Errors
/// Returns a message for the operator.
pub fn seeds(config: &Config) -> Result<Vec<BusAddress>, String> {
    let text = config.cluster_seeds();
    text.split([',', ' '])
        .filter(|word| !word.is_empty())
        .map(|word| {
            let (host, port) = word
                .rsplit_once(':')
                .ok_or_else(|| format!("cluster-seeds: '{word}' is not host:port"))?;
            let port: u16 = port
                .parse()
                .map_err(|_| format!("cluster-seeds: '{word}' must end with a client port, such as :6379"))?;
            let port = port
                .checked_add(holdfast_engine::routing::BUS_PORT_OFFSET)
                .ok_or_else(|| format!("cluster-seeds: the bus port of '{word}' would be above 65535"))?;
            Ok(BusAddress {
                host: host.trim_matches(['[', ']']).to_owned(),
                port,
            })
        })
        .collect()
}
