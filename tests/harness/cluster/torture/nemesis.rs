//! Injects and heals the faults of an episode (one fault, or a group of overlapping faults). Records each step in a journal.
//!
//! Must not know: the clients' workload.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::groups::NodeGroups;
use super::plan::{ClusterFault, Episode, FaultPlan, FaultTarget};
use super::probes::Probes;
use super::report::Outage;
use super::workload::TortureClients;
use super::{FaultSchedule, PersistenceMode, RunLength, TortureReport, TortureSettings};
use crate::calls::GROUP_SLOTS;
use crate::cluster::machines::RemainingFiles;
use crate::cluster::timeline::Condition;
use crate::wait::WAIT_TIMEOUT;

pub(super) struct Nemesis<'r> {
    machines: &'r mut NodeGroups,
    clients: &'r TortureClients,
    settings: &'r TortureSettings,
    started: Instant,
    journal: File,
    report: &'r mut TortureReport,
}

/// The roles of the nodes at the start of an episode, which is a group of faults. Most faults target one primary and
/// its replicas, because data can be lost only if several copies fail together.
#[derive(Debug)]
struct EpisodeRoles {
    shard: usize,
    primary: usize,
    replica: usize,
    leader: usize,
}

impl<'r> Nemesis<'r> {
    pub fn new(
        machines: &'r mut NodeGroups,
        clients: &'r TortureClients,
        settings: &'r TortureSettings,
        started: Instant,
        report: &'r mut TortureReport,
    ) -> Result<Self> {
        let journal = File::create(settings.output.join("faults.log"))?;
        Ok(Self {
            machines,
            clients,
            settings,
            started,
            journal,
            report,
        })
    }

    /// Runs episodes until the run is long enough. With `probes`, each episode must have a single fault.
    pub fn run(mut self, plan: &mut FaultPlan<'_>, probes: Option<&Probes>) -> Result<()> {
        while match self.settings.length {
            RunLength::Time(time) => self.started.elapsed() < time,
            RunLength::Episodes(count) => self.report.episodes < count,
        } {
            let episode = plan.next_episode();
            let mut rng = SmallRng::seed_from_u64(episode.seed);
            self.prepare(&episode, &mut rng)?;
            match probes {
                Some(probes) => self
                    .measure(&episode, probes, &mut rng)
                    .with_context(|| format!("{:?}", episode.faults[0].0))?,
                None => {
                    self.inject_all(&episode, &mut rng)?;
                    self.heal(&mut rng)?;
                }
            }
            self.report.episodes += 1;
        }
        Ok(())
    }

    fn prepare(&mut self, episode: &Episode, rng: &mut SmallRng) -> Result<()> {
        if episode.starts_healthy {
            self.machines.recover()?;
            self.note("recovered")?;
        }
        let needs_copy = episode
            .faults
            .iter()
            .any(|((fault, _), _)| *fault == ClusterFault::ReturnOldCopy);
        if needs_copy && (rng.random() || self.machines.old_copy(0).is_none()) {
            self.note("copying the disks")?;
            self.machines.copy_disks()?;
            self.machines.recover()?;
        }
        Ok(())
    }

    /// Keeps a single fault in place until every slot is writable or the outage has reached its limit.
    fn measure(&mut self, episode: &Episode, probes: &Probes, rng: &mut SmallRng) -> Result<()> {
        probes.begin()?;
        self.inject_all(episode, rng)?;
        probes.wait_until_writable(self.settings.outage_limit)?;
        self.heal(rng)?;
        self.machines.recover()?;
        let effect = probes.end()?;
        let outage = Outage {
            fault: episode.faults[0].0,
            effect,
            is_too_long: effect.longest_outage > self.settings.outage_limit,
        };
        self.report.outages.push(outage);
        self.note(&format!("{outage:?}"))
    }

    fn inject_all(&mut self, episode: &Episode, rng: &mut SmallRng) -> Result<()> {
        let roles = self.choose_roles(rng);
        self.note(&format!("{roles:?}"))?;
        let mut nodes: Vec<usize> = (0..self.machines.cluster.count()).collect();
        for &((fault, target), pause) in &episode.faults {
            nodes.shuffle(rng);
            let likely = [
                roles.primary,
                roles.primary,
                roles.replica,
                roles.replica,
                roles.leader,
                nodes[0],
            ];
            let target = match target {
                FaultTarget::Primary => roles.primary,
                FaultTarget::Replica => roles.replica,
                FaultTarget::Any => likely[rng.random_range(0..likely.len())],
            };
            nodes.sort_by_key(|node| *node != target);
            let several = rng.random_range(2..(nodes.len() - 1).max(3));
            self.clients.burst();
            self.note(&format!(
                "{fault:?}: node {target}, sides {:?}",
                nodes.split_at(several)
            ))?;
            self.begin(fault, &nodes);
            if self.inject(fault, &roles, &nodes, several, rng)? {
                *self.report.faults.entry(fault).or_default() += 1;
                std::thread::sleep(pause);
            } else {
                self.note("not possible")?;
            }
        }
        Ok(())
    }

    /// Notes the start of a fault, and the nodes that it cuts off. `Machines` notes those that are killed or frozen.
    fn begin(&mut self, fault: ClusterFault, nodes: &[usize]) {
        use ClusterFault::*;
        let machines = &mut *self.machines;
        machines.begin(if fault.is_planned() {
            Condition::PlannedChange
        } else {
            Condition::Fault
        });
        for &node in nodes {
            if matches!(fault, Split | Bridge | Ring | SingleLink | RandomLinks)
                || (matches!(fault, Isolate | OneWay) && node == nodes[0])
                || (fault == IsolateZone && machines.zones[node] == machines.zones[nodes[0]])
            {
                machines.begin(Condition::Impaired(node));
            }
        }
    }

    fn choose_roles(&self, rng: &mut SmallRng) -> EpisodeRoles {
        let shard = rng.random_range(0..self.machines.shards.len());
        let mut nodes = self.machines.shards[shard].clone();
        let primary = self.machines.primary(shard).unwrap_or(nodes[0]);
        nodes.retain(|node| *node != primary);
        EpisodeRoles {
            shard,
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
        let (zone, other_zones): (Vec<usize>, Vec<usize>) = nodes
            .iter()
            .partition(|node| machines.zones[**node] == machines.zones[target]);
        let may_cut_all_power = self.settings.schedule == FaultSchedule::Overlapping
            && self.settings.persistence == PersistenceMode::Always;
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
            ClusterFault::Shutdown => {
                let began = Instant::now();
                machines.shut_down(&[target], || began.elapsed() > WAIT_TIMEOUT)?[0]
                    .context("the node did not shut down")?;
            }
            ClusterFault::KillZone => return machines.kill(&zone),
            ClusterFault::IsolateZone => network.part(&zone, &other_zones),
            ClusterFault::LateReplica => return self.delay_replicas_and_kill(roles),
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
                return machines.slow_disk(
                    target,
                    "fsync,fdatasync",
                    Duration::from_millis(1500).mul_f64(fraction),
                );
            }
            ClusterFault::HungDisk => return machines.hang_disk(target),
            ClusterFault::TornFile => return machines.tear_file(target, fraction),
            ClusterFault::PowerLoss if !may_cut_all_power => machines.lose_power(&[target])?,
            ClusterFault::PowerLoss => {
                machines.lose_power(if coin { nodes } else { &side[..several - 1] })?
            }
            ClusterFault::ReturnEmpty => self.replace_files(target, RemainingFiles::ClusterFile, coin)?,
            ClusterFault::ReturnOldCopy => self.replace_files(target, RemainingFiles::OldCopy, coin)?,
            ClusterFault::ReplaceNode => self.replace_files(target, RemainingFiles::Nothing, coin)?,
            ClusterFault::MigrateSlot => return Ok(machines.migrate_slot(slot)),
            ClusterFault::MigrateKeys => return machines.migrate_keys(slot),
            ClusterFault::PlannedFailover => return Ok(machines.planned_failover(roles.replica)),
        }
        Ok(true)
    }

    fn delay_replicas_and_kill(&mut self, roles: &EpisodeRoles) -> Result<bool> {
        let mut stopped = Vec::new();
        for node in self.machines.shards[roles.shard].clone() {
            if node != roles.primary && self.machines.stop(node)? {
                stopped.push(node);
            }
        }
        std::thread::sleep(self.settings.failover_time.mul_f64(0.8));
        stopped
            .iter()
            .try_for_each(|node| self.machines.cluster.resume(*node))?;
        std::thread::sleep(self.settings.failover_time);
        self.clients.burst();
        self.machines.kill(&[roles.primary])
    }

    /// Kills a node and replaces its files. If the node `returns_at_once`, it is back before its failure is detected.
    fn replace_files(&mut self, node: usize, files: RemainingFiles, returns_at_once: bool) -> Result<()> {
        self.machines.replace_files(node, files)?;
        if files == RemainingFiles::Nothing {
            self.machines.new_node = Some(node);
        }
        if returns_at_once {
            self.note("it returns at once")?;
            self.machines.heal(node)?;
        }
        Ok(())
    }

    fn heal(&mut self, rng: &mut SmallRng) -> Result<()> {
        let mut nodes: Vec<usize> = (0..self.machines.cluster.count()).collect();
        nodes.shuffle(rng);
        self.note(&format!("healing {nodes:?}"))?;
        self.machines.cluster.network()?.heal_all();
        for node in nodes {
            self.machines.cluster.network()?.slow(node, Duration::ZERO);
            self.machines.heal(node)?;
        }
        self.machines.timeline.heal(false);
        match self.machines.new_node.take() {
            Some(node) => self.machines.join_as_new(node),
            None => Ok(()),
        }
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
