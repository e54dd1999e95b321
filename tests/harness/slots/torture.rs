//! Repeatedly migrates slots under load and kills the source or the target at a random moment. No acknowledged write
//! may be lost or applied twice.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::writers::{self, Seen};
use super::{Nodes, SLOTS, has_ended, migration};
use crate::wait::poll_until;

/// The node killed in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The source node of the migration.
    Source,
    /// The target node of the migration.
    Target,
    /// No node is killed. Instead, the test cancels the migration if it is still running, as an operator would.
    Nobody,
}

/// The results of a run.
#[derive(Debug)]
pub struct Report {
    /// For each round, the node that was killed and the final state of the migration.
    pub rounds: Vec<(Victim, String)>,
    /// The writers' statistics.
    pub seen: Seen,
}

/// Directives that persist every write before it is acknowledged, so that killing a node loses no acknowledged write.
const DURABLE_DIRECTIVES: &[(&str, &str)] = &[
    ("appendonly", "yes"),
    ("appendfsync", "always"),
    ("cluster-slot-migration-max-rate", "1mb"),
];

/// Runs `rounds` rounds with the random seed `seed`.
///
/// # Errors
/// Fails if a key has the wrong value or a step times out.
pub fn run(rounds: usize, seed: u64) -> Result<Report> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut nodes = Nodes::start(3, DURABLE_DIRECTIVES)?;
    fill(&nodes)?;
    let seeds: Vec<_> = nodes.nodes.iter().map(|node| node.address).collect();
    let writers = writers::start(&seeds, 2, 40);
    let mut report = Vec::new();
    let mut owner = 0;
    for round in 0..rounds {
        let other = 1 - owner;
        let victim = [Victim::Source, Victim::Target, Victim::Nobody][(round + rng.random_range(0..2)) % 3];
        let name = nodes.migrate(owner, other, 0, SLOTS / 2)?;
        // Wait a random time before killing the node. By then, the migration may be connecting, running or just
        // finished.
        let wait = Duration::from_millis(rng.random_range(0..1500));
        let mut client = nodes.nodes[owner].connect()?;
        poll_until(wait, || Ok(migration(&mut client, &name)?.filter(has_ended)))?;
        match victim {
            Victim::Source => bounce(&mut nodes, owner)?,
            Victim::Target => bounce(&mut nodes, other)?,
            Victim::Nobody => {
                nodes.nodes[owner]
                    .connect()?
                    .command("CLUSTER CANCELSLOTMIGRATIONS")?;
            }
        }
        let end = nodes
            .wait_for_end(owner, &name)
            .with_context(|| format!("round {round}, {victim:?}"))?;
        ensure!(
            end == "success" || victim == Victim::Nobody,
            "round {round}: the migration ended as {end} after {victim:?} was killed"
        );
        if end == "success" {
            owner = other;
        }
        writers.wait_for(50)?;
        report.push((victim, end));
    }
    let seen = writers.finish()?;
    Ok(Report { rounds: report, seen })
}

/// Kills a node with SIGKILL and restarts it with its existing files.
fn bounce(nodes: &mut Nodes, node: usize) -> Result<()> {
    nodes.nodes[node].kill();
    nodes.nodes[node].restart()?;
    nodes.wait_until_ok()
}

/// Writes enough data to make a migration take a while.
fn fill(nodes: &Nodes) -> Result<()> {
    let mut client = nodes.client();
    let value = vec![b'x'; 4000];
    for i in 0..600 {
        client.one(&[b"SET".to_vec(), format!("filler:{i}").into_bytes(), value.clone()])?;
    }
    Ok(())
}
