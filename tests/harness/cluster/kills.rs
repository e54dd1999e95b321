//! Repeatedly kills a primary under write load. Measures how long writes are unavailable and how many are lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::load::{PROBES, check, wait_until_writable, write_to_every_slot, writers};
use super::{Cluster, Setup};

/// The result of one kill and the recovery after it.
#[derive(Clone, Debug)]
pub struct Round {
    /// True if the Raft leader was among the killed nodes.
    pub leader: bool,
    /// Time from the kill until every slot accepted a write.
    pub outage: Duration,
}

/// The results of a series of primary kills.
#[derive(Debug)]
pub struct Report {
    /// One entry per kill.
    pub rounds: Vec<Round>,
    /// Number of writes acknowledged with WAIT 1.
    pub acked: usize,
    /// Keys of acknowledged writes that were lost.
    pub lost: Vec<String>,
}

/// Starts a cluster and kills a primary `rounds` times.
///
/// # Errors
/// Fails if the cluster does not form, does not resume service, or does not fully recover after a round.
pub fn campaign(setup: Setup, rounds: usize) -> Result<Report> {
    let mut cluster = Cluster::start(setup)?;
    let writers = writers(&cluster);
    let mut found = Vec::new();
    for round in 0..rounds {
        writers
            .iter()
            .try_for_each(|writer| writer.wait_for(20))
            .with_context(|| format!("before round {round}\n{}", cluster.logs()))?;
        let victims = victims(&cluster, round)?;
        let leader = cluster.leader().is_some_and(|leader| victims.contains(&leader));
        let begin = Instant::now();
        victims.iter().for_each(|victim| cluster.kill(*victim));
        let outage = wait_until_writable(&cluster, &PROBES, begin)
            .with_context(|| format!("round {round}: nodes {victims:?} were killed"))?;
        found.push(Round { leader, outage });
        for victim in victims {
            cluster.restart_node(victim)?;
        }
        cluster
            .wait_until_healthy()
            .with_context(|| format!("round {round}"))?;
    }
    write_to_every_slot(&cluster)?;
    let (acked, lost) = check(&cluster, writers)?;
    Ok(Report {
        rounds: found,
        acked,
        lost,
    })
}

/// Picks the nodes to kill. Normally, each round kills the next primary. Every third round kills the Raft leader
/// instead. If the leader is a replica, a primary is killed too, but never the leader's own primary.
fn victims(cluster: &Cluster, round: usize) -> Result<Vec<usize>> {
    let primaries = cluster.primaries();
    let next = *primaries
        .get(round % primaries.len().max(1))
        .context("a primary")?;
    let leader = cluster.leader().filter(|_| round % 3 == 2);
    let Some(leader) = leader else {
        return Ok(vec![next]);
    };
    if primaries.contains(&leader) {
        return Ok(vec![leader]);
    }
    let follows = cluster.primary_of(leader)?;
    let other = primaries.into_iter().find(|primary| Some(*primary) != follows);
    Ok([Some(leader), other].into_iter().flatten().collect())
}
