//! Injects and heals the faults of an episode (a group of overlapping faults). Records each step in a journal.
//!
//! Must not know: the clients' workload.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use super::TortureSettings;
use super::caller::GROUP_SLOTS;
use super::machines::Machines;
use super::plan::{ClusterFault, Episode};
use super::workload::TortureClients;

pub(super) struct Nemesis<'r> {
    machines: &'r mut Machines,
    clients: &'r TortureClients,
    settings: &'r TortureSettings,
    started: Instant,
    journal: File,
    counts: BTreeMap<ClusterFault, usize>,
}

/// The roles of the nodes at the start of an episode, which is a group of faults. Most faults target one primary and
/// its replicas, because data can be lost only if several copies fail together.
#[derive(Debug)]
struct EpisodeRoles {
    primary: usize,
    replica: usize,
    leader: usize,
}

impl<'r> Nemesis<'r> {
    pub fn new(
        machines: &'r mut Machines,
        clients: &'r TortureClients,
        settings: &'r TortureSettings,
        started: Instant,
    ) -> Result<Self> {
        let journal = File::create(settings.output.join("faults.log"))?;
        Ok(Self {
            machines,
            clients,
            settings,
            started,
            journal,
            counts: BTreeMap::new(),
        })
    }

    /// Returns how often each fault was injected. Skipped faults are not counted.
    pub fn into_counts(self) -> BTreeMap<ClusterFault, usize> {
        self.counts
    }

    pub fn run_episode(&mut self, episode: &Episode) -> Result<()> {
        if episode.starts_healthy {
            self.machines.recover()?;
            self.note("recovered")?;
        }
        let mut rng = SmallRng::seed_from_u64(episode.seed);
        let roles = self.choose_roles(&mut rng);
        self.note(&format!("{roles:?}"))?;
        let mut nodes: Vec<usize> = (0..self.machines.cluster.count()).collect();
        for &(fault, pause) in &episode.faults {
            nodes.shuffle(&mut rng);
            let likely = [
                roles.primary,
                roles.primary,
                roles.replica,
                roles.replica,
                roles.leader,
                nodes[0],
            ];
            let target = likely[rng.random_range(0..likely.len())];
            nodes.sort_by_key(|node| *node != target);
            let several = rng.random_range(2..nodes.len() - 1);
            self.clients.burst();
            self.note(&format!(
                "{fault:?}: node {target}, sides {:?}",
                nodes.split_at(several)
            ))?;
            if self.inject(fault, &roles, &nodes, several, &mut rng)? {
                *self.counts.entry(fault).or_default() += 1;
                std::thread::sleep(pause);
            } else {
                self.note("not possible")?;
            }
        }
        nodes.shuffle(&mut rng);
        self.heal(&nodes)
    }

    fn choose_roles(&self, rng: &mut SmallRng) -> EpisodeRoles {
        let shard = rng.random_range(0..self.machines.shards.len());
        let mut nodes = self.machines.shards[shard].clone();
        let primary = self.machines.primary(shard).unwrap_or(nodes[0]);
        nodes.retain(|node| *node != primary);
        EpisodeRoles {
            primary,
            replica: nodes[rng.random_range(0..nodes.len())],
            leader: self.machines.cluster.leader().unwrap_or(0),
        }
    }

    /// Injects a fault. A single-node fault affects `nodes[0]`. For a fault that affects multiple nodes, the argument
    /// `several` says how many. Returns `false` if the fault cannot be injected now.
    fn inject(
        &mut self,
        fault: ClusterFault,
        roles: &EpisodeRoles,
        nodes: &[usize],
        several: usize,
        rng: &mut SmallRng,
    ) -> Result<bool> {
        let machines = &mut *self.machines;
        let network = machines.cluster.network()?;
        let (target, others) = (nodes[0], &nodes[1..]);
        let (side, other_side) = nodes.split_at(several);
        let slot = GROUP_SLOTS[rng.random_range(0..GROUP_SLOTS.len())];
        let (coin, fraction): (bool, f64) = rng.random();
        let pairs = (0..nodes.len()).flat_map(|a| (0..nodes.len()).map(move |b| (a, b)));
        let cut = |(a, b): (usize, usize)| network.cut_one_way(nodes[a], nodes[b]);
        match fault {
            ClusterFault::KillOne => return machines.kill(&[target]),
            ClusterFault::KillSeveral => return machines.kill(side),
            ClusterFault::KillAll => return machines.kill(nodes),
            ClusterFault::Restart => {
                machines.kill(&[target])?;
                machines.heal(target)?;
            }
            ClusterFault::Stop => return machines.stop(target),
            ClusterFault::Isolate => network.part(&[target], others),
            ClusterFault::Split => network.part(side, other_side),
            ClusterFault::Bridge => network.part(side, &other_side[1..]),
            ClusterFault::Ring => pairs
                .filter(|(a, b)| (2..others.len()).contains(&a.abs_diff(*b)))
                .for_each(cut),
            ClusterFault::OneWay => pairs
                .filter(|&(a, b)| if coin { a == 0 } else { b == 0 })
                .for_each(cut),
            ClusterFault::SingleLink if coin && roles.leader != roles.primary => {
                network.cut(roles.primary, roles.leader)
            }
            ClusterFault::SingleLink => network.cut(roles.primary, roles.replica),
            ClusterFault::RandomLinks => pairs.filter(|_| rng.random_ratio(1, 3)).for_each(cut),
            ClusterFault::SlowLinks => network.slow(target, Duration::from_millis(400).mul_f64(fraction)),
            ClusterFault::ClockStep => match machines.cluster.clock(target) {
                // The clock jump is not reverted when the faults are healed. A server reads the fake clock's offset
                // only once per second, so it could miss a jump that lasts only briefly.
                Ok(clock) => clock.set(3600 * (fraction * 48.0 - 24.0) as i64)?,
                Err(_) => return Ok(false),
            },
            ClusterFault::FullDisk => return machines.fill_disk(target),
            ClusterFault::SlowDisk => {
                return machines.slow_disk(target, Duration::from_millis(1500).mul_f64(fraction));
            }
            ClusterFault::TornFile => return machines.tear_file(target, fraction),
            ClusterFault::PowerLoss if !self.settings.syncs_always => self.lose_one_copy(target)?,
            ClusterFault::PowerLoss => {
                machines.lose_power(if coin { nodes } else { &side[..several - 1] })?
            }
            ClusterFault::ReplaceNode => return machines.replace_node(target),
            ClusterFault::MigrateSlot => return Ok(machines.migrate_slot(slot)),
            ClusterFault::MigrateKeys => return machines.migrate_keys(slot),
            ClusterFault::PlannedFailover => return Ok(machines.planned_failover(roles.replica)),
        }
        Ok(true)
    }

    /// Simulates a power loss on a node that has unsynced writes.
    ///
    /// These writes survive only if a replica has them too. The function therefore raises `replica-lag-max` first, so
    /// that the replicas stay in the in-sync set even if the test machine stalls.
    fn lose_one_copy(&mut self, node: usize) -> Result<()> {
        let setting = self.machines.command(node, "CONFIG GET replica-lag-max")?;
        let usual = setting.elements().and_then(|pair| pair.get(1)?.text());
        self.machines.on_all("CONFIG SET replica-lag-max 10000");
        self.machines.recover()?;
        self.clients.burst();
        self.machines.lose_power(&[node])?;
        if let Some(usual) = usual {
            self.machines
                .on_all(&format!("CONFIG SET replica-lag-max {usual}"));
        }
        Ok(())
    }

    fn heal(&mut self, nodes: &[usize]) -> Result<()> {
        self.note(&format!("healing {nodes:?}"))?;
        self.machines.cluster.network()?.heal_all();
        for &node in nodes {
            self.machines.cluster.network()?.slow(node, Duration::ZERO);
            self.machines.heal(node)?;
        }
        Ok(())
    }

    /// Writes a journal line with two timestamps. The elapsed time matches the timestamps in the history. The
    /// wall-clock time (minutes and seconds) matches the nodes' logs.
    fn note(&mut self, text: &str) -> Result<()> {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
        let (minutes, seconds) = (wall as u64 / 60 % 60, wall % 60.0);
        let elapsed = self.started.elapsed().as_secs_f64();
        Ok(writeln!(
            self.journal,
            "{elapsed:.3} ({minutes:02}:{seconds:06.3}) {text}"
        )?)
    }
}
