//! Times `redis-cli --cluster reshard` between two of three primaries.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::cluster::{Cluster, Setup, tags};
use crate::reply::Reply;
use crate::server::Role;

/// The cost of one reshard.
#[derive(Debug)]
pub struct ReshardCost {
    /// The run time of redis-cli.
    pub time: Duration,
    /// The number of Raft entries, or `None` if the server does not use Raft.
    pub entries: Option<u64>,
}

/// Starts a cluster, fills its first `slots` slots with values of 100 bytes, and moves those slots.
///
/// # Errors
/// Fails if redis-cli fails or a key does not arrive.
pub fn measure(role: Role, slots: u16, keys_per_slot: usize) -> Result<ReshardCost> {
    let cluster = Cluster::start(Setup {
        replicas: 0,
        ..Setup::new(role)
    })?;
    let mut source = cluster.connect(0)?;
    for tag in tags().iter().take(slots.into()) {
        let set = |n| vec!["SET".to_owned(), format!("{{{tag}}}{n}"), "x".repeat(100)];
        let replies = source.pipeline(&(0..keys_per_slot).map(set).collect::<Vec<_>>())?;
        ensure!(replies.iter().all(|reply| *reply == Reply::ok()), "{replies:?}");
    }
    let index = || {
        cluster
            .cluster_info(1, "cluster_raft_applied")
            .ok()?
            .parse::<u64>()
            .ok()
    };
    let (address, from, to) = (cluster.addresses()[0], cluster.id(0), cluster.id(1));
    let line = format!(
        "--cluster reshard {address} --cluster-from {from} --cluster-to {to} --cluster-slots {slots}"
    );
    let (first_index, began) = (index(), Instant::now());
    cluster.redis_cli(&line.split(' ').collect::<Vec<_>>())?;
    let time = began.elapsed();
    cluster.redis_cli(&["--cluster", "check", &address.to_string()])?;
    let arrived = cluster.connect(1)?.command("DBSIZE")?.integer();
    ensure!(
        arrived == Some(i64::from(slots) * keys_per_slot as i64),
        "{arrived:?} keys arrived"
    );
    let entries = index().zip(first_index).map(|(last, first)| last - first);
    Ok(ReshardCost { time, entries })
}
